//! Schedules the queries of replication: scans for replicas that need data, claims, and counts of the queue.
//!
//! One query runs at a time, and each batch of a scan is followed by a pause of the same length, so that lookups and
//! elections find the database free. Without outdated replicas only full scans are left.

use super::ReplicationOptions;
use crate::rules::{
    backoff::Backoff,
    ids::{RelativePath, RepositoryId, VirtualStorage},
    time::Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Delay before a changed repository is scanned. Several changes within it cause one scan.
const BURST: Duration = Duration::from_millis(500);
/// Maximum number of single repositories to scan. With more, the whole virtual storage is scanned.
const REPOSITORIES_MAX: usize = 1_000;
/// While more single repositories wait, as in a rebuild, each scan of one is followed by a pause of so many times its length.
const BACKLOG: (usize, u32) = (100, 9);
/// The same factor after a scan that has queued nothing. Moves queue their replicas themselves.
const FUTILE: u32 = 29;
/// Delay of a claim after a transfer while others run, so that short ones are replaced together.
#[cfg(feature = "runtime")]
const GATHER: Duration = Duration::from_millis(10);
/// Shortest and longest pause between two scans of a virtual storage that changes caused.
const SCAN_PAUSE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));
/// Other queries go first unless a changed repository has waited this long.
const PATIENCE: Duration = Duration::from_secs(5);
/// Shortest and longest pause between two batches of a scan.
const BATCH_PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));
/// Minimum delay of a count after something changed. A slow count is repeated later: it takes a twentieth of the time.
const COUNT: (Duration, u32) = (Duration::from_secs(1), 20);
/// Pauses before the next claim while the queue only has replicas that cannot be claimed now.
const IDLE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
/// Maximum number of known pauses of replicas. Those beyond it are claimed a little later.
const PAUSES_MAX: usize = 1_000;
/// Pauses after a database error.
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

/// Position before the first repository.
const START: RepositoryId = RepositoryId(i64::MIN);

/// Repositories to scan for replicas that need data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    /// Their virtual storage.
    pub virtual_storage: VirtualStorage,
    /// Only this one; `None`: the next batch of all.
    pub only: Option<RelativePath>,
    /// The repository after which the batch starts.
    pub after: RepositoryId,
}

/// The next query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// None before this time, unless something changes.
    At(Timestamp),
    /// Scan these repositories.
    Scan(Scan),
    /// Claim up to this number of replicas.
    Claim(u32),
    /// Count the queue.
    Count,
}

/// A scan of a whole virtual storage.
#[derive(Debug, Default)]
struct WholeScan {
    /// When the next batch is due; `None`: no scan is pending.
    due: Option<Timestamp>,
    /// The repository after which it continues; `None`: it has not started.
    after: Option<RepositoryId>,
    /// Whether it must be repeated, because repositories that it has passed may have changed.
    repeat: bool,
    /// The time that its batches have taken so far.
    spent: Duration,
    /// The time that all batches of the last one took.
    last_cost: Option<Duration>,
    /// Changes cause no scan before this time.
    rests_until: Option<Timestamp>,
}

/// The pending queries of one supervisor.
#[derive(Debug)]
pub struct ReplicationSchedule {
    options: ReplicationOptions,
    virtual_storages: BTreeMap<VirtualStorage, WholeScan>,
    repositories: BTreeMap<(VirtualStorage, RelativePath), Timestamp>,
    /// No single repository is scanned before this time.
    rest: Timestamp,
    full_scan: Timestamp,
    claim: Option<Timestamp>,
    /// When replicas that this supervisor returned to the queue can be claimed again.
    pauses: BTreeSet<Timestamp>,
    count: Option<Timestamp>,
    idle: Backoff,
    retry: Backoff,
    /// No query before this time, after a database error.
    blocked: Timestamp,
}

impl ReplicationSchedule {
    /// Creates a schedule that begins with a full scan.
    #[must_use]
    pub fn new(options: ReplicationOptions, now: Timestamp) -> Self {
        Self {
            options,
            virtual_storages: BTreeMap::new(),
            repositories: BTreeMap::new(),
            rest: now,
            full_scan: now,
            claim: Some(now),
            pauses: BTreeSet::new(),
            count: None,
            idle: IDLE,
            retry: RETRY,
            blocked: now,
        }
    }

    /// Updates the configured virtual storages, and begins a full scan if one is due. `jitter` varies the interval.
    pub fn observe(&mut self, now: Timestamp, configured: &BTreeSet<VirtualStorage>, jitter: u64) {
        self.virtual_storages.retain(|of, _| configured.contains(of));
        self.repositories.retain(|(of, _), _| configured.contains(of));
        for of in configured {
            self.virtual_storages.entry(of.clone()).or_default();
        }
        if now >= self.full_scan {
            self.full_scan = now.after(self.options.full_scan_after(jitter));
            self.virtual_storages.values_mut().for_each(|scan| scan.request(now));
        }
    }

