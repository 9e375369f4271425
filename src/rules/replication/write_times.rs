//! How long a primary waits for its replicas to apply a write.

use std::time::Duration;

/// What a replica may take beyond the time that the write has taken so far.
const GRACE: Duration = Duration::from_millis(500);
/// How long a write without a deadline waits for the replicas that it needs.
const WITHOUT_DEADLINE: Duration = Duration::from_secs(300);

/// A write at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteTimes {
    /// The time since the primary began to apply it.
    pub(crate) elapsed: Duration,
    /// The time until its client's deadline.
    pub(crate) left: Option<Duration>,
}

impl WriteTimes {
    /// The time that a replica gets at least: it is probably as slow as the primary.
    pub(crate) fn grace(self) -> Duration {
        GRACE.saturating_add(self.elapsed)
    }

    /// The wait for the replicas without which the write fails.
    pub(crate) fn for_quorum(self) -> Duration {
        self.left.unwrap_or(WITHOUT_DEADLINE).max(self.grace())
    }

    /// The wait for the other replicas, from the moment at which the write has its quorum. Leaves time to acknowledge it.
    pub(crate) fn for_others(self) -> Duration {
        // After the deadline there is no hurry.
        let left = self.left.filter(|left| !left.is_zero());
        left.and_then(|left| left.checked_div(2)).map_or(self.grace(), |half| half.min(self.grace()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_waits_follow_the_time_of_the_write_and_the_deadline_of_its_client() {
        let ms = Duration::from_millis;
        for (elapsed, left, quorum, others) in [
            (1, None, 300_000, 501),
            (700, Some(12_000), 12_000, 1_200),
            (700, Some(400), 1_200, 200),
            (20_000, Some(0), 20_500, 20_500),
        ] {
            let times = WriteTimes { elapsed: ms(elapsed), left: left.map(ms) };
            assert_eq!((times.for_quorum(), times.for_others()), (ms(quorum), ms(others)), "{times:?}");
        }
    }
}
