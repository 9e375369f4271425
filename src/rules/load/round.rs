//! The evidence for a limit: how long calls take, against what is usual for their method.

use super::{COUNTED_MAX, INTERVAL, Tenant, mean};
use crate::rules::time::Timestamp;
use std::time::Duration;

/// Latency never lowers the limit below this. Calls at such a concurrency show what is usual, so their own queue must be short.
pub(super) const FLOOR: u32 = 4;
/// A shorter delay shows no queue, however near the deadline is.
const JITTER: Duration = Duration::from_millis(25);
/// A round waits for so many calls.
const CALLS: u32 = 8;
/// After this time two late calls complete a round, because few end in a sudden overload.
const AGE_MAX: Duration = Duration::from_millis(500);

/// A call that the server has.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sent {
    pub(super) at: Timestamp,
    pub(super) tenant: Tenant,
    /// A hash of its method.
    pub(super) method: usize,
    /// The number of calls that the server had then, with this one.
    pub(super) concurrency: u32,
    /// The time that its client has allowed, including the wait for its turn.
    pub(super) timeout: Duration,
    /// It is late if it takes twice as long as usual, plus this.
    pub(super) queueing_max: Duration,
    /// Whether it has passed the limit. Then it says nothing about the calls that the limit holds back.
    pub(super) has_passed: bool,
}

impl Sent {
    /// Whether the server has had the call for nearly all of its timeout.
    pub(super) fn has_used_its_time(self, now: Timestamp) -> bool {
        now.since(self.at) >= mean(self.timeout, 4).saturating_mul(3)
    }
}

/// The latency of a method without a queue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usual {
    latency: Duration,
    calls: u32,
    /// That of its last response, at any load.
    pub(super) last: Duration,
}

impl Usual {
    /// The first calls count at any load.
    pub(super) fn record(&mut self, latency: Duration, is_unqueued: bool) {
        self.last = latency;
        if is_unqueued || self.calls < CALLS {
            self.calls = self.calls.saturating_add(1).min(2 * CALLS);
            let earlier = self.latency.saturating_sub(mean(self.latency, self.calls));
            self.latency = earlier.saturating_add(mean(latency, self.calls));
        }
    }

    /// A call may queue for at most a quarter of the time that it has to spare, before it expires or stops counting.
    pub(super) fn is_late(self, latency: Duration, sent: Sent) -> bool {
        let spare = sent.timeout.min(COUNTED_MAX).saturating_sub(self.latency);
        let queueing_max = self.latency.saturating_add(sent.queueing_max).min(mean(spare, 4));
        let jitter = mean(self.latency, 4).max(JITTER);
        self.calls > 0 && latency > self.latency.saturating_add(queueing_max.max(jitter))
    }
}

/// The mean concurrency of a round, and the mean latency of its late calls.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub(super) concurrency: u32,
    pub(super) latency: Duration,
}

impl Load {
    /// Whether far fewer calls take nearly as long. The floor may be close to the peak, where a queue shows less.
    pub(super) fn is_no_faster_than(self, peak: Load) -> bool {
        let takes = |percent| self.latency >= mean(peak.latency, 100).saturating_mul(percent);
        (self.concurrency <= peak.concurrency / 3 && takes(75)) || (self.concurrency <= FLOOR && takes(90))
    }
}

/// Sums over the calls that have ended since `began`.
#[derive(Debug, Default)]
pub(super) struct Round {
    began: Timestamp,
    calls: u32,
    /// The calls that would have been in time at twice their latency.
    early: u32,
    late: u32,
    /// The calls that have expired in a queue.
    lost: u32,
    latency: Duration,
    latency_of_late: Duration,
    usual: Duration,
    concurrency: u32,
    concurrency_max: u32,
}

impl Round {
    pub(super) fn add(&mut self, now: Timestamp, sent: Sent, usual: Usual, is_lost: bool) {
        let latency = now.since(sent.at);
        if self.calls == 0 {
            self.began = now;
        }
        if !usual.is_late(latency.saturating_mul(2), sent) {
            self.early = self.early.saturating_add(1);
        } else if usual.is_late(latency, sent) {
            self.late = self.late.saturating_add(1);
            self.latency_of_late = self.latency_of_late.saturating_add(latency);
        }

        self.calls = self.calls.saturating_add(1);
        self.lost = self.lost.saturating_add(is_lost.into());
        self.latency = self.latency.saturating_add(latency);
        self.usual = self.usual.saturating_add(usual.latency);
        self.concurrency = self.concurrency.saturating_add(sent.concurrency);
        self.concurrency_max = self.concurrency_max.max(sent.concurrency);
    }

    pub(super) fn is_complete(&self, now: Timestamp) -> bool {
        let age = now.since(self.began);
        (self.calls >= CALLS && age >= INTERVAL) || (self.late >= 2 && self.is_mostly_late() && age >= AGE_MAX)
    }

    pub(super) fn load(&self) -> Load {
        let concurrency = self.concurrency.checked_div(self.calls).unwrap_or_default();
        Load { concurrency, latency: mean(self.latency_of_late, self.late) }
    }

    pub(super) fn mean_latency(&self) -> Duration {
        mean(self.latency, self.calls)
    }

    pub(super) fn is_mostly_late(&self) -> bool {
        self.late.saturating_mul(4) >= self.calls.saturating_mul(3)
    }

    pub(super) fn is_half_late(&self) -> bool {
        self.late.saturating_mul(2) >= self.calls
    }

    pub(super) fn is_half_lost(&self) -> bool {
        self.lost.saturating_mul(2) >= self.calls
    }

    pub(super) fn is_faster_than_usual(&self) -> bool {
        self.latency.saturating_mul(2) < self.usual
    }

    /// The limit after a round that was in time. It says nothing about a limit that was raised after its calls were sent.
    pub(super) fn raised(&self, limit: u32) -> u32 {
        let tried = self.concurrency_max.min(limit);
        let step = match self.late {
            0 if self.early == self.calls => tried / 2,
            0 => tried / 4,
            _ => tried / 8,
        };
        tried.saturating_add(step.max(1)).max(limit)
    }
}
