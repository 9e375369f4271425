//! What a router asks: primaries, from the cache if possible and otherwise from the elector; replicas for reads; nodes.

use super::Supervisor;
use crate::{
    actors::{FeedStatus, NodeHandle},
    error::Error,
    manager::{ConsistentStorages, Manager, PrimaryChanges, Reply, RepositoryList, RoutedPrimary, Shard},
    messages::{
        election::{GetPrimary, GetShard, PrimaryAnswer},
        health::HealthyNodes,
    },
    rules::{
        backoff::Backoff,
        cache::{Counts, Freshness, Source},
        election::{Primary, Target, shard},
        epoch::{Epoch, Generation},
        ids::{NodeId, Storage, VirtualStorage},
    },
    store::{Change, ChangeKind, HistoryPosition, UpToDate},
    transport::{DialError, Link},
};
use futures_util::future::BoxFuture;
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

/// Source of random numbers for choices among equal nodes.
pub(super) type RandomSource = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Maximum number of callers that wait for a primary at once.
pub(super) const WAITING_MAX: usize = 4_096;
/// The longest wait for a primary. After that a caller should use another service.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// Pauses between two lookups of a waiting caller without a notification. Lookups are repeated because
/// they trigger elections that are due.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// Longest time between two checks whether a replica is still up to date.
const OUTDATED_POLL: Duration = Duration::from_secs(1);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Returns the primary of a repository. Replaces it first if that is due. Like [`Supervisor::lookup`] with
    /// [`Freshness::Cached`], without the age and source of the answer. Errors: as there.
    pub async fn primary(&self, target: &Target) -> Result<Primary, Error> {
        self.lookup(target, Freshness::Cached).await.map(PrimaryAnswer::into_primary)
    }

    /// Returns the primary of a repository, with the age and source of the answer. With [`Freshness::Cached`] a cached
    /// answer is used while the change feed works, and the last known one while the database is down. Otherwise the
    /// database is read, and the primary is replaced first if that is due. Only strategy `per_repository` has a cache.
    ///
    /// Errors: see [`GetPrimary`]; also [`Error::Superseded`] after a newer process has taken the name, and
    /// [`Error::Stopped`].
    pub async fn lookup(&self, target: &Target, freshness: Freshness) -> Result<PrimaryAnswer, Error> {
        let began = Instant::now();
        let asked = async {
            if let Some(end) = self.ended() {
                return Err(end);
            }
            let Some(_inside) = self.inner.gate.enter() else { return Err(Error::Stopped) };
            // Without a message: this may be another thread, and waking the elector's costs hundreds of cached answers.
            if freshness == Freshness::Cached
                && let Some(known) = self.inner.primaries.now(target)
            {
                return Ok(known);
            }
            self.with_deadline(self.inner.elector.send(GetPrimary { target: target.clone(), freshness })).await
        };
        let answer = asked.await;
        let outcome = answer.as_ref().map_or_else(|error| error.grpc_code().as_str(), |_| "ok");
        self.inner.meter.lookup(outcome, began.elapsed());
        if let Ok(answer) = &answer {
            self.inner.meter.answered(answer.source);
        }
        answer
    }

    /// Limits a request to the elector. The elector has its own deadline; this one covers the time while it is rebuilt.
    async fn with_deadline<T>(&self, question: impl Future<Output = Option<Result<T, Error>>>) -> Result<T, Error> {
        let limit = self.inner.request_timeout + Duration::from_millis(100);
        match timeout(limit, question).await {
            Ok(Some(answer)) => answer,
            Ok(None) => Err(Error::Stopped),
            Err(_) => Err(Error::Timeout(limit)),
        }
    }

    /// Returns the cached primary, from any thread, without a message, waiting or database access. Not counted in
    /// metrics. `None`: not cached or no longer valid; use [`Supervisor::lookup`].
    #[must_use]
    pub fn primary_now(&self, target: &Target) -> Option<PrimaryAnswer> {
        self.inner.primaries.now(target)
    }

    /// Whether cached primaries are answered now, even if the database is down. `false` if none is cached.
    #[doc(hidden)]
    #[must_use]
    pub fn answers_from_memory(&self) -> bool {
        self.inner.primaries.answers_without_database()
    }

    /// Waits until the repository has a primary with at least the epoch `min_epoch` (`None`: any), at most `patience`
    /// or 5 minutes. Woken by changes; otherwise repeats the lookup at least once per second.
    ///
    /// Errors: immediately those that waiting does not resolve; [`Error::Busy`] with 4,096 waiting callers; after
    /// `patience` the last error, or [`Error::Timeout`] if the primary still had an earlier epoch.
    pub async fn await_primary(
        &self,
        target: &Target,
        min_epoch: Option<Epoch>,
        patience: Duration,
    ) -> Result<PrimaryAnswer, Error> {
        let _permit = self.inner.waiting.try_acquire().map_err(|_| Error::Busy)?;
        let patience = patience.min(WAIT_MAX);
        let mut last = Error::Timeout(patience);
        let waiting = self.poll_until_found(target, min_epoch, &mut last);
        let found = timeout_at(Instant::now() + patience, waiting).await;
        found.unwrap_or(Err(last))
    }

    async fn poll_until_found(
        &self,
        target: &Target,
        min_epoch: Option<Epoch>,
        last: &mut Error,
    ) -> Result<PrimaryAnswer, Error> {
        let mut consensus = self.consensus();
        let mut retry = RETRY;
        let began = Instant::now();
        loop {
            // Registered before the lookup, so that no change is missed.
            let mut change = pin!(self.inner.primaries.next_change(target));
            change.as_mut().enable();
            consensus.mark_unchanged();
            match self.recent_enough(target, min_epoch, began.elapsed()).await {
                Ok(Some(answer)) => return Ok(answer),
                Ok(None) => {}
                Err(error) if error.is_retryable() && self.ended().is_none() => *last = error,
                Err(error) => return Err(error),
            }
            tokio::select! {
                () = change => {}
                Ok(()) = consensus.changed() => {}
                () = sleep(retry.pause()) => {}
            }
        }
    }

    /// The cached primary, or the current one if the cached one is too old.
    async fn recent_enough(
        &self,
        target: &Target,
        min_epoch: Option<Epoch>,
        waited: Duration,
    ) -> Result<Option<PrimaryAnswer>, Error> {
        let is_recent = |answer: &PrimaryAnswer| min_epoch.is_none_or(|least| answer.epoch >= Some(least));
        let known = self.lookup(target, Freshness::Cached).await?;
        if is_recent(&known) {
            return Ok(Some(known));
        }
        // The verdict about a node that has just failed wakes its callers. Their reads would only delay the votes.
        let node = self.node(&NodeId::new(known.virtual_storage.clone(), known.storage.clone()));
        let has_failed = node.is_some_and(|node| !node.is_healthy());
        if has_failed && waited < RETRY.next() && self.feed_status() == FeedStatus::Listening {
            return Ok(None);
        }
        let found = self.lookup(target, Freshness::Latest).await?;
        Ok(is_recent(&found).then_some(found))
    }

    /// Replaces the source of up-to-date storages. Clones made before keep theirs.
    #[must_use]
    pub fn with_consistent_storages(mut self, source: Arc<dyn ConsistentStorages>) -> Self {
        self.storages = source;
        self
    }

    /// Replaces the source of random numbers that selects a node for each read. Default: the system's.
    #[doc(hidden)]
    #[must_use]
    pub fn with_random_source(mut self, random: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        self.random = Arc::new(random);
        self
    }

    /// The primary of a virtual storage with its secondaries. Errors: see [`GetShard`] and [`Supervisor::primary`];
    /// with strategy `per_repository` [`Error::PrimaryPerRepository`] (use [`Supervisor::shard_of`]).
    pub async fn shard(&self, virtual_storage: &VirtualStorage) -> Result<Shard<C>, Error> {
        if let Some(end) = self.ended() {
            return Err(end);
        }
        let names = self.with_deadline(self.inner.shards.send(GetShard(virtual_storage.clone()))).await?;
        self.with_nodes(&names)
    }

    /// The primary of one repository, elected now if that is due, with its other replicas as secondaries. Replicas on
    /// storages that are not configured are left out. Errors: see [`Supervisor::primary`].
    pub async fn shard_of(&self, target: &Target) -> Result<Shard<C>, Error> {
        let primary = self.primary(target).await?;
        let facts = self.repository(&primary.repository.map_or_else(|| target.clone(), Target::Id)).await?.facts;
        let replicas = facts.replicas.into_iter().map(|replica| replica.storage);
        self.with_nodes(&shard::Shard::new(primary.virtual_storage, primary.storage, replicas, primary.epoch))
    }

    /// Returns the primary of a repository with the handle of its node, to send it calls:
    /// `route(&target).await?.connection()`. Replaces the primary first if that is due. Errors: those of
    /// [`Supervisor::primary`], and [`Error::PrimaryNotConfigured`].
    pub async fn route(&self, target: &Target) -> Result<RoutedPrimary<C>, Error> {
        self.with_node(self.lookup(target, Freshness::Cached).await?)
    }

    /// Like [`Supervisor::route`], but asks the database. Use it after a node or the database refused a write because of its
    /// epoch: this supervisor may not have heard of the new primary yet.
    pub async fn route_latest(&self, target: &Target) -> Result<RoutedPrimary<C>, Error> {
        self.with_node(self.lookup(target, Freshness::Latest).await?)
    }

    fn with_node(&self, found: PrimaryAnswer) -> Result<RoutedPrimary<C>, Error> {
        let primary = found.into_primary();
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        match self.node(&node) {
            Some(handle) => Ok(RoutedPrimary::new(primary, handle)),
            None => Err(Error::PrimaryNotConfigured(node)),
        }
    }

    /// Converts names to nodes, in the order of the configuration.
    fn with_nodes(&self, names: &shard::Shard) -> Result<Shard<C>, Error> {
        let nodes = self.inner.nodes.borrow();
        let primary = NodeId::new(names.virtual_storage.clone(), names.primary.clone());
        let not_configured = || Error::PrimaryNotHealthy { storage: names.primary.clone(), epoch: names.epoch };
        Ok(Shard {
            primary: nodes.node(&primary).cloned().ok_or_else(not_configured)?,
            secondaries: nodes.named(&names.virtual_storage, &names.secondaries),
            epoch: names.epoch,
        })
    }

    /// Returns a node for a read: a random one among those that are up to date and healthy from this supervisor's own
    /// view. The up-to-date storages are cached while the change feed works ([`Supervisor::feed_status`]).
    ///
    /// If no replica is up to date, or the source does not know the repository, returns the primary if it is healthy.
    /// While the database is down, reads use the last known up-to-date storages, or else the last known primary, for
    /// `feed.failsafe_ttl`. If the database is down only for this supervisor, such a read may go to a replica that has
    /// missed a later write. Errors: [`Error::NoHealthyNodes`], [`Error::PrimaryNotHealthy`], and those of the source
    /// and of [`Supervisor::primary`].
    pub async fn synced_node(&self, target: &Target) -> Result<NodeHandle<C>, Error> {
        self.ensure_configured(target)?;
        let found = match self.storages.consistent_storages(target).await {
            Ok(found) if !found.storages.is_empty() => found,
            Ok(_) | Err(Error::RepositoryNotFound) => return self.healthy_primary(target).await,
            Err(error) => return self.last_known(target).ok_or(error),
        };
        let healthy = self.healthy_among(&found);
        let index = usize::try_from((self.random)() >> 32).unwrap_or(0).checked_rem(healthy.len()).unwrap_or(0);
        match healthy.get(index) {
            Some(handle) => Ok(self.count_read(handle)),
            None => Err(Error::NoHealthyNodes { up_to_date: found.storages.iter().cloned().collect() }),
        }
    }

    /// All nodes that are up to date and healthy from this supervisor's own view, in the order of the configuration; none if no
    /// such node is known. For a caller that tries another one when the first fails. Errors: those of the source of up-to-date
    /// storages.
    pub async fn synced_nodes(&self, target: &Target) -> Result<Vec<NodeHandle<C>>, Error> {
        self.ensure_configured(target)?;
        Ok(self.healthy_among(&self.storages.consistent_storages(target).await?))
    }

    /// The majority of a repository's up-to-date replicas, reachable or not. A new primary writes to at least one of so many. Errors: as for
    /// [`Supervisor::synced_nodes`].
    #[doc(hidden)]
    pub async fn read_quorum(&self, target: &Target) -> Result<usize, Error> {
        Ok((self.storages.consistent_storages(target).await?.storages.len() / 2).saturating_add(1))
    }

    /// Returns when a storage no longer has all acknowledged writes of a repository, or the repository is gone. A stream that follows
    /// the writes at that storage would miss some.
    #[doc(hidden)]
    pub async fn until_outdated(&self, target: &Target, storage: &Storage) {
        let mut changes = self.inner.synced.changes();
        loop {
            match self.storages.consistent_storages(target).await {
                Ok(found) if !found.storages.contains(storage) => return,
                Err(Error::RepositoryNotFound) => return,
                Ok(_) | Err(_) => {}
            }
            let changed = async {
                let is_other = |change: Change| change.kind != ChangeKind::Replicas || !change.scope.may_cover(target);
                while changes.recv().await.is_ok_and(is_other) {}
            };
            // Without a change feed nothing is reported.
            let _ = timeout(OUTDATED_POLL, changed).await;
            // Subscribers hear of a change before it leaves the cache.
            sleep(Duration::from_millis(1)).await;
            changes = changes.resubscribe();
        }
    }

    fn healthy_among(&self, found: &UpToDate) -> Vec<NodeHandle<C>> {
        let mut nodes = self.inner.nodes.borrow().named(&found.virtual_storage, found.storages.iter());
        nodes.retain(NodeHandle::is_healthy);
        nodes
    }

    /// The healthy nodes from this supervisor's own view, as a watch channel.
    #[doc(hidden)]
    #[must_use]
    pub fn watch_healthy_nodes(&self) -> watch::Receiver<Arc<BTreeSet<NodeId>>> {
        self.inner.shared.local.subscribe()
    }

    /// Opens another link to a node, whose connections belong to the caller's tokio runtime: traffic over it does not delay the
    /// supervisor's own thread. Its calls go on when the node is voted down; end them with
    /// [`HealthProbe::end_calls`](crate::transport::HealthProbe::end_calls). Open it again when the node's address or token has changed.
    #[doc(hidden)]
    pub fn open_link(&self, node: &NodeHandle<C>) -> Result<Link<C>, DialError> {
        self.inner.transport.open(&node.address(), node.token().as_ref())
    }

    async fn healthy_primary(&self, target: &Target) -> Result<NodeHandle<C>, Error> {
        let primary = self.primary(target).await?;
        self.healthy_node(&primary).ok_or(Error::PrimaryNotHealthy { storage: primary.storage, epoch: primary.epoch })
    }

    /// The last known primary, if the database is known to be down.
    fn last_known(&self, target: &Target) -> Option<NodeHandle<C>> {
        let known = self.primary_now(target).filter(|known| known.source == Source::Failsafe)?;
        self.healthy_node(&known)
    }

    fn healthy_node(&self, primary: &Primary) -> Option<NodeHandle<C>> {
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        self.node(&node).filter(NodeHandle::is_healthy).map(|handle| self.count_read(&handle))
    }

    fn count_read(&self, handle: &NodeHandle<C>) -> NodeHandle<C> {
        self.inner.meter.read_routed(handle.node());
        handle.clone()
    }

    /// State of the change feed, which determines whether cached answers are used.
    #[must_use]
    pub fn feed_status(&self) -> FeedStatus {
        self.inner.synced.status()
    }

    /// How far the caches may be behind the database. `None`: the change feed is interrupted, and [`Supervisor::synced_nodes`] may
    /// return what was known before.
    #[doc(hidden)]
    #[must_use]
    pub fn feed_lag(&self) -> Option<Duration> {
        self.inner.synced.age()
    }

    /// Cache statistics of lookups of up-to-date storages, by virtual storage.
    #[doc(hidden)]
    #[must_use]
    pub fn synced_counts(&self) -> BTreeMap<VirtualStorage, Counts> {
        self.inner.synced.counts()
    }
}

