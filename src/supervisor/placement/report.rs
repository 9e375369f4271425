//! What moves, why, how far, and what is stuck; and what each node holds.

use super::Supervisor;
use crate::{
    error::Error,
    rules::{
        ids::{NodeId, RelativePath, Storage, VirtualStorage},
        inspection::{RepositoryState, SlowWork},
        placement::{Delay, Move, NodeCondition, PlacementSettings, RebuildHalt, Stage, Step, StoredMove, Unplaced},
    },
    store::placement::{Deletion, MoveCount},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Maximum number of waiting moves that are listed.
const LISTED_MAX: u32 = 100;

/// The state of placement in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementReport {
    /// The settings.
    pub settings: PlacementSettings,
    /// The configured nodes, and those that are being decommissioned.
    pub nodes: Vec<NodeUsage>,
    /// All moves that are stored. A large plan is stored in parts.
    pub counts: Vec<MoveCount>,
    /// The moves that have started, and the next 100.
    pub moves: Vec<MoveProgress>,
    /// Up to 1,000 unfinished deletions: first those of erased repositories, then failed ones.
    pub deletions: Vec<Deletion>,
    /// The number of replicas that need a place and have none, by this supervisor's last plan.
    pub unplaced: u64,
    /// Some of them, with the paths of their repositories.
    pub named: Vec<(RelativePath, Unplaced)>,
    /// The virtual storages in which dead nodes are not rebuilt now.
    pub halts: BTreeMap<VirtualStorage, RebuildHalt>,
    /// Why moves that are wanted are not planned, each with its attempts and its last error.
    pub stalls: Vec<String>,
    /// The moves whose next step is late, but not yet overdue.
    #[doc(hidden)]
    pub slow_steps: Vec<SlowWork>,
}

/// What one node holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeUsage {
    /// The node.
    pub node: NodeId,
    /// Its state.
    pub condition: NodeCondition,
    /// The repositories that it has, or should have.
    pub replicas: u64,
    /// Those whose primary it is.
    pub primaries: u64,
    /// The size of its repositories; `None`: it does not report that.
    pub bytes: Option<u64>,
    /// The replicas whose data it is still to delete.
    pub deletions: u64,
}

impl NodeUsage {
    /// Whether its decommission is complete. A node that is down deletes nothing.
    #[must_use]
    pub fn can_be_switched_off(&self) -> bool {
        self.condition.is_leaving && self.replicas == 0 && (self.deletions == 0 || !self.condition.is_up)
    }
}

/// One move.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MoveProgress {
    /// The virtual storage.
    pub virtual_storage: VirtualStorage,
    /// The repository's path.
    pub relative_path: RelativePath,
    /// What it does.
    pub planned: Move,
    /// How far it is.
    pub state: MoveState,
    /// Why its next step is overdue, if it is.
    pub stall: Option<String>,
    /// The time since it was stored, started, or began to finish.
    pub age: Duration,
}

