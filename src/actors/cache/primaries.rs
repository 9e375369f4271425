//! The cache of primaries. Electors fill it, and any thread can read it without a lock.
//!
//! Only primaries that no other node's recovery could replace are stored
//! ([`is_cacheable`](crate::rules::election::is_cacheable)): the change feed reports when a primary becomes invalid,
//! but not when a better candidate recovers. Each lookup checks whether the shared state of the supervisor has changed, so it
//! always uses the newest consensus.

use super::names::Names;
use super::{Cache, Kind, Leading, Writer, hash_table::with_random_seed};
use crate::{
    actors::shared_state::{LocalView, SharedState},
    messages::election::PrimaryAnswer,
    rules::{
        cache::{
            lookup::{CacheTtls, Source},
            replicas::Scope,
        },
        election::{Primary, Target},
        epoch::reports::StaleDatabase,
        health::{Verdict, consensus::Consensus},
        ids::{Incarnation, NodeId, RepositoryId, Storage, VirtualStorage, Voter},
    },
};
use arc_swap::ArcSwap;
use foldhash::quality::FixedState;
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::BuildHasher,
    sync::Arc,
};
use tokio::sync::{Notify, futures::Notified, watch};

/// Notifiers for callers that wait for a change. Repositories that share one cause spurious wake-ups.
const NOTIFIERS: usize = 1_024;

/// The cache of primaries of one supervisor.
pub type PrimaryCache = Cache<Primaries>;

/// Cached primaries, and the conditions under which they are served.
pub struct Primaries {
    view: ArcSwap<View>,
    notifiers: Box<[Notify]>,
    hasher: FixedState,
}

impl Kind for Primaries {
    type Entry = Primary;
    type Answer = PrimaryAnswer;

    fn get(cache: &PrimaryCache, target: &Target, down: bool) -> Option<PrimaryAnswer> {
        let mut view = cache.kind.view.load();
        if view.is_outdated() {
            // Do not wait for another writer.
            Primaries::refresh(cache, &mut *cache.try_lock()?);
            view = cache.kind.view.load();
        }
        if !view.is_usable() {
            return None;
        }
        let (primary, source, age) = cache.entry(target, down)?;
        let may_serve = !view.is_unhealthy(&primary) && (source == Source::Memory || view.is_reachable(&primary));
        may_serve.then_some(PrimaryAnswer { primary, age, source })
    }
    fn intern(primary: &Primary, names: &mut Names) -> Primary {
        names.intern(primary)
    }
    /// Applies the current state of the supervisor. After a new registration, and when the database becomes stale or is
    /// repaired, the cache starts empty.
    fn refresh(cache: &PrimaryCache, writer: &mut Writer<Self>) {
        let before = cache.kind.view.load();
        if !before.is_outdated() {
            return;
        }
        let now = before.renewed();
        if now.registered != before.registered || now.is_stale != before.is_stale {
            cache.invalidate(writer, &Scope::Everything);
        }
        for node in before.no_longer_monitored(&now) {
            cache.invalidate(writer, &Scope::LedBy(node));
        }
        cache.kind.view.store(Arc::new(now));
        // Wake the waiting callers: under the new consensus their lookups may elect another primary.
        cache.kind.on_change_of_many();
    }
    fn accepts_entries(&self) -> bool {
        self.view.load().is_usable()
    }
    fn on_change(&self, target: &Target) {
        self.notifier(target).notify_waiters();
    }
    fn on_change_of_many(&self) {
        self.notifiers.iter().for_each(Notify::notify_waiters);
    }
}

impl Primaries {
    fn notifier(&self, target: &Target) -> &Notify {
        let at = usize::try_from(self.hasher.hash_one(target)).unwrap_or(0) % NOTIFIERS;
        &self.notifiers[at]
    }
}

