//! The progress of a snapshot that this node receives.

use quorate::rules::epoch::Epoch;
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

struct Progress {
    /// What the transfer waits for, in words for operators.
    awaited: &'static str,
    /// When that wait has begun.
    at: Instant,
    /// How long the primary's writes have paused for this snapshot, at most.
    paused: Duration,
}

/// One attempt to get a snapshot, which its transfer shares with the repository's task.
#[derive(Clone)]
pub(crate) struct Attempt {
    pub(crate) epoch: Epoch,
    progress: Arc<Mutex<Progress>>,
}

impl Attempt {
    pub(crate) fn new(epoch: Epoch) -> Self {
        let progress =
            Progress { awaited: "its turn among the node's imports", at: Instant::now(), paused: Duration::ZERO };
        Self { epoch, progress: Arc::new(Mutex::new(progress)) }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn paused(&self) -> Duration {
        self.progress().paused
    }

    pub(crate) fn set_paused(&self, paused: Duration) {
        self.progress().paused = paused;
    }

    /// The transfer has made progress, and now waits for this.
    pub(crate) fn advance(&self, awaited: &'static str) {
        let mut progress = self.progress();
        progress.awaited = awaited;
        progress.at = Instant::now();
    }

    pub(crate) fn awaited(&self) -> &'static str {
        self.progress().awaited
    }

    /// The time without progress.
    pub(crate) fn quiet_for(&self) -> Duration {
        self.progress().at.elapsed()
    }
}
