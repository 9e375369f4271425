//! Tables with a header: CSV of any delimiter, and what `psql` prints.

use super::{Format, Line, List, Text, footer, is_comment, is_rule, is_summary};
use crate::{
    cli::print::text_of_cell,
    commands::repo::import::row::{Cell, Column, Row, name_of},
};
use csv::{Position, Reader, ReaderBuilder, StringRecord};
use std::io::{Cursor, SeekFrom};

pub(super) const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
/// Number of lines among which the header is searched. Spreadsheets often have a title above it.
const ABOVE_MAX: usize = 10;

/// The line that names the columns.
#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    /// Its position among the lines that are not blank.
    position: usize,
    /// `None`: the table has one column.
    delimiter: Option<char>,
    /// False for a table with a frame or a footer.
    has_quotes: bool,
}

pub(super) fn header(head: &[Line], text: &mut Text, format: Format) -> Result<Option<Header>, String> {
    let has_footer = text.lines()?.try_fold(false, |_, line| line.map(|(_, text)| footer(&text).is_some()))?;
    let is_drawn = |header: usize| has_footer || head.get(header + 1).is_some_and(|(_, text)| is_rule(text));
    let candidates = || head.iter().enumerate().filter(|(_, (_, text))| !is_comment(text) && !is_rule(text));
    for (position, (_, text)) in candidates().take(ABOVE_MAX) {
        let splits = |delimiter: &char| text.contains(*delimiter) && text.split(*delimiter).any(Column::is_path);
        if let Some(delimiter) = DELIMITERS.into_iter().find(splits) {
            return Ok(Some(Header { position, delimiter: Some(delimiter), has_quotes: !is_drawn(position) }));
        }
    }
    // Anywhere else a single word is a path.
    let Some((position, (number, text))) = candidates().next().filter(|(_, (_, text))| Column::is_path(text)) else {
        return Ok(None);
    };
    if format == Format::Auto && !name_of(text).ends_with("path") && !is_drawn(position) {
        return Err(format!(
            "line {number}: {:?} may be a header or a path: use --format csv if it is a header, or --format lines if it is a path",
            text.trim()
        ));
    }
    Ok(Some(Header { position, delimiter: None, has_quotes: !is_drawn(position) }))
}

pub(super) fn read(head: &[Line], text: &mut Text, header: Header, list: &mut List) -> Result<(), String> {
    let Header { position, delimiter, has_quotes } = header;
    for &(number, ref text) in head[..position].iter().filter(|(_, text)| !is_rule(text)) {
        let filled = text.split(delimiter.as_slice()).filter(|cell| !cell.trim().trim_matches('"').is_empty()).count();
        if filled > 1 && !is_comment(text) {
            return Err(format!(
                "line {number} looks like a row, but is above the header: move it below, or remove it"
            ));
        }
        list.skip((number, text), "a title");
    }
    let header = &head[position];
    if delimiter.is_none() && has_quotes {
        list.skip((header.0, &header.1), "the header (--format lines reads it as a path)");
    }
    let mut body = list.content(text.lines()?.skip(position + 1), Some(&header.1))?;
    let last = body.len();
    let mut reader = ReaderBuilder::new()
        .delimiter(delimiter.or(has_quotes.then_some(',')).and_then(|letter| u8::try_from(letter).ok()).unwrap_or(0))
        .quoting(has_quotes)
        .has_headers(false)
        .flexible(true)
        .from_reader(Cursor::default());
    let (mut record, mut names, mut columns) = (StringRecord::new(), Vec::new(), Vec::new());
    for (position, line) in std::iter::once(Ok(header.clone())).chain(body.values()?).enumerate() {
        let (number, text) = line?;
        let text = text.as_str();
        split(&mut reader, text, &mut record).map_err(|error| format!("line {number} cannot be read: {error}"))?;
        if has_quotes {
            check_quotes(&record, (number, text))?;
        }
        let cells: Vec<&str> = record.iter().map(str::trim).collect();
        if position == 0 {
            names = cells.iter().map(|name| name_of(name)).collect();
            columns = Column::all(number, &cells, &list.ignored)?;
        } else if cells.iter().any(|cell| !cell.is_empty()) {
            check_cells(&cells, &names, (number, text), list)?;
            let cell = |index: usize, column: Column| {
                let cell = cells.get(index).copied().unwrap_or_default();
                let is_null = ["\\N", "NULL"].contains(&cell) && !matches!(column, Column::Path | Column::Repository);
                Cell::Text(if is_null { String::new() } else { text_of_cell(cell.to_owned()) })
            };
            let named = columns.iter().zip(&names).enumerate();
            let row = Row::read(number, named.map(|(index, (column, name))| (*column, &**name, cell(index, *column))))?;
            if !row.names_a_node() && is_summary(&row.path, position == last) {
                return Err(format!(
                    "line {number}: {:?} looks like a sum: remove the line, or name its replicas",
                    row.path
                ));
            }
            list.rows.push(&row)?;
        }
    }
    Ok(())
}

/// Splits one line into cells. The reader is reused, because building one takes much longer than a line.
fn split(reader: &mut Reader<Cursor<String>>, line: &str, cells: &mut StringRecord) -> csv::Result<()> {
    *reader.get_mut() = Cursor::new(format!("{line}\n"));
    reader.seek_raw(SeekFrom::Start(0), Position::new())?;
    reader.read_record(cells).map(drop)
}

/// The CSV reader takes any text: an open quote swallows the line break, and stray quotes vanish.
fn check_quotes(record: &StringRecord, (number, text): (usize, &str)) -> Result<(), String> {
    if !text.contains('"') {
        return Ok(());
    }
    if record.iter().any(|cell| cell.contains('\n')) {
        return Err(format!(
            "line {number} has a quote that is not closed: close it in this line, since no cell may have a line break"
        ));
    }
    let is_intact = |cell: &str| {
        text.contains(&format!("\"{}\"", cell.replace('"', "\"\"")))
            || text.contains(cell) && !cell.trim().starts_with('"')
    };
    if record.iter().all(is_intact) {
        return Ok(());
    }
    Err(format!(
        "line {number} has a misplaced quote: put the whole cell in quotes, without spaces before, and double quotes in it"
    ))
}

/// Refuses cells without a column, and text that is no row. Empty cells at the end of a row may be left out.
fn check_cells(cells: &[&str], names: &[String], (number, text): (usize, &str), list: &List) -> Result<(), String> {
    if cells.len() == 1 && names.len() > 1 {
        return Err(format!(
            "line {number} has 1 cell, and the header {}: {text}. Add the other cells, or remove the line if it is a footer",
            names.len()
        ));
    }
    let is_unnamed = |column: usize| {
        names.get(column - 1).is_none_or(|name| name.is_empty() && !list.ignored.contains(&column.to_string()))
    };
    match (1..).zip(cells).find(|(column, cell)| !cell.is_empty() && is_unnamed(*column)) {
        None => Ok(()),
        Some((column, cell)) if column <= names.len() => Err(format!(
            "line {number}: {cell:?} is in column {column}, which has no name: name it, or use --ignore-column {column}"
        )),
        Some((_, cell)) => Err(format!(
            "line {number}: {cell:?} is beyond the last column: put a cell that contains the delimiter in quotes"
        )),
    }
}
