//! Placement: facts in, moves out, each with its reason. Zones come first, then free space, then evenness.
//!
//! The plan is stable: run again on its result, it moves nothing. `layout` holds the replicas while they are moved on paper, `required`
//! makes the moves that nodes and operators force, and `rebalance` the others. `primaries` spreads those when no replica is left to move.

mod layout;
mod primaries;
mod rebalance;
mod required;

use super::{Move, NodeConditions};
use crate::rules::{
    ids::{RepositoryId, Storage},
    inspection::RepositoryState,
};
use layout::Layout;
use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet},
};

/// Maximum number of replicas without a place that are named.
const NAMED_MAX: usize = 100;

/// The facts about one virtual storage, beside its repositories.
#[derive(Debug, Clone, Copy)]
pub struct PlacementFacts<'a> {
    /// A storage that is missing here counts as down.
    pub nodes: &'a NodeConditions,
    /// In percent.
    pub watermark: u8,
    /// In bytes. Without any, replicas are spread by count.
    pub sizes: &'a BTreeMap<RepositoryId, u64>,
    /// The moves that have started. They count as done.
    pub running: &'a [Move],
}

/// What to plan, beside emptying the nodes that leave.
#[derive(Debug, Clone, Copy, Default)]
pub struct Goal<'a> {
    /// Replace the replicas of dead nodes.
    pub rebuild: bool,
    /// Spread replicas over zones and nodes, and then primaries.
    pub rebalance: bool,
    /// Give these repositories this number of replicas.
    pub factor: Option<(&'a BTreeSet<RepositoryId>, u32)>,
}

/// By their present primary: repositories, each with its next one.
pub type Handovers = BTreeMap<Storage, BTreeMap<RepositoryId, Storage>>;

/// The result of placement.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// The most urgent first. Those of one repository are made in this order.
    pub moves: Vec<Move>,
    /// The end of a rebalancing. Empty while replicas are to move, which moves primaries, too.
    pub handovers: Handovers,
    /// The number of replicas that need a place, and have none.
    pub unplaced: u64,
    /// The first 100 of them.
    pub named: Vec<Unplaced>,
}

/// A replica that needs a place, and has none.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unplaced {
    /// The repository.
    pub repository: RepositoryId,
    /// Where it is now. `None`: it is a new one.
    pub from: Option<Storage>,
    /// Why.
    pub obstacle: Obstacle,
}

/// Why a replica has no place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[non_exhaustive]
pub enum Obstacle {
    /// There is nothing to copy from.
    #[error("no healthy node has an up-to-date replica")]
    NoSource,
    /// Each other node has a replica already, or takes none.
    #[error("too few nodes: each other one has a replica, or is down, draining or leaving")]
    TooFewNodes,
    /// The repository would be in fewer zones than now.
    #[error("too few zones: the repository would lose one")]
    TooFewZones,
    /// Each node that fits would be filled beyond the watermark.
    #[error("no space: each node that fits would be filled beyond the watermark")]
    NoSpace,
}

impl Plan {
    /// The bytes that are copied.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.moves.iter().filter(|one| one.to.is_some()).fold(0, |sum, one| sum.saturating_add(one.bytes))
    }

    fn add_unplaced(&mut self, unplaced: Unplaced) {
        self.unplaced = self.unplaced.saturating_add(1);
        if self.named.len() < NAMED_MAX {
            self.named.push(unplaced);
        }
    }
}

/// Plans the moves of one virtual storage. The same facts give the same plan.
pub fn plan(
    facts: PlacementFacts<'_>,
    goal: Goal<'_>,
    repositories: impl Iterator<Item = (RepositoryId, impl Borrow<RepositoryState>)>,
) -> Plan {
    let mut layout = Layout::new(facts, repositories);
    // A rebalancing can make room for a replica that had no place.
    loop {
        let mut plan = required::moves(&mut layout, goal);
        if !goal.rebalance || !rebalance::moves(&mut layout) {
            if goal.rebalance && !layout.has_changes() {
                plan.handovers = primaries::handovers(&layout);
            }
            plan.moves = layout.into_moves(goal.rebalance);
            return plan;
        }
    }
}
