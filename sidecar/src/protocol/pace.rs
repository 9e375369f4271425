//! A replica that is as fast as its primary never catches up while writes wait without a break. So the primary then rests for half of
//! its time, but only while that makes the replica gain: a slow one costs nothing.
//!
//! Rule 9. Invariant: a rest is no longer than the work before it, and at most a second.

use super::io::Step;
use quorate::rules::time::Timestamp;
use std::time::Duration;

/// The least time and number of writes over which the progress of a replica is compared with the primary's.
const SAMPLE: (Duration, u64) = (Duration::from_millis(500), 4);
/// The shortest rest and the longest.
const REST: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

#[derive(Clone, Copy)]
struct Sample {
    at: Timestamp,
    head: u64,
    joining: u64,
}

#[derive(Default)]
pub(super) struct Pace {
    /// The indexes at the last comparison. `None`: no replica asks to join.
    sample: Option<Sample>,
    /// Whether rests let the replica gain, by that comparison.
    yields: bool,
    /// Since when writes have waited without a break. During a rest it is in the future.
    busy_since: Option<Timestamp>,
}

impl Pace {
    /// Asked between writes: whether the next may begin. `joining` is the index of the foremost replica that asks to join.
    pub(super) fn admits<B>(&mut self, step: &mut Step<B>, has_write: bool, head: u64, joining: Option<u64>) -> bool {
        let Some(joining) = joining else {
            *self = Self::default();
            return true;
        };
        let last = *self.sample.get_or_insert(Sample { at: step.now, head, joining });
        let (written, replayed) = (head - last.head, joining.saturating_sub(last.joining));
        if step.now.since(last.at) >= SAMPLE.0 && written >= SAMPLE.1 {
            self.yields = replayed * if self.yields { 1 } else { 2 } > written;
            self.sample = Some(Sample { at: step.now, head, joining });
        }
        if !has_write || !self.yields {
            self.busy_since = None;
            return true;
        }
        let busy_since = self.busy_since.get_or_insert(step.now);
        let worked = step.now.since(*busy_since);
        if worked >= REST.0 {
            *busy_since = step.now.after(worked.min(REST.1));
        }
        step.has_reached(*busy_since)
    }
}
