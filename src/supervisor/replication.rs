//! Starts and stops replication, and records copies that were made otherwise.

use super::{Supervisor, WeakSupervisor, primaries::Handover, sidecars::SourceFailed};
use crate::{
    actors::{
        Change, ChildSpec, ConfiguredNodes, ElectorConfig, NewPrimary, NodeHandle, NodeList, Relay,
        ReplicationProgress, ReplicationState, Replicator, ReplicatorConfig, StartTransfer, Transfer,
    },
    config::{ConfigError, Problem},
    error::Error,
    messages::election::GetPrimary,
    replication::{CopyError, ReplicaTransfer, Replication, ReplicationHandle},
    rules::{
        cache::Freshness,
        election::{Fence, Primary, Target},
        epoch::{Epoch, Generation},
        ids::{ClusterId, NodeId, Storage},
        replication::{CopyRefusal, ReplicationOptions, check_copy, may_be_ahead},
        sidecar::Claim,
    },
    store::{ClaimedReplication, Current, Store, StoreError, StoreErrorKind, StoreOp, UnfinishedCopy},
    transport::{EpochLogs, Transport},
};
use futures_util::future::{BoxFuture, join_all, ready};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{sync::watch, time::timeout};

/// A replication, and the transfer that its actor keeps.
type Started<C> = (Arc<ReplicationState>, Weak<dyn ReplicaTransfer<C>>);

/// The replications started by one supervisor.
pub(super) struct Replications<C>(watch::Sender<Vec<Started<C>>>);

impl<C> Default for Replications<C> {
    fn default() -> Self {
        Self(watch::Sender::new(Vec::new()))
    }
}

impl<C> Replications<C> {
    fn add(&self, started: Started<C>) {
        self.0.send_modify(|all| {
            all.retain(|(state, _)| !state.has_stopped());
            all.push(started);
        });
    }

    /// The running replication that was started last.
    fn latest(&self) -> Option<Started<C>> {
        self.0.borrow().iter().rev().find(|(state, _)| !state.has_stopped()).cloned()
    }

    /// The transfer of the replication that was started last; `None`: none runs.
    pub(super) fn transfer(&self) -> Option<Arc<dyn ReplicaTransfer<C>>> {
        self.latest().and_then(|(_, transfer)| transfer.upgrade())
    }

    /// Has all of them look at the queue.
    pub(super) fn claim_now(&self) {
        self.0.borrow().iter().for_each(|(state, _)| state.claim_now());
    }

