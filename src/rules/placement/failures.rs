//! Moves whose copy keeps failing: when one is rolled back, and for how long plans then avoid its target.

use super::{Move, MoveReason, NodeCondition, NodeConditions, StoredMove};
use crate::rules::{
    ids::{NodeId, RepositoryId, Storage},
    time::Timestamp,
};
use std::{collections::BTreeMap, time::Duration};

/// The number of attempts after which a copy counts as failing. Another source has been tried by then, if that could help.
const ATTEMPTS: u32 = 3;
/// How long a copy stays failing before its move is rolled back, so that every supervisor's survey has seen it.
const NOTICE: Duration = Duration::from_secs(3);
/// How long plans avoid a target after its failure was last seen.
const AVOIDED_FOR: Duration = Duration::from_secs(600);

/// The error of a copy that has been tried several times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailedCopy {
    pub(crate) attempts: u32,
    pub(crate) error: String,
}

/// Copies by their target.
pub(crate) type FailedCopies = BTreeMap<(NodeId, RepositoryId), FailedCopy>;

struct Seen {
    copy: FailedCopy,
    first: Timestamp,
    last: Timestamp,
}

/// The failing copies that one supervisor has seen lately. The database forgets each with its rollback.
#[derive(Default)]
pub(crate) struct FailedTargets(BTreeMap<(NodeId, RepositoryId), Seen>);

impl FailedTargets {
    /// Takes the copies of moves that have an error now. Returns those that are worth no more waiting.
    pub(crate) fn observe(&mut self, now: Timestamp, mut copies: FailedCopies) -> FailedCopies {
        self.0.retain(|_, seen| now.since(seen.last) < AVOIDED_FOR);
        copies.retain(|_, copy| copy.attempts >= ATTEMPTS);
        copies.retain(|key, copy| {
            let first = self.0.get(key).map_or(now, |seen| seen.first);
            self.0.insert(key.clone(), Seen { copy: copy.clone(), first, last: now });
            now.since(first) >= NOTICE
        });
        copies
    }

    /// The repositories that this node has failed to copy.
    pub(crate) fn of(&self, node: &NodeId) -> impl Iterator<Item = (RepositoryId, &FailedCopy)> {
        let range = (node.clone(), RepositoryId(i64::MIN))..=(node.clone(), RepositoryId(i64::MAX));
        self.0.range(range).map(|((_, repository), seen)| (*repository, &seen.copy))
    }

    /// The node has copied the repository after all.
    pub(crate) fn forget(&mut self, node: NodeId, repository: RepositoryId) {
        self.0.remove(&(node, repository));
    }
}

/// Whether another node could be the target of a move that has started.
pub(super) fn has_alternative(stored: &StoredMove, nodes: &NodeConditions, watermark: u8) -> bool {
    let Move { repository, from, to, reason, bytes, .. } = &stored.planned;
    let Some(hosts) = stored.repository.as_ref().map(|moving| &moving.assigned) else { return false };
    let staying = || {
        let names = hosts.iter().filter(|host| ![from.as_ref(), to.as_ref()].contains(&Some(host)));
        names.filter_map(|host| nodes.get(host))
    };
    let adds_zone = |node: &NodeCondition| staying().all(|other| other.zone != node.zone);
    let needs_zone =
        *reason == MoveReason::Decommission && to.as_ref().and_then(|to| nodes.get(to)).is_some_and(adds_zone);
    let is_alternative = |(name, node): (&Storage, &NodeCondition)| {
        !hosts.contains(name)
            && node.takes_replicas()
            && !node.failed_copies.contains(repository)
            && node.has_room_for(*reason, *bytes, watermark)
            && (!needs_zone || adds_zone(node))
    };
    nodes.iter().any(is_alternative)
}

/// Whether a move whose copy fails is rolled back. Otherwise it stays, with the copier's backoff.
pub(super) fn gives_up(stored: &StoredMove, nodes: &NodeConditions, watermark: u8) -> bool {
    // A repository has one move at a time, and a rebuild goes first.
    let hosts = stored.repository.iter().flat_map(|moving| &moving.assigned);
    let blocks_rebuild = hosts.filter_map(|host| nodes.get(host)).any(|node| node.is_dead);
    match stored.planned.reason {
        MoveReason::Rebuild | MoveReason::Decommission => has_alternative(stored, nodes, watermark),
        MoveReason::Zone | MoveReason::Watermark | MoveReason::Balance => true,
        MoveReason::Factor => blocks_rebuild || has_alternative(stored, nodes, watermark),
        MoveReason::Operator => blocks_rebuild,
        MoveReason::Rollback | MoveReason::Surplus => false,
    }
}
