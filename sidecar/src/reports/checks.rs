//! The replicas that are in doubt or due for a verification, until a supervisor has had their primaries check them.
//!
//! Each is given to one control stream at a time. The table is in memory, and has one entry of each kind for a repository at most.

use quorate::rules::{
    backoff::Backoff,
    ids::RepositoryId,
    sidecar::{self, Check, CheckKind},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

const CONFIRM_RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(8));
/// Longer, because each attempt may pause the repository's writes.
const VERIFY_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));

#[derive(Default)]
pub(crate) struct Checks(Mutex<Table>);

type Table = BTreeMap<CheckKind, Queue>;

/// The checks of one kind. Each entry is in `fresh`, `failed` or `running`.
#[derive(Default)]
struct Queue {
    entries: BTreeMap<RepositoryId, Entry>,
    /// By the time at which they are due.
    fresh: BTreeSet<(Instant, RepositoryId)>,
    failed: BTreeSet<(Instant, RepositoryId)>,
    /// An attempt stays here until it ends, even if its entry is forgotten.
    running: BTreeMap<RepositoryId, Attempt>,
}

struct Entry {
    since: Instant,
    due: Instant,
    retry: Backoff,
}

struct Attempt {
    stream: u64,
    is_retry: bool,
    /// Whether the repository was added again since it began. Its success then proves nothing.
    is_outdated: bool,
}

impl Queue {
    /// Retries get half of a stream's checks at most, so that those which are stuck never keep a new one waiting.
    fn take(&mut self, stream: u64, limit: usize) -> Vec<RepositoryId> {
        let now = Instant::now();
        let running = self.running.values().filter(|attempt| attempt.stream == stream);
        let room = limit.saturating_sub(running.clone().count());
        let room_for_retries = (limit / 2).saturating_sub(running.filter(|attempt| attempt.is_retry).count());

        let mut taken = Vec::new();
        while taken.len() < room {
            let is_retry = taken.len() < room_for_retries && self.failed.first().is_some_and(|(due, _)| *due <= now);
            let waiting = if is_retry { &mut self.failed } else { &mut self.fresh };
            let Some((_, repository)) = waiting.pop_first() else { break };
            self.running.insert(repository, Attempt { stream, is_retry, is_outdated: false });
            taken.push(repository);
        }
        taken
    }

    fn end(&mut self, stream: u64, repository: RepositoryId, result: CheckResult) {
        let Some(attempt) = self.running.get(&repository).filter(|attempt| attempt.stream == stream) else { return };
        if result == CheckResult::Passed && !attempt.is_outdated {
            self.entries.remove(&repository);
        } else if let Some(entry) = self.entries.get_mut(&repository) {
            entry.due = Instant::now() + entry.retry.pause();
            self.failed.insert((entry.due, repository));
        }
        self.running.remove(&repository);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckResult {
    Passed,
    Failed,
}

impl Checks {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks for a check that begins after this call.
    pub(crate) fn add(&self, repository: RepositoryId, kind: CheckKind) {
        let now = Instant::now();
        let mut table = self.table();
        let queue = table.entry(kind).or_default();
        if let Some(attempt) = queue.running.get_mut(&repository) {
            attempt.is_outdated = true;
        } else if !queue.entries.contains_key(&repository) {
            queue.fresh.insert((now, repository));
        }
        let retry = if kind == CheckKind::Confirm { CONFIRM_RETRY } else { VERIFY_RETRY };
        queue.entries.entry(repository).or_insert(Entry { since: now, due: now, retry });
    }

    /// The check is no longer needed.
    pub(crate) fn forget(&self, repository: RepositoryId, kind: CheckKind) {
        let mut table = self.table();
        let queue = table.entry(kind).or_default();
        if let Some(entry) = queue.entries.remove(&repository) {
            queue.fresh.remove(&(entry.due, repository));
            queue.failed.remove(&(entry.due, repository));
        }
    }

    /// The replicas in doubt, for the sidecar's report.
    pub(crate) fn doubts(&self) -> sidecar::Doubts {
        let table = self.table();
        let Some(Queue { entries, .. }) = table.get(&CheckKind::Confirm) else { return sidecar::Doubts::default() };
        sidecar::Doubts {
            total: entries.len() as u64,
            listed: entries.keys().take(sidecar::Doubts::LISTED_MAX).copied().collect(),
            age: entries.values().map(|entry| entry.since).min().map_or(Duration::ZERO, |since| since.elapsed()),
        }
    }

    /// The checks that are due, as far as this control stream has room for them.
    pub(crate) fn take(&self, stream: u64) -> Vec<Check> {
        let mut checks = Vec::new();
        for (&kind, queue) in self.table().iter_mut() {
            let taken = queue.take(stream, kind.in_progress_max());
            checks.extend(taken.into_iter().map(|repository| Check { repository, kind }));
        }
        checks
    }

    pub(crate) fn end(&self, stream: u64, check: Check, result: CheckResult) {
        self.table().entry(check.kind).or_default().end(stream, check.repository, result);
    }

    /// The control stream has ended, so other supervisors get its checks.
    pub(crate) fn release(&self, stream: u64) {
        for queue in self.table().values_mut() {
            for repository in queue.running.keys().copied().collect::<Vec<_>>() {
                queue.end(stream, repository, CheckResult::Failed);
            }
        }
    }
}
