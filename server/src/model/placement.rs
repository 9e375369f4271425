//! Nodes that come and go, and replicas that move.

use super::Lookup;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What moves, why, how far, and what is stuck.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Placement {
    /// Whether the replicas of dead nodes are rebuilt on others.
    pub rebuild: bool,
    /// Whether replicas are kept even for good.
    pub rebalance: bool,
    /// Whether a single rebalancing runs.
    pub rebalancing: bool,
    /// What each node holds.
    pub nodes: Vec<NodeLoad>,
    /// The number of moves that have started.
    pub running: u64,
    /// The number of those that wait. A large plan is queued in parts.
    pub waiting: u64,
    /// The bytes that both copy.
    pub bytes: u64,
    /// The first 100 moves: stuck ones, then running ones.
    pub moves: Vec<ReplicaMove>,
    /// Up to 100 replicas whose data is still to be deleted: those of erased repositories, and failed ones.
    pub deletions: Vec<PendingDeletion>,
    /// What does not go on by itself, a sentence each.
    pub stuck: Vec<String>,
}

/// What one node holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeLoad {
    /// Its virtual storage.
    pub virtual_storage: String,
    /// Its storage name.
    pub storage: String,
    /// Its zone.
    pub zone: Option<String>,
    /// Whether it stays.
    pub membership: Membership,
    /// The repositories that it has, or should have.
    pub replicas: u64,
    /// Those whose primary it is.
    pub primaries: u64,
    /// The size of its repositories; `null`: it does not report that.
    pub bytes: Option<u64>,
    /// How full its disk is, in percent; `null`: it does not report that.
    pub disk_percent: Option<u64>,
    /// The replicas whose data it is still to delete.
    pub deletions: u64,
}

/// Whether a node stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Membership {
    /// It is like any other.
    Active,
    /// Its replicas move away.
    Leaving,
    /// It can be switched off.
    Decommissioned,
}

/// The move of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ReplicaMove {
    /// The repository's virtual storage.
    pub virtual_storage: String,
    /// Its path.
    pub path: String,
    /// The node that loses its replica; `null`: the repository gets one more.
    pub from: Option<String>,
    /// The node that gets one; `null`: the repository gets one less.
    pub to: Option<String>,
    /// `rebuild`, `rollback`, `decommission`, `operator`, `factor`, `zone`, `watermark`, `surplus` or `balance`.
    pub reason: String,
    /// The size of the repository; 0: unknown.
    pub bytes: u64,
    /// How far it is, in words.
    pub state: String,
    /// Whether it needs a change to go on.
    pub stuck: bool,
    /// The time in this state.
    pub age_ms: u64,
}

/// Data that a node is still to delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct PendingDeletion {
    /// The repository's virtual storage.
    pub virtual_storage: String,
    /// Its path.
    pub path: String,
    /// The node.
    pub node: String,
    /// Whether the whole repository was removed.
    pub erases: bool,
    /// What it waits for, in words.
    pub state: String,
    /// Whether its last attempt has failed.
    pub stuck: bool,
}

/// A change of nodes, or of where replicas are.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
#[non_exhaustive]
pub enum PlacementOperation {
    /// Adds a node, or gives an added one another address. Needs the role `admin`.
    AddNode {
        /// Its storage name.
        node: String,
        /// Its virtual storage, if there are several.
        virtual_storage: Option<String>,
        /// As in the configuration.
        address: String,
        /// Its zone; `null`: as it is.
        zone: Option<String>,
    },
    /// Has all replicas moved off a node, or ends that.
    Decommission {
        /// Its storage name.
        node: String,
        /// Its virtual storage, if there are several.
        virtual_storage: Option<String>,
        /// Ends it.
        #[serde(default)]
        cancel: bool,
    },
    /// Forgets a decommissioned node. Needs the role `admin`.
    RemoveNode {
        /// Its storage name.
        node: String,
        /// Its virtual storage, if there are several.
        virtual_storage: Option<String>,
    },
    /// Spreads replicas and primaries.
    Rebalance {
        /// Whether that goes on for good; `null`: once.
        continuous: Option<bool>,
    },
    /// Moves one replica.
    Move {
        /// The repository.
        repository: Lookup,
        /// The node that has it.
        from: String,
        /// The node that gets it.
        to: String,
    },
    /// Sets the replication factor of many repositories.
    ReplicationFactor {
        /// Their paths, with `*` for any text and `?` for any character.
        pattern: String,
        /// Their virtual storage, if there are several.
        virtual_storage: Option<String>,
        /// The number of replicas.
        factor: u32,
    },
    /// Removes a repository with its data on all nodes. Needs the role `admin`.
    Erase {
        /// The repository.
        repository: Lookup,
    },
    /// Gives up the moves that operators have asked for, except decommissions.
    CancelMoves,
}

/// A request to change placement. It ends when the change is stored; the moves follow.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PlacementRequest {
    /// What to do.
    pub operation: PlacementOperation,
    /// Why, for the history. Operations that need the role `admin` need it.
    #[serde(default)]
    pub reason: Option<String>,
    /// Only if the repository is still under this epoch.
    #[serde(default)]
    pub expect: Option<String>,
    /// Only say what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

impl PlacementRequest {
    /// Asks for the plan of an operation.
    #[must_use]
    pub fn new(operation: PlacementOperation, reason: Option<String>, expect: Option<String>) -> Self {
        Self { operation, reason, expect, dry_run: true }
    }
}
