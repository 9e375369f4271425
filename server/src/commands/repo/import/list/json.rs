//! JSON: a sequence of objects, as Praefect and `-o jsonl` write it; a list of them; or a response of the API.

use super::{Line, List, Text, is_comment};
use crate::commands::repo::import::{
    row::{Cell, Column, Row},
    spool::failed,
};
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::{Deserializer, Map, Value};
use std::{
    fmt,
    io::{self, BufRead, Read},
};

/// How `praefect list-untracked-repositories` begins its first line.
const PRAEFECTS_TITLE: &str = "The following repositories were found on disk";

pub(super) fn is_json(lines: &[Line]) -> bool {
    let first = lines.iter().map(|(_, text)| text.trim_start()).find(|text| !is_comment(text));
    first.is_some_and(|text| text.starts_with(['{', '[']) || text.starts_with(PRAEFECTS_TITLE))
}

pub(super) fn read(text: &mut Text, list: &mut List) -> Result<(), String> {
    let mut source = Numbered { text: text.reader()?, line: 1 };
    while let Some(&next) = source.text.fill_buf().map_err(failed)?.first() {
        let line = source.line;
        // Praefect's `--delimiter` puts other characters than line breaks between objects.
        if next.is_ascii_whitespace() || b",;".contains(&next) {
            source.read_exact(&mut [0]).map_err(failed)?;
        } else if b"{[\"".contains(&next) {
            document(line, &mut source, list)?;
        } else {
            let mut rest = String::new();
            source.text.read_line(&mut rest).map_err(failed)?;
            source.line += 1;
            other_line(line, rest.trim(), list)?;
        }
    }
    Ok(())
}

/// Reads the rest of a line that does not go on with JSON at once: a title, a comment, or unusual white space.
fn other_line(line: usize, text: &str, list: &mut List) -> Result<(), String> {
    if text.is_empty() || text.starts_with(PRAEFECTS_TITLE) {
        return Ok(());
    }
    if is_comment(text) {
        list.skip((line, text), "a comment");
        return Ok(());
    }

    let mut rest = text;
    while !rest.is_empty() {
        let mut unread = rest.as_bytes();
        document(line, &mut unread, list)?;
        rest = rest[rest.len() - unread.len()..]
            .trim_start_matches(|letter: char| letter.is_whitespace() || ",;".contains(letter));
    }
    Ok(())
}

/// A text that knows the number of its next line.
struct Numbered<R> {
    text: R,
    line: usize,
}

impl<R: Read> Read for Numbered<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.text.read(buffer)?;
        self.line += buffer[..read].iter().filter(|byte| **byte == b'\n').count();
        Ok(read)
    }
}

/// Reads one value of the text, which begins in this line, and nothing beyond it.
fn document(line: usize, source: &mut dyn Read, list: &mut List) -> Result<(), String> {
    let mut document = Document { list, refusal: None };
    match document.deserialize(&mut Deserializer::from_reader(source)) {
        Ok(None) => Ok(()),
        Ok(Some(value)) => entry(line, value, list),
        Err(error) => Err(document.refusal.unwrap_or_else(|| {
            // The position in the error counts from this value on.
            let line = line + error.line().saturating_sub(1);
            let error = error.to_string();
            let error = error.rsplit_once(" at line").map_or(&*error, |(what, _)| what);
            format!("line {line} is no JSON: {error}. Use --format lines if each line is a path")
        })),
    }
}

/// Takes the entries of an array one at a time, also under the key `data`, because one array may be the whole list. Yields `None` after
/// an array, and any other value as it is.
struct Document<'a> {
    list: &'a mut List,
    /// Why an entry was refused, although it is JSON.
    refusal: Option<String>,
}

impl<'de> DeserializeSeed<'de> for &mut Document<'_> {
    type Value = Option<Value>;

    fn deserialize<D: de::Deserializer<'de>>(self, source: D) -> Result<Self::Value, D::Error> {
        source.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Document<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with a path")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        // Entries are numbered by their position, because many share a line.
        let mut position = 0;
        while let Some(value) = entries.next_element()? {
            position += 1;
            entry(position, value, self.list).map_err(|why| de::Error::custom(self.refusal.insert(why)))?;
        }
        Ok(None)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut source: A) -> Result<Self::Value, A::Error> {
        let mut fields = Map::new();
        let mut had_array = false;
        while let Some(name) = source.next_key::<String>()? {
            let value = if name == "data" { source.next_value_seed(&mut *self)? } else { Some(source.next_value()?) };
            had_array |= value.is_none();
            fields.extend(value.map(|value| (name, value)));
        }

        let of_response = if fields.contains_key("v") { fields.remove("data") } else { None };
        Ok((!had_array).then(|| of_response.unwrap_or(Value::Object(fields))))
    }

    fn visit_str<E>(self, value: &str) -> Result<Self::Value, E> {
        Ok(Some(value.into()))
    }
    fn visit_bool<E>(self, value: bool) -> Result<Self::Value, E> {
        Ok(Some(value.into()))
    }
    fn visit_i64<E>(self, value: i64) -> Result<Self::Value, E> {
        Ok(Some(value.into()))
    }
    fn visit_u64<E>(self, value: u64) -> Result<Self::Value, E> {
        Ok(Some(value.into()))
    }
    fn visit_f64<E>(self, value: f64) -> Result<Self::Value, E> {
        Ok(Some(value.into()))
    }
    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Some(Value::Null))
    }
}

fn entry(line: usize, value: Value, list: &mut List) -> Result<(), String> {
    let fields = match value {
        Value::Object(fields) => fields,
        Value::String(path) => return list.rows.push(&Row::of_path(line, path)),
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
    list.rows.push(&Row::read(line, cells.into_iter())?)
}
