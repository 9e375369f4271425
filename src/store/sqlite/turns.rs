//! The order of this process's writes. SQLite itself would let a second writer sleep and try again, for up to a tenth of a second.

use crate::store::StoreOp;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// One write runs at a time, so reads also find a connection while it waits for another process's lock.
#[derive(Default)]
pub(super) struct Turns {
    writing: Arc<Mutex<()>>,
    /// Copies and moves queue here first. So an election or a client's write waits for one of them at most.
    background: Arc<Mutex<()>>,
    /// Has one more owner for each other write that waits.
    wanted: Arc<()>,
}

/// The right to write, until it is dropped.
pub(super) type Turn = (OwnedMutexGuard<()>, Option<OwnedMutexGuard<()>>);

impl Turns {
    pub(super) async fn wait(&self, op: StoreOp) -> Turn {
        use StoreOp::{Deletions, Moves, MovesAdvance, ReplicationEnd, ReplicationsClaim, ReplicationsFind};
        let is_background =
            matches!(op, ReplicationsFind | ReplicationsClaim | ReplicationEnd | Moves | MovesAdvance | Deletions);
        let background = if is_background { Some(Arc::clone(&self.background).lock_owned().await) } else { None };
        let _wanted = (!is_background).then(|| Arc::clone(&self.wanted));
        (Arc::clone(&self.writing).lock_owned().await, background)
    }

    /// Whether a write waits that goes before copies and moves.
    pub(super) fn is_wanted(&self) -> bool {
        Arc::strong_count(&self.wanted) > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::poll;
    use std::pin::pin;

    #[tokio::test]
    async fn an_election_overtakes_the_copies_that_wait() {
        let turns = Turns::default();
        let running = turns.wait(StoreOp::MovesAdvance).await;
        let mut copy = pin!(turns.wait(StoreOp::ReplicationEnd));
        assert!(poll!(&mut copy).is_pending() && !turns.is_wanted());
        let mut election = pin!(turns.wait(StoreOp::PrimaryCas));
        assert!(poll!(&mut election).is_pending() && turns.is_wanted());
        drop(running);
        assert!(poll!(&mut copy).is_pending());
        drop(election.await);
        assert!(poll!(&mut copy).is_ready() && !turns.is_wanted());
    }
}
