//! JSON: a sequence of objects, as Praefect and `-o jsonl` write it; a list of them; or a response of the API.

use super::{Line, List, is_comment};
use crate::commands::repo::import::row::{Cell, Column, Row};
use serde_json::{Deserializer, Value};

/// How `praefect list-untracked-repositories` begins its first line.
const PRAEFECTS_TITLE: &str = "The following repositories were found on disk";

pub(super) fn is_json(lines: &[Line<'_>]) -> bool {
    let first = lines.iter().map(|(_, text)| text.trim_start()).find(|text| !is_comment(text));
    first.is_some_and(|text| text.starts_with(['{', '[']) || text.starts_with(PRAEFECTS_TITLE))
}

pub(super) fn read(text: &str, list: &mut List) -> Result<(), String> {
    let (mut rest, mut line) = (text, 1);
    loop {
        // Praefect's `--delimiter` puts other characters than line breaks between objects.
        let next = rest.trim_start_matches(|letter: char| letter.is_whitespace() || ",;".contains(letter));
        line += rest[..rest.len() - next.len()].matches('\n').count();
        let Some(first) = next.lines().next() else { return Ok(()) };
        let length = if first.starts_with(PRAEFECTS_TITLE) {
            first.len()
        } else if is_comment(first) {
            list.skip((line, first), "a comment");
            first.len()
        } else {
            let mut values = Deserializer::from_str(next).into_iter::<Value>();
            let value = values.next().transpose().map_err(|error| {
                let (line, error) = (line + error.line().saturating_sub(1), error.to_string());
                // The position in the error counts from this value on.
                let error = error.rsplit_once(" at line").map_or(&*error, |(what, _)| what);
                format!("line {line} is no JSON: {error}. Use --format lines if each line is a path")
            })?;
            document(line, value.unwrap_or_default(), list)?;
            values.byte_offset()
        };
        line += next[..length].matches('\n').count();
        rest = &next[length..];
    }
}

/// Reads one value of the text. The entries of a list are numbered by their position, because many share a line.
fn document(line: usize, mut value: Value, list: &mut List) -> Result<(), String> {
    if value.get("v").is_some() && value.get("data").is_some() || value.get("data").is_some_and(Value::is_array) {
        value = value["data"].take();
    }
    match value {
        Value::Array(entries) => (1..).zip(entries).try_for_each(|(position, one)| entry(position, one, list)),
        one => entry(line, one, list),
    }
}

fn entry(line: usize, value: Value, list: &mut List) -> Result<(), String> {
    let fields = match value {
        Value::Object(fields) => fields,
        Value::String(path) => {
            list.rows.push(Row::of_path(line, path));
            return Ok(());
        }
        _ => return Err(format!("line {line} is no object with a path")),
    };
    let names: Vec<&str> = fields.keys().map(String::as_str).collect();
    let mut cells = Vec::new();
    for (column, (name, value)) in Column::all(line, &names, &list.ignored)?.into_iter().zip(&fields) {
        let wrong =
            || format!("line {line}: {name} {value} is not allowed: it must be a text, or a list of names of nodes");
        let cell = match (column, value) {
            (Column::Ignored, _) => continue,
            // The id alone, which is no path.
            (Column::Repository, Value::Number(_)) => continue,
            (_, Value::Null) => Cell::Text(String::new()),
            (_, Value::String(text)) => Cell::Text(text.clone()),
            (Column::Id | Column::Generation, Value::Number(number)) => Cell::Text(number.to_string()),
            (_, Value::Array(all)) => {
                let names = all.iter().map(|name| name.as_str().map(str::to_owned));
                Cell::Names(names.collect::<Option<_>>().ok_or_else(wrong)?)
            }
            _ => return Err(wrong()),
        };
        cells.push((column, name.as_str(), cell));
    }
    list.rows.push(Row::read(line, cells.into_iter())?);
    Ok(())
}
