//! When the next move may start.

use super::{Move, MoveReason, PlacementSettings, count};
use crate::rules::time::Timestamp;

/// The bytes of the moves that were started and that the rate has not paid off yet. A changed rate applies to them, too.
#[derive(Debug, Default)]
pub struct Throttle {
    debt: u64,
    at: Timestamp,
}

impl Throttle {
    /// Whether `next` starts now, beside the moves that are `active`. A rebuild waits for no other kind of move.
    pub fn admits(&mut self, now: Timestamp, settings: &PlacementSettings, active: &[MoveReason], next: &Move) -> bool {
        let per_milli = u64::from(settings.move_rate).saturating_mul(1 << 20) / 1_000;
        let millis = u64::try_from(now.since(self.at).as_millis()).unwrap_or(u64::MAX);
        if millis > 0 {
            (self.debt, self.at) = (self.debt.saturating_sub(per_milli.saturating_mul(millis)), now);
        }
        let competing = active.iter().filter(|other| next.reason != MoveReason::Rebuild || **other == next.reason);
        // Moves start in rounds, so each round may borrow until the next one.
        let has_bytes = next.to.is_none() || self.debt <= per_milli.saturating_mul(200);
        let is_admitted = has_bytes && count(competing) < settings.move_limit;
        if is_admitted && next.to.is_some() {
            self.debt = self.debt.saturating_add(next.bytes);
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::{MoveReason::*, *};
    use crate::rules::ids::RepositoryId;
    use std::time::Duration;

    fn of(reason: MoveReason, mebibytes: u64) -> Move {
        Move {
            repository: RepositoryId(1),
            from: None,
            to: "g4".parse().ok(),
            reason,
            bytes: mebibytes << 20,
            copies: 3,
        }
    }

    #[test]
    fn a_large_move_delays_the_next_one_by_the_rate_that_is_set_meanwhile() {
        let (mut throttle, mut settings) = (Throttle::default(), PlacementSettings::default());
        let mut admits = |seconds, settings: &_| {
            throttle.admits(Timestamp(Duration::from_secs(seconds)), settings, &[], &of(Balance, 1_000))
        };
        assert!(admits(0, &settings) && !admits(9, &settings) && admits(10, &settings) && !admits(11, &settings));
        settings.move_rate = 1_000;
        assert!(admits(12, &settings));
    }

    #[test]
    fn a_rebuild_does_not_wait_for_a_rebalancing() {
        let settings = PlacementSettings { move_limit: 1, ..PlacementSettings::default() };
        let admits =
            |active, next| Throttle::default().admits(Timestamp::default(), &settings, &[active], &of(next, 0));
        assert!(admits(Balance, Rebuild) && !admits(Rebuild, Rebuild) && !admits(Rebuild, Balance));
    }
}
