//! A file of JSON lines that only grows, and that one process at a time writes.

use super::{failed, manifest::read_lines};
use crate::cli::Trouble;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs::File,
    io::{self, BufReader, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

pub(crate) struct Journal(File, PathBuf);

impl Journal {
    /// Opens or creates it, and returns its lines. Drops a last one that is unfinished.
    pub(crate) fn open<T: DeserializeOwned>(path: &Path) -> Result<(Journal, Vec<T>), Trouble> {
        let file = File::options().create(true).append(true).mode(0o600).open(path).map_err(failed(path))?;
        file.try_lock().map_err(|error| failed(path)(format!("is another command using it? {error}")))?;
        let (lines, length) = read(path).map_err(failed(path))?;
        if lines.is_empty() && file.metadata().map_err(failed(path))?.len() > 0 {
            return Err(failed(path)("it was not written by this command"));
        }
        file.set_len(length).map_err(failed(path))?;
        Ok((Journal(file, path.to_owned()), lines))
    }

    /// Returns when the line is on disk.
    pub(crate) fn add(&self, line: &impl Serialize) -> Result<(), Trouble> {
        let line = serde_json::to_string(line).map_err(failed(&self.1))? + "\n";
        (&self.0).write_all(line.as_bytes()).and_then(|()| self.0.sync_data()).map_err(failed(&self.1))
    }
}

/// The finished lines, and their length.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> io::Result<(Vec<T>, u64)> {
    read_lines(BufReader::new(super::open(path)?))
}
