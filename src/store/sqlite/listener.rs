//! Watches the file for changes.
//!
//! SQLite cannot send notifications, so a thread polls `PRAGMA data_version` every 20 ms on a connection of its own.
//! The value changes when any other connection commits, in any process. A poll without changes costs SQLite about ten
//! microseconds; only after a change is the table `changes` read. The thread is separate because a poll is too short to
//! hand over to another thread, and because it may wait for a lock.
//!
//! A successful poll proves that all earlier commits were seen. A failed one ends the listener; the caller then polls
//! and reconnects with growing pauses. A replaced file also ends it, which SQLite would not report.

use super::{Inner, cache::since, connect::FileConnection, error::Failure};
use crate::store::{Answer, Change, Listener, StoreError, StoreErrorKind, StoreOp, cache::listener_lost};
use diesel::{QueryableByName, RunQueryDsl, sql_types::BigInt};
use std::{
    sync::{Arc, mpsc as std_mpsc},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// Polling interval, and so the maximum delay of a change. Polling uses less than one percent of a processor.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of results that wait for a slow reader: some seconds of steady writing. One more ends the listener,
/// and everything is read again.
const MAX_QUEUED_RESULTS: usize = 256;
/// Maximum number of checks that wait for the next poll: one, and one that its caller has abandoned.
const MAX_QUEUED_CHECKS: usize = 2;

type PollResult = Result<Vec<Change>, StoreError>;

/// The listener's side. The thread ends within one poll after this is dropped.
struct FileListener {
    check_requests: std_mpsc::SyncSender<oneshot::Sender<()>>,
    results: mpsc::Receiver<PollResult>,
}

/// The thread's side.
struct FilePoller {
    inner: Arc<Inner>,
    file: FileConnection,
    version: i64,
    position: i64,
}

#[derive(QueryableByName)]
struct Version {
    #[diesel(sql_type = BigInt)]
    data_version: i64,
}

/// Opens the connection and starts the thread. Every later commit is reported. Blocks.
pub(super) fn open(inner: &Arc<Inner>) -> Result<Box<dyn Listener>, StoreError> {
    let op = StoreOp::ChangesListen;
    let reader = FilePoller::begin(inner).map_err(|failure| inner.lock.report(op, failure))?;
    let (check_requests, requested) = std_mpsc::sync_channel(MAX_QUEUED_CHECKS);
    let (sender, results) = mpsc::channel(MAX_QUEUED_RESULTS);
    std::thread::Builder::new()
        .name("quorate-changes".to_owned())
        .spawn(move || reader.run(&requested, &sender))
        .map_err(|error| StoreError::with_source(op, StoreErrorKind::Other, error))?;
    Ok(Box::new(FileListener { check_requests, results }))
}

impl FilePoller {
    fn begin(inner: &Arc<Inner>) -> Result<FilePoller, Failure> {
        let mut file = FileConnection::open(&inner.database, inner.busy_timeout)?;
        // The version first: a commit between the two reads then causes an unnecessary read, but is not missed.
        let version = version(&mut file)?;
        let position = since(&mut file.connection, None)?.0;
        Ok(FilePoller { inner: Arc::clone(inner), file, version, position })
    }

    /// Polls until the listener is dropped, or until an error, which is sent last.
    fn run(mut self, requested: &std_mpsc::Receiver<oneshot::Sender<()>>, sender: &mpsc::Sender<PollResult>) {
        loop {
            let request = match requested.recv_timeout(POLL_INTERVAL) {
                Ok(request) => Some(request),
                Err(std_mpsc::RecvTimeoutError::Timeout) => None,
                Err(std_mpsc::RecvTimeoutError::Disconnected) => return,
            };
            if self.inner.is_closed() {
                return;
            }
            let result = match self.poll() {
                Ok(changes) if changes.is_empty() => Ok(()),
                Ok(changes) => sender.try_send(Ok(changes)),
                Err(failure) => {
                    let error = self.inner.lock.report(StoreOp::ChangesListen, failure);
                    let _ = sender.try_send(Err(error));
                    return;
                }
            };
            if result.is_err() {
                return;
            }
            // Answered after the changes were sent, so that the caller reads those first.
            if let Some(request) = request {
                let _ = request.send(());
            }
        }
    }

    fn poll(&mut self) -> Result<Vec<Change>, Failure> {
        self.file.is_current(&self.inner.database)?;
        let version = version(&mut self.file)?;
        if version == self.version {
            return Ok(Vec::new());
        }
        let (position, changes) = since(&mut self.file.connection, Some(self.position))?;
        (self.version, self.position) = (version, position);
        Ok(changes)
    }
}

/// A number that changes whenever another connection commits.
fn version(file: &mut FileConnection) -> Result<i64, Failure> {
    let read: Version = diesel::sql_query("PRAGMA data_version").get_result(&mut file.connection)?;
    Ok(read.data_version)
}

impl Listener for FileListener {
    fn next(&mut self) -> Answer<'_, Vec<Change>> {
        Box::pin(async move { self.results.recv().await.unwrap_or_else(|| Err(listener_lost())) })
    }

    fn check(&mut self) -> Answer<'_, Vec<Change>> {
        Box::pin(async move {
            let (answer, polled) = oneshot::channel();
            let requested = self.check_requests.try_send(answer);
            // If the thread has ended, it may have sent its error before.
            let polled = requested.is_ok() && polled.await.is_ok();
            let mut changes = Vec::new();
            while let Ok(result) = self.results.try_recv() {
                changes.extend(result?);
            }
            if polled { Ok(changes) } else { Err(listener_lost()) }
        })
    }
}
