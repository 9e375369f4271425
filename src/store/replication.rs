//! Port for repairing replicas: a queue of outdated and missing replicas, shared by all supervisors of a cluster.
//!
//! quorate moves no data. It finds the replicas that need some, hands each to one supervisor at a time, and records the
//! generation that the application's transfer brought.

use super::Answer;
use crate::rules::{
    election::Fence,
    epoch::Generation,
    ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The queue of replicas that need data.
pub trait ReplicationStore: Send + Sync {
    /// Scans the next repositories for replicas that need data, and queues those that are not queued yet. A replica
    /// needs data if it should exist and is missing or outdated, is not marked for deletion, and another replica of the
    /// repository is up to date and not marked. Also removes queued ones of these repositories that need none any more, unless a
    /// supervisor is working on them. Without assignments all configured storages should host a repository.
    fn replications_find<'a>(&'a self, scan: &'a ReplicationScan) -> Answer<'a, ReplicationsFound>;
    /// Takes replicas from the queue for this supervisor: those with the fewest up-to-date copies first, then the most
    /// recently queued. A claim that is not renewed within `lease` ends, and another supervisor may take the replica.
    /// Claims and pauses that were set more than a second in the future end, too: the clock was set back.
    /// Returns none if the supervisor's incarnation is not current. Its earlier claims stay valid then.
    fn replications_claim<'a>(&'a self, claim: &'a ReplicationClaim) -> Answer<'a, Vec<ClaimedReplication>>;
    /// Like [`replications_claim`](ReplicationStore::replications_claim). [Urgent](ReplicationStore::replications_prioritize) replicas
    /// may exceed `claim.limit` by `reserve`, and `claim.per_node` by as much again if there is a reserve. Says of each whether it is
    /// urgent. Default: none is.
    fn replications_claim_with_reserve<'a>(
        &'a self,
        claim: &'a ReplicationClaim,
        reserve: u32,
    ) -> Answer<'a, Vec<(ClaimedReplication, bool)>> {
        let _ = reserve;
        Box::pin(async move { Ok(self.replications_claim(claim).await?.into_iter().map(|one| (one, false)).collect()) })
    }
    /// Makes the queued replicas of a repository on these storages urgent, because a write waits for them: ends their pauses, and puts
    /// them first until a copy of the repository ends. Returns whether that has changed anything. Default: does nothing.
    fn replications_prioritize<'a>(
        &'a self,
        repository: RepositoryId,
        targets: &'a BTreeSet<Storage>,
    ) -> Answer<'a, bool> {
        let _ = (repository, targets);
        Box::pin(std::future::ready(Ok(false)))
    }
    /// Ends pauses in a virtual storage, at most 10,000, those with the fewest up-to-date copies first. Default: does nothing.
    fn replications_resume<'a>(&'a self, virtual_storage: &'a VirtualStorage) -> Answer<'a, ()> {
        let _ = virtual_storage;
        Box::pin(std::future::ready(Ok(())))
    }
    /// Lists queued replicas with at least one ended transfer, oldest first. Default: none.
    fn replications_unfinished(&self, limit: u32) -> Answer<'_, Vec<UnfinishedCopy>> {
        let _ = limit;
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
    /// Renews claims for another `lease`. Returns those that still belong to this supervisor; the others must stop.
    fn replications_renew<'a>(
        &'a self,
        voter: &'a Voter,
        claims: &'a BTreeSet<ReplicationId>,
        lease: Duration,
    ) -> Answer<'a, BTreeSet<ReplicationId>>;
    /// Ends a claim. Returns `false` and records nothing if the claim has expired, or if the repository has another
    /// primary or epoch than `claimed.fence`; the replica is then queued again. It also stays queued, without a pause, if
    /// the repository has been written to since the copied generation.
    fn replication_end<'a>(
        &'a self,
        voter: &'a Voter,
        claimed: &'a ClaimedReplication,
        result: &'a ReplicationResult,
    ) -> Answer<'a, bool>;
    /// Counts queued replicas by their node, including those being worked on.
    fn replications_count(&self) -> Answer<'_, BTreeMap<NodeId, u64>>;
    /// Reports a change of this repository's replicas in the change feed, so that all supervisors scan it and look at the queue.
    /// Default: reports nothing, and they look at their next scan.
    fn replications_announce(&self, repository: RepositoryId) -> Answer<'_, ()> {
        let _ = repository;
        Box::pin(std::future::ready(Ok(())))
    }
}

