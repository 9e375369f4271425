//! Converts SQLite's errors.
//!
//! diesel 2.3 keeps SQLite's result code only for constraint violations. For other errors it returns only the text, and
//! the code is behind a raw pointer that this crate may not use (it forbids unsafe code). So this module maps the texts
//! back to codes. The texts are stable: SQLite has one constant per code, and SQLite is compiled into this crate. A
//! test checks each text.

use super::filesystem;
use crate::{
    store::{StoreError, StoreErrorKind, StoreOp},
    support::causes::Causes,
};
use diesel::result::{ConnectionError, Error as DieselError};
use libsqlite3_sys as ffi;
use std::{
    error::Error,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// A failure inside an operation.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// SQLite rejected a statement.
    #[error(transparent)]
    Statement(#[from] DieselError),
    /// SQLite could not open the file.
    #[error(transparent)]
    Open(#[from] ConnectionError),
    /// An error of a known kind.
    #[error("{0:?}")]
    Known(StoreErrorKind, Option<Box<dyn Error + Send + Sync>>),
}

/// Tracks how long another process has held the lock, as far as this store has noticed.
#[derive(Debug)]
pub(super) struct LockWatch {
    held: Mutex<Option<Held>>,
    /// The database's file.
    file: String,
}

/// A lock that a statement has waited for in vain.
#[derive(Debug, Clone, Copy)]
struct Held {
    /// The first time that one did.
    since: Instant,
    /// The process that had the lock the last time, if the system reports it.
    holder: Option<u32>,
}

impl LockWatch {
    pub(super) fn of(file: &str) -> LockWatch {
        LockWatch { held: Mutex::default(), file: file.to_owned() }
    }

    /// Records that a write got the lock.
    pub(super) fn clear(&self) {
        *self.held.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Converts a failure. For a lock, the error says how long it has been held.
    pub(super) fn report(&self, op: StoreOp, failure: Failure) -> StoreError {
        let (kind, source): (StoreErrorKind, Box<dyn Error + Send + Sync>) = match failure {
            Failure::Known(kind, Some(source)) => (kind, source),
            Failure::Known(kind, None) => return StoreError::new(op, kind),
            Failure::Statement(error) => (statement_kind(&error), Box::new(error)),
            Failure::Open(error) => (open_kind(&error), Box::new(error)),
        };
        if kind == StoreErrorKind::Locked {
            return self.locked(op, self.record(filesystem::writer_of(&self.file)), source);
        }
        let names_file = matches!(
            kind,
            StoreErrorKind::Unreachable
                | StoreErrorKind::ReadOnly
                | StoreErrorKind::DatabaseMissing
                | StoreErrorKind::InvalidUrl(_)
        );
        let error = StoreError::with_source(op, kind, source);
        if names_file { error.at(&self.file) } else { error }
    }

    /// The error when no connection became free in time. It is made on the event loop, so it must not ask the system for the holder.
    pub(super) fn report_busy(&self, op: StoreOp, error: impl Error + Send + Sync + 'static) -> StoreError {
        let held = *self.held.lock().unwrap_or_else(PoisonError::into_inner);
        match held {
            Some(held) => self.locked(op, held, Box::new(error)),
            None => StoreError::with_source(op, StoreErrorKind::Timeout, error),
        }
    }

    /// Records that a statement has waited for the lock in vain.
    fn record(&self, holder: Option<u32>) -> Held {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let since = held.map_or_else(Instant::now, |held| held.since);
        *held.insert(Held { since, holder })
    }

    fn locked(&self, op: StoreOp, held: Held, cause: Box<dyn Error + Send + Sync>) -> StoreError {
        let cause = LockedSince { seen_for: held.since.elapsed(), holder: held.holder, file: self.file.clone(), cause };
        StoreError::with_source(op, StoreErrorKind::Locked, cause)
    }
}

/// The cause of [`StoreErrorKind::Locked`].
#[derive(Debug, thiserror::Error)]
#[error(
    "locked since {:.1} s ago, when a write first waited in vain{}: {file}: {cause}",
    seen_for.as_secs_f64(),
    holder.map(|process| format!(", by process {process}")).unwrap_or_default()
)]
struct LockedSince {
    seen_for: Duration,
    /// The process that holds the lock, if the system reports it.
    holder: Option<u32>,
    file: String,
    #[source]
    cause: Box<dyn Error + Send + Sync>,
}

/// The error for an invalid value that was read.
pub(super) fn bad_row(why: impl Into<Box<dyn Error + Send + Sync>>) -> DieselError {
    DieselError::DeserializationError(why.into())
}

/// Whether a statement failed because another connection holds a lock.
pub(super) fn is_lock(error: &DieselError) -> bool {
    statement_kind(error) == StoreErrorKind::Locked
}

fn statement_kind(error: &DieselError) -> StoreErrorKind {
    if let DieselError::DeserializationError(why) = error {
        return StoreErrorKind::BadRow(Causes(why.as_ref()).to_string());
    } else if *error == DieselError::NotFound {
        return StoreErrorKind::BadRow(error.to_string());
    }
    let DieselError::DatabaseError(_, information) = error else { return StoreErrorKind::Other };
    kind_of_text(information.message())
}

fn open_kind(error: &ConnectionError) -> StoreErrorKind {
    let ConnectionError::BadConnection(text) = error else { return StoreErrorKind::Other };
    // For errors while opening, diesel takes the text from the bindings' table, which can be queried.
    if text == ffi::code_to_str(ffi::SQLITE_CANTOPEN) {
        StoreErrorKind::Unreachable
    } else if text == ffi::code_to_str(ffi::SQLITE_BUSY) {
        StoreErrorKind::Locked
    } else {
        StoreErrorKind::Other
    }
}

/// Maps SQLite's text for a result code (`sqlite3_errstr`) to an error kind.
fn kind_of_text(text: &str) -> StoreErrorKind {
    match text {
        // SQLITE_BUSY, SQLITE_LOCKED, SQLITE_PROTOCOL (too much contention for the log's locks)
        "database is locked" | "database table is locked" | "locking protocol" => StoreErrorKind::Locked,
        // SQLITE_READONLY
        "attempt to write a readonly database" => StoreErrorKind::ReadOnly,
        // SQLITE_CANTOPEN: the file or its log can no longer be opened
        "unable to open database file" => StoreErrorKind::Unreachable,
        // SQLITE_NOTADB
        "file is not a database" => StoreErrorKind::InvalidUrl("the file is not an SQLite database".to_owned()),
        _ => StoreErrorKind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use diesel::{Connection, SqliteConnection, connection::SimpleConnection};

    #[test]
    fn a_write_that_gets_no_turn_names_the_last_holder_without_asking_the_system() {
        let watch = LockWatch::of("missing.db");
        watch.record(Some(4711));
        let error = watch.report_busy(StoreOp::PrimaryCas, std::fmt::Error);
        assert!(error.cause().unwrap().to_string().contains("by process 4711"), "{error:?}");
    }

    fn text(result: diesel::QueryResult<()>) -> StoreErrorKind {
        statement_kind(&result.unwrap_err())
    }

    #[test]
    fn sqlite_uses_the_expected_error_texts() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.db");
        let path = path.to_str().unwrap();
        let mut one = SqliteConnection::establish(path).unwrap();
        let mut two = SqliteConnection::establish(path).unwrap();
        one.batch_execute("PRAGMA journal_mode=WAL; CREATE TABLE t(x); BEGIN IMMEDIATE").unwrap();
        assert_eq!(text(two.batch_execute("BEGIN IMMEDIATE")), StoreErrorKind::Locked);
        two.batch_execute("PRAGMA query_only=1").unwrap();
        assert_eq!(text(two.batch_execute("INSERT INTO t VALUES (1)")), StoreErrorKind::ReadOnly);
        assert_eq!(text(two.batch_execute("NONSENSE")), StoreErrorKind::Other);
        let junk = folder.path().join("junk.db");
        std::fs::write(&junk, "x".repeat(4096)).unwrap();
        let mut three = SqliteConnection::establish(junk.to_str().unwrap()).unwrap();
        let kind = text(three.batch_execute("SELECT * FROM sqlite_master"));
        assert!(matches!(kind, StoreErrorKind::InvalidUrl(_)), "{kind:?}");
        let nowhere = SqliteConnection::establish("/nowhere/at/all.db").map(drop).unwrap_err();
        assert_eq!(open_kind(&nowhere), StoreErrorKind::Unreachable);
    }
}
