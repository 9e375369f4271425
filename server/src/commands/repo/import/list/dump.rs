//! Praefect's tables `repositories` and `storage_repositories` in the plain output of `pg_dump`.

use super::{Line, List, Text};
use crate::commands::repo::import::row::{Cell, Column, Row};
use std::collections::BTreeSet;

const TABLES: [&str; 2] = ["repositories", "storage_repositories"];

/// The table and the columns of a line such as `COPY public.repositories (relative_path, "primary") FROM stdin;`.
fn copy(line: &str) -> Option<(&str, &str)> {
    let (table, columns) = line.strip_prefix("COPY ")?.strip_suffix(") FROM stdin;")?.split_once(" (")?;
    Some((table.rsplit('.').next()?, columns))
}

pub(super) fn is_dump(lines: &[Line]) -> bool {
    let is_sql = |text: &str| text == "-- PostgreSQL database dump" || text.starts_with("INSERT INTO ");
    lines.iter().take(10).any(|(_, text)| is_sql(text) || copy(text).is_some())
}

pub(super) fn read(text: &mut Text, list: &mut List) -> Result<(), String> {
    let mut lines = text.lines()?;
    let mut seen = BTreeSet::new();
    while let Some((first, text)) = lines.next().transpose()? {
        if text.starts_with("INSERT INTO ") {
            return Err(format!(
                "line {first} is an INSERT statement: run pg_dump without --inserts, or export a table as CSV"
            ));
        }
        let Some((table, names)) = copy(&text) else { continue };
        let (names, is_wanted) = (names.split(", ").collect::<Vec<_>>(), TABLES.contains(&table));
        if is_wanted && !seen.insert(table.to_owned()) {
            return Err(format!(
                "line {first}: the dump has a second table {table}: dump one schema, with pg_dump --schema"
            ));
        }
        let columns = if is_wanted { Column::all(first, &names, &list.ignored)? } else { Vec::new() };
        loop {
            let cut = || format!("the table of line {first} has no end: the dump is incomplete");
            let (number, text) = lines.next().ok_or_else(cut)??;
            if text == "\\." {
                break;
            } else if !is_wanted {
                continue;
            } else if text.split('\t').count() != names.len() {
                return Err(format!("line {number} does not have the {} cells that line {first} names", names.len()));
            }
            let cells = columns.iter().zip(&names).zip(text.split('\t'));
            list.rows
                .push(&Row::read(number, cells.map(|((column, name), cell)| (*column, *name, unescaped(cell))))?)?;
        }
    }
    Ok(())
}

/// Reads a cell of COPY's text format.
fn unescaped(cell: &str) -> Cell {
    if cell == "\\N" {
        return Cell::Text(String::new());
    }
    let (mut text, mut letters) = (String::new(), cell.chars());
    while let Some(letter) = letters.next() {
        text.push(match (letter == '\\').then(|| letters.next()).flatten() {
            Some('b') => '\u{8}',
            Some('f') => '\u{c}',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('v') => '\u{b}',
            Some(escaped) => escaped,
            None => letter,
        });
    }
    Cell::Text(text)
}
