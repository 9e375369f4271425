//! The cache behind [`PrimaryCache`](super::PrimaryCache) and [`ReplicaCache`](super::ReplicaCache).
//!
//! A hit takes no lock and can be read from any thread. Writers hold a lock. The change feed keeps the cache fresh:
//! - Entries are served for `ttl` after the last successful check of the feed, by the clock of the lookup, and for
//!   `failsafe_ttl` while the database is down ([`CacheTtls`]).
//! - Concurrent misses for one repository share one read.
//! - A read during which a change is reported answers its callers, but is not stored: it may have seen the old state.
//! - Errors and absent repositories are not stored.
//!
//! The cache outlives the actors that use it.

pub(super) mod change_feed;
pub(crate) mod hash_table;
pub(crate) mod names;
pub(super) mod primaries;
pub(super) mod replicas;

use super::clock::MonotonicClock;
use crate::rules::{
    backoff::Backoff,
    cache::{
        in_flight::{InFlightRead, InFlightReads, ReadRole},
        lookup::{CacheTtls, Source},
        replicas::Scope,
    },
    election::Target,
    ids::{NodeId, VirtualStorage},
    time::Timestamp,
};
use hash_table::{Entry, HashTable};
use names::Names;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// The pauses before a lookup reads the database again after a lost connection: a third of a second in total.
pub(crate) fn pauses_after_lost_connection() -> impl Iterator<Item = Duration> {
    Backoff::new(Duration::from_millis(10), Duration::from_millis(160)).times(5)
}

/// What is cached, and what happens when it changes.
pub trait Kind: Sized + Send + Sync + 'static {
    /// What is stored for each repository.
    type Entry: Entry;
    /// What a lookup returns.
    type Answer: Clone + Send + Sync;

    /// The cached answer, if it may be served now. `down`: whether the database is down.
    fn get(cache: &Cache<Self>, target: &Target, down: bool) -> Option<Self::Answer>;
    /// The same entry with names that other entries share.
    fn intern(entry: &Self::Entry, names: &mut Names) -> Self::Entry;
    /// Applies state from outside the cache before a write.
    fn refresh(_: &Cache<Self>, _: &mut Writer<Self>) {}
    /// Whether new answers may be stored.
    fn accepts_entries(&self) -> bool {
        true
    }
    /// Entries of a virtual storage were removed.
    fn on_evicted(&self, _: &VirtualStorage, _count: usize) {}
    /// This repository changed.
    fn on_change(&self, _: &Target) {}
    /// Anything may have changed.
    fn on_change_of_many(&self) {}
}

/// A cache of one answer per repository.
pub struct Cache<K: Kind> {
    pub(super) kind: K,
    pub(super) entries: HashTable<K::Entry>,
    writer: Mutex<Writer<K>>,
    clock: MonotonicClock,
    ttls: CacheTtls,
    /// Time of the last successful feed check, in nanoseconds of `clock`, plus one. 0: none yet.
    checked: AtomicU64,
    /// Whether the feed has been connected since that check.
    connected: AtomicBool,
    /// Whether the database is known to be down.
    down: AtomicBool,
    /// The last error of an outage.
    outage: Mutex<String>,
}

/// State that only the holder of the lock changes.
pub struct Writer<K: Kind> {
    capacity: usize,
    len: usize,
    names: Names,
    /// Nodes that are the primary of no entry.
    nodes_without_entries: BTreeSet<NodeId>,
    reads: InFlightReads<Pending<K::Answer>>,
}

/// The result of a read in progress. It closes without a value if the read fails.
type Pending<A> = watch::Receiver<Option<A>>;

/// The outcome of a lookup.
pub(crate) enum CacheLookup<K: Kind> {
    /// Served from the cache.
    Hit(K::Answer),
    /// The caller must read the database and pass the answer to `land`.
    Lead(Leading<K>),
    /// Another caller is reading it.
    Join(Pending<K::Answer>),
    /// The cache cannot be used now: read the database.
    Bypass,
    /// Not cached, and the database is known to be down: its last error.
    Down(String),
}

/// A read that other callers may wait for. If it is dropped without an answer, they read themselves.
pub(crate) struct Leading<K: Kind> {
    pub(super) cache: Arc<Cache<K>>,
    read: InFlightRead,
    answer: watch::Sender<Option<K::Answer>>,
}