    /// Stops all of them.
    pub(super) async fn stop(&self, limit: Duration) {
        let all = self.0.borrow().clone();
        join_all(all.iter().map(|(state, _)| state.stop(limit))).await;
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Starts to bring outdated and missing replicas up to date with the application's transfer. Returns at once; the
    /// work goes on until [`ReplicationHandle::stop`] or the end of the supervisor. Start it on every supervisor: they
    /// share the work.
    ///
    /// Replicas are found after a missed write, after the return of a node, after a change of assignments, and by full
    /// scans. A replica is missing if its storage is assigned to the repository, or configured if there are no
    /// assignments.
    ///
    /// Errors: [`Error::Config`] with all invalid options, [`Error::StoreUnavailable`] for a store without
    /// [`replication_store`](crate::store::RepositoryStore::replication_store), [`Error::Stopped`].
    pub async fn start_replication(
        &self,
        transfer: Arc<dyn ReplicaTransfer<C>>,
        options: ReplicationOptions,
    ) -> Result<ReplicationHandle, Error> {
        let problems = options.problems().into_iter();
        let problems: Vec<_> =
            problems.map(|(field, what)| Problem::new(format!("replication.{field}"), what)).collect();
        if !problems.is_empty() {
            return Err(ConfigError { problems }.into());
        }
        let inner = &self.inner;
        if inner.store.replication_store().is_none() {
            let what = "this store does not support replication: it has no `replication_store`";
            return Err(StoreError::with_source(StoreOp::ReplicationsFind, StoreErrorKind::Other, what).into());
        }
        if let Some(end) = self.ended() {
            return Err(end);
        }
        let names = inner.reloadable.lock().await.names.subscribe();
        let (state, started) = (ReplicationState::new(), Arc::downgrade(&transfer));
        let transfers = Transfers {
            transfer,
            supervisor: self.downgrade(),
            nodes: inner.nodes.subscribe(),
            cluster: inner.cluster.clone(),
            transport: Arc::clone(&inner.transport),
            logs: inner.shared.epoch_logs.clone(),
            store: inner.store.clone(),
            elector: inner.elector.clone(),
            handover: Arc::clone(&inner.handover),
            timeout: inner.request_timeout,
        };
        let config = ReplicatorConfig {
            store: inner.store.clone(),
            shared: Arc::clone(&inner.shared),
            nodes: ConfiguredNodes::following(names),
            changes: Arc::clone(&inner.synced),
            transfers: Arc::new(transfers),
            options,
            timeout: inner.request_timeout,
            random: ElectorConfig::random_number,
            state: Arc::clone(&state),
            meter: inner.meter.clone(),
        };
        let actor = ChildSpec::new("replicator", move || Replicator::new(config.clone()), |_| {});
        // A stop waits for the query in progress, and then for the release of all claims.
        let limit = inner.request_timeout.saturating_mul(2).saturating_add(Duration::from_secs(1));
        let (guardian, key) = (inner.guardian.clone(), actor.key());
        let handle = ReplicationHandle::new(Arc::clone(&state), guardian, key, limit);
        let start = Change { add: vec![actor], remove: Vec::new() };
        timeout(limit, inner.guardian.send(start)).await.ok().and_then(Result::ok).ok_or(Error::Stopped)?;
        inner.replications.add((state, started));
        Ok(handle)
    }

    /// Records that a replica has the data of `generation`, which was copied without [`Supervisor::start_replication`].
    /// `generation` is that of the repository **before** the copy began ([`Supervisor::repository`]). If writes were acknowledged
    /// since, the replica stays outdated. A higher recorded generation of the replica stays.
    ///
    /// With `expected` only if the repository is still under that epoch. Errors: [`CopyError::Refused`] for the primary, a sidecar, and
    /// a generation that the repository does not have; [`Error::NodeNotFound`]; [`Error::StaleEpoch`] if another primary was
    /// elected meanwhile; [`Error::RepositoryNotFound`].
    pub async fn record_copy(
        &self,
        target: &Target,
        storage: &Storage,
        generation: Generation,
        expected: Option<Epoch>,
    ) -> Result<(), CopyError> {
        self.ensure_database_current()?;
        let facts = self.repository(target).await?.facts;
        let node = NodeId::new(facts.virtual_storage.clone(), storage.clone());
        if self.node(&node).is_none() {
            return Err(Error::NodeNotFound(node).into());
        }
        if expected.is_some() && expected != facts.epoch {
            return Err(Error::StaleEpoch(Current { epoch: facts.epoch, primary: facts.primary }).into());
        }
        if self.is_sidecar(&node) {
            return Err(CopyRefusal::IsSidecar(node.storage).into());
        }
        check_copy(&facts, storage, generation)?;
        let fence = facts.primary.clone().zip(facts.epoch).map(|(primary, epoch)| Fence { epoch, primary });
        let (id, fence) = (facts.repository, fence.as_ref());
        Ok(self.invalidating(id, || self.inner.store.copy_record(id, fence, storage, generation)).await?)
    }

    /// The replicas that were copied at least once and are still not up to date, in the whole cluster, oldest first. `limit` is at
    /// most 10,000.
    #[doc(hidden)]
    pub async fn unfinished_copies(&self, limit: u32) -> Result<Vec<UnfinishedCopy>, Error> {
        let Some(store) = self.inner.store.replication_store() else { return Ok(Vec::new()) };
        self.within(store.replications_unfinished(limit.min(10_000))).await
    }

    /// Progress of the replication that was started last; `None`: none runs. See
    /// [`ReplicationHandle::progress`].
    #[doc(hidden)]
    #[must_use]
    pub fn replication_progress(&self) -> Option<ReplicationProgress> {
        self.inner.replications.latest().map(|(state, _)| state.progress().borrow().clone())
    }
}

/// Calls the application's transfer with the handles of both nodes. Sidecars catch up by their own protocol.
struct Transfers<C> {
    transfer: Arc<dyn ReplicaTransfer<C>>,
    supervisor: WeakSupervisor<C>,
    nodes: watch::Receiver<NodeList<C>>,
    cluster: ClusterId,
    transport: Arc<dyn Transport<Connection = C>>,
    logs: EpochLogs,
    store: Arc<dyn Store>,
    elector: Relay<GetPrimary>,
    handover: Arc<Handover<C>>,
    /// Maximum time for one database call.
    timeout: Duration,
}

impl<C: Clone + Send + Sync + 'static> StartTransfer for Transfers<C> {
    fn start(&self, replica: &ClaimedReplication) -> Option<Transfer> {
        let nodes = self.nodes.borrow();
        let id = |storage| NodeId::new(replica.virtual_storage.clone(), storage);
        let node = |storage| nodes.node(&id(storage)).cloned();
        let primary = replica.fence.as_ref().map(|fence| (id(fence.primary.clone()), fence.epoch));
        let other = replica.fence.as_ref().filter(|fence| fence.primary != replica.source);
        let other = other.and_then(|fence| node(fence.primary.clone()));
        let mut replication = Replication {
            cluster: self.cluster.clone(),
            repository: replica.repository,
            virtual_storage: replica.virtual_storage.clone(),
            relative_path: replica.relative_path.clone(),
            replica_path: replica.replica_path.clone(),
            generation: replica.generation,
            primary_log: primary.and_then(|(primary, epoch)| self.logs.for_calls(&primary, epoch)),
            fence: replica.fence.clone(),
            source: node(replica.source.clone())?,
            active_primary: None,
            target: node(replica.target.clone())?,
            attempt: replica.attempt,
        };
        let (transfer, store, limit) = (Arc::clone(&self.transfer), Arc::clone(&self.store), self.timeout);
        let of_sidecars = self.is_of_sidecars(replica).then(|| self.supervisor.clone());
        let epoch = replica.fence.as_ref().map(|fence| fence.epoch);
        let elector = (epoch.is_none() || of_sidecars.is_some()).then(|| self.elector.clone());
        // Also calls the method inside the future, so that its panic is caught.
        Some(Box::pin(async move {
            if let Some(primary) = other {
                let read = timeout(limit, store.election_facts(&Target::Id(replication.repository))).await;
                let read = read.map_err(|_| Error::Timeout(limit))??.ok_or(Error::RepositoryNotFound)?;
                let is_active =
                    may_be_ahead(&read.facts, &read.settings.settings, primary.storage(), replication.generation);
                replication.active_primary = is_active.then_some(primary);
            }
            let target = Target::Id(replication.repository);
            let attempt = replication.attempt;
            let copied = match &of_sidecars {
                None => transfer.transfer(replication).await,
                Some(supervisor) => {
                    let Replication { repository, fence, target, .. } = replication;
                    let claim =
                        fence.map(|Fence { epoch, primary }| Claim { repository, epoch, primary: Some(primary) });
                    supervisor.upgrade()?.catch_up(claim, target.storage()).await
                }
            };
            // Nodes copy only under an epoch, sidecars only from an up-to-date primary, and nobody may look this repository up.
            if let (Err(_), Some(elector)) = (&copied, elector)
                && let Ok(Some(Ok(found))) =
                    timeout(limit, elector.send(GetPrimary { target, freshness: Freshness::Latest })).await
                && found.epoch > epoch
            {
                return Err(NewPrimary.into());
            }
            if let (Err(error), Some(supervisor)) = (&copied, of_sidecars)
                && let Some(failed) = error.downcast_ref::<SourceFailed>()
            {
                // If the primary stays, the next failure tries again.
                _ = supervisor.upgrade()?.replace_source(failed, attempt).await;
            }
            copied
        }))
    }

