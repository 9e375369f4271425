//! The SQLite store: one file on one machine, without a server.
//!
//! SQLite has one writer at a time. Every write is a `BEGIN IMMEDIATE` transaction, so the rows it reads cannot change
//! before it commits, and the rules are Rust functions between statements (`store::commit_rules`). Every read sees one
//! snapshot (WAL), and waits for no lock.
//!
//! Queries use diesel's DSL over `schema`, with the additions in `dsl`. Only three reports and the commit of a bulk
//! failover are written as SQL.
//!
//! diesel's connection blocks, so every operation runs on tokio's blocking threads with a pooled connection. Three
//! limits apply: the wait for a connection, SQLite's `busy_timeout`, and a deadline for the whole operation. A lock
//! that is held longer is reported as [`StoreErrorKind::Locked`] with its duration: a supervisor that is frozen inside
//! a transaction blocks all others until it continues or ends.

mod cache;
mod catalog;
mod census;
mod close;
mod connect;
mod dsl;
mod election;
mod epoch;
mod error;
mod failover;
mod filesystem;
mod health;
mod import;
mod inspection;
mod leftover_log;
mod listener;
mod listing;
mod migrations;
mod operations;
mod placement;
mod replication;
mod repositories;
mod repository;
mod schema;
mod snapshot;
mod turns;

use super::{Answer, StoreError, StoreErrorKind, StoreOp};
use connect::{DatabaseFile, LastFailure, Manager};
use diesel::prelude::*;
use error::{Failure, LockWatch};
use std::{
    any::Any,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};
use tokio::sync::Semaphore;
use turns::Turns;

/// Time that an operation may take in addition to two full waits (for a connection and for the lock).
const MARGIN: Duration = Duration::from_secs(3);

/// Options for opening a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SqliteOptions {
    /// Maximum number of connections. Default 4: there is one writer at a time, and a read takes microseconds.
    pub pool_size: u32,
    /// How long a write waits for another process's write, and an operation for a connection. Default 1 s, as
    /// `lock_timeout` on PostgreSQL.
    pub busy_timeout: Duration,
    /// Whether to run missing migrations. Default true; with false, missing migrations are an error that names them.
    pub migrate: bool,
}

impl Default for SqliteOptions {
    fn default() -> Self {
        SqliteOptions { pool_size: 4, busy_timeout: Duration::from_secs(1), migrate: true }
    }
}

/// A store in one SQLite file. Clones are cheap and share connections.
#[derive(Clone)]
pub struct SqliteStore {
    inner: Arc<Inner>,
}

struct Inner {
    /// `None`: the store is closed.
    pool: RwLock<Option<r2d2::Pool<Manager>>>,
    database: DatabaseFile,
    busy_timeout: Duration,
    last: LastFailure,
    lock: LockWatch,
    deadline: Duration,
    turns: Turns,
    /// Limits counts of all repositories to one, because each holds a connection for long.
    counting: Arc<Semaphore>,
}

impl std::fmt::Debug for SqliteStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SqliteStore").finish_non_exhaustive()
    }
}

impl SqliteStore {
    /// Opens the database at `sqlite:PATH` or `sqlite://PATH`, and by default migrates it. Creates the file if it is
    /// missing, but not its folder.
    ///
    /// Rejects a database in memory (the connections need a shared one), parameters after the path, and files on
    /// network file systems, where locks are not reliable.
    pub async fn open(url: &str, options: SqliteOptions) -> Result<SqliteStore, StoreError> {
        let database = connect::parse_address(url)?;
        let deadline = options.busy_timeout.saturating_mul(2).saturating_add(MARGIN);
        bounded(StoreOp::Connect, deadline, move || SqliteStore::open_now(&database, options, deadline)).await
    }

    /// Returns the names of the migrations that the database lacks. Writes nothing.
    pub async fn pending_migrations(url: &str, options: SqliteOptions) -> Result<Vec<String>, StoreError> {
        let database = connect::parse_address(url)?;
        let deadline = options.busy_timeout.saturating_mul(2).saturating_add(MARGIN);
        bounded(StoreOp::Migrate, deadline, move || {
            database.check()?;
            let lock = LockWatch::of(database.text());
            let failed = |failure: Failure| lock.report(StoreOp::Migrate, failure);
            let mut connection = connect::connect(&database, options.busy_timeout).map_err(&failed)?;
            migrations::pending(&mut connection).map_err(&failed)
        })
        .await
    }

    fn open_now(
        database: &DatabaseFile,
        options: SqliteOptions,
        deadline: Duration,
    ) -> Result<SqliteStore, StoreError> {
        database.check()?;
        let lock = LockWatch::of(database.text());
        // Opened directly, because the pool would retry and would not return the kind of an error.
        let mut first = connect::connect(database, options.busy_timeout)
            .map_err(|failure| lock.report(StoreOp::Connect, failure))?;
        migrations::bring_up(&mut first, options.migrate).map_err(|failure| lock.report(StoreOp::Migrate, failure))?;
        let (pool, last) = connect::pool(database.clone(), options);
        let store = SqliteStore {
            inner: Arc::new(Inner {
                pool: RwLock::new(Some(pool)),
                database: database.clone(),
                busy_timeout: options.busy_timeout,
                last,
                lock,
                deadline,
                turns: Turns::default(),
                counting: Arc::new(Semaphore::new(1)),
            }),
        };
        // `first` stays open until the pool has a connection: the last one to close merges the log into the file.
        drop(store.inner.connection(StoreOp::Connect)?);
        drop(first);
        Ok(store)
    }

