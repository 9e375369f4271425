//! Pauses between copies of a replica whose repository is written to all the time.
//!
//! Such a replica is outdated again when its copy ends. Copying it without a pause would load its nodes for nothing. After some
//! rounds its repository's writes are held back while the rest is copied.

use crate::rules::time::Timestamp;
use std::{collections::BTreeMap, time::Duration};

/// Number of rounds before writes are held back.
const ROUNDS: u32 = 2;
/// How long writes are held back at most, by default.
pub const WRITES_HELD: Duration = Duration::from_secs(2);

/// The recent copies of one supervisor.
#[derive(Debug)]
pub struct Repeats<K>(BTreeMap<K, Repeat>);

#[derive(Debug, Clone, Copy)]
struct Repeat {
    /// Number of copies that followed each other.
    copies: u32,
    /// Duration of the last one.
    took: Duration,
    pause: Duration,
    /// End of the pause.
    until: Timestamp,
}

impl<K> Default for Repeats<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Repeats<K> {
    /// Records a copy that took this long. The next one must wait as long, after two copies in a row twice as long, and
    /// so on, at most `longest`.
    pub fn copied(&mut self, now: Timestamp, replica: K, took: Duration, longest: Duration) {
        // If the replica was up to date for a while, the next copy counts as the first.
        self.0.retain(|_, repeat| now < repeat.until.after(repeat.pause.saturating_add(took)));
        let copies = self.0.get(&replica).map_or(1, |repeat| repeat.copies.saturating_add(1));
        let pause = took.saturating_mul(copies).min(longest);
        self.0.insert(replica, Repeat { copies, took, pause, until: now.after(pause) });
    }

    /// Returns how long the next copy of this replica must wait.
    #[must_use]
    pub fn wait(&self, now: Timestamp, replica: &K) -> Duration {
        self.0.get(replica).map_or(Duration::ZERO, |repeat| repeat.until.since(now))
    }

    /// Whether writes may be held back for `limit` after the next copy of this replica, to copy the rest: it was outdated again after
    /// several copies, and another one may end in time. Without writes it can be three times as quick, since nodes repeat a copy whose
    /// source has changed.
    #[must_use]
    pub fn may_hold_writes(&self, replica: &K, limit: Duration) -> bool {
        self.0.get(replica).is_some_and(|repeat| repeat.copies >= ROUNDS && repeat.took < limit.saturating_mul(3))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_held_back_after_some_short_copies() {
        let (mut repeats, now) = (Repeats::default(), Timestamp::default());
        let (short, long) = (Duration::from_millis(100), WRITES_HELD.saturating_mul(3));
        repeats.copied(now, 1, short, long);
        assert!(!repeats.may_hold_writes(&1, WRITES_HELD), "the next copy may be enough");
        repeats.copied(now, 1, short, long);
        assert!(repeats.may_hold_writes(&1, WRITES_HELD) && !repeats.may_hold_writes(&2, WRITES_HELD));
        repeats.copied(now, 1, long, long);
        assert!(!repeats.may_hold_writes(&1, WRITES_HELD), "writes would wait in vain");
    }

    #[test]
    fn copies_of_a_replica_that_never_catches_up_become_rare() {
        let (mut repeats, mut now, mut waits) = (Repeats::default(), Timestamp::default(), Vec::new());
        let (took, longest) = (Duration::from_secs(10), Duration::from_secs(45));
        for _ in 0..6 {
            now = now.after(took);
            repeats.copied(now, 1, took, longest);
            let wait = repeats.wait(now, &1);
            waits.push(wait.as_secs());
            now = now.after(wait);
        }
        assert_eq!(waits, [10, 20, 30, 40, 45, 45]);
        assert_eq!((repeats.wait(now, &1), repeats.wait(now, &2)), (Duration::ZERO, Duration::ZERO));
        now = now.after(Duration::from_secs(55));
        repeats.copied(now, 1, took, longest);
        assert_eq!(repeats.wait(now, &1), took, "it had been up to date for a while");
    }
}
