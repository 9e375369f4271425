//! Calls, errors and latency of the last 15 minutes, for the page. The memory is fixed.

use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;
use tonic::Code;

/// The time that one sample covers.
pub const INTERVAL: Duration = Duration::from_secs(5);
/// The number of finished intervals that are kept.
const INTERVALS: u64 = 180;
/// Each bucket of latencies ends this much later than the one before, and the first at a microsecond.
const BUCKET_GROWTH: f64 = 1.1;
/// Enough for two hours.
const BUCKETS: usize = 240;

/// The calls that have ended in one interval.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// The time since the interval's end.
    pub age: Duration,
    /// Their number.
    pub calls: u64,
    /// Those with a status that blames the server.
    pub errors: u64,
    /// Up to a tenth too high. `None`: there was no call.
    pub p99: Option<Duration>,
}

struct Interval {
    number: u64,
    errors: u64,
    latencies: [u32; BUCKETS],
}

impl Interval {
    fn sample(&self, age: Duration) -> Sample {
        let calls: u64 = self.latencies.iter().copied().map(u64::from).sum();
        let mut slower = 0;
        let bucket = self.latencies.iter().rposition(|count| {
            slower += u64::from(*count);
            slower > calls / 100
        });
        let p99 = bucket.map(|bucket| Duration::from_secs_f64(BUCKET_GROWTH.powf(bucket as f64) / 1e6));
        Sample { age, calls, errors: self.errors, p99 }
    }
}

/// The recent calls of one router.
pub struct RecentTraffic {
    began: Instant,
    /// Those with calls, the oldest first.
    intervals: Mutex<VecDeque<Interval>>,
}

impl Default for RecentTraffic {
    fn default() -> Self {
        Self { began: Instant::now(), intervals: Mutex::default() }
    }
}

impl RecentTraffic {
    fn intervals(&self) -> MutexGuard<'_, VecDeque<Interval>> {
        self.intervals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn record(&self, arrived: Instant, code: Code) {
        let now = Instant::now();
        let number = (now - self.began).as_secs() / INTERVAL.as_secs();
        let bucket = ((now - arrived).as_secs_f64() * 1e6).log(BUCKET_GROWTH).ceil() as usize;

        let mut intervals = self.intervals();
        if intervals.back().is_none_or(|last| last.number < number) {
            while intervals.pop_front_if(|first| first.number + INTERVALS < number).is_some() {}
            intervals.push_back(Interval { number, errors: 0, latencies: [0; BUCKETS] });
        }
        if let Some(current) = intervals.back_mut() {
            current.errors += u64::from(is_server_error(code));
            current.latencies[bucket.min(BUCKETS - 1)] += 1;
        }
    }

    /// Each finished interval of the last 15 minutes since the router's start, the oldest first.
    pub fn samples(&self) -> Vec<Sample> {
        let elapsed = self.began.elapsed();
        let current = elapsed.as_secs() / INTERVAL.as_secs();
        let sample = |number: u64| {
            let age = elapsed - Duration::from_secs((number + 1) * INTERVAL.as_secs());
            let intervals = self.intervals();
            match intervals.binary_search_by_key(&number, |interval| interval.number) {
                Ok(index) => intervals[index].sample(age),
                Err(_) => Sample { age, calls: 0, errors: 0, p99: None },
            }
        };
        (current.saturating_sub(INTERVALS)..current).map(sample).collect()
    }
}

/// `NOT_FOUND` and its like are ordinary responses of a healthy service.
fn is_server_error(code: Code) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, ResourceExhausted, Unavailable, Unimplemented, Unknown};
    matches!(code, Unknown | DeadlineExceeded | ResourceExhausted | Unimplemented | Internal | Unavailable | DataLoss)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_the_p99_and_counts_only_errors_of_the_server() {
        let mut traffic = RecentTraffic::default();
        for (calls, seconds, code) in [(196, 0, Code::Ok), (2, 10, Code::NotFound), (2, 40, Code::Unavailable)] {
            for _ in 0..calls {
                traffic.record(Instant::now() - Duration::from_secs(seconds), code);
            }
        }
        traffic.began -= 2 * INTERVAL;
        let samples = traffic.samples();
        assert_eq!((samples[0].calls, samples[0].errors), (200, 2));
        assert!((10..=12).contains(&samples[0].p99.unwrap().as_secs()), "{samples:?}");
        assert_eq!((samples[1].calls, samples[1].p99), (0, None));
    }

    #[test]
    fn calls_are_forgotten_after_fifteen_minutes() {
        let mut traffic = RecentTraffic::default();
        for _ in 0..1_000 {
            traffic.record(Instant::now(), Code::Ok);
            traffic.began -= INTERVAL;
        }
        assert_eq!(traffic.samples().iter().map(|sample| sample.calls).sum::<u64>(), INTERVALS);
        assert!(traffic.intervals().len() <= INTERVALS as usize + 1);
        traffic.began -= Duration::from_secs(900);
        assert!(traffic.samples().iter().all(|sample| sample.calls == 0));
    }
}
