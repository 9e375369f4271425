//! The cache of the storages that are up to date, by repository. The change feed keeps it fresh.

use super::{Cache, CacheLookup, Kind, Leading, hash_table::Entry, names::Names};
use crate::{
    rules::{
        cache::{lookup::CacheTtls, replicas::Counts},
        election::Target,
        ids::{RelativePath, VirtualStorage},
    },
    store::{Change, UpToDate},
    telemetry::Meter,
};
use serde::Serialize;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::{broadcast, watch};

/// Number of changes kept for a slow subscriber.
const CHANGES_MAX: usize = 1_024;

/// How a supervisor learns of changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "mode", rename_all = "snake_case")]
pub enum FeedStatus {
    /// Not connected: the cache is not used.
    Deaf {
        /// The reason.
        why: String,
    },
    /// The database sends notifications.
    Listening,
    /// The database is polled every `feed.poll`.
    Polling {
        /// Why notifications are not available.
        why: String,
    },
}

/// The cache of up-to-date replicas of one supervisor.
pub type ReplicaCache = Cache<Replicas>;

/// Cached sets of up-to-date replicas, with access counts and the state of the change feed.
pub struct Replicas {
    counts: Mutex<BTreeMap<VirtualStorage, Counts>>,
    status: watch::Sender<FeedStatus>,
    changes: broadcast::Sender<Change>,
    meter: Meter,
}

impl Entry for UpToDate {
    fn path(&self) -> (&VirtualStorage, &RelativePath) {
        (&self.virtual_storage, &self.relative_path)
    }
}

impl Kind for Replicas {
    type Entry = UpToDate;
    type Answer = UpToDate;

    fn get(cache: &ReplicaCache, target: &Target, down: bool) -> Option<UpToDate> {
        cache.entry(target, down).map(|(found, ..)| UpToDate::clone(&found))
    }
    fn intern(found: &UpToDate, names: &mut Names) -> UpToDate {
        UpToDate {
            virtual_storage: names.virtual_storage(&found.virtual_storage),
            storages: names.set(&found.storages),
            ..found.clone()
        }
    }
    fn on_evicted(&self, virtual_storage: &VirtualStorage, count: usize) {
        let evict = u64::try_from(count).unwrap_or(u64::MAX);
        self.count(virtual_storage, Counts { evict, ..Counts::default() });
    }
}

impl Replicas {
    fn counts(&self) -> MutexGuard<'_, BTreeMap<VirtualStorage, Counts>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count(&self, virtual_storage: &VirtualStorage, more: Counts) {
        self.counts().entry(virtual_storage.clone()).or_default().add(more);
        self.meter.synced_accesses(virtual_storage, more);
    }
}

impl Cache<Replicas> {
    /// An empty cache for up to `entries` repositories. A plain duration as `trust` also limits how long entries are
    /// served while the database is down. Accesses are reported to the meter.
    #[must_use]
    pub fn new(entries: usize, trust: impl Into<CacheTtls>, meter: Meter) -> Arc<Self> {
        let status = watch::Sender::new(FeedStatus::Deaf { why: "not connected yet".to_owned() });
        Cache::with(
            Replicas { counts: Mutex::default(), status, changes: broadcast::Sender::new(CHANGES_MAX), meter },
            entries,
            trust.into(),
        )
    }

    pub(crate) fn lookup(
        self: &Arc<Self>,
        virtual_storage: &VirtualStorage,
        path: &RelativePath,
    ) -> CacheLookup<Replicas> {
        let looked = self.get_or_join(&Target::Path(virtual_storage.clone(), path.clone()));
        let hit = matches!(looked, CacheLookup::Hit(_));
        let access = Counts { hit: u64::from(hit), miss: u64::from(!hit), ..Counts::default() };
        self.kind.count(virtual_storage, access);
        looked
    }

    /// The entry itself, if it may be served. It is the same allocation until a change is reported.
    pub(crate) fn stored(&self, target: &Target) -> Option<Arc<UpToDate>> {
        self.entry(target, false).map(|(found, ..)| found)
    }

    /// Returns whether the status changed.
    pub(crate) fn set_status(&self, status: FeedStatus) -> bool {
        self.kind.status.send_if_modified(|known| {
            let differs = *known != status;
            *known = status;
            differs
        })
    }
    /// Passes a reported change on to all subscribers.
    pub(crate) fn forward(&self, change: &Change) {
        // Fails only without a subscriber.
        let _ = self.kind.changes.send(change.clone());
    }
    /// Subscribes to all changes that the feed reports. After a gap in the feed everything is reported as changed. A
    /// subscriber that falls behind by more than 1,024 changes gets an error that says so.
    #[must_use]
    pub fn changes(&self) -> broadcast::Receiver<Change> {
        self.kind.changes.subscribe()
    }
    pub(crate) fn meter(&self) -> &Meter {
        &self.kind.meter
    }

    /// How changes arrive now.
    #[must_use]
    pub fn status(&self) -> FeedStatus {
        self.kind.status.borrow().clone()
    }
    /// Watches the status.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<FeedStatus> {
        self.kind.status.subscribe()
    }
    /// Accesses so far, by virtual storage.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<VirtualStorage, Counts> {
        self.kind.counts().clone()
    }
}

impl Leading<Replicas> {
    /// Answers the callers that wait. The answer is stored unless a change was reported since the read began.
    pub(crate) fn land(self, found: &UpToDate) {
        let cache = Arc::clone(&self.cache);
        if self.finish(found.clone(), Some(found)) {
            cache.kind.count(&found.virtual_storage, Counts { populate: 1, ..Counts::default() });
        }
    }
}
