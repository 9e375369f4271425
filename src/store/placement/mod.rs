//! Port for placement: nodes that are in no configuration file, moves of replicas, and the deletion of their data.
//!
//! The store checks each step under the repository's lock, so any number of movers, however late, do no harm. The lease only keeps
//! them from planning the same moves.

pub(super) mod commit_rules;
pub(super) mod documents;

pub use crate::rules::placement::STARTED_MAX;

use super::{Answer, Deleted, Outcome};
use crate::rules::{
    election::Fence,
    epoch::Epoch,
    ids::{NodeId, RelativePath, RepositoryId, Storage, SupervisorName, VirtualStorage},
    placement::{Move, MoveReason, PlacementSettings, StoredMove},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long the mover's lease lasts without renewal.
pub const MOVER_LEASE: Duration = Duration::from_secs(5);

/// Nodes, moves and deletions. It may change with any version.
pub trait PlacementStore: Send + Sync {
    /// Returns the stored nodes, the settings, and counts of the rest.
    fn placement(&self) -> Answer<'_, PlacementRecords>;
    /// Stores a node, and the settings that differ between `before` and `after`. Raises the revision of the cluster's settings, so that
    /// all supervisors read them. Removing a node ends its deletions.
    fn placement_change<'a>(
        &'a self,
        node: Option<(&'a NodeId, &'a StoredNode)>,
        before: &'a PlacementSettings,
        after: &'a PlacementSettings,
    ) -> Answer<'a, ()>;
    /// Takes or renews the mover's lease. Returns whether this supervisor has it.
    fn mover_lease<'a>(&'a self, name: &'a SupervisorName) -> Answer<'a, bool>;
    /// Adds moves, instead of the waiting ones with the same repository and reason.
    fn moves_add<'a>(&'a self, of: &'a VirtualStorage, moves: &'a [Move]) -> Answer<'a, ()>;
    /// Deletes the waiting moves with these reasons, perhaps only those `from` a node, and marks those that copy as cancelled if
    /// `also_started`. Returns their number.
    fn moves_cancel<'a>(
        &'a self,
        reasons: &'a [MoveReason],
        from: Option<&'a NodeId>,
        also_started: bool,
    ) -> Answer<'a, u64>;
    /// Returns the started moves, and then so many `waiting` ones; each kind by reason, then by age. With `targets` only those wait here
    /// that are next for their repository, and have one of these targets or none.
    fn moves_next<'a>(&'a self, targets: Option<&'a BTreeSet<NodeId>>, waiting: u32) -> Answer<'a, Vec<StoredMove>>;
    /// Returns the replication factor that each move of these repositories leads to, oldest first. Only moves for a factor count, and
    /// none that is cancelled. Default: searches all moves.
    fn moves_factors<'a>(&'a self, of: &'a BTreeSet<RepositoryId>) -> Answer<'a, Vec<(RepositoryId, i64)>> {
        Box::pin(async {
            let mut moves = self.moves_next(None, u32::MAX).await?;
            moves.retain(|stored| stored.planned.reason == MoveReason::Factor && !stored.is_cancelled);
            moves.retain(|stored| of.contains(&stored.planned.repository));
            moves.sort_by_key(|stored| stored.id);
            Ok(moves.iter().map(|stored| (stored.planned.repository, stored.planned.copies.into())).collect())
        })
    }
    /// Makes the steps that are allowed, and returns their number. A repository has at most one. After an error some may have been made.
    fn moves_advance<'a>(&'a self, steps: &'a [MoveStep]) -> Answer<'a, Outcome<u32>>;
    /// Deletes a repository, and after `delay` its data on `hosts` and wherever it is on record, under a new epoch.
    fn repository_erase<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        hosts: &'a BTreeSet<Storage>,
        delay: Duration,
    ) -> Answer<'a, Outcome<Deleted>>;
    /// Permits up to `limit` due deletions on `nodes`, which must be healthy: those of a repository that has an up-to-date majority on
    /// them, or was erased. They are due again after `lease`. Ends the catch-ups of these replicas, and the deletions of needed data.
    fn deletions_take<'a>(
        &'a self,
        nodes: &'a BTreeSet<NodeId>,
        limit: u32,
        lease: Duration,
    ) -> Answer<'a, Vec<Deletion>>;
    /// Ends the deletions without an error. The others are due again after a backoff of 5 to 80 seconds.
    fn deletions_end<'a>(&'a self, results: &'a [Deletion]) -> Answer<'a, ()>;
    /// Ends a deletion, because the storage is to get a replica again. `false`: a call under the current epoch may still reach the node.
    /// Repeat it under a later one.
    fn deletion_cancel<'a>(&'a self, repository: RepositoryId, storage: &'a Storage) -> Answer<'a, bool>;
    /// Returns up to 1,000 unfinished deletions: those that erase one of these paths, or else any, erasures and failed ones first.
    fn deletions<'a>(&'a self, erasing: Option<(&'a VirtualStorage, &'a [RelativePath])>) -> Answer<'a, Vec<Deletion>>;
}