impl<C: Clone + Send + Sync + 'static> Manager<C> for Supervisor<C> {
    fn shard<'a>(&'a self, virtual_storage: &'a VirtualStorage) -> Reply<'a, Shard<C>> {
        Box::pin(Supervisor::shard(self, virtual_storage))
    }
    fn shard_of<'a>(&'a self, target: &'a Target) -> Reply<'a, Shard<C>> {
        Box::pin(Supervisor::shard_of(self, target))
    }
    fn primary<'a>(&'a self, target: &'a Target) -> Reply<'a, Primary> {
        Box::pin(Supervisor::primary(self, target))
    }
    fn synced_node<'a>(&'a self, target: &'a Target) -> Reply<'a, NodeHandle<C>> {
        Box::pin(Supervisor::synced_node(self, target))
    }
    fn healthy_nodes(&self) -> HealthyNodes {
        Supervisor::healthy_nodes(self)
    }
    fn nodes(&self) -> BTreeMap<VirtualStorage, Vec<NodeHandle<C>>> {
        let mut nodes = BTreeMap::<_, Vec<_>>::new();
        for node in Supervisor::nodes(self).iter() {
            nodes.entry(node.node().virtual_storage.clone()).or_default().push(node.clone());
        }
        nodes
    }
    fn route<'a>(&'a self, target: &'a Target) -> Reply<'a, RoutedPrimary<C>> {
        Box::pin(Supervisor::route(self, target))
    }
    fn route_latest<'a>(&'a self, target: &'a Target) -> Reply<'a, RoutedPrimary<C>> {
        Box::pin(Supervisor::route_latest(self, target))
    }
    fn acknowledge_quorum<'a>(&'a self, primary: &'a Primary, applied: &'a BTreeSet<Storage>) -> Reply<'a, Generation> {
        Box::pin(Supervisor::acknowledge_quorum(self, primary, applied))
    }
    fn acknowledge<'a>(&'a self, primary: &'a Primary, acknowledged: &'a BTreeSet<Storage>) -> Reply<'a, Generation> {
        Box::pin(Supervisor::acknowledge(self, primary, acknowledged))
    }
    fn primary_changes<'a>(&'a self, since: Option<&'a HistoryPosition>) -> Reply<'a, PrimaryChanges> {
        Box::pin(Supervisor::primary_changes(self, since))
    }
    fn repositories(&self, virtual_storage: &VirtualStorage) -> RepositoryList {
        Supervisor::repositories(self, virtual_storage)
    }
    fn until_ended(&self) -> BoxFuture<'static, Error> {
        Box::pin(Supervisor::until_ended(self))
    }
}

/// The number of lookups in progress, and whether new ones are admitted.
#[derive(Debug)]
pub(super) struct Gate(watch::Sender<State>);

#[derive(Debug, Clone, Copy)]
struct State {
    inside: usize,
    open: bool,
}

/// A lookup in progress. It ends when this is dropped.
pub(super) struct Inside<'a>(&'a Gate);

impl Gate {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(State { inside: 0, open: true }))
    }

    /// Admits a lookup; `None` after `close`.
    pub(super) fn enter(&self) -> Option<Inside<'_>> {
        let entered = self.0.send_if_modified(|state| {
            state.inside = state.inside.saturating_add(usize::from(state.open));
            state.open
        });
        // Built only if admitted, because dropping it ends a lookup.
        entered.then(|| Inside(self))
    }

    /// Whether `close` was called.
    pub(super) fn is_closed(&self) -> bool {
        !self.0.borrow().open
    }

    /// Admits no more lookups, and waits for those in progress, at most `limit`.
    pub(super) async fn close(&self, limit: Duration) {
        self.0.send_modify(|state| state.open = false);
        let _ = timeout(limit, self.0.subscribe().wait_for(|state| state.inside == 0)).await;
    }
}

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.inside = state.inside.saturating_sub(1));
    }
}
