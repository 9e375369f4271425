//! Log lines about stored nodes and moves.

use crate::{
    rules::{
        ids::{NodeId, VirtualStorage},
        placement::Move,
    },
    store::placement::NodeState,
};
use std::fmt::Display;
use tracing::{debug, info, warn};

pub(crate) fn stored_node_changed(node: &NodeId, state: NodeState) {
    info!(virtual_storage = %node.virtual_storage, storage = %node.storage, ?state, "a stored node has changed");
}

/// `moves` has the most urgent one first.
pub(crate) fn moves_planned(of: &VirtualStorage, moves: &[Move]) {
    let why = moves.first().map(|first| first.reason.as_str());
    info!(virtual_storage = %of, moves = moves.len(), why, "replicas are to move");
}

/// The mover tries again.
pub(crate) fn move_step_failed(planned: &Move, error: &dyn Display) {
    debug!(repository_id = planned.repository.0, %error, "a step of a move has failed");
}

pub(crate) fn placement_failed(error: &impl Display) {
    warn!(%error, "moves are delayed");
}
