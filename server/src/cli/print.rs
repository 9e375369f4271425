//! How answers are printed. The answer goes to standard output, everything else to standard error.

pub(crate) use quorate_server::text::plain;

use super::exit::{Exit, Trouble};
use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width, presets::NOTHING};
use hyper::body::Bytes;
use quorate_server::{
    model::{Answer, Change, RepositoryAccess, Source, Verdict},
    operations::OperationRecord,
    text::plain_json,
    words::{self, change_reason, count, duration},
};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    cell::Cell,
    io::{IsTerminal, Write},
};

/// Age from which on an answer begins with it.
const OLD_MS: u64 = 5_000;
/// Width without a terminal.
const WIDTH: u16 = 160;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Output {
    /// Text for people
    Table,
    /// The supervisor's response, unchanged
    Json,
    /// One JSON object per line
    Jsonl,
    /// Tab-separated columns
    Tsv,
}

pub(crate) struct Printer {
    pub(crate) output: Output,
    is_terminal: bool,
    /// Whether an answer was given without the database.
    pub(crate) is_outdated: Cell<bool>,
    /// Whether somebody still reads the output. Endless commands end without a reader.
    pub(crate) is_read: Cell<bool>,
    /// Whether to clear the screen before the next text.
    pub(crate) clears: Cell<bool>,
}

/// A table for people, and for `-o tsv`.
pub(crate) struct Rows {
    pub(crate) header: Vec<&'static str>,
    pub(crate) rows: Vec<Vec<String>>,
}

impl Printer {
    pub(crate) fn new(output: Output) -> Printer {
        Printer {
            output,
            is_terminal: std::io::stdout().is_terminal(),
            is_outdated: Cell::new(false),
            is_read: Cell::new(true),
            clears: Cell::new(false),
        }
    }

    /// Whether to use colours and to clear the screen.
    pub(crate) fn is_interactive(&self) -> bool {
        self.is_terminal && std::env::var_os("NO_COLOR").is_none()
    }

    /// Prints an answer. `text` is used for `-o table` alone, `rows` for tables.
    pub(crate) fn answer<T: DeserializeOwned + Serialize>(
        &self,
        answer: &Bytes,
        rows: impl FnOnce(&Answer<T>) -> Rows,
        text: impl FnOnce(&Answer<T>, String) -> String,
    ) -> Result<Answer<T>, Trouble> {
        let parsed: Answer<T> = decode(answer)?;
        if parsed.source == Source::Failsafe {
            let age = duration(parsed.age_ms);
            note(&format!("the database does not answer; this is what supervisor {} knew {age} ago", parsed.from));
            self.is_outdated.set(true);
        }
        match self.output {
            Output::Json => self.write(&(plain_json(String::from_utf8_lossy(answer).into_owned()) + "\n"))?,
            Output::Jsonl => self.lines(&parsed.data)?,
            Output::Tsv => self.write(&tabs(&rows(&parsed)))?,
            Output::Table => {
                let text = text(&parsed, self.table(&rows(&parsed)));
                self.write(&(outdated(&parsed) + &text))?;
            }
        }
        Ok(parsed)
    }

    /// A number: with separators for people, and as it is for programs.
    pub(crate) fn number(&self, number: u64) -> String {
        if self.output == Output::Tsv { number.to_string() } else { words::number(number) }
    }

    /// A duration: with units for people, and in milliseconds for programs.
    pub(crate) fn duration(&self, millis: u64) -> String {
        if self.output == Output::Tsv { millis.to_string() } else { duration(millis) }
    }

    /// One line for each entry of a list, or one for all.
    pub(crate) fn lines(&self, data: &impl Serialize) -> Result<(), Trouble> {
        let failed = |error: serde_json::Error| Trouble::new(Exit::Wrong, error.to_string());
        let value = serde_json::to_value(data).map_err(failed)?;
        let entries = if let serde_json::Value::Array(entries) = value { entries } else { vec![value] };
        let lines = entries.iter().map(|entry| plain_json(entry.to_string()) + "\n");
        self.write(&lines.collect::<String>())
    }

