//! Chooses the writes after which replicas compare their digests. A clock or an id that a write stores and does not return shows only
//! there. Each comparison pauses its repository's writes, so a node spends a bounded share of its time on them.

use quorate::rules::time::Timestamp;
use std::{collections::HashMap, time::Duration};

/// The number of calls of each method that are checked in any case, after each start.
pub(super) const FIRST_CALLS: u32 = 3;
/// Maximum number of methods that are checked.
pub(super) const METHODS_MAX: usize = 4_096;
/// The least time between two later samples of a method.
const INTERVAL: Duration = Duration::from_secs(5);
/// Samples take one part in so many of the time.
const SHARE: u32 = 200;
/// How much first calls may take ahead of that share.
const ADVANCE: Duration = Duration::from_secs(10);
/// A repository whose digest has exceeded the timeout of samples is left alone for so many times as long.
pub(crate) const SLOW_FACTOR: u32 = 2_000;

#[derive(Default)]
struct Method {
    samples: u32,
    sampled_at: Timestamp,
    is_running: bool,
}

#[derive(Default)]
pub(crate) struct Sampler {
    methods: HashMap<String, Method>,
    /// When the share will have paid for all samples so far.
    paid_at: Timestamp,
}

impl Sampler {
    fn is_due(&self, now: Timestamp, method: &str) -> bool {
        let has_advance = self.paid_at.since(now) < ADVANCE * SHARE;
        match self.methods.get(method) {
            None => has_advance && self.methods.len() < METHODS_MAX,
            Some(method) if method.is_running => false,
            Some(method) if method.samples < FIRST_CALLS => has_advance,
            Some(method) => now >= self.paid_at && now.since(method.sampled_at) >= INTERVAL,
        }
    }

    /// After a successful write. If it returns `true`, [`Sampler::end`] must follow.
    pub(crate) fn try_begin(&mut self, now: Timestamp, method: &str) -> bool {
        let is_due = self.is_due(now, method);
        if is_due {
            let method = self.methods.entry(method.to_owned()).or_default();
            *method = Method { samples: method.samples.saturating_add(1), sampled_at: now, is_running: true };
        }
        is_due
    }

    /// The time of a sample includes the imports that it has caused. One that has waited through an outage uses up half of the advance.
    pub(crate) fn end(&mut self, now: Timestamp, method: &str) {
        let Some(method) = self.methods.get_mut(method) else { return };
        method.is_running = false;
        self.paid_at = self.paid_at.max(now).after(now.since(method.sampled_at).min(ADVANCE / 2) * SHARE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten writes a second for an hour. Returns the numbers of those that were sampled.
    fn sampled(methods: u64, takes: Duration) -> Vec<u64> {
        let mut sampler = Sampler::default();
        let is_sampled = |write: &u64| {
            let now = Timestamp(Duration::from_millis(write * 100));
            let method = (write % methods).to_string();
            sampler.try_begin(now, &method).then(|| sampler.end(now.after(takes), &method)).is_some()
        };
        (0..36_000).filter(is_sampled).collect()
    }

    #[test]
    fn the_first_calls_are_sampled_and_then_one_every_few_seconds() {
        assert_eq!(sampled(1, Duration::from_millis(1))[..5], [0, 1, 2, 52, 102]);
    }

    #[test]
    fn samples_keep_to_their_share_of_the_time_however_many_methods_there_are() {
        // 18 seconds in an hour, and the advance.
        assert_eq!([1, 1_000].map(|methods| sampled(methods, Duration::from_secs(1)).len()), [18, 28]);
    }
}
