//! Where replicas belong, and how one gets there (docs/concepts/placement.md).
//!
//! | file | decides |
//! |---|---|
//! | `plan` | which replicas move, and why |
//! | `room` | whether a disk has room for a replica |
//! | `step` | what happens next in one move |
//! | `schedule` | when the mover takes a `survey`, plans, and makes which steps |
//! | `failures` | when a move whose copy fails takes another target |
//! | `throttle` | when the next move may start |
//! | `uncompared` | whether replicas may change while the database may be an older one |
//! | `settings` | what operators can change, and whether dead nodes are rebuilt now |

#[cfg(feature = "runtime")]
pub(crate) mod failures;
mod plan;
mod room;
#[cfg(feature = "runtime")]
pub(crate) mod schedule;
#[cfg(test)]
#[cfg(feature = "runtime")]
mod schedule_tests;
mod settings;
mod step;
#[cfg(feature = "runtime")]
mod survey;
mod throttle;
#[cfg(feature = "runtime")]
pub(crate) mod uncompared;

#[doc(hidden)]
pub use plan::{Goal, PlacementFacts, plan};
pub use plan::{Handovers, Obstacle, Plan, Unplaced};
pub use settings::{PlacementSettings, RebuildHalt};
pub use step::Delay;
#[doc(hidden)]
pub use step::{MovingRepository, Stage, Step, StoredMove, next_step};
#[cfg(feature = "runtime")]
pub(crate) use survey::Survey;
#[doc(hidden)]
pub use throttle::Throttle;

use super::ids::{RepositoryId, Storage, Zone};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of moves that have started. One read returns them all.
#[doc(hidden)]
pub const STARTED_MAX: u32 = 2_500;

/// Why a replica moves. The most urgent sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MoveReason {
    /// Its node has been down for longer than [`PlacementSettings::rebuild_delay`].
    Rebuild,
    /// It is the new replica of a move that was given up.
    Rollback,
    /// Its node is being decommissioned.
    Decommission,
    /// An operator asked for this move.
    Operator,
    /// The replication factor changes.
    Factor,
    /// Another zone has fewer replicas of the repository.
    Zone,
    /// Its node is filled beyond [`PlacementSettings::watermark`].
    Watermark,
    /// It is not assigned.
    Surplus,
    /// Its node has more than others.
    Balance,
}

impl MoveReason {
    /// The reasons of a rebalancing.
    pub const REBALANCING: [Self; 4] = [Self::Zone, Self::Watermark, Self::Surplus, Self::Balance];
    /// The reasons that follow from the state of the cluster. Such moves are planned again when it changes.
    pub const AUTOMATIC: [Self; 6] =
        [Self::Rebuild, Self::Decommission, Self::Zone, Self::Watermark, Self::Surplus, Self::Balance];

    /// The name in the database and the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Rebuild => "rebuild",
            Self::Rollback => "rollback",
            Self::Decommission => "decommission",
            Self::Operator => "operator",
            Self::Factor => "factor",
            Self::Zone => "zone",
            Self::Watermark => "watermark",
            Self::Surplus => "surplus",
            Self::Balance => "balance",
        }
    }
}

/// A change of one replica. One without `from` and `to` only assigns a repository to the nodes that it is on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Move {
    /// The repository.
    pub repository: RepositoryId,
    /// The storage that loses its replica. `None`: the repository gets one more.
    pub from: Option<Storage>,
    /// The storage that gets one. `None`: the repository gets one less.
    pub to: Option<Storage>,
    /// Why.
    pub reason: MoveReason,
    /// The size of the repository; 0 if no node reports it.
    pub bytes: u64,
    /// The number of assigned storages afterwards. A move that would leave fewer is given up.
    pub copies: u32,
}

/// The disk of a node, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Space {
    /// By repositories and everything else.
    pub used: u64,
    /// What is used, and what can still be.
    pub capacity: u64,
}

/// What placement knows about a node. The default is one that is down.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeCondition {
    /// All nodes without a zone count as one zone.
    pub zone: Option<Zone>,
    /// Whether it is among the supervisor's nodes. Another one may still be assigned.
    pub is_configured: bool,
    /// Whether the quorum considers it healthy.
    pub is_up: bool,
    /// Whether it is a sidecar that takes no orders from this supervisor, such as one that has another name.
    pub is_silent: bool,
    /// Whether it is drained for maintenance.
    pub is_draining: bool,
    /// Its share of the primaries; 0: it is never one.
    pub priority: u32,
    /// Whether it is being decommissioned, or has been.
    pub is_leaving: bool,
    /// Whether it has been down, and not drained, for longer than [`PlacementSettings::rebuild_delay`].
    pub is_dead: bool,
    /// `None`: it does not report its disk.
    pub space: Option<Space>,
    /// Whether it is about to delete replicas, which its disk does not show yet.
    pub is_freeing: bool,
    /// The repositories that it has lately failed to copy, as the target of a move.
    pub(crate) failed_copies: BTreeSet<RepositoryId>,
}

impl NodeCondition {
    /// Whether replicas are moved there.
    #[must_use]
    pub fn takes_replicas(&self) -> bool {
        self.is_up && !self.is_silent && !self.is_dead && !self.is_draining && !self.is_leaving
    }
}

/// The nodes of one virtual storage.
pub type NodeConditions = BTreeMap<Storage, NodeCondition>;

fn count(all: impl IntoIterator) -> u32 {
    u32::try_from(all.into_iter().count()).unwrap_or(u32::MAX)
}
