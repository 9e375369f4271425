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

#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) use documents::{ChangesRow, DetailsDoc, PlacementRow};

/// The documents of both SQL stores. Rows with invalid names are skipped: no node has such a name.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
mod documents {
    use super::{ClusterDetails, SupervisorDetails};
    use crate::rules::{
        election::StorageAttributes,
        epoch::Epoch,
        ids::{Incarnation, NodeId, RepositoryId},
        inspection::{ChangeGroup, ChangeSummary, Placement},
        time::Age,
    };
    use serde::Deserialize;
    use std::collections::{BTreeMap, BTreeSet};

    /// Separates the storages of a placement. No name contains it.
    const SEPARATOR: char = '\u{1f}';

    /// Virtual storage, primary, number of replicas, up-to-date storages, number of repositories.
    #[derive(Deserialize)]
    pub(in crate::store) struct PlacementRow(String, Option<String>, u32, Option<String>, u64);

    impl PlacementRow {
        pub(in crate::store) fn read(self) -> Option<Placement> {
            let PlacementRow(virtual_storage, primary, replicas, up_to_date, repositories) = self;
            Some(Placement {
                virtual_storage: virtual_storage.parse().ok()?,
                primary: primary.and_then(|name| name.parse().ok()),
                replicas,
                up_to_date: up_to_date.iter().flat_map(|names| names.split(SEPARATOR)).flat_map(str::parse).collect(),
                repositories,
            })
        }
    }

    /// Virtual storage, previous, new primaries, reason, supervisors, number, path, age of the first and of the last
    /// change, highest epoch, ids of the repositories if they are few.
    #[derive(Deserialize)]
    #[allow(clippy::type_complexity, reason = "one row, named above")]
    pub(in crate::store) struct ChangesRow(
        Option<String>,
        Option<String>,
        Vec<Option<String>>,
        Option<String>,
        Vec<Option<String>>,
        u64,
        Option<String>,
        Age,
        Age,
        i64,
        Option<BTreeSet<RepositoryId>>,
    );

    impl ChangesRow {
        pub(in crate::store) fn read(self) -> Option<ChangeGroup> {
            let ChangesRow(
                virtual_storage,
                previous,
                current,
                why,
                supervisors,
                repositories,
                path,
                first,
                last,
                epoch,
                ids,
            ) = self;
            let summary = ChangeSummary {
                virtual_storage: virtual_storage.and_then(|name| name.parse().ok()),
                previous: previous.and_then(|name| name.parse().ok()),
                current: current.into_iter().flatten().filter_map(|name| name.parse().ok()).collect(),
                why,
                supervisors: supervisors.into_iter().flatten().filter_map(|name| name.parse().ok()).collect(),
                repositories,
                relative_path: path.and_then(|path| path.parse().ok()),
                first,
                last,
                epoch: Epoch::from_i64(epoch).ok()?,
            };
            Some(ChangeGroup { summary, ids })
        }
    }

    #[derive(Deserialize)]
    pub(in crate::store) struct DetailsDoc {
        supervisors: Vec<SupervisorDoc>,
        /// Virtual storage, storage, priority, draining.
        storages: Vec<(String, String, i32, bool)>,
    }

    #[derive(Deserialize)]
    struct SupervisorDoc {
        name: String,
        incarnation: Incarnation,
        version: Option<String>,
        address: Option<String>,
        recused: Option<String>,
        /// Virtual storage, storage, reason.
        reasons: Vec<(String, String, String)>,
    }

    fn node(virtual_storage: &str, storage: &str) -> Option<NodeId> {
        Some(NodeId::new(virtual_storage.parse().ok()?, storage.parse().ok()?))
    }

    impl From<DetailsDoc> for ClusterDetails {
        fn from(doc: DetailsDoc) -> ClusterDetails {
            let supervisor = |doc: SupervisorDoc| {
                let SupervisorDoc { name, incarnation, version, address, recused, reasons } = doc;
                let reasons: BTreeMap<NodeId, String> =
                    reasons.into_iter().filter_map(|(of, at, why)| Some((node(&of, &at)?, why))).collect();
                Some(SupervisorDetails { name: name.parse().ok()?, incarnation, version, address, recused, reasons })
            };
            let storages = doc.storages.into_iter().filter_map(|(of, at, priority, draining)| {
                Some((node(&of, &at)?, StorageAttributes { priority, draining, penalised: false }))
            });
            ClusterDetails {
                supervisors: doc.supervisors.into_iter().filter_map(supervisor).collect(),
                storages: storages.collect(),
            }
        }
    }
}