    /// Returns when the next full scan is due.
    #[must_use]
    pub fn full_scan(&self) -> Timestamp {
        self.full_scan
    }

    /// Schedules a scan of one repository after its up-to-date replicas or assignments changed.
    pub fn repository_changed(&mut self, now: Timestamp, of: &VirtualStorage, path: &RelativePath) {
        if !self.virtual_storages.contains_key(of) {
            return;
        }
        self.repositories.entry((of.clone(), path.clone())).or_insert(now.after(BURST));
        if self.repositories.len() > REPOSITORIES_MAX {
            let changed = std::mem::take(&mut self.repositories);
            let all: BTreeSet<VirtualStorage> = changed.into_keys().map(|(of, _)| of).collect();
            all.iter().for_each(|of| self.many_changed(now, of));
        }
    }

    /// Schedules a scan of a virtual storage after an unknown number of its repositories changed.
    pub fn many_changed(&mut self, now: Timestamp, of: &VirtualStorage) {
        if let Some(scan) = self.virtual_storages.get_mut(of) {
            scan.request(scan.rests_until.unwrap_or(now).max(now.after(BURST)));
        }
    }

    /// Schedules a scan of every virtual storage after changes were missed.
    pub fn everything_changed(&mut self, now: Timestamp) {
        let all: Vec<VirtualStorage> = self.virtual_storages.keys().cloned().collect();
        all.iter().for_each(|of| self.many_changed(now, of));
    }

    /// Schedules a claim and a scan after a node of this virtual storage came back.
    pub fn node_returned(&mut self, now: Timestamp, of: &VirtualStorage) {
        if let Some(scan) = self.virtual_storages.get_mut(of) {
            scan.request(now.after(BURST));
        }
        self.claims_possible(now);
    }

    /// Schedules a claim, because more replicas may be available: a transfer or a bulk failover has ended.
    pub fn claims_possible(&mut self, now: Timestamp) {
        self.claim = Some(now);
        self.count_soon(now);
    }

    /// Schedules a claim after a node has come or gone.
    #[cfg(feature = "runtime")]
    pub(crate) fn nodes_changed(&mut self, now: Timestamp) {
        self.claim_by(now.after(crate::rules::failover::BOOKKEEPING_DELAY));
        self.count_soon(now);
    }

    /// Schedules a claim after a transfer, while so many others are `running`.
    #[cfg(feature = "runtime")]
    pub(crate) fn transfer_ended(&mut self, now: Timestamp, running: usize) {
        self.claim_by(if running == 0 { now } else { now.after(GATHER) });
        self.count_soon(now);
    }

    /// Schedules a claim for the end of a replica's pause.
    pub fn paused(&mut self, until: Timestamp) {
        if self.pauses.len() < PAUSES_MAX {
            self.pauses.insert(until);
        }
    }

    fn claim_by(&mut self, due: Timestamp) {
        self.claim = Some(self.claim.map_or(due, |claim| claim.min(due)));
    }

    fn count_soon(&mut self, now: Timestamp) {
        let soon = now.after(COUNT.0);
        self.count = Some(self.count.map_or(soon, |due| due.min(soon)));
    }

    /// Returns the next query. `free` is the number of transfers that can start; `paused` says whether a virtual storage
    /// is left alone for now.
    pub fn next(&mut self, now: Timestamp, free: u32, paused: impl Fn(&VirtualStorage) -> bool) -> Next {
        if now < self.blocked {
            return Next::At(self.blocked);
        }
        let whole = self.virtual_storages.iter().filter(|(of, _)| !paused(of)).filter_map(|(of, scan)| {
            let scanned = Scan { virtual_storage: of.clone(), only: None, after: scan.after.unwrap_or(START) };
            Some((scan.due?, scan.due?, Next::Scan(scanned)))
        });
        let single = self.repositories.iter().filter(|((of, _), _)| !paused(of)).min_by_key(|(_, due)| **due);
        let single = single.map(|((of, path), due)| {
            let scanned = Scan { virtual_storage: of.clone(), only: Some(path.clone()), after: START };
            (self.rest.max(*due), due.after(PATIENCE), Next::Scan(scanned))
        });
        let claim = self.claim.into_iter().chain(self.pauses.first().copied()).min();
        let claim = claim.filter(|_| free > 0).map(|due| (due, due, Next::Claim(free)));
        let count = self.count.map(|due| (due, due, Next::Count));
        let pending: Vec<_> = whole.chain(single).chain(claim).chain(count).collect();
        let due = pending.iter().filter(|(due, ..)| *due <= now).min_by_key(|(_, rank, _)| *rank);
        let Some((_, _, next)) = due.cloned() else {
            let first = pending.iter().map(|(due, ..)| *due).min();
            return Next::At(first.map_or(self.full_scan, |first| first.min(self.full_scan)));
        };
        match &next {
            Next::Scan(Scan { virtual_storage, only: None, after }) => {
                if let Some(scan) = self.virtual_storages.get_mut(virtual_storage) {
                    scan.after = Some(*after);
                }
            }
            Next::Scan(Scan { virtual_storage, only: Some(path), .. }) => {
                // A change during the scan schedules another one.
                self.repositories.remove(&(virtual_storage.clone(), path.clone()));
            }
            Next::Claim(_) => {
                self.claim = None;
                self.pauses.retain(|until| *until > now);
            }
            Next::Count => self.count = None,
            Next::At(_) => {}
        }
        next
    }

