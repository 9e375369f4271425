//! Reads lists of repositories as people and programs write them. Each line becomes a row, is known to be none, is named in a
//! note, or gets the whole list refused.

mod dump;
mod json;
mod lines;
mod own;
mod table;

use super::row::{Row, name_of};
use clap::ValueEnum;
use std::collections::BTreeSet;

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
type Line<'a> = (usize, &'a str);

/// What was read so far.
#[derive(Debug, Default)]
pub(super) struct List {
    pub(super) rows: Vec<Row>,
    /// What was skipped.
    pub(super) notes: Vec<String>,
    /// The columns that the operator wants to be skipped.
    ignored: BTreeSet<String>,
}

/// Decodes a text as editors and spreadsheets save it, with `\n` at the end of each line.
fn decoded(bytes: Vec<u8>) -> Result<String, String> {
    let wide = |unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes[2..].as_chunks();
        let text = char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>();
        text.ok().filter(|_| rest.is_empty()).ok_or_else(|| "the text is not valid UTF-16".to_owned())
    };
    let text = match bytes.as_slice() {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => String::from_utf8(bytes).map_err(|error| {
            let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
            format!("line {line} is not UTF-8, but probably Latin-1 or another old encoding: save the file as UTF-8")
        }),
    }?;
    if text.contains('\0') {
        return Err("the text has NUL characters: save it as UTF-8, with a line break after each repository".to_owned());
    }
    // Each of several concatenated files may begin with a byte order mark. DOS programs end theirs with Ctrl-Z.
    let text = text.trim_start_matches('\u{feff}').trim_end_matches('\u{1a}');
    Ok(text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n"))
}

pub(super) fn read(bytes: Vec<u8>, format: Format, ignored: &[String]) -> Result<List, String> {
    let text = decoded(bytes)?;
    let lines: Vec<Line<'_>> = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()).collect();
    let mut list = List { ignored: ignored.iter().map(|name| name_of(name)).collect(), ..List::default() };
    match format {
        Format::Lines => list.rows = lines.iter().map(lines::row).collect(),
        Format::Json => json::read(&text, &mut list)?,
        Format::Auto if json::is_json(&lines) => json::read(&text, &mut list)?,
        _ if own::is_own(&lines) => own::read(&lines, &mut list)?,
        _ if dump::is_dump(&lines) => dump::read(&lines, &mut list)?,
        Format::Auto | Format::Csv => match table::header(&lines, format)? {
            Some(header) => table::read(&lines, header, &mut list)?,
            None if format == Format::Auto => lines::read(&lines, &mut list)?,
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
    fn skip(&mut self, (number, text): Line<'_>, what: &str) {
        self.notes.push(format!("line {number} is skipped as {what}: {}", text.trim()));
    }

    /// The lines that are no comments and no frame. Checks the number of rows that a footer states.
    fn content<'a>(&mut self, lines: &[Line<'a>], header: Option<&str>) -> Result<Vec<Line<'a>>, String> {
        let (mut content, mut counted) = (Vec::new(), 0);
        for &(number, text) in lines {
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
                content.push((number, text));
            }
        }
        Ok(content)
    }
}