    fn replays_log(&self, replica: &ClaimedReplication) -> bool {
        self.is_of_sidecars(replica)
    }

    fn hold_writes(&self, replica: &ClaimedReplication, lasting: Duration) -> BoxFuture<'static, bool> {
        if self.is_of_sidecars(replica) {
            // Their writes raise no generation, so they need not wait.
            return Box::pin(ready(true));
        }
        let Some(primary) = self.primary(replica) else { return Box::pin(ready(false)) };
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        let Some(connection) = self.nodes.borrow().node(&node).map(NodeHandle::connection) else {
            return Box::pin(ready(false));
        };
        let transport = Arc::clone(&self.transport);
        Box::pin(async move { transport.hold_writes(&connection, &primary, lasting).await })
    }

    fn finish_writes(&self, replica: &ClaimedReplication) -> BoxFuture<'static, ()> {
        let (handover, primary) =
            (Arc::clone(&self.handover), self.primary(replica).filter(|_| !self.is_of_sidecars(replica)));
        Box::pin(async move {
            if let Some(primary) = primary {
                handover.drain(&primary).await;
            }
        })
    }
}

impl<C> Transfers<C> {
    fn is_of_sidecars(&self, replica: &ClaimedReplication) -> bool {
        let is_sidecar =
            |storage: &Storage| self.logs.is_of_sidecar(&NodeId::new(replica.virtual_storage.clone(), storage.clone()));
        is_sidecar(&replica.target) || is_sidecar(&replica.source)
    }

    fn primary(&self, replica: &ClaimedReplication) -> Option<Primary> {
        let Fence { epoch, primary: storage } = replica.fence.clone()?;
        Some(Primary {
            cluster: self.cluster.clone(),
            repository: Some(replica.repository),
            virtual_storage: replica.virtual_storage.clone(),
            relative_path: replica.relative_path.clone(),
            storage,
            epoch: Some(epoch),
        })
    }
}
