//! The file `log.end`, which says how far the log was synced. fjall takes any unreadable record for the end of its journal.
//!
//! It is overwritten in place, within one sector, after each sync. So it may be behind the log, but never ahead of it.

use super::damage::{if_found, in_use};
use crate::payload::{
    checksum::{seal, unseal},
    encoding::{decode, encode},
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{File, TryLockError},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::Path,
};

pub(super) const NAME: &str = "log.end";
/// The size of the padded CBOR, before its checksum.
const PADDED: usize = 248;

/// Later formats must keep these fields, or this version would take their logs for damaged.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct End {
    pub(super) format: u32,
    /// The number of commits that are on disk.
    pub(super) synced: u64,
    pub(super) has_lost_log: bool,
}

/// A file that excludes other processes.
pub(super) struct Locked(File);

impl Locked {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(in_use()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Whether the path still leads to this file.
    pub(super) fn is_at(&self, path: &Path) -> io::Result<bool> {
        let own = self.0.metadata()?;
        Ok(if_found(path.metadata())?.is_some_and(|found| (found.dev(), found.ino()) == (own.dev(), own.ino())))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        // A child process shares the lock between its fork and its exec.
        _ = self.0.unlock();
    }
}

impl End {
    /// `None`: the file is new or damaged.
    pub(super) fn read(file: &Locked) -> io::Result<Option<Self>> {
        let mut sealed = [0; PADDED + 8];
        match file.0.read_exact_at(&mut sealed, 0) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            read => read.and_then(|()| unseal(&sealed, 0).map(decode).transpose()),
        }
    }

    pub(super) fn write(&self, file: &Locked) -> io::Result<()> {
        let mut bytes = encode(self)?;
        debug_assert!(bytes.len() <= PADDED);
        bytes.resize(PADDED, 0);
        file.0.write_all_at(&seal(bytes, 0), 0)
    }
}