/// Number of a queued replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicationId(pub i64);

/// The repositories to scan for replicas that need data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationScan {
    /// The virtual storage.
    pub virtual_storage: VirtualStorage,
    /// Its configured storages. They host a repository without assignments, and no other storage gets data.
    pub configured: BTreeSet<Storage>,
    /// Only this repository; `None`: all.
    pub only: Option<RelativePath>,
    /// Only repositories with a higher id.
    pub after: RepositoryId,
    /// Maximum number of repositories to scan, at least 1. One call scans at most 3,000 divided by the number of
    /// configured storages, so that it is short even if all replicas need data.
    pub limit: u32,
}

/// Result of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicationsFound {
    /// Number of replicas that were added to the queue.
    pub queued: u64,
    /// The repository after which the scan continues; `None` at the end.
    pub next: Option<RepositoryId>,
}

/// What a supervisor can work on now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationClaim {
    /// The supervisor.
    pub voter: Voter,
    /// The nodes that can send and receive data.
    pub nodes: BTreeSet<NodeId>,
    /// Maximum number of replicas to claim; 100 at a time.
    pub limit: u32,
    /// Maximum number of claimed replicas per receiving node in the whole cluster, and per sending node.
    pub per_node: u32,
    /// How long the claims last without renewal.
    pub lease: Duration,
}

/// A replica that one supervisor may bring up to date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimedReplication {
    /// Its number in the queue.
    pub id: ReplicationId,
    /// The repository.
    pub repository: RepositoryId,
    /// Its virtual storage.
    pub virtual_storage: VirtualStorage,
    /// The path used by clients.
    pub relative_path: RelativePath,
    /// Its path on disk; `None` in rows of early Praefect versions.
    pub replica_path: Option<String>,
    /// The storage that needs data.
    pub target: Storage,
    /// An up-to-date storage: the primary if it is one and can send now.
    pub source: Storage,
    /// The generation of the source's data.
    pub generation: Generation,
    /// The epoch and primary under which the result counts; `None`: the repository has none.
    pub fence: Option<Fence>,
    /// Number of this attempt, from 1. Released claims do not count.
    pub attempt: u32,
}

/// How work on a replica ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicationResult {
    /// The target has the data of the claimed generation. A higher recorded generation is kept.
    Copied,
    /// The transfer failed. The replica can be claimed again after the pause.
    Failed {
        /// The error, shown to operators. Empty: no transfer has run, and the last error stays.
        why: String,
        /// Time until the next attempt.
        pause: Duration,
    },
    /// The work was given up without a fault of the replica, for example at a shutdown. It can be claimed at once.
    Released,
}

/// A replica that was copied at least once and is still not up to date.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnfinishedCopy {
    /// The repository.
    pub repository: RepositoryId,
    /// The path used by clients.
    pub relative_path: RelativePath,
    /// The node that needs data.
    pub target: NodeId,
    /// Number of transfers that have ended.
    pub attempts: u32,
    /// Time since the first one began.
    pub age: Duration,
    /// The last error. `None`: each transfer succeeded, but the repository was written to meanwhile.
    pub error: Option<String>,
}

/// The number of up-to-date copies that marks a queued replica as urgent, and so sorts it first. No other has it: it has a source.
pub(super) const URGENT: u32 = 0;
/// Maximum number of pauses that one call ends.
pub(super) const RESUMED_MAX: u32 = 10_000;
/// Maximum number of replicas that one call claims.
pub(super) const CLAIMS_MAX: u32 = 100;
/// Maximum number of replicas that one call queues.
const QUEUED_MAX: usize = 3_000;

