//! Reads lists of repositories as people and programs write them. Each line becomes a row, is known to be none, is named in a
//! note, or gets the whole list refused.

mod dump;
mod json;
mod lines;
mod own;
mod table;
mod text;

use super::{
    notes::Notes,
    row::{Row, name_of},
    spool::Spool,
};
use clap::ValueEnum;
use std::{collections::BTreeSet, io::Read};
use text::Text;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Found out from the text
    Auto,
    /// Each line is a path, whatever it looks like
    Lines,
    /// A table whose first line names the columns
    Csv,
    /// An object on each line, or a list of them
    Json,
}

/// A line that is not blank, with its number from 1 on.
type Line = (usize, String);

/// What was read so far.
#[derive(Default)]
pub(super) struct List {
    pub(super) rows: Spool<Row>,
    /// What was skipped.
    pub(super) notes: Notes,
    /// The columns that the operator wants to be skipped.
    ignored: BTreeSet<String>,
}

pub(super) fn read(source: impl Read, format: Format, ignored: &[String]) -> Result<List, String> {
    let mut text = Text::decode(source)?;
    let head = text.head()?;
    let mut list = List { ignored: ignored.iter().map(|name| name_of(name)).collect(), ..List::default() };
    match format {
        Format::Lines => text.lines()?.try_for_each(|line| list.rows.push(&lines::row(line?)))?,
        Format::Json => json::read(&mut text, &mut list)?,
        Format::Auto if json::is_json(&head) => json::read(&mut text, &mut list)?,
        _ if own::is_own(&head) => own::read(&mut text, &mut list)?,
        _ if dump::is_dump(&head) => dump::read(&mut text, &mut list)?,
        Format::Auto | Format::Csv => match table::header(&head, &mut text, format)? {
            Some(header) => table::read(&head, &mut text, header, &mut list)?,
            None if format == Format::Auto => lines::read(&mut text, &mut list)?,
            None => return Err("no line names the columns: add a first line such as path,replicas,primary".to_owned()),
        },
    }
    Ok(list)
}

fn is_comment(line: &str) -> bool {
    let first = line.split_whitespace().next().unwrap_or_default();
    first.chars().all(|letter| letter == '#') || ["--", "//"].contains(&first)
}

/// Whether this is a line of the frame that `psql` or Markdown draws, as in `-----+-----`.
fn is_rule(line: &str) -> bool {
    line.contains("---") && line.chars().all(|letter| "-+|: ".contains(letter))
}

/// The number in `psql`'s footer `(2 rows)`.
fn footer(line: &str) -> Option<usize> {
    let (number, word) = line.trim().strip_prefix('(')?.strip_suffix(')')?.split_once(' ')?;
    number.parse().ok().filter(|_| word.chars().all(char::is_alphabetic))
}

/// Whether a path rather looks like a sum, as in `Total: 5`, `5 repositories` or `Time: 0.3 ms`.
fn is_summary(path: &str, is_last: bool) -> bool {
    let path = path.to_lowercase();
    let is_number = |word: &str| word.chars().all(|letter| letter.is_ascii_digit() || ",.".contains(letter));
    match path.split([' ', ':']).filter(|word| !word.is_empty()).collect::<Vec<_>>().as_slice() {
        ["total" | "sum"] | ["grand", "total"] => is_last,
        ["total" | "sum" | "count" | "time" | "copy", rest @ ..] => rest.iter().any(|word| is_number(word)),
        [number, "rows" | "row" | "repositories" | "repository" | "repos" | "records", ..] => is_number(number),
        _ => false,
    }
}

impl List {
    fn skip(&mut self, (number, text): (usize, &str), what: &str) {
        self.notes.push(format!("line {number} is skipped as {what}: {}", text.trim()));
    }

    /// The lines that are no comments and no frame. Checks the number of rows that a footer states.
    fn content(
        &mut self,
        lines: impl Iterator<Item = Result<Line, String>>,
        header: Option<&str>,
    ) -> Result<Spool<Line>, String> {
        let mut content = Spool::<Line>::default();
        let mut counted = 0;
        for line in lines {
            let (number, text) = line?;
            let text = text.as_str();
            if is_rule(text) {
            } else if is_comment(text) {
                self.skip((number, text), "a comment");
            } else if text.trim_start().starts_with('#') {
                return Err(format!(
                    "line {number} may be a comment or a path: {text}. Remove it, or write a space after # for a comment; for a \
                     path use quotes in a table, and --format lines otherwise"
                ));
            } else if header == Some(text) {
                self.skip((number, text), "a repeated header");
            } else if let Some(stated) = footer(text) {
                let found = content.len() - counted;
                if stated != found {
                    return Err(format!(
                        "line {number} says {}, but {found} were read: export the list again with a header that has the column \
                         path, or remove this line",
                        text.trim()
                    ));
                }
                counted = content.len();
            } else {
                content.push(&(number, text.to_owned()))?;
            }
        }
        Ok(content)
    }
}
