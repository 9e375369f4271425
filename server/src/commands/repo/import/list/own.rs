//! What `quorate repo list` prints as `table` and as `tsv`. Neither has quoting, and both escape invisible characters.

use super::{Line, List, Text};
use crate::{
    cli::print::{plain, text_of_cell},
    commands::repo::import::row::Row,
};

/// Earlier versions lack the last column of both headers.
const TSV_HEADER: &str = "repository\tstate\tprimary\tup_to_date\thealthy\toutdated\tnotes";
const TABLE_HEADER: [&str; 9] = ["REPOSITORY", "STATE", "PRIMARY", "UP", "TO", "DATE", "HEALTHY", "OUTDATED", "NOTES"];
/// The whole output for an empty list.
const EMPTY: &str = "There is no such repository.";
const STATES: [&str; 4] = ["  ok  ", "  at risk  ", "  unavailable  ", "  readable only  "];
/// How the notes begin.
const NOTES: [&str; 4] = ["under-replicated: ", "learner: ", "unassigned: ", "removed: "];
/// Maximum distance from the state to the primary: the longest state and the padding.
const PRIMARY_MAX: usize = 15;
/// Minimum distance from an unavailable state to the outdated replicas: that state, and the headers of the columns in between.
const OUTDATED_MIN: usize = 13 + 9 + 12 + 9;

/// Whether a line is the header of either format, or says that there are no rows.
fn is_header(text: &str) -> bool {
    if text.contains('\t') {
        return matches!(TSV_HEADER.strip_prefix(text), Some("" | "\tnotes"));
    }
    let words = text.split_whitespace();
    text == EMPTY || words.clone().eq(TABLE_HEADER) || words.chain(["NOTES"]).eq(TABLE_HEADER)
}

pub(super) fn is_own(lines: &[Line]) -> bool {
    lines.first().is_some_and(|(_, text)| is_header(text))
}

pub(super) fn read(text: &mut Text, list: &mut List) -> Result<(), String> {
    for line in text.lines()? {
        let (line, text) = line?;
        // The outputs of several commands may follow each other.
        if is_header(&text) {
            continue;
        }
        let cells = if text.contains('\t') { of_tsv(&text) } else { of_table(&text) };
        let [path, primary, up_to_date] = cells.ok_or_else(|| {
            format!("line {line} is no whole row of `quorate repo list`: export the list again with -o tsv or -o jsonl")
        })?;
        list.rows.push(&Row {
            primary: Some(primary).filter(|name| !name.is_empty()),
            up_to_date: Some(up_to_date.split_whitespace().map(str::to_owned).collect()),
            ..Row::of_path(line, path)
        })?;
    }
    Ok(())
}

/// The path, the primary and the up-to-date replicas of a row.
type Cells = [String; 3];

fn of_tsv(text: &str) -> Option<Cells> {
    match text.split('\t').collect::<Vec<_>>().as_slice() {
        // Editors remove tabs at the end of a line.
        [path, state, primary, up_to_date, rest @ ..] if rest.len() <= 3 && STATES.map(str::trim).contains(state) => {
            Some([path, primary, up_to_date].map(|cell| text_of_cell(unescaped(cell))))
        }
        _ => None,
    }
}

/// The widths of the columns change with every page and empty cells are only spaces, so a cell is known by its distance from the
/// state. The rest of a wrapped row has no state.
fn of_table(text: &str) -> Option<Cells> {
    let mut states = STATES.iter().flat_map(|state| text.match_indices(state));
    let (start, state) = states.next().filter(|_| states.next().is_none())?;
    let (path, rest) = (text[..start].trim_end(), &text[start + 2..]);
    let (mut cells, mut distance) = (Vec::new(), 0);
    for part in rest.split("  ") {
        if !part.trim().is_empty() {
            cells.push((distance + usize::from(part.starts_with(' ')), part.trim()));
        }
        distance += part.chars().count() + 2;
    }
    cells.pop_if(|(_, last)| NOTES.iter().any(|note| last.starts_with(note)));
    let mut cells = cells.into_iter().skip(1).peekable();
    let primary = cells.next_if(|(distance, _)| *distance <= PRIMARY_MAX);
    let (next, is_last) = (cells.next(), cells.peek().is_none());
    let up_to_date = next.filter(|(distance, _)| !(state == STATES[2] && is_last && *distance >= OUTDATED_MIN));
    Some([path, primary.unwrap_or_default().1, up_to_date.unwrap_or_default().1].map(unescaped))
}

/// Reverses [`plain`].
fn unescaped(cell: &str) -> String {
    let mut parts = cell.split("\\u{");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let escaped = part.split_once('}').and_then(|(digits, rest)| {
            let letter = char::from_u32(u32::from_str_radix(digits, 16).ok()?)?.to_string();
            (plain(&letter) != letter).then_some(letter + rest)
        });
        text += &escaped.unwrap_or_else(|| format!("\\u{{{part}"));
    }
    text
}
