//! Port for operators: supervisors, reasons of votes, and all repositories at a glance.

use super::{Answer, ChangedRepositories, FeedPosition, ListedRepository, RepositorySearch, operations::is_before};
use crate::rules::{
    election::StorageAttributes,
    ids::{Incarnation, NodeId, RepositoryId, SupervisorName, Voter},
    inspection::{ChangeSummary, Placement, RepositoryGroup},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    time::Duration,
};

/// What operators ask. No decision depends on it.
pub trait InspectionStore: Send + Sync {
    /// Replaces the reasons of a supervisor's votes. Returns `false` and changes nothing if the incarnation is not
    /// current.
    fn vote_reasons_write<'a>(&'a self, voter: &'a Voter, reasons: &'a BTreeMap<NodeId, String>) -> Answer<'a, bool>;
    /// Returns all registered supervisors, and the storages with settings of their own.
    fn cluster_details(&self) -> Answer<'_, ClusterDetails>;
    /// Groups all repositories by the state of their replicas. Reads every repository, and ends with a timeout after
    /// [`COUNT_LIMIT`](super::COUNT_LIMIT).
    fn placements(&self) -> Answer<'_, Vec<Placement>>;
    /// Returns the changes of primaries within this time, newest first. First elections are left out.
    fn recent_changes(&self, within: Duration) -> Answer<'_, Vec<ChangeSummary>>;
    /// Like [`recent_changes`](Self::recent_changes), but only changes at least `until` ago, and however many entries that are.
    /// Default: those among the recent changes.
    fn changes_between(&self, within: Duration, until: Duration) -> Answer<'_, Vec<ChangeSummary>> {
        Box::pin(async move {
            let mut changes = self.recent_changes(within).await?;
            changes.retain(|change| is_before(change.last, until));
            Ok(changes)
        })
    }
    /// Returns the oldest transaction that keeps the database from removing old versions of rows, if it has been open for at
    /// least `open_for`. Default: none.
    fn vacuum_blocker(&self, open_for: Duration) -> Answer<'_, Option<VacuumBlocker>> {
        let _ = open_for;
        Box::pin(ready(Ok(None)))
    }
    /// Returns the repositories whose primary, replicas or assignments may have changed since a position; without one, only the
    /// current position. `None` (default): the store does not know, and all repositories are read each time.
    fn repositories_changed<'a>(&'a self, since: Option<&'a FeedPosition>) -> Answer<'a, Option<ChangedRepositories>> {
        let _ = since;
        Box::pin(ready(Ok(None)))
    }
    /// Returns the states of these repositories, without those that do not exist. Default: none.
    fn repository_groups<'a>(&'a self, of: &'a BTreeSet<RepositoryId>) -> Answer<'a, Vec<RepositoryGroup>> {
        let _ = of;
        Box::pin(ready(Ok(Vec::new())))
    }
    /// Returns the states of the next `limit` repositories in order of id. Default: none.
    fn repository_groups_after(&self, after: Option<RepositoryId>, limit: u32) -> Answer<'_, Vec<RepositoryGroup>> {
        let _ = (after, limit);
        Box::pin(ready(Ok(Vec::new())))
    }
    /// Lists repositories in order of path. `None` (default): the store has no such list.
    fn repositories_search<'a>(&'a self, search: &'a RepositorySearch) -> Answer<'a, Option<Vec<ListedRepository>>> {
        let _ = search;
        Box::pin(ready(Ok(None)))
    }
}

/// A transaction, a prepared transaction or a replication slot that keeps PostgreSQL from removing old versions of rows.
/// Heartbeats add versions every second, so reads take longer and longer until it ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VacuumBlocker {
    /// What it is and how to find it, such as `a transaction of user shop (process 4711)`.
    pub description: String,
    /// How long it has been open; `None`: the database does not say, or not to this role.
    pub open_for: Option<Duration>,
    /// Number of transactions that have begun since.
    pub transactions: u64,
}

/// Supervisors and storages.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterDetails {
    /// The supervisors, in order of name.
    pub supervisors: Vec<SupervisorDetails>,
    /// The storages with settings of their own. `penalised` is always `false`.
    pub storages: BTreeMap<NodeId, StorageAttributes>,
}

/// What the health facts do not contain of a supervisor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SupervisorDetails {
    /// Its name.
    pub name: SupervisorName,
    /// Its current registration.
    pub incarnation: Incarnation,
    /// Its version; `None`: not stored.
    pub version: Option<String>,
    /// Its address, if it has one.
    pub address: Option<String>,
    /// Why it withholds its votes, as one word; `None` while it votes.
    pub recused: Option<String>,
    /// Why it does not vote nodes up, as one word each.
    pub reasons: BTreeMap<NodeId, String>,
}

/// Maximum number of changes that one read of the history covers.
pub(super) const CHANGES_MAX: usize = 5_000_000;
/// Maximum number of groups of changes among the recent ones.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) const RECENT_GROUPS: i64 = 1_000;
