//! The supervisor's side of the sidecars' protocol (`sidecar/README.md`).
//!
//! A node is a sidecar if its recorded epoch log says so. The actors of `actors::sidecars` keep a stream to each.
//! `requests` and `checks` do what sidecars ask for. This file has what the supervisor itself asks of them.

mod backup;
mod catch_up;
mod checks;
mod creation;
mod inventory;
mod programs;
mod requests;
mod seed;
#[cfg(feature = "grpc")]
mod unrecovered;

pub(super) use catch_up::SourceFailed;
pub(super) use checks::CheckPermits;
#[cfg(feature = "grpc")]
pub use unrecovered::UnrecoveredSearch;

use super::Supervisor;
use crate::{
    actors::{ChildSpec, ControlConfig, ControlStream, NodeHandle, SidecarWatcher},
    error::Error,
    rules::{
        election::{ElectionFacts, Fence, Target},
        health::Verdict,
        ids::{NodeId, RepositoryId, Storage, VirtualStorage},
        quorum::{ReplicaSet, WriteQuorum},
        sidecar::{Claim, Command, Details, Report, Route, SupervisorMessage, ToSidecar},
    },
};
use futures_util::{StreamExt as _, TryFutureExt as _, future::join_all, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::timeout;

/// Maximum time for a verification, whose digests read all data of a repository.
const VERIFICATION_MAX: Duration = Duration::from_secs(1_800);
/// Maximum time for a sidecar to list the sizes of its repositories. A rebuild waits for it.
const MEASUREMENT_MAX: Duration = Duration::from_secs(20);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Whether this node is a [sidecar](https://docs.rs/quorate-sidecar). Known from its first health check on, also while it is down.
    #[doc(hidden)]
    #[must_use]
    pub fn is_sidecar(&self, node: &NodeId) -> bool {
        self.inner.shared.epoch_logs.is_of_sidecar(node)
    }

    /// Whether any configured node of this virtual storage is a sidecar.
    #[doc(hidden)]
    #[must_use]
    pub fn has_sidecars(&self, of: &VirtualStorage) -> bool {
        self.inner.sidecars.any_in(of)
    }

    /// The last report of each sidecar, or why it has no control stream.
    #[doc(hidden)]
    #[must_use]
    pub fn sidecar_reports(&self) -> BTreeMap<NodeId, Result<Report, String>> {
        self.inner.sidecars.reports()
    }

    /// The rest of the last report of each sidecar that has a control stream.
    #[doc(hidden)]
    #[must_use]
    pub fn sidecar_details(&self) -> BTreeMap<NodeId, Details> {
        self.inner.sidecars.details()
    }

    /// Has the sidecars of a repository compare the digests of their data at one position, while its writes pause. Returns when a
    /// write quorum is equal. A replica that differs imports a snapshot; a primary that a majority contradicts is replaced first.
    ///
    /// Errors: [`Error::Unsupported`] without sidecars; [`Error::Sidecar`], as for a service without digests; those of
    /// [`Supervisor::primary`].
    pub async fn verify(&self, target: &Target) -> Result<(), Error> {
        let verified = self.command_primary(target, Command::Verify);
        timeout(VERIFICATION_MAX, verified).await.map_err(|_| Error::Timeout(VERIFICATION_MAX))?
    }

    /// Has the sidecar on this storage replace its replica by a snapshot. Returns once the primary knows; the import goes on by itself.
    /// If the storage is the primary, another replica takes over. Errors: those of [`Supervisor::verify`].
    pub async fn resync(&self, target: &Target, storage: &Storage) -> Result<(), Error> {
        let facts = self.repository(target).await?.facts;
        let limit = self.inner.request_timeout;
        let ordered = async {
            self.command(&facts, storage, Command::Resync).await?;
            self.command_primary(target, Command::Confirm).await
        };
        timeout(limit, ordered).await.map_err(|_| Error::Timeout(limit))?
    }

    pub(super) fn sidecar_watcher(&self) -> ChildSpec {
        let inner = &self.inner;
        let config = Arc::new(ControlConfig {
            cluster: inner.cluster.clone(),
            shared: Arc::clone(&inner.shared),
            sidecars: Arc::clone(&inner.sidecars),
            nodes: inner.nodes.subscribe(),
            transport: Arc::clone(&inner.transport),
            meter: inner.meter.clone(),
            request: self.operation(async |this, (node, path, request): (_, String, _)| {
                this.carry_out(&node, &path, request).await
            }),
            check: self.operation(async |this, (node, check)| this.check_replica(&node, check).await),
            inventory: self.operation(async |this, node| this.update_inventory(&node).await),
        });
        let control_stream = move |node: NodeHandle<C>| {
            let config = Arc::clone(&config);
            let name = ControlStream::<C>::name(node.node());
            ChildSpec::new(name, move || ControlStream::new(Arc::clone(&config), node.clone()), |_| {})
        };
        let watcher = SidecarWatcher {
            store: inner.store.clone(),
            shared: Arc::clone(&inner.shared),
            sidecars: Arc::clone(&inner.sidecars),
            nodes: inner.nodes.subscribe(),
            guardian: inner.guardian.clone().recipient(),
            control_stream: Arc::new(control_stream),
            down: BTreeSet::new(),
        };
        ChildSpec::new("sidecar watcher", move || watcher.clone(), |_| {})
    }

    /// Repeats the command if it has led to another primary.
    async fn command_primary(&self, target: &Target, command: fn(Route) -> Command) -> Result<(), Error> {
        loop {
            let primary = self.primary(target).await?;
            let facts = self.repository(target).await?.facts;
            let storage = facts.primary.as_ref().unwrap_or(&primary.storage);
            let done = self.command(&facts, storage, command(self.route_of(&facts).await?)).await;
            let is_refused = matches!(done, Err(Error::Sidecar { .. }));
            let later = facts.epoch.and_then(|epoch| epoch.next()).filter(|_| is_refused);
            if later.is_none() || self.await_primary(target, later, Duration::from_secs(1)).await.is_err() {
                return done;
            }
        }
    }

    /// `None`: its primary is no sidecar. Reads nothing in a cluster without sidecars.
    pub(super) async fn facts_of_sidecars(&self, repository: RepositoryId) -> Result<Option<ElectionFacts>, Error> {
        if !self.nodes().iter().any(|node| self.is_sidecar(node.node())) {
            return Ok(None);
        }
        let facts = self.repository(&Target::Id(repository)).await?.facts;
        let primary = facts.primary.clone().map(|primary| NodeId::new(facts.virtual_storage.clone(), primary));
        Ok(primary.is_some_and(|primary| self.is_sidecar(&primary)).then_some(facts))
    }

    /// Tells the sidecars that a repository was removed: no write passes the database that could notice. Fails unless the primary has
    /// stored that, which is the only replica that every write needs.
    pub(super) async fn fence_removed(&self, facts: &ElectionFacts, claim: Claim) -> Result<(), Error> {
        let (removed, limit) = (Claim { primary: None, ..claim.clone() }, self.inner.request_timeout);
        let fence = async |storage: &Storage| {
            let fenced = timeout(limit, self.command(facts, storage, Command::Fence(removed.clone()))).await;
            let is_needed = claim.primary.as_ref() == Some(storage);
            if is_needed { fenced.map_err(|_| Error::Timeout(limit))? } else { Ok(()) }
        };
        join_all(facts.replicas.iter().map(|replica| fence(&replica.storage))).await.into_iter().collect()
    }

    /// Tells a new primary that an operator has chosen its replica, so that it stops waiting for writes that it lacks. A node that is
    /// down is not told: the decision is in the database, and the operator can repeat it.
    pub(super) async fn announce_accepted_loss(&self, repository: RepositoryId, fence: Fence) -> Result<(), Error> {
        let Some(facts) = self.facts_of_sidecars(repository).await? else { return Ok(()) };
        let node = NodeId::new(facts.virtual_storage, fence.primary.clone());
        if !self.inner.sidecars.accepts_loss(&node) {
            return Ok(());
        }

        let claim = Claim { repository, epoch: fence.epoch, primary: Some(fence.primary) };
        let message = |number| SupervisorMessage::AcceptLoss(facts.relative_path.to_string(), number, claim);
        let limit = self.inner.request_timeout;
        let response = timeout(limit, self.inner.sidecars.exchange(&node, message)).await;
        match response.unwrap_or_else(|_| Err(format!("no response within {limit:?}"))) {
            Err(why) if self.quorum_healthy().contains(&node) => Err(Error::Sidecar {
                storage: node.storage,
                why: format!("{why}. It is the primary now, but may still wait: repeat the command"),
            }),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    pub(super) async fn command(&self, of: &ElectionFacts, at: &Storage, command: Command) -> Result<(), Error> {
        self.command_at(&NodeId::new(of.virtual_storage.clone(), at.clone()), of.relative_path.as_str(), command).await
    }

    pub(super) async fn command_at(&self, node: &NodeId, path: &str, command: Command) -> Result<(), Error> {
        if !self.is_sidecar(node) {
            return Err(Error::Unsupported("this needs a node that is a sidecar"));
        }
        let done =
            self.inner.sidecars.request(node, |number| ToSidecar::Command(path.to_owned(), number, command)).await;
        done.map(drop).map_err(|why| Error::Sidecar { storage: node.storage.clone(), why })
    }

    /// The sizes of a virtual storage's repositories, as its healthy nodes measure them now. Empty unless all of them can.
    pub(super) async fn sizes(&self, of: &VirtualStorage) -> Result<BTreeMap<RepositoryId, u64>, Error> {
        let (mut sizes, mut nodes) = (BTreeMap::<_, u64>::new(), self.quorum_healthy());
        nodes.retain(|node| node.virtual_storage == *of && self.inner.sidecars.failure(node).is_none());
        if !nodes.iter().all(|node| self.is_sidecar(node)) {
            return Ok(sizes);
        }
        let measure = async |node: NodeId| {
            let mut consensus = self.consensus();
            let fails =
                consensus.wait_for(|now| now.as_ref().is_some_and(|now| now.verdict(&node) == Verdict::Unhealthy));
            let measured = tokio::select! {
                biased;
                measured = timeout(MEASUREMENT_MAX, self.inner.sidecars.request(&node, ToSidecar::Measure)) => measured,
                // A frozen service never responds.
                Ok(()) = fails.map_ok(drop) => return Ok(Some(Vec::new())),
            };
            let measured = measured.unwrap_or_else(|_| Err(format!("no response within {MEASUREMENT_MAX:?}")));
            measured.map_err(|why| Error::Sidecar {
                storage: node.storage,
                why: format!("the sizes of its repositories: {why}"),
            })
        };
        let mut measurements: FuturesUnordered<_> = nodes.into_iter().map(measure).collect();
        while let Some(measured) = measurements.next().await {
            let Some(measured) = measured? else { return Ok(BTreeMap::new()) };
            for (repository, bytes) in measured {
                let known = sizes.entry(repository).or_default();
                *known = bytes.max(*known);
            }
            // A million take long enough to delay probes.
            tokio::task::yield_now().await;
        }
        Ok(sizes)
    }

    /// The route that the strictest router would send.
    async fn route_of(&self, facts: &ElectionFacts) -> Result<Route, Error> {
        let (claim, replicas) = (Claim::of(facts).ok_or(Error::NoPrimary)?, self.replica_set(facts));
        Ok(Route::new(claim, (facts.era, facts.facts_version), &replicas, self.strictest_quorum(&replicas).await?))
    }

    async fn strictest_quorum(&self, replicas: &ReplicaSet) -> Result<WriteQuorum, Error> {
        let demands = self.write_demands().await?.routers.into_values().flatten();
        Ok(demands.max_by_key(|quorum| replicas.needed(*quorum)).unwrap_or(WriteQuorum::Majority))
    }
}