/// What operators have said about a node. The row is never deleted, so a database that lacks it has forgotten it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredNode {
    /// `None`: the configuration files have it.
    pub address: Option<String>,
    /// Whether it is used.
    pub state: NodeState,
}

/// The state of a [`StoredNode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It is like any other.
    Active,
    /// Its replicas move away, and it gets no new ones.
    Leaving,
    /// Supervisors do not probe it, even if their files have it.
    Removed,
}

/// What every supervisor knows about placement.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlacementRecords {
    /// The nodes with a row.
    pub nodes: BTreeMap<NodeId, StoredNode>,
    /// The settings.
    pub settings: PlacementSettings,
    /// The supervisor with the lease.
    pub mover: Option<String>,
    /// The moves by reason, and by whether they have started.
    pub moves: Vec<MoveCount>,
    /// The number of unfinished deletions on each node that has any.
    pub deletions: BTreeMap<NodeId, u64>,
}

/// A number of moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct MoveCount {
    /// Their reason.
    pub reason: MoveReason,
    /// Whether they have started.
    pub has_started: bool,
    /// Their number.
    pub moves: u64,
    /// The bytes that they copy.
    pub bytes: u64,
}

/// One step of a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MoveStep {
    /// The move.
    pub id: i64,
    /// Its repository. A restored database gives ids out again.
    pub repository: RepositoryId,
    /// The epoch that the repository must have, as stored, except for [`MoveChange::End`].
    pub epoch: Option<i64>,
    /// What changes.
    #[serde(flatten)]
    pub change: MoveChange,
}

/// The [steps](crate::rules::placement::Step) that the store makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum MoveChange {
    /// Refused while another move of the repository runs, or the target is assigned or has a deletion.
    Start {
        /// The assignments of a repository without any.
        hosts: BTreeSet<Storage>,
    },
    /// Refused for the primary, and unless the target is up to date, or without one as many others as the move's `copies`.
    Unassign,
    /// Refused unless the source is still outdated and unassigned.
    Forget {
        /// Milliseconds until its data is deleted.
        delay: i64,
    },
    /// The target becomes the source.
    RollBack {
        /// The number of assigned storages afterwards.
        copies: u32,
    },
    /// Deletes the row.
    End,
}

/// Data that a node is to delete.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deletion {
    /// Its number.
    pub id: i64,
    /// The repository.
    pub repository: RepositoryId,
    /// The node.
    pub node: NodeId,
    /// The path used by clients.
    pub relative_path: RelativePath,
    /// The path on disk.
    pub replica_path: Option<String>,
    /// Whether the whole repository was removed.
    pub erases: bool,
    /// The last epoch under which the node may have been called.
    pub epoch: Option<Epoch>,
    /// The primary of that epoch. Only for a deletion that was just permitted, and erases nothing.
    pub primary: Option<Storage>,
    /// Why it has not ended yet.
    pub error: Option<String>,
    /// The number of calls to the node that have failed. May be 0 for a deletion that was just permitted.
    pub attempts: u32,
}
