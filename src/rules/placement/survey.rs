//! The facts of placement beside the repositories, from one moment.

use super::{
    Delay, MoveReason, NodeCondition, NodeConditions, PlacementSettings, Step, StoredMove,
    failures::{FailedCopies, gives_up, has_alternative},
    next_step,
    uncompared::Uncompared,
};
use crate::rules::ids::{NodeId, RepositoryId, Storage, VirtualStorage};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    pub(crate) settings: PlacementSettings,
    /// Whether automatic failover is paused.
    pub(crate) is_paused: bool,
    pub(crate) nodes: BTreeMap<VirtualStorage, NodeConditions>,
    /// Whether another supervisor has the mover's lease.
    pub(crate) is_leased_elsewhere: bool,
    /// The reasons of the stored moves that have not started.
    pub(crate) waiting: BTreeSet<MoveReason>,
    /// Whether a move that an operator has asked for waits or runs.
    pub(crate) has_requested_moves: bool,
    /// The copies of running moves that keep failing.
    pub(crate) failing: FailedCopies,
    /// Only the virtual storages with a node that was not compared with the database.
    pub(crate) uncompared: BTreeMap<VirtualStorage, Uncompared>,
}

impl StoredMove {
    /// The replica that it creates.
    pub(crate) fn target(&self) -> Option<(NodeId, RepositoryId)> {
        Some((NodeId::new(self.virtual_storage.clone(), self.planned.to.clone()?), self.planned.repository))
    }
}

impl Survey {
    pub(crate) fn each(&self) -> impl Iterator<Item = (NodeId, &NodeCondition)> {
        self.nodes.iter().flat_map(|(of, nodes)| {
            nodes.iter().map(|(storage, node)| (NodeId::new(of.clone(), storage.clone()), node))
        })
    }

    /// [`Step::Reclaim`] is made together with the start. A move that was given up between the two would leave data that nothing deletes.
    pub(crate) fn step_of(&self, stored: &StoredMove) -> Step {
        let Some(nodes) = self.nodes.get(&stored.virtual_storage) else { return Step::End };
        let stored = StoredMove { has_deletion: false, ..stored.clone() };
        let watermark = self.settings.watermark;
        let step = next_step(&stored, nodes, watermark);
        if matches!(step, Step::Start(_) | Step::Unassign | Step::Wait(Delay::CatchUp(_)))
            && let Some(awaited) = self.awaited_by(&stored)
        {
            return Step::Wait(Delay::Uncompared(awaited));
        }
        if matches!(step, Step::Wait(Delay::CatchUp(_)))
            && self.is_failing(&stored)
            && gives_up(&stored, nodes, watermark)
        {
            return next_step(&StoredMove { is_cancelled: true, ..stored }, nodes, watermark);
        }
        step
    }

    fn awaited_by(&self, stored: &StoredMove) -> Option<Vec<Storage>> {
        let repository = stored.repository.as_ref()?;
        let learner = stored.planned.to.as_ref().filter(|to| !repository.up_to_date.contains(*to));
        let assigned = repository.assigned.iter().filter(|host| Some(*host) != learner);
        self.awaited(&stored.virtual_storage, assigned, &repository.up_to_date)
    }

    /// The nodes that the moves of a repository wait for. Plans do not know whether an outdated replica has lost its disk, so it counts as
    /// compared only once it has caught up.
    pub(crate) fn awaited<'a>(
        &self,
        of: &VirtualStorage,
        assigned: impl Iterator<Item = &'a Storage>,
        in_sync: &BTreeSet<Storage>,
    ) -> Option<Vec<Storage>> {
        let uncompared = self.uncompared.get(of)?;
        let nodes = self.nodes.get(of)?;
        let is_configured = |storage: &&Storage| nodes.get(*storage).is_some_and(|node| node.is_configured);
        let mut members: BTreeSet<Storage> = assigned.filter(is_configured).cloned().collect();
        if members.is_empty() {
            members.extend(nodes.keys().filter(is_configured).cloned());
        }
        uncompared.awaited(&members, in_sync, in_sync)
    }

    pub(crate) fn has_other_target(&self, stored: &StoredMove) -> bool {
        self.nodes
            .get(&stored.virtual_storage)
            .is_some_and(|nodes| has_alternative(stored, nodes, self.settings.watermark))
    }

    pub(super) fn is_failing(&self, stored: &StoredMove) -> bool {
        !self.failing.is_empty() && stored.target().is_some_and(|target| self.failing.contains_key(&target))
    }

    /// The nodes to which a waiting move has a step to make: it starts, or is given up.
    pub(super) fn targets(&self) -> BTreeSet<NodeId> {
        let has_step =
            |node: &NodeCondition| node.is_dead || node.is_leaving || !node.is_configured || node.takes_replicas();
        self.each().filter(|(_, node)| has_step(node)).map(|(id, _)| id).collect()
    }

    /// The part whose change calls for a new plan at once. Disks and stored moves change with every step.
    pub(super) fn premises(&self) -> Self {
        let mut nodes = self.nodes.clone();
        for node in nodes.values_mut().flat_map(BTreeMap::values_mut) {
            node.space = None;
            node.is_freeing = false;
        }
        Self {
            settings: self.settings.clone(),
            is_paused: self.is_paused,
            nodes,
            uncompared: self.uncompared.clone(),
            ..Self::default()
        }
    }
}
