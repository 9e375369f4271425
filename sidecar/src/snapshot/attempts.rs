//! Counts the snapshots that this node has failed to get, and backs off. It outlives the tasks of repositories.

use crate::{protocol::blame::Failure, reports::attempt::Attempt};
use quorate::rules::{backoff::Backoff, epoch::Epoch};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// After a failure, writes are served this many times as long as they have paused for the export.
const REST_FACTOR: u32 = 3;
/// A shorter pause of writes needs no rest.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The failures in a row that are not taken for chance.
const ATTEMPTS: u32 = 3;
/// How long a failure is kept after its backoff.
const KEPT_FOR: Duration = Duration::from_secs(3_600);

/// The failures in a row of one repository, under one primary.
#[derive(Clone)]
pub(crate) struct Failed {
    epoch: Epoch,
    pub(crate) attempts: u32,
    pub(crate) last: Failure,
    pub(crate) at: Instant,
    backoff: Backoff,
    retry_at: Instant,
    /// Until then the primary's writes must not pause again.
    rest_until: Instant,
}

impl Failed {
    pub(crate) fn is_resting(&self) -> bool {
        Instant::now() < self.rest_until
    }

    pub(crate) fn is_backing_off(&self) -> bool {
        Instant::now() < self.retry_at || self.is_resting()
    }

    /// Whether operators and the copier should hear of it.
    pub(crate) fn is_persistent(&self) -> bool {
        self.attempts >= ATTEMPTS || self.is_resting()
    }
}

/// By path.
#[derive(Default)]
pub(crate) struct Attempts(Mutex<BTreeMap<String, Failed>>);

impl Attempts {
    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Failed>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, path: &str, epoch: Epoch) -> Option<Failed> {
        self.all().get(path).filter(|failed| failed.epoch == epoch).cloned()
    }

    pub(crate) fn add_failure(&self, path: &str, attempt: &Attempt, last: Failure) {
        let now = Instant::now();
        let epoch = attempt.epoch;
        let (before, mut backoff) =
            self.get(path, epoch).map_or((0, RETRY), |failed| (failed.attempts, failed.backoff));
        let retry_at = now + backoff.pause();
        let paused = attempt.paused();
        let rest_until = if paused < PAUSE_MIN { now } else { now + paused * REST_FACTOR };

        let mut all = self.all();
        let failed = Failed { epoch, attempts: before + 1, last, at: now, backoff, retry_at, rest_until };
        if all.insert(path.to_owned(), failed).is_none() && all.len().is_power_of_two() {
            all.retain(|_, failed| failed.rest_until.elapsed() < KEPT_FOR);
        }
    }

    /// The copier has a backoff of its own, so each of its orders gets an attempt.
    pub(crate) fn end_backoff(&self, path: &str) {
        if let Some(failed) = self.all().get_mut(path) {
            failed.retry_at = Instant::now();
        }
    }

    pub(crate) fn end_rest(&self, path: &str) {
        if let Some(failed) = self.all().get_mut(path) {
            failed.rest_until = Instant::now();
        }
    }

    pub(crate) fn clear(&self, path: &str) {
        self.all().remove(path);
    }
}
