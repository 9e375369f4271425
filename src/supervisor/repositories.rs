//! Administration of repositories.
//!
//! Each operation is one transaction of the store. No actor is involved, because there is no state in memory.

use super::Supervisor;
use crate::{
    actors::NodeHandle,
    config::{ElectionStrategy, VirtualStorageConfig},
    error::Error,
    rules::{
        backoff::Backoff,
        election::{ElectionFacts, Fence, Target, assignment},
        epoch::{Epoch, FactsVersion, Generation},
        health::{QuorumPolicy, Verdict},
        ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
        sidecar::Claim,
    },
    store::{
        Acknowledged, Created, Deleted, ElectionSnapshot, NewRepository, Outcome, PrimaryChange, Refused,
        RepositoriesCount, StoreError,
    },
    telemetry,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Attempts of a change that conflicts with others before it fails with `Contended`.
const ATTEMPTS_MAX: u32 = 3;
/// Pauses before a change is repeated in a new era.
const NEW_ERA: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(100)).at_once();

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Creates a repository at generation 0. If `new` has no assignments and the virtual storage has a
    /// `default_replication_factor`, that many storages are assigned: the primary, then storages with an initial
    /// replica, then random ones. Assigned storages without a replica are queued for a copy.
    ///
    /// Sidecars are asked for data at the path. If `new.replicas` are just all its hosts, the repository begins on the nodes with the latest
    /// data instead; other `replicas` are the caller's word on where the data is.
    ///
    /// Errors: [`Error::DataUnreported`], [`Error::DataExists`], [`Error::VirtualStorageNotFound`], [`Error::Refused`] with `PathTaken` or
    /// `IdTaken`, [`Error::StoreUnavailable`].
    pub async fn repository_create(&self, new: &NewRepository) -> Result<Created, Error> {
        let config = self.config();
        let cluster = config.virtual_storages.iter().find(|cluster| cluster.name == new.virtual_storage);
        let Some(cluster) = cluster else {
            return Err(Error::VirtualStorageNotFound(new.virtual_storage.clone()));
        };
        if new.primary.is_some() {
            self.ensure_database_current()?;
        }
        self.ensure_erased(&new.virtual_storage, std::slice::from_ref(&new.relative_path)).await?;
        let mut new = new.clone();
        self.place_on_existing_data(&cluster.name, std::slice::from_mut(&mut new)).await?;
        self.assign_new(cluster, std::slice::from_mut(&mut new))?;
        let created = self.change(|| self.inner.store.repository_create(&new)).await?;
        self.queue_missing_replicas(&new.virtual_storage, vec![(created.repository, &new)]).await;
        Ok(created)
    }

    /// Describes a repository that has no data yet, for [`Supervisor::repository_create`]: it has a replica exactly where it is assigned.
    /// Errors: [`Error::VirtualStorageNotFound`].
    pub fn empty_repository(&self, of: &VirtualStorage, path: RelativePath) -> Result<NewRepository, Error> {
        let (config, mut new) = (self.config(), NewRepository::new(of.clone(), path, Vec::new()));
        let cluster = config.virtual_storages.iter().find(|cluster| cluster.name == *of);
        let cluster = cluster.ok_or_else(|| Error::VirtualStorageNotFound(of.clone()))?;
        self.assign_new(cluster, std::slice::from_mut(&mut new))?;
        new.replicas =
            assignment::hosts(&self.configured(of), &new.assignments.iter().cloned().collect()).into_iter().collect();
        Ok(new)
    }

    /// Gives new repositories without assignments those of the default replication factor. Without one they need assignments only to
    /// stay off nodes that leave.
    pub(super) fn assign_new(&self, cluster: &VirtualStorageConfig, all: &mut [NewRepository]) -> Result<(), Error> {
        let (of, factor) = (&cluster.name, cluster.default_replication_factor);
        let (staying, zones, shunned) = (self.staying(of, factor), self.labels().zones_of(of), self.shunned(of));
        for new in all.iter_mut().filter(|new| new.assignments.is_empty()) {
            if factor > 0 {
                let existing = new.replicas.iter().filter(|storage| staying.contains(*storage)).cloned().collect();
                let known = (&BTreeMap::new(), &zones, &shunned);
                new.assignments.extend(assignment::choose(
                    factor,
                    &staying,
                    &existing,
                    new.primary.as_ref(),
                    known,
                    random(),
                )?);
            } else if staying.len() < cluster.nodes.len() {
                new.assignments.extend(staying.iter().cloned());
            }
        }
        Ok(())
    }

    /// The configured storages without those that leave or are full, as long as `factor` remain.
    fn staying(&self, of: &VirtualStorage, factor: u32) -> BTreeSet<Storage> {
        let (mut storages, leaving) = (self.configured(of), self.inner.placement.leaving());
        let node = |storage: &Storage| NodeId::new(of.clone(), storage.clone());
        let leaves = |storage: &Storage| leaving.contains(&node(storage));
        let is_full = |storage: &Storage| factor > 0 && self.is_full(&node(storage));
        for is_unfit in [&leaves as &dyn Fn(&Storage) -> bool, &is_full] {
            let fit: BTreeSet<Storage> = storages.iter().filter(|storage| !is_unfit(storage)).cloned().collect();
            if fit.len() >= factor.max(1) as usize {
                storages = fit;
            }
        }
        storages
    }

    /// The storages that get a new replica only if no equal one is left: those that are down or leave.
    fn shunned(&self, of: &VirtualStorage) -> BTreeSet<Storage> {
        let leaving = self.inner.placement.leaving().into_iter().filter(|node| node.virtual_storage == *of);
        leaving.map(|node| node.storage).chain(self.down(of)).collect()
    }

    /// The data on which an election of this repository would be based. Errors: [`Error::RepositoryNotFound`],
    /// [`Error::StoreUnavailable`].
    pub async fn repository(&self, target: &Target) -> Result<ElectionSnapshot, Error> {
        self.within(self.inner.store.election_facts(target)).await?.ok_or(Error::RepositoryNotFound)
    }

    /// [`Supervisor::repository`] without the votes, for callers that decide no election.
    pub(super) async fn replica_facts(&self, repository: RepositoryId) -> Result<ElectionSnapshot, Error> {
        self.within(self.inner.store.replica_facts(&Target::Id(repository))).await?.ok_or(Error::RepositoryNotFound)
    }

    /// Deletes a repository by id. `fence` contains the epoch and primary known to the caller; only profile `praefect`
    /// accepts calls without it. Errors: [`Error::RepositoryNotFound`], [`Error::StaleEpoch`], [`Error::Refused`]. After
    /// [`Error::Sidecar`] it is deleted, but routers that do not reach the database may still write to it.
    pub async fn repository_delete(&self, repository: RepositoryId, fence: Option<&Fence>) -> Result<Deleted, Error> {
        self.ensure_database_current()?;
        let of_sidecars = self.facts_of_sidecars(repository).await?;
        let deleted = self.invalidating(repository, || self.inner.store.repository_delete(repository, fence)).await?;
        if let Some((facts, Fence { epoch, primary })) = of_sidecars.zip(fence.cloned()) {
            self.fence_removed(&facts, Claim { repository, epoch, primary: Some(primary) }).await?;
        }
        Ok(deleted)
    }

    /// Deletes a repository that was created for a write which had no effect, unless another write has been acknowledged. Errors:
    /// [`Error::Refused`] with `FactsMoved` then; [`Error::RepositoryNotFound`].
    #[doc(hidden)]
    pub async fn repository_discard(&self, repository: RepositoryId) -> Result<Deleted, Error> {
        self.ensure_database_current()?;
        self.invalidating(repository, || self.inner.store.repository_discard(repository)).await
    }

    /// Changes a repository's path. Errors: those of [`Supervisor::repository_delete`], `Refused(PathTaken)`, and
    /// [`Error::Unsupported`] with sidecars.
    pub async fn repository_rename(
        &self,
        repository: RepositoryId,
        fence: Option<&Fence>,
        to: &RelativePath,
    ) -> Result<(), Error> {
        self.ensure_database_current()?;
        if self.facts_of_sidecars(repository).await?.is_some() {
            return Err(Error::Unsupported(
                "a service behind sidecars finds its data by the path, so it cannot be renamed",
            ));
        }
        let of = self.repository(&Target::Id(repository)).await?.facts.virtual_storage;
        self.ensure_erased(&of, std::slice::from_ref(to)).await?;
        self.invalidating(repository, || self.inner.store.repository_rename(repository, fence, to)).await
    }

    /// Records that a replica now has the data of `generation`, for example after it caught up. Errors: those of
    /// [`Supervisor::repository_delete`].
    pub async fn generation_set(
        &self,
        repository: RepositoryId,
        fence: Option<&Fence>,
        storage: &Storage,
        generation: Generation,
    ) -> Result<(), Error> {
        self.ensure_database_current()?;
        self.invalidating(repository, || self.inner.store.generation_set(repository, fence, storage, generation)).await
    }

    /// Marks a replica for deletion, so that it can no longer be elected. Errors: [`Error::Refused`] with `IsPrimary`,
    /// `ReplicaNotFound` or `DeletionPending`; [`Error::Uncompared`].
    pub async fn replica_mark(&self, repository: RepositoryId, storage: &Storage) -> Result<(), Error> {
        self.ensure_compared_by_id(repository).await?;
        self.change(|| self.inner.store.replica_mark(repository, storage)).await
    }

    /// Completes a deletion by removing the replica's row. Errors: those of [`Supervisor::replica_mark`], and
    /// [`Error::StaleEpoch`].
    pub async fn replica_delete(
        &self,
        repository: RepositoryId,
        fence: Option<&Fence>,
        storage: &Storage,
    ) -> Result<(), Error> {
        self.ensure_database_current()?;
        self.ensure_compared_by_id(repository).await?;
        self.change(|| self.inner.store.replica_delete(repository, fence, storage)).await
    }

    /// Declares a replica to be the valid one, whatever the others contain. It becomes primary under a new epoch, which
    /// is returned, and all other replicas become outdated. `expected` is the facts version on which the operator
    /// decided. Errors: [`Error::Refused`] with `FactsMoved`, [`Error::RepositoryNotFound`].
    ///
    /// A sidecar that is up is told to go on with its data, even if it knows of later writes. After [`Error::Sidecar`] the database has
    /// the decision, but the sidecar may still wait: call this again.
    pub async fn authoritative_set(
        &self,
        repository: RepositoryId,
        storage: &Storage,
        expected: FactsVersion,
    ) -> Result<Epoch, Error> {
        self.ensure_database_current()?;
        let operator: Voter = self.voter().ok_or(Error::Stopped)?;
        let set = || self.inner.store.authoritative_set(repository, storage, expected, &operator);
        let epoch = self.invalidating(repository, set).await?;
        // All other replicas are outdated, whatever a restored database says later. The operator's decision holds without that record, too.
        let any_write = Acknowledged::new(Generation(0), Some(Generation(-1)));
        let fence = Fence { epoch, primary: storage.clone() };
        _ = self.record_missed_write(repository, &fence, any_write).await;
        self.announce_accepted_loss(repository, fence).await?;
        Ok(epoch)
    }

    /// Replaces a repository's assignments if its facts version is still `expected`. Empty: every configured storage.
    #[doc(hidden)]
    pub async fn assignments_replace(
        &self,
        repository: RepositoryId,
        expected: FactsVersion,
        assignments: &BTreeSet<Storage>,
    ) -> Result<(), Error> {
        self.ensure_compared_by_id(repository).await?;
        let replace = || self.inner.store.assignments_replace(repository, expected, assignments);
        self.invalidating(repository, replace).await
    }

    /// The storages that should have a replica: the assigned ones that are configured, or all configured ones if there
    /// are none. Errors: [`Error::VirtualStorageNotFound`], [`Error::RepositoryNotFound`], [`Error::StoreUnavailable`].
    pub async fn assignments(&self, target: &Target) -> Result<BTreeSet<Storage>, Error> {
        self.ensure_configured(target)?;
        let facts = self.repository(target).await?.facts;
        let assigned = facts.assignments.into_iter().collect();
        Ok(assignment::hosts(&self.configured(&facts.virtual_storage), &assigned))
    }

    /// Sets how many storages should have a replica, and returns them. The primary is always among them; storages with newer data stay, and
    /// new replicas are spread over zones. Assignments to storages that are not configured stay, and do not count. Errors:
    /// [`Error::VirtualStorageNotFound`], [`Error::RepositoryNotFound`], [`Error::ReplicationFactor`], [`Error::Contended`],
    /// [`Error::Uncompared`]; nothing was changed then.
    pub async fn replication_factor_set(&self, target: &Target, factor: u32) -> Result<BTreeSet<Storage>, Error> {
        self.assign(target, factor, true).await
    }

    /// Like [`Supervisor::replication_factor_set`], and ends the assignments to storages that are not configured, except in profile
    /// `praefect`. For a repository that has lost a node for good: it is under-replicated while that node is assigned.
    #[doc(hidden)]
    pub async fn replication_factor_reset(&self, target: &Target, factor: u32) -> Result<BTreeSet<Storage>, Error> {
        self.assign(target, factor, self.takes_unfenced()).await
    }

    async fn assign(&self, target: &Target, factor: u32, keeps_removed: bool) -> Result<BTreeSet<Storage>, Error> {
        self.ensure_configured(target)?;
        for _ in 0..ATTEMPTS_MAX {
            let facts = self.repository(target).await?.facts;
            let configured = self.configured(&facts.virtual_storage);
            let stays = |storage: &&Storage| keeps_removed || configured.contains(*storage);
            let assigned = facts.assignments.iter().filter(stays).cloned().collect();
            let planned = {
                let data = facts.replicas.iter().map(|replica| (replica.storage.clone(), replica.generation)).collect();
                let known =
                    (&data, &self.labels().zones_of(&facts.virtual_storage), &self.shunned(&facts.virtual_storage));
                assignment::choose(factor, &configured, &assigned, facts.primary.as_ref(), known, random())?
            };
            self.ensure_compared(&facts).await?;
            for storage in
                planned.iter().filter(|storage| !facts.assignments.is_empty() && !facts.assignments.contains(storage))
            {
                self.reclaim(facts.repository, storage).await?;
            }
            let version = self.make_learners(&facts, &planned).await?;
            match self.assignments_replace(facts.repository, version, &planned).await {
                Err(Error::Refused(Refused::FactsMoved)) => {}
                answer => return answer.map(|()| planned),
            }
        }
        Err(Error::Contended)
    }

    /// The configured storages that the quorum considers unhealthy.
    pub(super) fn down(&self, of: &VirtualStorage) -> BTreeSet<Storage> {
        let Some(known) = self.health_consensus() else { return BTreeSet::new() };
        let is_down =
            |storage: &Storage| known.verdict(&NodeId::new(of.clone(), storage.clone())) == Verdict::Unhealthy;
        self.configured(of).into_iter().filter(is_down).collect()
    }

    /// Removes the records of outdated replicas that are about to be assigned again: as members they would be needed for writes.
    /// Returns the facts version afterwards, or the old one if others have changed the assignments.
    async fn make_learners(&self, facts: &ElectionFacts, planned: &BTreeSet<Storage>) -> Result<FactsVersion, Error> {
        let fence = facts.primary.clone().zip(facts.epoch).map(|(primary, epoch)| Fence { epoch, primary });
        let configured = self.configured(&facts.virtual_storage);
        let mut down = self.down(&facts.virtual_storage);
        down.extend(facts.replicas.iter().map(|one| one.storage.clone()).filter(|one| !configured.contains(one)));
        let returning = assignment::returning(facts, planned, &down);
        if fence.is_none() || returning.is_empty() || self.takes_unfenced() {
            return Ok(facts.facts_version);
        }
        for storage in returning {
            match self.replica_delete(facts.repository, fence.as_ref(), storage).await {
                Err(Error::StaleEpoch(_) | Error::Refused(_)) => return Ok(facts.facts_version),
                deleted => deleted?,
            }
        }
        let now = self.repository(&Target::Id(facts.repository)).await?.facts;
        Ok(if now.assignments == facts.assignments { now.facts_version } else { facts.facts_version })
    }

    /// Counts all repositories by primary, and those without any possible primary, and updates their metrics and that of a
    /// paused failover. The first call reads all repositories, later ones only what has changed. Call it about once a
    /// minute, never in a scrape, which would delay health checks. Only one count runs at a time. Each of its statements has
    /// [`COUNT_LIMIT`](crate::store::COUNT_LIMIT), and after a failure the next count resumes.
    /// Errors: [`Error::Busy`] while another one runs;
    /// [`Error::StoreUnavailable`] and [`Error::Timeout`], after which the metrics have no values instead of old ones.
    pub async fn repositories_count(&self) -> Result<Vec<RepositoriesCount>, Error> {
        let Ok(_permit) = self.inner.counting.try_acquire() else { return Err(Error::Busy) };
        let healthy = self.quorum_healthy();
        let counts = self.count_repositories(&healthy).await;
        if let Err(error) = &counts {
            telemetry::counting_failed(error);
        }
        // Updates its metric. A failure is logged by the next heartbeat.
        let _ = self.maintenance().await;
        let nodes = self.nodes();
        let nodes = nodes.iter().map(NodeHandle::node);
        let each_has_a_primary =
            self.inner.config.borrow().failover.election_strategy == ElectionStrategy::PerRepository;
        self.inner.meter.repositories(nodes, counts.as_deref().ok(), each_has_a_primary);
        self.measure_access(counts.is_ok()).await;
        counts
    }

    /// The last changes of a repository's primary with their reasons, newest first. `limit` is 1 to 1,000.
    pub async fn primary_history(&self, repository: RepositoryId, limit: u32) -> Result<Vec<PrimaryChange>, Error> {
        self.within(self.inner.store.primary_history(repository, limit.clamp(1, 1_000))).await
    }

    /// Like [`Supervisor::primary_history`], for changes at least `until` ago.
    #[doc(hidden)]
    pub async fn primary_history_until(
        &self,
        repository: RepositoryId,
        until: Duration,
        limit: u32,
    ) -> Result<Vec<PrimaryChange>, Error> {
        self.within(self.inner.store.primary_history_until(repository, until, limit.clamp(1, 1_000))).await
    }

    /// Whether this cluster accepts operations without a fence: only in profile `praefect`.
    #[doc(hidden)]
    #[must_use]
    pub fn takes_unfenced(&self) -> bool {
        self.settings().policy == QuorumPolicy::Half
    }

    /// Fails if the target names a virtual storage that is not configured.
    pub(super) fn ensure_configured(&self, target: &Target) -> Result<(), Error> {
        let Target::Path(named, _) = target else { return Ok(()) };
        let is_configured = self.inner.config.borrow().virtual_storages.iter().any(|of| of.name == *named);
        if is_configured { Ok(()) } else { Err(Error::VirtualStorageNotFound(named.clone())) }
    }

    pub(super) fn configured(&self, virtual_storage: &VirtualStorage) -> BTreeSet<Storage> {
        let config = self.config();
        let clusters = config.virtual_storages.iter().filter(|cluster| cluster.name == *virtual_storage);
        clusters.flat_map(|cluster| cluster.nodes.iter().map(|node| node.storage.clone())).collect()
    }

    /// Fails while the database is stale, because its epochs cannot be trusted.
    pub(super) fn ensure_database_current(&self) -> Result<(), Error> {
        self.stale_database().map_or(Ok(()), |stale| Err(Error::DatabaseBehind(stale)))
    }

    /// Runs one call of the store with the request timeout.
    pub(super) async fn within<T>(&self, call: impl Future<Output = Result<T, StoreError>>) -> Result<T, Error> {
        let limit = self.inner.request_timeout;
        tokio::time::timeout(limit, call).await.map_err(|_| Error::Timeout(limit))?.map_err(Error::from)
    }

    /// Runs a change that may affect the repository's primary. Drops the cached one before the notification arrives.
    pub(super) async fn invalidating<T, Call>(
        &self,
        repository: RepositoryId,
        call: impl Fn() -> Call,
    ) -> Result<T, Error>
    where
        Call: Future<Output = Result<Outcome<T>, StoreError>>,
    {
        let done = self.change(call).await;
        // Also after an error: the change may have been made although its answer was lost.
        self.inner.primaries.forget_repository(repository);
        done
    }

    /// Runs a change. Repeats it if only the era changed, because the database runs on another server than recorded. A new
    /// era first waits for the comparison with the nodes, usually for less than 100 ms.
    pub(super) async fn change<T, Call>(&self, call: impl Fn() -> Call) -> Result<T, Error>
    where
        Call: Future<Output = Result<Outcome<T>, StoreError>>,
    {
        let (deadline, mut retry) = (Instant::now() + self.inner.request_timeout, NEW_ERA);
        loop {
            match self.within(call()).await? {
                Outcome::Done(done) => return Ok(done),
                Outcome::NotFound => return Err(Error::RepositoryNotFound),
                Outcome::Stale(current) => return Err(Error::StaleEpoch(current)),
                Outcome::EraChanged if Instant::now() + retry.next() >= deadline => return Err(Error::Contended),
                Outcome::EraChanged => sleep(retry.pause()).await,
                Outcome::Refused(why) => return Err(Error::Refused(why)),
            }
        }
    }
}

/// A random number, for choices among equals.
pub(super) fn random() -> u64 {
    uuid::Uuid::new_v4().as_u64_pair().0
}