    /// Records a finished scan: how many replicas it queued, where it continues, and how long it took.
    pub fn scanned(&mut self, now: Timestamp, scan: &Scan, queued: u64, until: Option<RepositoryId>, took: Duration) {
        self.retry.reset();
        if let Some(whole) = self.virtual_storages.get_mut(&scan.virtual_storage).filter(|_| scan.only.is_none()) {
            whole.end_batch(now, until, took);
        }
        let has_backlog = scan.only.is_some() && self.repositories.len() > BACKLOG.0;
        if has_backlog {
            let factor = if queued == 0 { FUTILE } else { BACKLOG.1 };
            self.rest = now.after(took.saturating_mul(factor).min(BATCH_PAUSE.1));
            self.merge_backlog(now, &scan.virtual_storage, took);
        }
        // Another supervisor may have queued replicas first, so there may be some even if this scan added none.
        if queued == 0 && has_backlog {
            self.claim_by(now.after(BURST));
        } else if queued > 0 || until.is_none() {
            self.claims_possible(now);
        }
    }

    /// Replaces the waiting scans of single repositories with one of all, if that is cheaper. Otherwise a replica that falls behind
    /// just after a large import would wait for minutes.
    fn merge_backlog(&mut self, now: Timestamp, of: &VirtualStorage, cost_of_one: Duration) {
        let waiting: Duration = self.repositories.keys().filter(|(other, _)| other == of).map(|_| cost_of_one).sum();
        if self.virtual_storages.get(of).and_then(|whole| whole.last_cost).is_some_and(|cost| cost < waiting) {
            self.repositories.retain(|(other, _), _| other != of);
            self.many_changed(now, of);
        }
    }

    /// Records a finished claim: the number of replicas that this supervisor got.
    pub fn claimed(&mut self, now: Timestamp, got: usize) {
        self.retry.reset();
        if got > 0 {
            self.idle.reset();
        }
        self.count_soon(now);
    }

    /// Records the size of the queue and the number of transfers of this supervisor. While others wait in the queue,
    /// claims are repeated with growing pauses: pauses after failures end, and so do claims of dead supervisors.
    pub fn counted(&mut self, now: Timestamp, queued: u64, running: u64, took: Duration) {
        self.retry.reset();
        if queued <= running {
            self.idle.reset();
            return;
        }
        let pause = self.idle.pause().max(took.saturating_mul(COUNT.1));
        self.claim_by(now.after(pause));
    }

    /// Records that the database did not answer. The query is repeated after a pause. Returns whether it is the first
    /// failure in a row.
    pub fn failed(&mut self, now: Timestamp, query: &Next) -> bool {
        let is_first = self.retry == RETRY;
        self.blocked = now.after(self.retry.pause());
        match query {
            Next::Scan(Scan { virtual_storage, only: Some(path), .. }) => {
                self.repositories.entry((virtual_storage.clone(), path.clone())).or_insert(now);
            }
            // Its position is unchanged.
            Next::Scan(Scan { only: None, .. }) | Next::At(_) => {}
            Next::Claim(_) => self.claim = Some(now),
            Next::Count => self.count = Some(now),
        }
        is_first
    }
}

impl WholeScan {
    /// `until` is `None` after the last batch.
    fn end_batch(&mut self, now: Timestamp, until: Option<RepositoryId>, took: Duration) {
        self.spent = self.spent.saturating_add(took);
        if until.is_some() {
            self.after = until;
            self.due = Some(now.after(took.clamp(BATCH_PAUSE.0, BATCH_PAUSE.1)));
            return;
        }

        let rests_until = Some(now.after(self.spent.saturating_mul(FUTILE).clamp(SCAN_PAUSE.0, SCAN_PAUSE.1)));
        let due = rests_until.filter(|_| self.repeat);
        *self = Self { due, rests_until, last_cost: Some(self.spent), ..Self::default() };
    }

    /// Requests a complete scan, not before `due`.
    fn request(&mut self, due: Timestamp) {
        if self.after.is_some() {
            self.repeat = true;
        } else {
            self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
        }
    }
}

#[cfg(test)]
#[path = "schedule_tests.rs"]
mod tests;
