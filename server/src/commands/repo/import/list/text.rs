//! Decodes a text as editors and spreadsheets save it, without holding it in memory.

use super::Line;
use crate::commands::repo::import::spool::{Scratch, failed};
use std::io::{BufRead, Read};

/// Maximum size of a list, about 20 million repositories.
const SIZE_MAX: usize = 2 * 1_024 * 1_024 * 1_024;
/// Number of bytes that are decoded at once.
const CHUNK: u64 = 64 * 1_024;
/// Number of bytes by which the format is recognized.
const HEAD: u64 = 1_024 * 1_024;

/// A text in UTF-8, with `\n` between lines.
#[derive(Default)]
pub(super) struct Text {
    file: Scratch,
    /// Number of bytes in the file.
    written: u64,
    /// The same without the Ctrl-Z with which DOS programs end a file.
    length: u64,
    line_breaks: usize,
    /// The last character of the source, apart from byte order marks.
    previous: Option<char>,
}

impl Text {
    pub(super) fn decode(mut source: impl Read) -> Result<Text, String> {
        let mut text = Text::default();
        let mut size = 0;
        let mut wide: Option<fn([u8; 2]) -> u16> = None;
        // Begins with the character that the end of the last chunk has cut.
        let mut chunk = Vec::new();
        loop {
            let read = source.by_ref().take(CHUNK).read_to_end(&mut chunk).map_err(|error| error.to_string())?;
            match chunk[..] {
                [] => return Ok(text),
                [0xff, 0xfe, ..] if size == 0 => wide = Some(u16::from_le_bytes),
                [0xfe, 0xff, ..] if size == 0 => wide = Some(u16::from_be_bytes),
                _ => {}
            }
            size += read;
            if size > SIZE_MAX {
                return Err("the list has more than 2 GiB: split it".to_owned());
            }

            let decoded = match wide {
                Some(unit) => text.append_utf16(&chunk, unit)?,
                None => text.append_utf8(&chunk)?,
            };
            chunk.drain(..decoded);
        }
    }

    /// Appends the valid beginning of the bytes, and returns its length. Fails if there is none.
    fn append_utf8(&mut self, bytes: &[u8]) -> Result<usize, String> {
        let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        if valid.is_empty() {
            let line = self.line_breaks + 1;
            return Err(format!(
                "line {line} is not UTF-8, but probably Latin-1 or another old encoding: save the file as UTF-8"
            ));
        }
        self.append(valid).map(|()| valid.len())
    }

    fn append_utf16(&mut self, bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<usize, String> {
        let valid: String =
            char::decode_utf16(bytes.as_chunks().0.iter().copied().map(unit)).map_while(Result::ok).collect();
        if valid.is_empty() {
            return Err("the text is not valid UTF-16".to_owned());
        }
        self.append(&valid).map(|()| valid.encode_utf16().count() * 2)
    }

    fn append(&mut self, part: &str) -> Result<(), String> {
        let mut normal = String::with_capacity(part.len());
        for letter in part.chars() {
            match (self.previous, letter) {
                (_, '\0') => {
                    return Err(
                        "the text has NUL characters: save it as UTF-8, with a line break after each repository"
                            .to_owned(),
                    );
                }
                // Each of several concatenated files may begin with a byte order mark.
                (None | Some('\n' | '\r'), '\u{feff}') => continue,
                (Some('\r'), '\n') => {}
                (_, '\n' | '\r') => {
                    normal.push('\n');
                    self.line_breaks += 1;
                }
                _ => normal.push(letter),
            }
            self.previous = Some(letter);
        }

        let content = normal.trim_end_matches('\u{1a}');
        if !content.is_empty() {
            self.length = self.written + content.len() as u64;
        }
        self.written += normal.len() as u64;
        self.file.append(normal.as_bytes())
    }

    pub(super) fn reader(&mut self) -> Result<impl BufRead, String> {
        Ok(self.file.reader()?.take(self.length))
    }

    pub(super) fn lines(&mut self) -> Result<impl Iterator<Item = Result<Line, String>>, String> {
        Ok(numbered(self.reader()?))
    }

    /// The first lines. The last one may be cut, because JSON can have everything in one line.
    pub(super) fn head(&mut self) -> Result<Vec<Line>, String> {
        let mut head = Vec::new();
        self.reader()?.take(HEAD).read_to_end(&mut head).map_err(failed)?;
        numbered(String::from_utf8_lossy(&head).as_bytes()).collect()
    }
}

fn numbered(text: impl BufRead) -> impl Iterator<Item = Result<Line, String>> {
    let lines = (1..).zip(text.lines()).map(|(number, line)| Ok((number, line.map_err(failed)?)));
    lines.filter(|line| !line.as_ref().is_ok_and(|(_, text): &Line| text.trim().is_empty()))
}