impl<K: Kind> Cache<K> {
    /// An empty cache for up to `capacity` repositories. 0 disables it.
    pub(super) fn with(kind: K, capacity: usize, ttls: CacheTtls) -> Arc<Self> {
        let names = Names::default();
        let (nodes_without_entries, reads) = (BTreeSet::new(), InFlightReads::default());
        Arc::new(Self {
            kind,
            entries: HashTable::new(capacity),
            writer: Mutex::new(Writer { capacity, len: 0, names, nodes_without_entries, reads }),
            clock: MonotonicClock::default(),
            ttls,
            checked: AtomicU64::new(0),
            connected: AtomicBool::new(false),
            down: AtomicBool::new(false),
            outage: Mutex::default(),
        })
    }

    /// An entry with its source and age, if entries may be served now.
    pub(super) fn entry(&self, target: &Target, down: bool) -> Option<(Arc<K::Entry>, Source, Duration)> {
        // Read the age first, so that the entry is at least as fresh.
        let (source, age) = self.source(down)?;
        Some((self.entries.get(target)?, source, age))
    }

    fn source(&self, down: bool) -> Option<(Source, Duration)> {
        let checked = self.checked.load(Ordering::Acquire).checked_sub(1)?;
        let age = self.clock.now().since(Timestamp(Duration::from_nanos(checked)));
        let source = self.ttls.source(age, self.connected.load(Ordering::Acquire), down)?;
        Some((source, age))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Writer<K>> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub(super) fn try_lock(&self) -> Option<MutexGuard<'_, Writer<K>>> {
        match self.writer.try_lock() {
            Ok(writer) => Some(writer),
            Err(std::sync::TryLockError::Poisoned(writer)) => Some(writer.into_inner()),
            Err(std::sync::TryLockError::WouldBlock) => None,
        }
    }

    /// Returns the cached answer, or how to get it.
    pub(super) fn get_or_join(self: &Arc<Self>, target: &Target) -> CacheLookup<K> {
        if let Some(answer) = K::get(self, target, self.is_down()) {
            return CacheLookup::Hit(answer);
        }
        let mut writer = self.lock();
        K::refresh(self, &mut writer);
        if let Some(why) = self.outage() {
            return CacheLookup::Down(why);
        }
        if writer.capacity == 0 || !self.is_live() {
            return CacheLookup::Bypass;
        }
        let (answer, pending) = watch::channel(None);
        match writer.reads.board(target, || pending) {
            ReadRole::Lead(read) => CacheLookup::Lead(Leading { cache: Arc::clone(self), read, answer }),
            ReadRole::Join(pending) => CacheLookup::Join(pending),
        }
    }

    /// The cached answer as it is served while the database is down. Used after a caller's own reads have all failed,
    /// because the change feed may need longer to notice.
    pub(crate) fn last_known(&self, target: &Target) -> Option<K::Answer> {
        K::get(self, target, true)
    }

    pub(super) fn insert(&self, writer: &mut Writer<K>, entry: &K::Entry) {
        for target in [Some(entry.path_target()), entry.id_target()].iter().flatten() {
            self.remove(writer, target);
        }
        if writer.len >= writer.capacity {
            let Some(other) = self.entries.any_near(entry) else { return };
            self.remove(writer, &other.path_target());
        }
        if let Some(storage) = entry.primary().filter(|_| !writer.nodes_without_entries.is_empty()) {
            writer.nodes_without_entries.remove(&NodeId::new(entry.path().0.clone(), storage.clone()));
        }
        let evicted = self.entries.insert(&Arc::new(K::intern(entry, &mut writer.names)));
        writer.len = writer.len.saturating_add(1);
        evicted.iter().for_each(|entry| self.on_removed(writer, entry));
        self.notify(entry);
    }

    fn remove(&self, writer: &mut Writer<K>, target: &Target) {
        if let Some(entry) = self.entries.remove(target) {
            self.on_removed(writer, &entry);
        }
    }

    fn on_removed(&self, writer: &mut Writer<K>, entry: &K::Entry) {
        writer.len = writer.len.saturating_sub(1);
        self.kind.on_evicted(entry.path().0, 1);
        self.notify(entry);
    }

    fn notify(&self, entry: &K::Entry) {
        [Some(entry.path_target()), entry.id_target()].iter().flatten().for_each(|target| self.kind.on_change(target));
    }