/// How far a move is.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MoveState {
    /// It waits for the throttle, or for an earlier move of its repository.
    Queued,
    /// It waits for a replica or a node.
    Delayed(Delay),
    /// The primary is moved, once its running writes have ended.
    HandingOver,
    /// The old replica is taken off the record.
    Finishing,
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Returns what moves, and what each node holds. Costs as much as [`Supervisor::repositories_count`]. Errors: [`Error::Unsupported`]
    /// where replicas do not move, and those of the database.
    pub async fn placement_report(&self) -> Result<PlacementReport, Error> {
        let (store, leaving) = (self.placement_store()?, self.inner.placement.leaving());
        let all: BTreeSet<NodeId> = self.config().nodes().map(|(node, _)| node).chain(leaving).collect();
        // Before the deletions are read, so that a replica which becomes one is not missing from both.
        let mut held = self.with_index(move |index| held(index.in_use(), &all)).await?;
        let records = self.read_placement().await?;
        let survey = self.survey_with(&records).await?;
        let mut nodes = Vec::new();
        for (node, condition) in survey.each() {
            // It was added just now.
            let (replicas, primaries) = held.remove(&node).ok_or(Error::Contended)?;
            let (bytes, deletions) =
                (self.inner.sidecars.usage(&node).bytes, records.deletions.get(&node).copied().unwrap_or(0));
            nodes.push(NodeUsage { node, condition: condition.clone(), replicas, primaries, bytes, deletions });
        }
        let moves =
            if records.moves.is_empty() { Vec::new() } else { self.within(store.moves_next(None, LISTED_MAX)).await? };
        let mut stalled = self.stalled_steps(&survey, &moves, records.mover.as_deref());
        let slow_steps =
            moves.iter().filter(|one| !stalled.contains_key(&one.id)).filter_map(|one| self.slow_step(one)).collect();
        let progress = |one: StoredMove| {
            let usual = if one.stage == Stage::Waiting { MoveState::Queued } else { MoveState::Finishing };
            let state = match survey.step_of(&one) {
                Step::Wait(why) => MoveState::Delayed(why),
                Step::HandOver(_) => MoveState::HandingOver,
                Step::Start(_)
                | Step::Reclaim
                | Step::Elect
                | Step::Unassign
                | Step::Forget(_)
                | Step::RollBack(_)
                | Step::End => usual,
            };
            let stall = stalled.remove(&one.id);
            let StoredMove { virtual_storage, planned, age, repository, .. } = one;
            Some(MoveProgress { virtual_storage, relative_path: repository?.relative_path, planned, state, stall, age })
        };
        let deletions =
            if records.deletions.is_empty() { Vec::new() } else { self.within(store.deletions(None)).await? };
        let plans = self.inner.placement.unplaced.borrow().clone();
        let halt = |(of, nodes): (&VirtualStorage, _)| {
            Some((of.clone(), records.settings.rebuild_halt(survey.is_paused, nodes)?))
        };
        Ok(PlacementReport {
            settings: records.settings.clone(),
            nodes,
            counts: records.moves.clone(),
            moves: moves.into_iter().filter_map(progress).collect(),
            deletions,
            unplaced: plans.values().map(|plan| plan.unplaced).sum(),
            named: self.with_paths(plans.into_values().flat_map(|plan| plan.named).collect()).await?,
            halts: survey.nodes.iter().filter_map(halt).collect(),
            stalls: self.stalled_plans(&survey),
            slow_steps,
        })
    }

    async fn with_paths(&self, unplaced: Vec<Unplaced>) -> Result<Vec<(RelativePath, Unplaced)>, Error> {
        if unplaced.is_empty() {
            return Ok(Vec::new());
        }
        let listed = self.repositories_by_id(&unplaced.iter().map(|one| one.repository).collect()).await?;
        let path = |one: &Unplaced| {
            Some(listed.iter().find(|known| known.repository == one.repository)?.relative_path.clone())
        };
        Ok(unplaced.into_iter().filter_map(|one| Some((path(&one)?, one))).collect())
    }
}

/// The numbers of replicas and primaries on each of these nodes.
fn held<'a>(
    states: impl Iterator<Item = (&'a RepositoryState, u64)>,
    nodes: &BTreeSet<NodeId>,
) -> BTreeMap<NodeId, (u64, u64)> {
    let mut held: BTreeMap<NodeId, (u64, u64)> = nodes.iter().map(|node| (node.clone(), (0, 0))).collect();
    for (state, repositories) in states {
        let mut having: BTreeSet<&Storage> = state.assigned().collect();
        if having.is_empty() {
            having.extend(
                nodes.iter().filter(|node| node.virtual_storage == state.virtual_storage).map(|node| &node.storage),
            );
        }
        having.extend(state.up_to_date.iter().chain(&state.others));
        for storage in having {
            if let Some((replicas, primaries)) =
                held.get_mut(&NodeId::new(state.virtual_storage.clone(), storage.clone()))
            {
                *replicas += repositories;
                *primaries += if state.primary.as_ref() == Some(storage) { repositories } else { 0 };
            }
        }
    }
    held
}
