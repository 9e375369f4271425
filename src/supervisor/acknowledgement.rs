//! Acknowledgement of writes.
//!
//! When a write leaves a replica outdated, the nodes that have it record its generation before the caller gets an answer.
//! So if the database is later replaced by an older one, the replica is not taken for an up-to-date one
//! (`rules::epoch::forgotten`). One record serves until the replica was up to date again.

use super::{Supervisor, write_groups::no_outcome};
use crate::{
    error::Error,
    rules::{
        election::{ElectionFacts, Fence, Primary, Target},
        epoch::Generation,
        ids::{NodeId, RepositoryId, Storage},
    },
    store::{Acknowledged, AppliedWrite, Copies, Refused, Scope},
};
use futures_util::future::{join_all, try_join_all};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

/// Maximum time for a node to record a generation. A node that does not answer is asked again with the next write.
const RECORDING: Duration = Duration::from_millis(200);
/// Maximum number of epochs under which that is tried while the primary keeps changing.
const RECORDING_EPOCHS: usize = 3;
/// Number of records that a supervisor itself keeps for each node, about 10 MB, and how many it drops at once.
const RECORDS_MAX: (usize, usize) = (100_000, 10_000);

/// A write that storage nodes have applied, for [`Supervisor::acknowledge_all`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Written {
    /// The primary under which it was made.
    pub primary: Primary,
    /// The storages that applied it, the primary among them.
    pub applied: BTreeSet<Storage>,
    /// Number of up-to-date replicas that must have applied it. `None`: the majority, by [`rules::quorum`](crate::rules::quorum).
    pub copies: Option<u32>,
}