    /// Closes all connections when their operations have ended.
    async fn close_all(&self) -> Result<(), StoreError> {
        let (inner, op) = (Arc::clone(&self.inner), StoreOp::Connect);
        bounded(op, inner.deadline.saturating_mul(2), move || {
            inner.close(inner.deadline).map_err(|failure| inner.lock.report(op, failure))
        })
        .await
    }

    /// Baseline for benchmarks of lookups: reads the recorded primary with a bare SELECT through the same pool and the
    /// same blocking threads. Not for routing.
    ///
    /// # Errors
    /// As any read.
    #[cfg(feature = "bench")]
    #[doc(hidden)]
    pub async fn bare_select(&self, repository: crate::rules::ids::RepositoryId) -> Result<Option<String>, StoreError> {
        let primary = schema::repositories::table.find(repository).select(schema::repositories::primary);
        self.read(StoreOp::ElectionFacts, move |conn| Ok(primary.get_result(conn).optional()?.flatten())).await
    }

    /// Runs a read: one statement without a transaction.
    fn read<T, F>(&self, op: StoreOp, work: F) -> Answer<'_, T>
    where
        T: Send + 'static,
        F: FnOnce(&mut SqliteConnection) -> QueryResult<T> + Send + 'static,
    {
        self.read_within(self.inner.deadline, op, work)
    }

    /// Runs a read of several statements in one transaction, so that all see the same snapshot.
    fn read_snapshot<T, F>(&self, op: StoreOp, work: F) -> Answer<'_, T>
    where
        T: Send + 'static,
        F: FnOnce(&mut SqliteConnection) -> QueryResult<T> + Send + 'static,
    {
        downcast(op, self.read_erased(self.inner.deadline, op, in_transaction(erase(work))))
    }

    /// Runs a read with the given deadline.
    fn read_within<T, F>(&self, deadline: Duration, op: StoreOp, work: F) -> Answer<'_, T>
    where
        T: Send + 'static,
        F: FnOnce(&mut SqliteConnection) -> QueryResult<T> + Send + 'static,
    {
        downcast(op, self.read_erased(deadline, op, erase(work)))
    }

    fn read_erased(&self, deadline: Duration, op: StoreOp, work: Work) -> Answer<'_, Erased> {
        let inner = Arc::clone(&self.inner);
        Box::pin(bounded(op, deadline, move || {
            let mut connection = inner.connection(op)?;
            work(&mut connection.connection).map_err(|error| inner.lock.report(op, error.into()))
        }))
    }

    /// Runs a write: one transaction that holds the lock from its start. An error rolls it back.
    fn write<T, F>(&self, op: StoreOp, work: F) -> Answer<'_, T>
    where
        T: Send + 'static,
        F: FnOnce(&mut SqliteConnection) -> QueryResult<T> + Send + 'static,
    {
        downcast(op, self.write_erased(op, erase(work)))
    }

    fn write_erased(&self, op: StoreOp, work: Work) -> Answer<'_, Erased> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move {
            let permit = tokio::time::timeout(connect::max_wait(inner.busy_timeout), inner.turns.wait(op));
            let permit = permit.await.map_err(|elapsed| inner.lock.report_busy(op, elapsed))?;
            bounded(op, inner.deadline, move || {
                let _permit = permit;
                let mut connection = inner.connection(op)?;
                let done = connection.connection.immediate_transaction(work);
                let done = done.map_err(|error| inner.lock.report(op, error.into()))?;
                inner.lock.clear();
                Ok(done)
            })
            .await
        })
    }
}

impl Inner {
    fn is_closed(&self) -> bool {
        self.pool.read().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    fn connection(&self, op: StoreOp) -> Result<r2d2::PooledConnection<Manager>, StoreError> {
        let pool = self.pool.read().unwrap_or_else(PoisonError::into_inner).clone();
        let closed = || StoreError::with_source(op, StoreErrorKind::ConnectionLost, "the database was closed");
        pool.ok_or_else(closed)?.get().map_err(|error| match self.last.take() {
            Some(failure) => self.lock.report(op, failure),
            // All connections are in use, probably because they wait for a lock.
            None => self.lock.report_busy(op, error),
        })
    }
}

/// An operation with its types erased, so that the task, the timeout and the transaction are compiled once for all operations.
type Work = Box<dyn FnOnce(&mut SqliteConnection) -> QueryResult<Erased> + Send>;
type Erased = Box<dyn Any + Send>;

fn erase<T: Send + 'static>(work: impl FnOnce(&mut SqliteConnection) -> QueryResult<T> + Send + 'static) -> Work {
    Box::new(|conn| Ok(Box::new(work(conn)?)))
}

fn in_transaction(work: Work) -> Work {
    Box::new(|conn| conn.transaction(work))
}

/// Restores the result type that [`erase`] has removed.
fn downcast<T: 'static>(op: StoreOp, result: Answer<'_, Erased>) -> Answer<'_, T> {
    Box::pin(async move {
        match result.await?.downcast() {
            Ok(value) => Ok(*value),
            Err(_) => Err(StoreError::with_source(op, StoreErrorKind::Other, "the result has an unexpected type")),
        }
    })
}

/// Runs blocking work on a separate thread. After the deadline the work continues, since each of its own waits is
/// bounded; whether it took effect is unknown, as the error's kind says.
async fn bounded<T, F>(op: StoreOp, deadline: Duration, work: F) -> Result<T, StoreError>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T, StoreError> + Send + 'static,
{
    match tokio::time::timeout(deadline, tokio::task::spawn_blocking(work)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(join)) => Err(StoreError::with_source(op, StoreErrorKind::Other, join)),
        Err(elapsed) => Err(StoreError::with_source(op, StoreErrorKind::Timeout, elapsed)),
    }
}