impl Cache<Primaries> {
    /// An empty cache for up to `capacity` repositories, about 325 bytes each. 0 disables it.
    #[must_use]
    pub fn new(capacity: usize, trust: CacheTtls, conditions: CacheConditions) -> Arc<Self> {
        let notifiers = (0..NOTIFIERS).map(|_| Notify::new()).collect();
        let view = ArcSwap::from_pointee(View::of(conditions));
        Cache::with(Primaries { view, notifiers, hasher: with_random_seed() }, capacity, trust)
    }

    /// The cached primary, if it may be served now. Can be called from any thread and never blocks.
    #[must_use]
    pub fn now(&self, target: &Target) -> Option<PrimaryAnswer> {
        Primaries::get(self, target, self.is_down())
    }

    /// Whether entries would be served if the database were down, and there is one.
    pub(crate) fn answers_without_database(&self) -> bool {
        self.source(true).is_some() && self.kind.view.load().is_usable() && !self.is_empty()
    }

    /// Removes an entry that differs from what was just read from the database.
    pub(crate) fn compare(&self, found: &Primary) {
        if let Some(id) = found.repository
            && self.entries.get(&Target::Id(id)).is_some_and(|cached| *cached != *found)
        {
            self.forget_repository(id);
        }
    }

    /// Removes the entry of a repository that this supervisor changed.
    pub(crate) fn forget_repository(&self, id: RepositoryId) {
        self.forget_id(&Target::Id(id));
    }

    /// Completes after the next change to this repository, counted from this call. May complete without one.
    pub(crate) fn next_change(&self, target: &Target) -> Notified<'_> {
        self.kind.notifier(target).notified()
    }
}

/// Direct access for the benchmarks.
#[cfg(feature = "bench")]
impl Cache<Primaries> {
    /// Stores a primary.
    pub fn put(&self, primary: &Primary) {
        self.insert(&mut self.lock(), primary);
    }
    /// Removes the entry of this repository, as after a change report.
    pub fn report(&self, primary: &Primary) {
        self.forget([Scope::Repository(primary.virtual_storage.clone(), primary.relative_path.clone())]);
    }
    /// Marks the cache as fresh.
    pub fn hear(&self) {
        self.mark_fresh(tokio::time::Instant::now());
    }
}

impl Leading<Primaries> {
    /// Whether the cached primary is unhealthy, so that an election is probably due.
    pub(crate) fn expects_election(&self, target: &Target) -> bool {
        self.cache.entries.get(target).is_some_and(|cached| self.cache.kind.view.load().is_unhealthy(&cached))
    }

    /// Whether a recorded primary may stay without an election: the cache is kept fresh, and by the consensus the node is
    /// monitored and not unhealthy.
    pub(crate) fn may_stay(&self, primary: &Primary) -> bool {
        if self.cache.kind.view.load().is_outdated() {
            Primaries::refresh(&self.cache, &mut self.cache.lock());
        }
        let view = self.cache.kind.view.load();
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        self.cache.is_live() && view.monitors(&node) && !view.is_unhealthy(primary)
    }

    /// Answers the waiting callers. With `keep` the answer is stored, unless a change was reported during the read.
    pub(crate) fn land(self, found: &PrimaryAnswer, keep: bool) {
        self.finish(found.clone(), keep.then_some(&*found.primary));
    }
}

/// The shared state that decides whether a cached primary may be served.
#[derive(Debug, Clone)]
pub struct CacheConditions {
    /// The last published consensus. Primaries that it considers unhealthy are not served.
    pub consensus: watch::Receiver<Option<Arc<Consensus>>>,
    /// The current registration. A new one clears the cache; without one the cache is not used.
    pub voter: watch::Receiver<Option<Voter>>,
    /// The nodes that this supervisor considers up. Used while the database is down.
    pub local: watch::Receiver<LocalView>,
    /// Set while the database is stale. The cache is not used meanwhile.
    pub behind: watch::Receiver<Option<StaleDatabase>>,
}

impl CacheConditions {
    /// The state of one supervisor.
    #[must_use]
    pub fn of(shared: &SharedState) -> CacheConditions {
        CacheConditions {
            consensus: shared.consensus.subscribe(),
            voter: shared.voter.subscribe(),
            local: shared.local.subscribe(),
            behind: shared.behind.subscribe(),
        }
    }
}

