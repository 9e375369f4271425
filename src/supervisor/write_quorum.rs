//! Whether a repository has a write quorum now, before a write is sent; and what is done if it has none.

use super::Supervisor;
use crate::{
    actors::NodeHandle,
    error::Error,
    rules::{
        election::{ElectionFacts, Primary, Target},
        epoch::{Era, FactsVersion},
        health::Verdict,
        ids::{NodeId, RepositoryId, Storage},
        quorum::{Access, ReplicaSet, WriteQuorum},
        sidecar::{Claim, Route},
    },
    store::{ReplicationScan, UpToDate},
    telemetry,
};
use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};
use tokio::{sync::Semaphore, time::Instant};

/// Age from which the replicas of a repository are read again although no change was reported: not all are.
const AGE_MAX: Duration = Duration::from_secs(10);
/// The same while no changes are reported.
const AGE_WITHOUT_FEED: Duration = Duration::from_millis(250);
/// Maximum number of repositories whose replicas are kept.
const KEPT_MAX: usize = 100_000;
/// Minimum time between two attempts to restore the write quorum of one repository.
const RESTORE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of such attempts at a time.
const RESTORES_MAX: usize = 4;

/// Where a write goes besides the primary, and how many copies it needs.
#[derive(Debug)]
#[non_exhaustive]
pub struct WriteTargets<C> {
    /// The healthy nodes that should have it. Outdated replicas and learners are among them: otherwise they would miss the writes
    /// that follow their copy, and never catch up.
    pub replicas: Vec<NodeHandle<C>>,
    /// Number of up-to-date replicas that must apply it, the primary among them.
    pub needed: u32,
}

/// The replicas of a repository as they were read.
struct Replicas {
    at: Instant,
    /// The entry of the cache of up-to-date replicas before the read. Whatever removes it outdates this, too.
    cached: Option<Weak<UpToDate>>,
    configured: BTreeSet<Storage>,
    version: (Era, FactsVersion),
    set: ReplicaSet,
    up_to_date: BTreeSet<Storage>,
}

pub(super) struct WriteQuorums {
    known: Mutex<HashMap<RepositoryId, Arc<Replicas>>>,
    /// When the recent attempts to restore a write quorum began.
    restored: Mutex<HashMap<RepositoryId, Instant>>,
    restoring: Arc<Semaphore>,
}

