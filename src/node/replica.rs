//! One repository on this node: its locks, and the version of its data.

use super::{forwarding::InSync, peers::CancelCopy};
use crate::rules::epoch::Epoch;
use std::{
    sync::{Arc, Mutex as SyncMutex, MutexGuard as SyncMutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::Instant,
};
use uuid::Uuid;

/// Pause after a failed copy before a read starts the next one.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct Replica {
    /// Held for the whole of a write on the primary, so that the replicas get writes in the same order.
    pub(super) writes: Arc<Mutex<InSync>>,
    /// Held while the data changes, and never while another node is called.
    pub(super) data: Arc<Mutex<Data>>,
    /// Held by a copy in progress. Has the time at which the last one failed.
    copying: Arc<Mutex<Option<Instant>>>,
    /// Ends the copy in progress, with the epoch under which it was asked for.
    copier: Arc<SyncMutex<Option<(Epoch, CancelCopy)>>>,
}

pub(super) struct Data {
    /// `None`: the data may have changed since it had a version, or is being replaced.
    pub(super) version: Option<String>,
    /// Whether the version may be on disk.
    pub(super) is_stored: bool,
    pub(super) changed: Instant,
}

/// A version that no other data has.
pub(super) fn new_version() -> String {
    format!("{:032x}", Uuid::new_v4().as_u128())
}

impl Replica {
    /// `version`: the one on disk.
    pub(super) fn new(version: Option<String>) -> Self {
        let is_stored = version.is_some();
        let data = Data { version, is_stored, changed: Instant::now() };
        Self {
            writes: Arc::default(),
            data: Arc::new(Mutex::new(data)),
            copying: Arc::default(),
            copier: Arc::default(),
        }
    }

    /// Waits until no copy is in progress. Cancels one that was asked for under an earlier epoch: its source may be frozen, and its result
    /// outdated. Waits for its end nevertheless, because it may be replacing the data.
    pub(super) async fn no_copy(&self, epoch: Epoch) -> OwnedMutexGuard<Option<Instant>> {
        if let Some((_, copy)) = self.copier().as_ref().filter(|(earlier, _)| *earlier < epoch) {
            copy.cancel();
        }
        Arc::clone(&self.copying).lock_owned().await
    }

    /// Whether a copy is in progress.
    pub(super) fn is_copying(&self) -> bool {
        self.copying.try_lock().is_err()
    }

    /// Whether a read may start a copy: none is in progress or has just failed.
    pub(super) fn may_copy(&self) -> bool {
        self.copying.try_lock().is_ok_and(|failed| failed.is_none_or(|at| at.elapsed() >= PAUSE_AFTER_FAILURE))
    }

    /// Sets how a later epoch cancels the copy that begins now.
    pub(super) fn set_copier(&self, epoch: Epoch, copy: CancelCopy) {
        *self.copier() = Some((epoch, copy));
    }

    fn copier(&self) -> SyncMutexGuard<'_, Option<(Epoch, CancelCopy)>> {
        self.copier.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Data {
    /// The version; a new one if there is none.
    pub(super) fn named(&mut self) -> String {
        self.version.get_or_insert_with(new_version).clone()
    }
}
