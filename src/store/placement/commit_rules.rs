//! The checks of moves and deletions, for the memory store and SQLite. PostgreSQL has them in `quorate_moves_advance` and
//! `quorate_deletions_take`; the conformance tests compare all three.

use super::{Deletion, MoveChange, MoveStep};
use crate::{
    rules::{
        epoch::{Epoch, Generation},
        ids::{NodeId, Storage},
        placement::{Move, MoveReason, MovingRepository, Stage},
    },
    store::commit_rules::Repository,
};
use std::{collections::BTreeSet, time::Duration};

/// The pause after a deletion has first failed, or was not permitted.
pub(in crate::store) const DELETION_PAUSE: Duration = Duration::from_secs(5);
/// How long a finished deletion stays on record.
pub(in crate::store) const DELETION_KEPT: Duration = Duration::from_secs(86_400);
pub(in crate::store) const NODE_REMOVED: &str = "the node was removed";
pub(in crate::store) const DATA_KEPT: &str = "the data is kept";
pub(in crate::store) const TOO_FEW: &str = "too few other replicas are up to date";

/// The part of a move's row that steps change.
#[derive(Clone)]
pub(in crate::store) struct MoveRow {
    pub(in crate::store) planned: Move,
    pub(in crate::store) stage: Stage,
    pub(in crate::store) is_cancelled: bool,
}

/// What the store does beside saving the row and the repository.
pub(in crate::store) enum Effect {
    None,
    /// Queues the catch-up of this replica, which has so many sources. A scan would find it half a second later.
    CatchUp(Storage, u32),
    /// Removes this replica from the queue of catch-ups.
    EndCatchUp(Storage),
    /// Deletes the row, and adds a deletion after so many milliseconds.
    Delete(Storage, i64),
}

/// What becomes of a deletion that is due.
#[derive(PartialEq, Eq)]
pub(in crate::store) enum Permission {
    Granted,
    Postponed,
    /// It ends, because the data is needed.
    Denied,
}

impl MoveRow {
    /// Makes a step other than the end. `is_blocked`: another move of the repository runs, or the target has a deletion. `None`: it is
    /// refused, and nothing was changed.
    pub(in crate::store) fn advance(
        &mut self,
        row: &mut Repository,
        step: &MoveStep,
        is_blocked: bool,
    ) -> Option<Effect> {
        row.epoch.map(Epoch::to_i64).filter(|epoch| Some(*epoch) == step.epoch)?;
        let (current, Move { from, to, copies, reason, .. }) = (row.sources(), &mut self.planned);
        let from_other = from.clone().filter(|from| row.primary.as_ref().is_some_and(|primary| primary != from));
        match (&step.change, self.stage) {
            (MoveChange::Start { hosts }, Stage::Waiting) => {
                if is_blocked || to.as_ref().is_some_and(|to| row.assignments.contains(to) || row.marked.contains(to)) {
                    return None;
                }
                // As an outdated member the target would be needed for writes.
                if let Some(to) = to.as_ref().filter(|to| !current.contains(to) && row.primary.as_ref() != Some(to)) {
                    row.replicas.remove(to);
                }
                if row.assignments.is_empty() {
                    row.assignments.clone_from(hosts);
                }
                row.assignments.extend(to.clone());
                self.stage = Stage::Copying;
                let (learner, sources) = (to.clone().filter(|to| row.needs_data(to)), u32::try_from(current.len()));
                Some(learner.map_or(Effect::None, |to| Effect::CatchUp(to, sources.unwrap_or(u32::MAX))))
            }
            (MoveChange::RollBack { copies: after }, Stage::Copying) => {
                (*from, *reason, *copies, self.is_cancelled) = (Some(to.take()?), MoveReason::Rollback, *after, false);
                Some(Effect::None)
            }
            (MoveChange::Unassign, Stage::Copying) => {
                let (from, copies, generation) = (from_other?, *copies as usize, row.generation?);
                let remaining = || row.assignments.iter().filter(|host| **host != from);
                let others: Vec<_> = remaining().filter(|host| current.contains(host)).collect();
                let needed = if to.is_none() && current.contains(&from) { copies } else { 1 };
                if remaining().count() < copies
                    || to.as_ref().is_some_and(|to| !others.contains(&to))
                    || others.len() < needed
                {
                    return None;
                }
                let raised = Generation(generation.0.saturating_add(1));
                row.replicas.extend(row.up_to_date().into_iter().filter(|one| *one != from).map(|one| (one, raised)));
                row.generation = Some(raised);
                row.assignments.remove(&from);
                self.stage = Stage::Unassigned;
                Some(Effect::EndCatchUp(from))
            }
            (MoveChange::Forget { delay }, Stage::Unassigned) if !row.assignments.is_empty() => {
                let from = from_other.filter(|from| !row.assignments.contains(from) && !current.contains(from))?;
                row.marked.remove(&from);
                row.replicas.remove(&from);
                Some(Effect::Delete(from, *delay))
            }
            _ => None,
        }
    }
}

impl Deletion {
    /// The pause if the present attempt fails. `quorate_deletions_end` has the same.
    pub(in crate::store) fn backoff(&self) -> Duration {
        DELETION_PAUSE.saturating_mul(1 << self.attempts.min(4))
    }

    /// `row` is the repository at its path if it erases, and otherwise that with its id. A permission updates what the node is told.
    pub(in crate::store) fn permit(&mut self, row: Option<&Repository>, healthy: &BTreeSet<NodeId>) -> Permission {
        let (row, storage) = match (self.erases, row) {
            (true, None) => return Permission::Granted,
            (true, Some(_)) | (false, None) => return Permission::Denied,
            (false, Some(row)) => (row, &self.node.storage),
        };
        let is_host = row.assignments.is_empty() || row.assignments.contains(storage);
        if is_host || row.replicas.contains_key(storage) || row.primary.as_ref() == Some(storage) {
            return Permission::Denied;
        }
        let is_healthy = |host: &Storage| healthy.contains(&NodeId::new(row.virtual_storage.clone(), host.clone()));
        let ready = row.sources().into_iter().filter(|host| row.assignments.contains(host) && is_healthy(host)).count();
        if row.primary.is_none() || ready <= row.assignments.len() / 2 {
            return Permission::Postponed;
        }
        (self.epoch, self.primary, self.relative_path) = (row.epoch, row.primary.clone(), row.relative_path.clone());
        Permission::Granted
    }
}

impl Repository {
    pub(in crate::store) fn moving(&self) -> MovingRepository {
        MovingRepository {
            relative_path: self.relative_path.clone(),
            generation: self.generation,
            fence: self.fence(),
            up_to_date: self.sources().into_iter().collect(),
            assigned: self.assignments.clone(),
        }
    }
}
