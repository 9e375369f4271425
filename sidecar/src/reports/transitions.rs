//! Logs the changes of roles and members, from which an operator can tell a failover. A dead node changes thousands of repositories at
//! once, so the rate is bounded.

use crate::protocol::{Claim, Transition};
use quorate::rules::ids::Storage;
use std::sync::atomic::{AtomicU64, Ordering};
use tracing::{field::display, info};

/// Maximum number of lines between two sweeps, which are a second apart.
const LINES_MAX: u64 = 50;

/// The number of transitions since the last sweep.
#[derive(Default)]
pub(crate) struct Transitions(AtomicU64);

impl Transitions {
    /// `claim` is the latest election that the replica knows.
    pub(crate) fn log(&self, path: &str, claim: Option<&Claim>, transition: &Transition) {
        if self.0.fetch_add(1, Ordering::Relaxed) >= LINES_MAX {
            return;
        }
        let epoch = claim.map(|claim| display(claim.epoch));
        match transition {
            Transition::TookOver { index, took, is_new_history } => {
                info!(path, epoch, index, ?took, is_new_history, "this node has taken over as primary");
            }
            Transition::InDoubt => info!(path, epoch, "this primary stops serving, because its data is in doubt"),
            Transition::HandsOver(successor) => info!(path, epoch, %successor, "this primary asks for an election"),
            Transition::SteppedDown => {
                let successor = claim.and_then(|claim| claim.primary.as_ref()).map_or("none", Storage::as_str);
                info!(path, epoch, %successor, "this node has stepped down as primary");
            }
            Transition::Dropped { replica, is_connected } => {
                info!(path, epoch, %replica, is_connected, "writes go on without a replica");
            }
            Transition::Joined { replica, index } => info!(path, epoch, %replica, index, "a replica has caught up"),
        }
    }

    pub(crate) fn sweep(&self) {
        let omitted = self.0.swap(0, Ordering::Relaxed).saturating_sub(LINES_MAX);
        if omitted > 0 {
            info!(omitted, "more changes of roles and replicas were not logged");
        }
    }
}
