//! Holds calls back while their repository's primary is moved, so that they wait instead of being applied and refused later, and while a
//! replica is copied from this node.

use super::{metadata::Claim, refusal::FenceRefusal, running::RunningCalls};
use crate::rules::ids::RepositoryId;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, timeout_at},
};

/// Maximum time for which a supervisor can hold writes back. A move takes milliseconds.
const LONGEST: Duration = Duration::from_secs(2);
/// Maximum time for which a call waits, however often its hold is renewed.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Maximum number of repositories whose writes are held back.
const HELD_MAX: usize = 1_000;
/// Maximum number of waiting writes. Further ones are not held back.
const WAITING_MAX: usize = 1_000;

/// What a hold is for, and so which calls wait. A hold neither replaces nor ends one of a later kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HoldKind {
    /// A replica is copied from this node: only writes wait.
    Copy,
    /// The primary is about to be moved: new writes wait, and those that have passed the fence run to their end.
    Drain,
    /// The same for a supervisor that does not wait for running writes: all calls wait.
    Move,
}

#[derive(Debug, Clone)]
struct Hold {
    kind: HoldKind,
    /// Writes under this claim's epoch wait.
    claim: Claim,
    until: Instant,
    /// The new primary, once it is known.
    successor: Option<Claim>,
}

impl Hold {
    /// Whether calls of this claim still wait.
    fn applies(&self, claim: &Claim, is_write: bool) -> bool {
        let is_held = is_write || self.kind == HoldKind::Move;
        is_held && self.claim.epoch == claim.epoch && self.until > Instant::now()
    }
}

/// What became of a write that may have been held back.
pub(super) enum Held {
    /// It did not wait.
    No,
    /// It waited until the end of the time, or until the hold was ended. Its epoch may be outdated.
    Waited,
    /// The primary was moved.
    Refused(FenceRefusal),
}

/// The repositories whose writes are held back.
#[derive(Debug)]
pub(super) struct Holds {
    held: watch::Sender<BTreeMap<RepositoryId, Hold>>,
    waiting: Semaphore,
    pub(super) running: Arc<RunningCalls>,
}

impl Default for Holds {
    fn default() -> Self {
        Self { held: watch::Sender::default(), waiting: Semaphore::new(WAITING_MAX), running: Arc::default() }
    }
}

impl Holds {
    /// Holds calls under the claim's epoch back. Ends by itself; a time of zero ends it now. Returns whether they are held.
    pub(super) fn hold(&self, claim: &Claim, kind: HoldKind, lasting: Duration) -> bool {
        let now = Instant::now();
        let mut is_held = false;
        self.held.send_modify(|held| {
            held.retain(|_, hold| hold.until > now);
            if held.get(&claim.repository).is_some_and(|hold| hold.kind > kind && hold.claim.epoch >= claim.epoch) {
                return;
            }
            held.remove(&claim.repository);
            if !lasting.is_zero() && held.len() < HELD_MAX {
                let until = now + lasting.min(LONGEST);
                held.insert(claim.repository, Hold { kind, claim: claim.clone(), until, successor: None });
                is_held = true;
            }
        });
        is_held
    }

    /// Whether writes of this claim that have passed the fence must not begin to change data.
    pub(super) fn is_held(&self, claim: &Claim) -> bool {
        let held = self.held.borrow();
        held.get(&claim.repository).is_some_and(|hold| hold.kind != HoldKind::Drain && hold.applies(claim, true))
    }

    /// Waits while calls of this claim are held back.
    pub(super) async fn wait(&self, claim: &Claim, is_write: bool) -> Held {
        let find = |held: &BTreeMap<RepositoryId, Hold>| {
            held.get(&claim.repository).filter(|hold| hold.applies(claim, is_write)).cloned()
        };
        let Some(mut hold) = find(&self.held.borrow()) else { return Held::No };
        let Ok(_permit) = self.waiting.try_acquire() else { return Held::No };
        let (mut held, last) = (self.held.subscribe(), Instant::now() + WAIT_MAX);
        let successor = loop {
            let over = held.wait_for(|held| find(held).is_none_or(|hold| hold.successor.is_some()));
            if let Ok(over) = timeout_at(hold.until.min(last), over).await {
                break over.ok().and_then(|held| find(&held)?.successor);
            }
            match find(&self.held.borrow()) {
                Some(renewed) if Instant::now() < last => hold = renewed,
                Some(_) | None => break None,
            }
        };
        successor.map_or(Held::Waited, |successor| {
            Held::Refused(FenceRefusal::StaleEpoch {
                repository: claim.repository,
                presented: claim.epoch,
                current: successor.epoch,
                primary: successor.primary,
            })
        })
    }