impl Written {
    /// A write that the majority must have applied.
    #[must_use]
    pub fn new(primary: Primary, applied: BTreeSet<Storage>) -> Self {
        Self { primary, applied, copies: None }
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Acknowledges a write that was made under `primary`, if a majority of the replicas has `applied` it, and returns the new generation.
    /// Report success only after that. Replicas that are not named become outdated. Errors: those of [`Supervisor::acknowledge_all`].
    pub async fn acknowledge_quorum(
        &self,
        primary: &Primary,
        applied: &BTreeSet<Storage>,
    ) -> Result<Generation, Error> {
        self.acknowledge_all(&[Written::new(primary.clone(), applied.clone())]).await?.pop().ok_or_else(no_outcome)?
    }

    /// Acknowledges several writes in one transaction, in their order, and returns the new generation of each or why it does not
    /// count. Unlike [`Supervisor::acknowledge`] it demands a number of copies, by default a majority, so that no write is lost
    /// with a minority of the nodes. It can be repeated after an error: a write that counts twice does no harm.
    ///
    /// Errors of single writes: [`Error::TooFewCopies`], and those of [`Supervisor::acknowledge`]. Errors of all:
    /// [`Error::Timeout`], [`Error::DatabaseBehind`], [`Error::Contended`], and [`Error::StoreUnavailable`], also for a store
    /// without [`writes_acknowledge`](crate::store::RepositoryStore::writes_acknowledge).
    pub async fn acknowledge_all(&self, writes: &[Written]) -> Result<Vec<Result<Generation, Error>>, Error> {
        self.ensure_database_current()?;
        let applied = writes.iter().map(|write| self.applied(write)).collect::<Result<Vec<_>, Error>>()?;
        let stored = self.store_writes(&applied).await?;
        let (mut results, mut missed) = (Vec::with_capacity(writes.len()), Vec::new());
        for ((write, applied), result) in writes.iter().zip(&applied).zip(stored) {
            match &result {
                Ok(done) if done.outdated.is_some() => {
                    missed.push(self.record_missed_write(applied.repository, &applied.fence, *done));
                    self.read_elsewhere(write);
                }
                Err(Error::StaleEpoch(_)) => self.inner.primaries.forget_repository(applied.repository),
                Err(Error::TooFewCopies { .. }) => self.restore_write_quorum(&write.primary),
                Ok(_) | Err(_) => {}
            }
            results.push(result.map(|done| done.generation));
        }
        try_join_all(missed).await?;
        Ok(results)
    }

    /// Makes sure that later reads do not go to a replica that missed this write. It may have missed earlier ones of other supervisors
    /// that the change feed has not reported yet.
    pub(super) fn read_elsewhere(&self, write: &Written) {
        let Primary { virtual_storage, relative_path, .. } = &write.primary;
        let known = self.inner.synced.last_known(&Target::Path(virtual_storage.clone(), relative_path.clone()));
        if known.is_none_or(|known| !known.storages.is_subset(&write.applied)) {
            self.inner.synced.forget([Scope::Repository(virtual_storage.clone(), relative_path.clone())]);
        }
    }

    pub(super) fn applied(&self, write: &Written) -> Result<AppliedWrite, Error> {
        let Written { primary, applied, copies } = write;
        let (Some(repository), Some(fence)) = (primary.repository, primary.fence()) else {
            return Err(Error::Refused(Refused::FenceRequired));
        };
        let configured = self.configured(&primary.virtual_storage);
        let majority = Copies::MajorityOf(u32::try_from(configured.len()).unwrap_or(u32::MAX));
        let copies = copies.map_or(majority, Copies::AtLeast);
        Ok(AppliedWrite { repository, fence, applied: applied.clone(), copies, configured })
    }

    /// Acknowledges a write **however few replicas have it**: one copy is enough, and is lost with its node.
    /// [`Supervisor::acknowledge_quorum`] demands a write quorum.
    ///
    /// Returns the new generation. The write was made under `primary`, and counts only after
    /// this returned. `acknowledged` are the storages that applied it, including the primary. Also takes a
    /// [`RoutedPrimary`](crate::RoutedPrimary) or [`PrimaryAnswer`](crate::messages::election::PrimaryAnswer).
    ///
    /// Finds the repository by its path if `primary` has no id, as with strategy `local`. Such primaries have no epoch
    /// either, so their writes are refused outside of profile `praefect`.
    ///
    /// Errors: [`Error::RepositoryNotFound`]. [`Error::StaleEpoch`] if another primary was elected meanwhile: the write does not count.
    /// [`Error::Refused`] with `OutdatedNodes` or `PrimaryNotAcknowledged`. After a timeout, a failure of the database or
    /// [`Error::Contended`] the write may count: read the generation.
    pub async fn acknowledge(&self, primary: &Primary, acknowledged: &BTreeSet<Storage>) -> Result<Generation, Error> {
        let repository = match primary.repository {
            Some(repository) => repository,
            None => {
                let target = Target::Path(primary.virtual_storage.clone(), primary.relative_path.clone());
                let found = self.within(self.inner.store.up_to_date(&target)).await?;
                found.ok_or(Error::RepositoryNotFound)?.repository
            }
        };
        self.generation_increment(repository, primary.fence().as_ref(), acknowledged).await
    }

    /// Acknowledges a write by the repository's id and the fence of its primary; see [`Supervisor::acknowledge`].
    /// `acknowledged` are the storages that applied it, including the primary.
    #[doc(hidden)]
    pub async fn generation_increment(
        &self,
        repository: RepositoryId,
        fence: Option<&Fence>,
        acknowledged: &BTreeSet<Storage>,
    ) -> Result<Generation, Error> {
        self.ensure_database_current()?;
        let done = match fence {
            Some(fence) => {
                let write = AppliedWrite::new(repository, fence.clone(), acknowledged.clone(), Copies::AtLeast(1));
                self.store_writes(&[write]).await?.pop().ok_or_else(no_outcome)?
            }
            None => self.change(|| self.inner.store.write_acknowledge(repository, None, acknowledged)).await,
        };
        if matches!(done, Err(Error::StaleEpoch(_))) {
            // The caller looks the primary up again, possibly before the change was reported.
            self.inner.primaries.forget_repository(repository);
        }
        let done = done?;
        if let Some(fence) = fence {
            self.record_missed_write(repository, fence, done).await?;
        }
        Ok(done.generation)
    }

    /// Records on the nodes that have the latest write that another replica is outdated. Fails if the database does: a standby without
    /// the write may take over, so the caller must not report success. A node's failure is no error.
    pub(super) async fn record_missed_write(
        &self,
        repository: RepositoryId,
        fence: &Fence,
        write: Acknowledged,
    ) -> Result<(), Error> {
        let Some(outdated) = write.outdated else { return Ok(()) };
        let writes = &self.inner.shared.writes;
        let is_recorded = writes.borrow().values().any(|all| all.knows_after(repository, outdated, fence.epoch));
        if is_recorded {
            return Ok(());
        }
        let (target, mut tried) = (Target::Id(repository), None);
        for _ in 0..RECORDING_EPOCHS {
            let Some(read) = self.within(self.inner.store.election_facts(&target)).await? else { return Ok(()) };
            let facts = read.facts;
            // A lower generation: the standby has taken over already.
            let generation = facts.generation.filter(|latest| *latest >= write.generation).ok_or(Error::Contended)?;
            // The primary may have changed since the write, and nodes refuse its epoch then.
            let latest = facts.epoch.zip(facts.primary.clone()).map(|(epoch, primary)| Fence { epoch, primary });
            let fence = latest.as_ref().unwrap_or(fence);
            if tried.replace(fence.epoch) == Some(fence.epoch) || self.record_on_nodes(&facts, fence, generation).await
            {
                return Ok(());
            }
        }
        Err(Error::Contended)
    }

    /// Tells the up-to-date nodes their generation. Returns `false` if they have fences and none has recorded it.
    async fn record_on_nodes(&self, facts: &ElectionFacts, fence: &Fence, generation: Generation) -> bool {
        let primary = facts.led_by(fence.primary.clone(), Some(fence.epoch));
        let current = facts.replicas.iter().filter(|replica| replica.generation == generation);
        let recorded = self
            .record_generation(&primary, generation, current.map(|replica| replica.storage.clone()).collect())
            .await;
        recorded.is_empty() || recorded.contains(&true)
    }

    /// Tells these storages that they have a generation. Returns for each with a fence whether it has recorded that.
    pub(super) async fn record_generation(
        &self,
        primary: &Primary,
        generation: Generation,
        storages: BTreeSet<Storage>,
    ) -> Vec<bool> {
        let (shared, Some((repository, epoch))) = (&self.inner.shared, primary.repository.zip(primary.epoch)) else {
            return vec![false];
        };
        let nodes: Vec<NodeId> =
            storages.into_iter().map(|storage| NodeId::new(primary.virtual_storage.clone(), storage)).collect();
        let fenced = nodes.iter().filter(|node| shared.epoch_logs.of(node).is_some());
        let connections: Vec<C> = fenced.filter_map(|node| Some(self.node(node)?.connection())).collect();
        let recording = connections
            .iter()
            .map(|connection| timeout(RECORDING, self.inner.transport.record_write(connection, primary, generation)));
        let recorded: Vec<bool> =
            join_all(recording).await.into_iter().map(|recorded| recorded.unwrap_or(false)).collect();
        if recorded.is_empty() || recorded.contains(&true) {
            shared.writes.send_modify(|all| {
                for node in nodes {
                    let writes = all.entry(node).or_default();
                    writes.record(repository, generation, epoch);
                    if writes.len() > RECORDS_MAX.0 {
                        writes.keep_latest(RECORDS_MAX.0.saturating_sub(RECORDS_MAX.1));
                    }
                }
            });
        }
        recorded
    }
}