impl ReplicationScan {
    /// The number of repositories that one call scans.
    pub(super) fn page(&self) -> u32 {
        let most = QUEUED_MAX.checked_div(self.configured.len()).unwrap_or(QUEUED_MAX);
        self.limit.min(u32::try_from(most).unwrap_or(u32::MAX)).max(1)
    }
}

/// Milliseconds of a lease or pause, at most a year, so that adding them to the current time cannot fail.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) fn millis(time: Duration) -> i64 {
    i64::try_from(time.min(Duration::from_secs(365 * 86_400)).as_millis()).unwrap_or(0)
}

/// The first 1,000 characters of an error, for its column.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) fn shortened(why: &str) -> String {
    // PostgreSQL cannot store this character.
    why.chars().filter(|letter| *letter != '\0').take(1_000).collect()
}

impl ReplicationResult {
    /// Whether a transfer has run to its end.
    pub(super) fn is_attempt(&self) -> bool {
        match self {
            ReplicationResult::Copied => true,
            ReplicationResult::Failed { why, .. } => !why.is_empty(),
            ReplicationResult::Released => false,
        }
    }
}

/// Assigns nodes to claims within the limit per node. Counts the claims of all supervisors.
pub(super) struct Capacity<'a> {
    claim: &'a ReplicationClaim,
    /// What urgent replicas may take beyond the limit.
    reserve: u32,
    taken: u32,
    receiving: BTreeMap<NodeId, u32>,
    sending: BTreeMap<NodeId, u32>,
}

impl<'a> Capacity<'a> {
    /// Starts with the `(target, source)` of each valid claim.
    pub(super) fn new(
        claim: &'a ReplicationClaim,
        reserve: u32,
        claimed: impl IntoIterator<Item = (NodeId, NodeId)>,
    ) -> Self {
        let mut capacity = Self { claim, reserve, taken: 0, receiving: BTreeMap::new(), sending: BTreeMap::new() };
        claimed.into_iter().for_each(|(target, source)| capacity.count(target, source));
        capacity
    }

    fn count(&mut self, target: NodeId, source: NodeId) {
        for (counts, node) in [(&mut self.receiving, target), (&mut self.sending, source)] {
            let count = counts.entry(node).or_default();
            *count = count.saturating_add(1);
        }
    }

    fn is_free(&self, counts: &BTreeMap<NodeId, u32>, node: &NodeId, is_urgent: bool) -> bool {
        let most = self.claim.per_node.saturating_mul(if is_urgent && self.reserve > 0 { 2 } else { 1 });
        self.claim.nodes.contains(node) && counts.get(node).copied().unwrap_or(0) < most
    }

    /// Whether this call may claim no more.
    pub(super) fn is_exhausted(&self, is_urgent: bool) -> bool {
        self.taken >= self.claim.limit.saturating_add(if is_urgent { self.reserve } else { 0 }).min(CLAIMS_MAX)
    }

    /// Whether `target` can receive more.
    pub(super) fn can_receive(&self, target: &NodeId, is_urgent: bool) -> bool {
        self.is_free(&self.receiving, target, is_urgent)
    }

    /// Takes one transfer to `target` from the first source that can send; `None`: one side has no capacity.
    pub(super) fn take(&mut self, target: &NodeId, sources: Vec<Storage>, is_urgent: bool) -> Option<Storage> {
        if !self.can_receive(target, is_urgent) {
            return None;
        }
        let node = |source: &Storage| NodeId::new(target.virtual_storage.clone(), source.clone());
        let source = sources
            .into_iter()
            .find(|source| *source != target.storage && self.is_free(&self.sending, &node(source), is_urgent))?;
        self.count(target.clone(), node(&source));
        self.taken = self.taken.saturating_add(1);
        Some(source)
    }
}

/// `replications_claim` of a store that has `replications_claim_with_reserve`.
pub(super) fn claim_without_reserve<'a>(
    store: &'a dyn ReplicationStore,
    claim: &'a ReplicationClaim,
) -> Answer<'a, Vec<ClaimedReplication>> {
    Box::pin(async move {
        Ok(store.replications_claim_with_reserve(claim, 0).await?.into_iter().map(|(one, _)| one).collect())
    })
}
