//! A file of JSON lines that only grows, and that one process at a time writes.

use super::{failed, manifest::read_lines, shares};
use crate::cli::Trouble;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    cell::Cell,
    fs::File,
    io::{self, BufReader, Write as _},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

pub(crate) struct Journal {
    file: File,
    path: PathBuf,
    /// The length of its finished lines, until the first one is added. Until then the file stays as it is.
    finished: Cell<Option<u64>>,
}

impl Journal {
    /// Opens or creates it, and returns its lines, without a last one that is unfinished.
    pub(crate) fn open<T: DeserializeOwned>(path: &Path) -> Result<(Journal, Vec<T>), Trouble> {
        let file = File::options().read(true).create(true).append(true).mode(0o600).open(path).map_err(failed(path))?;
        shares::lock(&file).map_err(|error| failed(path)(format!("is another command using it? {error}")))?;
        let (lines, length) = read(path).map_err(failed(path))?;
        if lines.is_empty() && file.metadata().map_err(failed(path))?.len() > 0 {
            return Err(failed(path)("it was not written by this command"));
        }
        Ok((Journal { file, path: path.to_owned(), finished: Cell::new(Some(length)) }, lines))
    }

    /// Returns when the line is on disk.
    pub(crate) fn add(&self, line: &impl Serialize) -> Result<(), Trouble> {
        let line = serde_json::to_string(line).map_err(failed(&self.path))? + "\n";
        if let Some(length) = self.finished.get() {
            end_at(&self.file, length).map_err(failed(&self.path))?;
            self.finished.set(None);
        }
        (&self.file).write_all(line.as_bytes()).and_then(|()| self.file.sync_data()).map_err(failed(&self.path))
    }
}

/// Cuts the file, and adds the last line break if an editor has dropped it.
fn end_at(mut file: &File, length: u64) -> io::Result<()> {
    if file.metadata()?.len() > length {
        file.set_len(length)?;
    }
    let mut last = *b"\n";
    if length > 0 {
        file.read_exact_at(&mut last, length - 1)?;
    }
    if last == *b"\n" { Ok(()) } else { file.write_all(b"\n") }
}

/// The finished lines, and their length.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> io::Result<(Vec<T>, u64)> {
    read_lines(BufReader::new(super::open(path)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_last_line_without_its_line_break_counts_unless_it_is_cut_off() {
        for (text, expected) in [("[1]\n[2]", "[1]\n[2]\n[3]\n"), ("[1]\n[2", "[1]\n[3]\n"), ("[1]", "[1]\n[3]\n")] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, text).unwrap();
            let (journal, lines) = Journal::open::<[u8; 1]>(file.path()).unwrap();
            assert_eq!(std::fs::read_to_string(&file).unwrap(), text, "a command may still refuse");
            journal.add(&[3]).unwrap();
            assert_eq!(std::fs::read_to_string(&file).unwrap(), expected);
            assert_eq!(lines.len() + 1, expected.lines().count());
        }
    }
}