    pub(super) fn invalidate(&self, writer: &mut Writer<K>, scope: &Scope) {
        writer.reads.forget(scope);
        if let Scope::Repository(virtual_storage, path) = scope {
            let target = Target::Path(virtual_storage.clone(), path.clone());
            self.remove(writer, &target);
            return self.kind.on_change(&target);
        }
        // A bulk failover reports the same node with each batch: only the first report has to search for entries.
        let searched = matches!(scope, Scope::LedBy(node) if !writer.nodes_without_entries.insert(node.clone()));
        if !searched {
            let mut evicted = BTreeMap::<VirtualStorage, usize>::new();
            self.entries.retain(|entry| {
                let stays = match scope {
                    Scope::LedBy(node) => {
                        entry.primary() != Some(&node.storage) || *entry.path().0 != node.virtual_storage
                    }
                    Scope::VirtualStorage(virtual_storage) => entry.path().0 != virtual_storage,
                    Scope::Repository(..) | Scope::Everything => false,
                };
                if !stays {
                    let count = evicted.entry(entry.path().0.clone()).or_default();
                    *count = count.saturating_add(1);
                }
                stays
            });
            for (virtual_storage, count) in evicted {
                writer.len = writer.len.saturating_sub(count);
                self.kind.on_evicted(&virtual_storage, count);
            }
        }
        if *scope == Scope::Everything {
            (writer.names, writer.nodes_without_entries) = Default::default();
        }
        self.kind.on_change_of_many();
    }

    /// Removes what changed, and keeps reads in progress from being stored.
    pub(crate) fn forget(&self, scopes: impl IntoIterator<Item = Scope>) {
        let mut writer = self.lock();
        scopes.into_iter().for_each(|scope| self.invalidate(&mut writer, &scope));
    }

    /// Removes the entry of a repository that is known by its id only.
    pub(super) fn forget_id(&self, target: &Target) {
        let mut writer = self.lock();
        // Reads in progress are known by path, so any of them may be about this repository.
        writer.reads.forget(&Scope::Everything);
        self.remove(&mut writer, target);
    }

    /// Every change committed before `at` has been applied.
    pub(super) fn mark_fresh(&self, at: Instant) {
        let nanos = u64::try_from(self.clock.at(at).0.as_nanos()).unwrap_or(u64::MAX).saturating_add(1);
        self.checked.fetch_max(nanos, Ordering::AcqRel);
        self.connected.store(true, Ordering::Release);
        self.down.store(false, Ordering::Release);
    }

    /// Changes may be missed from now on. Entries are kept in case the database is down; clear the cache before the
    /// next [`mark_fresh`](Cache::mark_fresh).
    pub(super) fn mark_unverified(&self) {
        let mut writer = self.lock();
        self.connected.store(false, Ordering::Release);
        writer.reads.forget(&Scope::Everything);
    }

    /// The database is known to be down. `why`: the last error.
    pub(super) fn mark_down(&self, why: &str) {
        why.clone_into(&mut self.outage.lock().unwrap_or_else(PoisonError::into_inner));
        self.down.store(true, Ordering::Release);
    }
    /// The database answers again.
    pub(super) fn mark_up(&self) {
        self.down.store(false, Ordering::Release);
    }
    /// The last error of the database if it is known to be down.
    pub(crate) fn outage(&self) -> Option<String> {
        self.is_down().then(|| self.outage.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    /// Whether the database is known to be down.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.down.load(Ordering::Acquire)
    }
    /// The time since the change feed was last checked, while that keeps the cache fresh.
    pub(crate) fn age(&self) -> Option<Duration> {
        self.source(false).map(|(_, age)| age)
    }
    /// Whether the change feed keeps the cache fresh, so that a hit is as good as a read.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.kind.accepts_entries() && matches!(self.source(false), Some((Source::Memory, _)))
    }
    /// Number of cached repositories.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lock().len
    }
    /// Whether no repository is cached.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<K: Kind> Leading<K> {
    /// Answers the waiting callers. Stores `entry` unless a change was reported meanwhile, and returns whether it did.
    pub(super) fn finish(self, answer: K::Answer, entry: Option<&K::Entry>) -> bool {
        let mut writer = self.cache.lock();
        K::refresh(&self.cache, &mut writer);
        let current = writer.reads.end(&self.read);
        let stored = entry.filter(|_| current).map(|entry| self.cache.insert(&mut writer, entry)).is_some();
        drop(writer);
        self.answer.send_replace(Some(answer));
        stored
    }
}

impl<K: Kind> Drop for Leading<K> {
    fn drop(&mut self) {
        // Does nothing after `finish`.
        self.cache.lock().reads.end(&self.read);
    }
}

impl<K: Kind> std::fmt::Debug for Cache<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cache").field("len", &self.len()).field("down", &self.is_down()).finish_non_exhaustive()
    }
}
