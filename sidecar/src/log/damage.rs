//! Classifies the errors of fjall, and keeps a damaged log for a while, for its diagnosis.

use crate::payload::damage::{classify, damaged};
use std::{
    error::Error as _,
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

/// How long a damaged log is kept at most. It holds credentials and data that may have to be erased.
const KEPT_FOR: Duration = Duration::from_secs(3_600);

pub(super) fn in_use() -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, "another process uses the log")
}

fn poisoned() -> io::Error {
    io::Error::other("an earlier write to the log has failed")
}

pub(super) fn of_fjall(error: fjall::Error) -> io::Error {
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    match (&error, causes.find_map(|cause| cause.downcast_ref::<io::Error>())) {
        (fjall::Error::Locked, _) => in_use(),
        (fjall::Error::Poisoned, _) => poisoned(),
        (_, Some(cause)) => classify(io::Error::new(cause.kind(), cause.to_string())),
        (_, None) => damaged(&error),
    }
}

/// `None` instead of [`io::ErrorKind::NotFound`].
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The directory `damaged`, with the last damaged log and a note that says what was wrong.
pub(super) struct Quarantine(PathBuf);

impl Quarantine {
    pub(super) fn of(directory: &Path) -> Self {
        Self(directory.join("damaged"))
    }

    /// Replaces an earlier log.
    pub(super) fn put(&self, log: &Path, why: &str) -> io::Result<()> {
        let directory = self.0.display();
        tracing::error!(why, %directory, "the log is damaged and is set aside, so this node's replicas need snapshots");
        if_found(fs::remove_dir_all(&self.0))?;
        fs::DirBuilder::new().mode(0o700).create(&self.0)?;
        fs::write(self.0.join("note"), why)?;
        if_found(fs::rename(log, self.0.join("log"))).map(drop)
    }

    pub(super) fn note(&self) -> Option<String> {
        let why = fs::read_to_string(self.0.join("note")).ok()?;
        Some(format!("its log was set aside in `damaged`, and its replicas import snapshots: {why}"))
    }

    pub(super) fn erase_log(&self) -> io::Result<()> {
        if_found(fs::remove_dir_all(self.0.join("log"))).map(drop)
    }

    pub(super) fn expire(&self, log_age_max: Duration) -> io::Result<()> {
        let written = if_found(fs::metadata(self.0.join("note")).and_then(|note| note.modified()))?;
        let age = written.map_or(KEPT_FOR, |time| time.elapsed().unwrap_or_else(|ahead| ahead.duration()));
        if age >= KEPT_FOR {
            if_found(fs::remove_dir_all(&self.0))?;
        } else if age >= log_age_max {
            self.erase_log()?;
        }
        Ok(())
    }
}
