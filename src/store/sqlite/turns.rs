//! The order of this process's writes. SQLite itself would let a second writer sleep and try again, for up to a tenth of a second.

use crate::store::StoreOp;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// One write runs at a time, so reads also find a connection while it waits for another process's lock.
#[derive(Default)]
pub(super) struct Turns {
    writing: Arc<Mutex<()>>,
    /// All writes but heartbeats and votes queue here first. So those wait for one other write at most.
    ordinary: Arc<Mutex<()>>,
    /// Copies and moves queue here before that. So an election or a client's write waits for one of them at most.
    background: Arc<Mutex<()>>,
    /// Imports queue here before that, and keep it through their pauses.
    pub(super) importing: Mutex<()>,
    /// Has one more owner for each waiting write that is no copy or move.
    wanted: Arc<()>,
}

/// The right to write, until it is dropped.
pub(super) type Turn = Vec<OwnedMutexGuard<()>>;

impl Turns {
    pub(super) async fn wait(&self, op: StoreOp) -> Turn {
        use StoreOp::{Deletions, Moves, MovesAdvance, ReplicationEnd, ReplicationsClaim, ReplicationsFind};
        let is_background =
            matches!(op, ReplicationsFind | ReplicationsClaim | ReplicationEnd | Moves | MovesAdvance | Deletions);
        let is_urgent = matches!(op, StoreOp::SupervisorRegister | StoreOp::SupervisorHeartbeat | StoreOp::VotesWrite);
        let _wanted = (!is_background).then(|| Arc::clone(&self.wanted));

        let mut turn = Turn::new();
        if is_background {
            turn.push(Arc::clone(&self.background).lock_owned().await);
        }
        if !is_urgent {
            turn.push(Arc::clone(&self.ordinary).lock_owned().await);
        }
        turn.push(Arc::clone(&self.writing).lock_owned().await);
        turn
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
    async fn a_heartbeat_overtakes_all_writes_that_wait() {
        let turns = Turns::default();
        let running = turns.wait(StoreOp::RepositoriesAdd).await;
        let mut next = pin!(turns.wait(StoreOp::RepositoriesAdd));
        let mut heartbeat = pin!(turns.wait(StoreOp::SupervisorHeartbeat));
        assert!(poll!(&mut next).is_pending() && poll!(&mut heartbeat).is_pending());
        drop(running);
        assert!(poll!(&mut next).is_pending());
        drop(heartbeat.await);
        assert!(poll!(&mut next).is_ready());
    }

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
