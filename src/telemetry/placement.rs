//! Log lines and metrics about stored nodes and moves.

use super::{Meter, metrics};
use crate::{
    rules::{
        ids::{NodeId, VirtualStorage},
        placement::Move,
    },
    store::placement::{MoveCount, NodeState},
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

impl Meter {
    pub(crate) fn placement(&self, moves: &[MoveCount], unplaced: u64) {
        let Some(to) = self.recorder() else { return };
        for (state, has_started) in [("queued", false), ("started", true)] {
            let counts = moves.iter().filter(|count| count.has_started == has_started);
            let (moves, bytes) = counts.fold((0.0, 0.0), |sum, of| (sum.0 + of.moves as f64, sum.1 + of.bytes as f64));
            to.set(&metrics::PLACEMENT_MOVES, &[state], moves);
            to.set(&metrics::PLACEMENT_MOVE_BYTES, &[state], bytes);
        }
        to.set(&metrics::PLACEMENT_UNPLACED, &[], unplaced as f64);
    }
}
