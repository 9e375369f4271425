//! The last records of an epoch log and of its writes, in a file beside them. A file that was cut off looks complete without it.
//!
//! It names records instead of lengths, so it stays true when an earlier version compacts the log. It is overwritten after each fsync and
//! has none of its own: it may be behind the log, but never ahead of it.

use super::{
    log::{checked, with_checksum},
    table::{Entry, EpochTable},
    writes::Write,
};
use crate::rules::{
    epoch::Epoch,
    ids::{EpochLogId, RepositoryId},
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::PathBuf,
};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct End {
    #[serde(skip)]
    path: PathBuf,
    log: Option<EpochLogId>,
    accepted: Option<(RepositoryId, Epoch)>,
    pub(super) write: Option<Write>,
}

impl End {
    /// Knows no record if the file is missing, unreadable or that of another log.
    pub(super) fn read(path: PathBuf, log: Option<EpochLogId>) -> Self {
        let bytes = fs::read(&path).unwrap_or_default();
        let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let stored = checked(line).ok().and_then(|text| serde_json::from_str::<Self>(text).ok());
        let stored = stored.filter(|stored| stored.log == log);
        if stored.is_none() && !bytes.is_empty() {
            tracing::warn!(path = %path.display(), "the file is damaged, or the epoch log has another identity than before");
        }
        Self { path, log, ..stored.unwrap_or_default() }
    }

    pub(super) fn is_reached_by(&self, table: &EpochTable) -> bool {
        self.accepted
            .is_none_or(|(repository, epoch)| table.record(repository).is_some_and(|known| known.epoch >= epoch))
    }

    /// The log ends with these durable entries. A lost adoption is only repeated, so it does not count.
    pub(super) fn set_entries(&mut self, entries: &[Entry]) {
        let last = entries.iter().rev().find_map(|entry| match entry {
            Entry::Accepted { repository, epoch, .. } => Some((*repository, *epoch)),
            Entry::Cluster(_) | Entry::Adopted { .. } => None,
        });
        if last.is_some() && last != self.accepted {
            self.accepted = last;
            self.store();
        }
    }

    pub(super) fn set_write(&mut self, write: Option<Write>) {
        if self.write != write {
            self.write = write;
            self.store();
        }
    }

    fn store(&self) {
        let store = || -> io::Result<()> {
            // Padded, so that the file's length does not change.
            let line = with_checksum(&format!("{:<250}", serde_json::to_string(self)?));
            File::options().write(true).create(true).truncate(false).open(&self.path)?.write_all(line.as_bytes())
        };
        if let Err(error) = store() {
            tracing::warn!(path = %self.path.display(), %error, "the end of the epoch log could not be recorded");
        }
    }
}