    pub(crate) fn table(&self, of: &Rows) -> String {
        if of.rows.is_empty() {
            return String::new();
        }
        let of = &readable(of, self.width());
        let mut table = Table::new();
        table.load_preset(NOTHING).set_content_arrangement(ContentArrangement::Dynamic).set_width(self.width());
        table.set_header(of.header.clone());
        for row in &of.rows {
            table.add_row(row.iter().map(|cell| plain(cell)));
        }
        // Only the widest column is wrapped, between words, so that names stay whole and can be copied.
        let widths = table.column_max_content_widths();
        let widest = (0..widths.len()).max_by_key(|column| widths[*column]);
        let words = of.rows.iter().flat_map(|row| row[widest.unwrap_or(0)].split(' '));
        let longest = words.map(|word| plain(word).chars().count()).max().unwrap_or(0);
        let others: usize = widths.iter().map(|width| usize::from(*width) + 2).sum::<usize>();
        let others = others - widest.map_or(0, |widest| usize::from(widths[widest]));
        if others + longest > usize::from(self.width()) {
            table.set_content_arrangement(ContentArrangement::Disabled);
        }
        for (position, column) in table.column_iter_mut().enumerate().filter(|(position, _)| Some(*position) != widest)
        {
            column.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(widths[position].saturating_add(2))));
        }
        let lines = table.lines().map(|line| line.trim_end().strip_prefix(' ').unwrap_or_default().to_owned());
        lines.fold(String::new(), |text, line| text + &line + "\n")
    }

    fn width(&self) -> u16 {
        let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok().filter(|size| size.ws_col > 0);
        size.map_or(WIDTH, |size| size.ws_col.max(40))
    }

    /// Writes a sentence that only `-o table` shows.
    pub(crate) fn for_people(&self, text: &str) -> Result<(), Trouble> {
        if self.output == Output::Table { self.write(text) } else { Ok(()) }
    }

    /// Writes text that was made plain.
    pub(crate) fn write(&self, text: &str) -> Result<(), Trouble> {
        let clear = if self.clears.take() { "\u{1b}[H\u{1b}[2J" } else { "" };
        self.is_read.set(write(&format!("{clear}{text}"))?);
        Ok(())
    }
}

/// The age of an old answer comes before everything else. The supervisor reads a newer one meanwhile.
fn outdated<T>(answer: &Answer<T>) -> String {
    if answer.source != Source::Memory || answer.age_ms < OLD_MS {
        return String::new();
    }
    format!("This is {} old, because the database answers slowly. Ask again for newer data.\n", duration(answer.age_ms))
}

/// The columns that a person needs: not the virtual storage if there is one, nor the address on a narrow terminal.
fn readable(of: &Rows, terminal: u16) -> Rows {
    let (mut header, mut rows) = (of.header.clone(), of.rows.clone());
    let mut leave_out = |column: usize| {
        header.remove(column);
        rows.iter_mut().for_each(|row| drop(row.remove(column)));
    };
    let column = |name: &str| of.header.iter().position(|other| *other == name);
    let letters = |text: &str| text.chars().count();
    let width = |column: usize| {
        of.rows.iter().map(|row| letters(&row[column])).max().unwrap_or(0).max(letters(of.header[column])) + 2
    };
    // From the last column on, so that the positions of the others stay.
    if let Some(zone) = column("ZONE").filter(|zone| of.rows.iter().all(|row| row[*zone].is_empty())) {
        leave_out(zone);
    }
    if let Some(address) =
        column("ADDRESS").filter(|_| (0..of.header.len()).map(width).sum::<usize>() > usize::from(terminal))
    {
        leave_out(address);
    }
    if let Some(one) =
        column("VIRTUAL STORAGE").filter(|one| of.rows.windows(2).all(|pair| pair[0][*one] == pair[1][*one]))
    {
        leave_out(one);
    }
    Rows { header, rows }
}

pub(crate) fn decode<T: DeserializeOwned>(answer: &Bytes) -> Result<T, Trouble> {
    let other = |error| Trouble::new(Exit::Wrong, format!("the answer is not one of a supervisor: {error}"));
    serde_json::from_slice(answer).map_err(other)
}

pub(crate) fn verdict(of: Verdict) -> &'static str {
    match of {
        Verdict::Healthy => "healthy",
        Verdict::Unhealthy => "down",
        Verdict::Undecided => "undecided",
    }
}

pub(crate) fn access(of: RepositoryAccess) -> &'static str {
    match of {
        RepositoryAccess::Unavailable => "unavailable",
        RepositoryAccess::ReadableOnly => "readable only",
        RepositoryAccess::Writable => "writable",
    }
}

/// As in `g1 → g2`.
pub(crate) fn moved(from: Option<&String>, to: Option<&String>, otherwise: &str) -> String {
    format!("{} → {}", from.map_or("none", String::as_str), to.map_or(otherwise, String::as_str))
}