/// A snapshot of the shared state.
struct View {
    state: CacheConditions,
    registered: Option<Incarnation>,
    is_stale: bool,
    unhealthy: BTreeMap<VirtualStorage, BTreeSet<Storage>>,
    consensus: Option<Arc<Consensus>>,
}

impl View {
    fn of(mut state: CacheConditions) -> View {
        let registered = state.voter.borrow_and_update().as_ref().map(|voter| voter.incarnation);
        let is_stale = state.behind.borrow_and_update().is_some();
        let known = state.consensus.borrow_and_update().clone();
        let mut unhealthy = BTreeMap::<_, BTreeSet<_>>::new();
        for (node, known) in known.iter().flat_map(|known| &known.nodes) {
            if known.verdict == Verdict::Unhealthy {
                unhealthy.entry(node.virtual_storage.clone()).or_default().insert(node.storage.clone());
            }
        }
        View { state, registered, is_stale, unhealthy, consensus: known }
    }

    /// Nodes that supervisors monitored in this snapshot and no longer in the later one.
    fn no_longer_monitored(&self, later: &View) -> Vec<NodeId> {
        let nodes = self.consensus.iter().flat_map(|consensus| consensus.nodes.keys());
        nodes.filter(|node| !later.monitors(node)).cloned().collect()
    }

    fn monitors(&self, node: &NodeId) -> bool {
        self.consensus.as_ref().is_none_or(|consensus| consensus.nodes.contains_key(node))
    }

    /// A snapshot of the current state.
    fn renewed(&self) -> View {
        View::of(self.state.clone())
    }

    /// Whether the state has changed since. A channel without a sender does not change.
    fn is_outdated(&self) -> bool {
        self.state.voter.has_changed().unwrap_or(false)
            || self.state.consensus.has_changed().unwrap_or(false)
            || self.state.behind.has_changed().unwrap_or(false)
    }

    /// Whether the cache may be used: there is a registration, its end would be noticed, and the database is not stale.
    fn is_usable(&self) -> bool {
        self.registered.is_some() && !self.is_stale && self.state.voter.has_changed().is_ok()
    }

    fn is_unhealthy(&self, primary: &Primary) -> bool {
        // Usually no node is unhealthy.
        !self.unhealthy.is_empty()
            && self.unhealthy.get(&primary.virtual_storage).is_some_and(|here| here.contains(&primary.storage))
    }

    fn is_reachable(&self, primary: &Primary) -> bool {
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        self.state.local.borrow().contains(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        actors::SharedState,
        rules::{
            epoch::Revision,
            health::voter::SettingsInForce,
            settings::{Profile, Settings},
        },
    };
    use std::time::Duration;

    fn led_by(storage: &str, number: i64) -> Primary {
        Primary {
            cluster: "c".parse().unwrap(),
            repository: Some(RepositoryId(number)),
            virtual_storage: "v".parse().unwrap(),
            relative_path: format!("r{number}").parse().unwrap(),
            storage: storage.parse().unwrap(),
            epoch: None,
        }
    }

    #[test]
    fn each_failure_of_a_node_removes_its_entries_and_no_others() {
        let shared =
            SharedState::new(SettingsInForce { revision: Revision(1), settings: Settings::of(Profile::Default) });
        let cache = PrimaryCache::new(10, Duration::from_secs(2).into(), CacheConditions::of(&shared));
        cache.insert(&mut cache.lock(), &led_by("g2", 2));
        let dead = Scope::LedBy(NodeId::new("v".parse().unwrap(), "g1".parse().unwrap()));
        for _failure in 0..2 {
            cache.insert(&mut cache.lock(), &led_by("g1", 1));
            for _batch in 0..2 {
                cache.forget([dead.clone()]);
                assert!(cache.entries.get(&Target::Id(RepositoryId(1))).is_none());
                assert!(cache.entries.get(&Target::Id(RepositoryId(2))).is_some());
                assert_eq!(cache.len(), 1);
            }
        }
    }
}