impl Default for WriteQuorums {
    fn default() -> Self {
        Self { known: Mutex::default(), restored: Mutex::default(), restoring: Arc::new(Semaphore::new(RESTORES_MAX)) }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Says where a write under this primary must go. Usually answered from memory.
    ///
    /// Errors: [`Error::NoWriteQuorum`] if the write would be applied and not count. A copy that would give the repository its
    /// quorum then goes before all others, and starts at once. [`Error::RepositoryNotFound`], [`Error::StoreUnavailable`].
    pub async fn write_quorum(&self, primary: &Primary, quorum: WriteQuorum) -> Result<WriteTargets<C>, Error> {
        let replicas = self.writable(primary, quorum).await?;
        let others = replicas.set.hosts().filter(|storage| **storage != primary.storage);
        let others = others.filter_map(|storage| self.reachable(primary, storage));
        Ok(WriteTargets { replicas: others.collect(), needed: replicas.set.needed(quorum) })
    }

    /// What a router sends a sidecar with each call. Errors: those of [`Supervisor::write_quorum`].
    #[doc(hidden)]
    pub async fn sidecar_route(&self, primary: &Primary, quorum: WriteQuorum) -> Result<Route, Error> {
        let (repository, epoch) = primary.repository.zip(primary.epoch).ok_or(Error::NoPrimary)?;
        let claim = Claim { repository, epoch, primary: Some(primary.storage.clone()) };
        let replicas = self.writable(primary, quorum).await?;
        Ok(Route::new(claim, replicas.version, &replicas.set, quorum))
    }

    async fn writable(&self, primary: &Primary, quorum: WriteQuorum) -> Result<Arc<Replicas>, Error> {
        let replicas = self.replicas(primary).await?;
        let ready = replicas.up_to_date.iter().filter(|storage| self.reachable(primary, storage).is_some());
        let ready = ready.cloned().collect();
        if replicas.set.access(quorum, &ready) != Access::Writable {
            self.restore_write_quorum(primary);
            return Err(Error::NoWriteQuorum {
                ready: replicas.set.copies(&ready),
                needed: replicas.set.needed(quorum),
            });
        }
        Ok(replicas)
    }

    /// A repository's storages by what they count for under this supervisor's configuration.
    pub(super) fn replica_set(&self, facts: &ElectionFacts) -> ReplicaSet {
        let recorded = facts.replicas.iter().filter(|replica| !replica.marked);
        let recorded = recorded.map(|replica| replica.storage.clone()).collect();
        ReplicaSet::new(
            &self.configured(&facts.virtual_storage),
            &facts.assignments.iter().cloned().collect(),
            &recorded,
        )
    }

    /// A node that the primary can be expected to reach, even if this supervisor does not.
    fn reachable(&self, primary: &Primary, storage: &Storage) -> Option<NodeHandle<C>> {
        let id = NodeId::new(primary.virtual_storage.clone(), storage.clone());
        let is_voted_up = || self.health_consensus().is_some_and(|known| known.verdict(&id) == Verdict::Healthy);
        self.node(&id).filter(|node| node.is_healthy() || is_voted_up())
    }

    async fn replicas(&self, primary: &Primary) -> Result<Arc<Replicas>, Error> {
        let id = primary.repository.ok_or(Error::RepositoryNotFound)?;
        let target = Target::Path(primary.virtual_storage.clone(), primary.relative_path.clone());
        let (known, configured) = (&self.inner.write_quorums.known, self.configured(&primary.virtual_storage));
        let cached = || self.inner.synced.stored(&target).as_ref().map(Arc::downgrade);
        let is_current = |old: &Arc<Replicas>| match (&old.cached, cached()) {
            _ if old.configured != configured => false,
            (Some(then), Some(now)) => then.ptr_eq(&now) && old.at.elapsed() < AGE_MAX,
            (None, None) => old.at.elapsed() < AGE_WITHOUT_FEED,
            (Some(_), None) | (None, Some(_)) => false,
        };
        let old = locked(known).get(&id).cloned();
        if let Some(old) = old.filter(is_current) {
            return Ok(old);
        }
        // Fills the cache. Without it the next write reads again.
        let _ = self.storages.consistent_storages(&target).await;
        let (at, cached) = (Instant::now(), cached());
        let facts = self.replica_facts(id).await?.facts;
        let (version, set, up_to_date) =
            ((facts.era, facts.facts_version), self.replica_set(&facts), facts.up_to_date());
        let replicas = Arc::new(Replicas { at, cached, configured, version, set, up_to_date });
        let mut known = locked(known);
        if known.len() >= KEPT_MAX {
            known.clear();
        }
        known.insert(id, Arc::clone(&replicas));
        Ok(replicas)
    }

    /// A write has no quorum. Has the repository read again, and its outdated replicas copied first.
    pub(super) fn restore_write_quorum(&self, primary: &Primary) {
        let (quorums, Some(id)) = (&self.inner.write_quorums, primary.repository) else { return };
        let Ok(permit) = Arc::clone(&quorums.restoring).try_acquire_owned() else { return };
        let mut restored = locked(&quorums.restored);
        if restored.get(&id).is_some_and(|at| at.elapsed() < RESTORE_INTERVAL) {
            return;
        }
        restored.retain(|_, at| at.elapsed() < RESTORE_INTERVAL);
        restored.insert(id, Instant::now());
        locked(&quorums.known).remove(&id);
        let (supervisor, primary) = (self.clone(), primary.clone());
        tokio::spawn(async move {
            if let Err(error) = supervisor.copy_first(id, primary).await {
                telemetry::replication_query_failed(&error.to_string());
            }
            drop(permit);
        });
    }

    async fn copy_first(&self, id: RepositoryId, primary: Primary) -> Result<(), Error> {
        let Some(store) = self.inner.store.replication_store() else { return Ok(()) };
        let Replicas { set, up_to_date, configured, .. } = &*self.replicas(&primary).await?;
        let lacking =
            set.hosts().filter(|host| !up_to_date.contains(*host) && self.reachable(&primary, host).is_some());
        let lacking: BTreeSet<Storage> = lacking.cloned().collect();
        if lacking.is_empty() {
            return Ok(());
        }
        let scan = ReplicationScan {
            virtual_storage: primary.virtual_storage,
            configured: configured.clone(),
            only: Some(primary.relative_path),
            after: RepositoryId(i64::MIN),
            limit: 1,
        };
        self.within(store.replications_find(&scan)).await?;
        if self.within(store.replications_prioritize(id, &lacking)).await? {
            self.inner.replications.claim_now();
            // This supervisor may have no copier, or not reach the nodes.
            self.within(store.replications_announce(id)).await?;
        }
        Ok(())
    }
}