pub(crate) fn change_row(change: &Change, printer: &Printer) -> Vec<String> {
    if let Some(OperationRecord { command, actor, reason, result, .. }) = &change.operation {
        let result = result.clone().unwrap_or_else(|| "not finished".to_owned());
        let why = if reason.is_empty() { result } else { format!("{reason}: {result}") };
        return vec![
            printer.duration(change.age_ms),
            command.clone(),
            String::new(),
            why,
            actor.clone(),
            String::new(),
        ];
    }
    let what = change.path.clone().unwrap_or_else(|| count(change.repositories, "repository", "repositories"));
    vec![
        printer.duration(change.age_ms),
        what,
        moved(change.from.as_ref(), Some(&change.targets.join(", ")).filter(|to| !to.is_empty()), "none"),
        change.why.as_deref().map(change_reason).unwrap_or_default(),
        change.supervisors.join(" "),
        change.epoch.clone(),
    ]
}

/// Tab-separated columns. No cell contains a tab or a line break, because they are escaped, and none is a formula.
pub(crate) fn tabs(of: &Rows) -> String {
    let header = of.header.iter().map(|name| name.to_lowercase().replace(' ', "_")).collect::<Vec<_>>().join("\t");
    let rows = of.rows.iter().map(|row| row.iter().map(|cell| cell_text(cell)).collect::<Vec<_>>().join("\t"));
    std::iter::once(header).chain(rows).fold(String::new(), |text, line| text + &line + "\n")
}

/// What spreadsheets take for the begin of a formula.
const FORMULA: [char; 4] = ['=', '+', '-', '@'];

/// A cell that spreadsheets would run as a formula begins with an apostrophe, as people type it there. Numbers do not.
fn cell_text(cell: &str) -> String {
    let is_text = cell.starts_with(FORMULA) && cell.parse::<f64>().is_err() || is_marked(cell);
    let mark = if is_text { "'" } else { "" };
    format!("{mark}{}", plain(cell))
}

fn is_marked(cell: &str) -> bool {
    cell.strip_prefix('\'').is_some_and(|rest| rest.starts_with(FORMULA) || is_marked(rest))
}

/// The text of a cell, so that commands accept what was copied from a table.
pub(crate) fn text_of_cell(cell: String) -> String {
    if is_marked(&cell) { cell.chars().skip(1).collect() } else { cell }
}

/// Writes to standard output. Returns whether its reader is still there: one that has gone, such as `head`, is no error.
pub(crate) fn write(text: &str) -> Result<bool, Trouble> {
    let mut output = std::io::stdout().lock();
    match output.write_all(text.as_bytes()).and_then(|()| output.flush()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Trouble::new(Exit::Wrong, format!("the output cannot be written: {error}"))),
        Ok(()) => Ok(true),
    }
}

/// Writes a line for people to standard output. Without a reader nothing happens.
pub(crate) fn say(text: &str) {
    let _ = write(&format!("{text}\n"));
}

/// Writes lines for people to standard error, after the program's name. Without a reader nothing happens.
pub(crate) fn note(text: &str) {
    let lines = text.lines().map(plain).collect::<Vec<_>>().join("\n");
    let _ = writeln!(std::io::stderr(), "quorate: {lines}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrow_terminal_shows_no_addresses() {
        let row = ["v", "g1", "tcp://g1.example.com:9999"].map(str::to_owned).to_vec();
        let rows = Rows { header: vec!["VIRTUAL STORAGE", "NODE", "ADDRESS"], rows: vec![row] };
        assert_eq!(readable(&rows, 160).header, ["NODE", "ADDRESS"]);
        assert_eq!(readable(&rows, 40).rows, [["g1"]]);
    }

    #[test]
    fn a_row_of_tabs_is_one_line() {
        let rows = Rows { header: vec!["PATH", "UP TO DATE"], rows: vec![vec!["a\nb".into(), "g1\tg2".into()]] };
        assert_eq!(tabs(&rows), "path\tup_to_date\na\\u{a}b\tg1\\u{9}g2\n");
    }

    #[test]
    fn a_cell_is_no_formula_and_can_be_read_back() {
        for (cell, written) in [
            ("=1+1", "'=1+1"),
            ("@hashed/6b/86/a.git", "'@hashed/6b/86/a.git"),
            ("'=1+1", "''=1+1"),
            ("-5", "-5"),
            ("it's", "it's"),
            ("group/a.git", "group/a.git"),
        ] {
            assert_eq!(cell_text(cell), written);
            assert_eq!(text_of_cell(written.to_owned()), cell);
        }
    }
}