    /// Refuses the writes that wait if this is a later claim. They need not wait until it is on disk: the cluster has decided,
    /// and after a crash they are gone.
    pub(super) fn succeed(&self, claim: &Claim) {
        if self.held.borrow().is_empty() {
            return;
        }
        self.held.send_if_modified(|held| {
            // Later calls then find nothing to look at. Waiting writes watch the time themselves.
            held.retain(|_, hold| hold.until > Instant::now());
            let Some(hold) = held.get_mut(&claim.repository) else { return false };
            let is_later = hold.claim.epoch < claim.epoch && hold.claim.cluster == claim.cluster;
            let is_new = is_later && hold.successor.as_ref().is_none_or(|known| known.epoch < claim.epoch);
            if is_new {
                hold.successor = Some(claim.clone());
            }
            is_new
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{
        epoch::{Epoch, Era},
        ids::{ClusterId, Storage},
    };

    fn claim(cluster: &str, number: i64, primary: &str) -> Claim {
        Claim {
            cluster: ClusterId::new(cluster).unwrap(),
            repository: RepositoryId(7),
            epoch: Epoch::new(Era(1), number).unwrap(),
            primary: Storage::new(primary).unwrap(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_writes_wait_while_a_drain_is_renewed_and_running_ones_go_on() {
        let (holds, claim) = (Holds::default(), claim("blue", 5, "g1"));
        assert!(holds.hold(&claim, HoldKind::Drain, LONGEST));
        let mut write = Box::pin(holds.wait(&claim, true));
        for _ in 0..4 {
            assert!(futures_util::poll!(&mut write).is_pending());
            tokio::time::advance(LONGEST * 3 / 4).await;
            holds.hold(&claim, HoldKind::Drain, LONGEST);
            assert!(!holds.hold(&claim, HoldKind::Copy, Duration::ZERO) && !holds.is_held(&claim));
        }
        assert!(matches!(write.await, Held::Waited));
    }

    #[tokio::test]
    async fn a_later_claim_refuses_waiting_writes_before_it_is_stored() {
        let holds = Holds::default();
        let (old, new) = (claim("blue", 5, "g1"), claim("blue", 6, "g2"));
        assert!(holds.hold(&old, HoldKind::Move, LONGEST));
        let mut waiting = Box::pin(holds.wait(&old, true));
        for other in [claim("red", 9, "g3"), old.clone(), claim("blue", 4, "g3")] {
            holds.succeed(&other);
            assert!(futures_util::poll!(&mut waiting).is_pending(), "{other:?} is no successor");
        }
        holds.succeed(&new);
        let expected = FenceRefusal::StaleEpoch {
            repository: new.repository,
            presented: old.epoch,
            current: new.epoch,
            primary: new.primary.clone(),
        };
        assert!(matches!(waiting.await, Held::Refused(refusal) if refusal == expected));
        assert!(matches!(holds.wait(&old, true).await, Held::Refused(_)), "a write that comes later");
        assert!(matches!(holds.wait(&new, true).await, Held::No));
        tokio::time::pause();
        tokio::time::advance(LONGEST).await;
        holds.succeed(&new);
        assert!(holds.held.borrow().is_empty(), "nothing is left to look at for each call");
    }

    #[tokio::test(start_paused = true)]
    async fn a_hold_for_a_copy_lets_reads_pass_and_leaves_a_move_alone() {
        let holds = Holds::default();
        let claim = claim("blue", 5, "g1");
        assert!(holds.hold(&claim, HoldKind::Copy, LONGEST));
        assert!(matches!(holds.wait(&claim, false).await, Held::No));
        let mut write = Box::pin(holds.wait(&claim, true));
        assert!(futures_util::poll!(&mut write).is_pending());
        holds.hold(&claim, HoldKind::Copy, Duration::ZERO);
        assert!(matches!(write.await, Held::Waited));

        assert!(holds.hold(&claim, HoldKind::Move, LONGEST));
        assert!(!holds.hold(&claim, HoldKind::Copy, LONGEST), "all calls wait already, also those of the copy");
        holds.hold(&claim, HoldKind::Copy, Duration::ZERO);
        assert!(futures_util::poll!(Box::pin(holds.wait(&claim, false))).is_pending(), "the move goes on");
    }
}
