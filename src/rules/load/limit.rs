//! The adaptive limit of concurrent calls to one server, after TCP Vegas: calls that take much longer than usual have queued somewhere.
//!
//! Calls are judged in **rounds**. If most calls of a round are late, the server is **congested**, and the limit falls. Without that
//! evidence the limit follows the demand, so that calls which wait by design, such as long polls, keep no other call out.

use super::{
    COUNTED_MAX, Ending, Tenant, mean,
    round::{FLOOR, Load, Round, Sent, Usual},
};
use crate::rules::time::Timestamp;
use std::time::Duration;

/// The least limit without congestion.
const CALM: u32 = 128;
/// Congestion ends after this time without a late round, and without one that has used up the limit. Slow calls lengthen it.
const CALM_AFTER: Duration = Duration::from_secs(5);
/// While calls wait and too few end to judge them, the limit doubles at this interval.
const BLIND_STEP: Duration = Duration::from_millis(250);
/// A late call has waited by design if one that was sent so much later has overtaken it.
const POLL_MIN: Duration = Duration::from_millis(250);
/// A backlog is taken to last for six times the latency of its calls, within [`CALM_AFTER`] and this time.
const BACKLOG_MAX: Duration = Duration::from_secs(30);
/// A ceiling is first raised after this time. The server may refuse a call then, and that can cost a snapshot.
const CEILING_STEP: Duration = Duration::from_secs(3);
/// Methods share so many estimates of their usual latency, because clients choose their names.
pub(super) const METHODS: usize = 127;

/// The concurrency beyond which the server refuses calls.
#[derive(Debug, Clone, Copy)]
struct Ceiling {
    calls: u32,
    until: Timestamp,
    /// What it is raised by next. That doubles until the server refuses again.
    step: u32,
}

#[derive(Debug)]
pub(super) struct Limit {
    calls: u32,
    changed_at: Timestamp,
    ceiling: Option<Ceiling>,
    usual: [Usual; METHODS],
    round: Round,
    /// The highest mean latency of the last few rounds. A call that is sent with too little time wastes its work.
    latency: Duration,
    /// The end of the last round that has shown congestion. Calls that began earlier say nothing about the present limit.
    late_at: Option<Timestamp>,
    /// The end of the last round that has used up the limit during congestion.
    full_at: Option<Timestamp>,
    /// When the newest call was sent that has got its response in time. Older calls that still run are in no common queue.
    overtaken_before: Timestamp,
    /// Whose write has last expired.
    last_expired: Option<Tenant>,
    /// Until then the server may still work on calls that were given up. It is set once in a series of late rounds.
    backlog_until: Option<Timestamp>,
    /// Whether the last round has lowered the limit.
    is_falling: bool,
    /// The late round with the most calls since the last round that was mostly in time.
    peak: Option<Load>,
}

impl Default for Limit {
    fn default() -> Self {
        Self {
            calls: CALM,
            changed_at: Timestamp::default(),
            ceiling: None,
            usual: [Usual::default(); METHODS],
            round: Round::default(),
            latency: Duration::ZERO,
            late_at: None,
            full_at: None,
            overtaken_before: Timestamp::default(),
            last_expired: None,
            backlog_until: None,
            is_falling: false,
            peak: None,
        }
    }
}

impl Limit {
    pub(super) fn calls(&self) -> u32 {
        self.ceiling.map_or(self.calls, |ceiling| ceiling.calls.min(self.calls))
    }

    /// Whether the limit rests on evidence that the server can take no more.
    pub(super) fn is_saturated(&self, now: Timestamp) -> bool {
        self.is_congested(now) || self.is_at_ceiling()
    }

    /// Whether the server would refuse a call beyond the limit.
    pub(super) fn is_at_ceiling(&self) -> bool {
        self.calls() < self.calls
    }

    /// The time that a call of this method is expected to take, once it is sent.
    pub(super) fn latency(&self, method: usize) -> Duration {
        let own = self.usual.get(method % METHODS).map_or(Duration::ZERO, |usual| usual.last);
        self.latency.min(own.saturating_mul(2))
    }

    /// How long a running call counts. One that takes much longer than the others waits by design, as a lock or a long poll does, and
    /// perhaps for a call in the queue.
    pub(super) fn counted_for(&self, now: Timestamp) -> Duration {
        if self.is_congested(now) { self.latency.saturating_mul(6).clamp(BLIND_STEP, COUNTED_MAX) } else { COUNTED_MAX }
    }

    pub(super) fn is_congested(&self, now: Timestamp) -> bool {
        self.late_at.max(self.full_at).is_some_and(|at| now.since(at) < self.drain_time())
    }

    fn drain_time(&self) -> Duration {
        self.latency.saturating_mul(6).clamp(CALM_AFTER, BACKLOG_MAX)
    }

    fn has_backlog(&self, now: Timestamp) -> bool {
        self.backlog_until.is_some_and(|end| now < end)
    }

    /// The server has refused a call for its load, at this concurrency.
    pub(super) fn record_refusal(&mut self, now: Timestamp, concurrency: u32) {
        // One refusal may have another cause, so it halves the limit at most. A second one confirms it.
        let is_repeated = self.ceiling.is_some_and(|ceiling| ceiling.step == 1);
        let least = self.calls().div_ceil(if is_repeated { 4 } else { 2 });
        let calls = concurrency.saturating_sub(1).clamp(least, self.calls());
        self.ceiling = Some(Ceiling { calls, until: now.after(CEILING_STEP), step: 1 });
    }

    /// Returns whether a call that has expired shows a collapse: it is no poll, and not only its repository is stuck.
    fn record_expiry(&mut self, tenant: Tenant, ending: Ending) -> bool {
        ending == Ending::AbandonedWrite && self.last_expired.replace(tenant).is_some_and(|last| last != tenant)
    }

    /// A call has got its response, or was given up. One that has not counted any more may be a poll, and matters only in a collapse.
    pub(super) fn record_end(&mut self, now: Timestamp, sent: Sent, ending: Ending, was_counted: bool) {
        let is_answered = ending == Ending::Answered;
        let may_have_queued = sent.at >= self.overtaken_before;
        let has_expired = may_have_queued && !is_answered && sent.has_used_its_time(now);
        let is_collapse = has_expired && self.record_expiry(sent.tenant, ending);
        if is_collapse {
            // Writes that expire take equally long under any limit, so they cannot show that there is no queue.
            self.peak = None;
        }
        let is_lost = is_collapse || (has_expired && was_counted);
        let is_in_backlog = may_have_queued && self.has_backlog(now);
        if !(was_counted || is_lost || is_in_backlog) {
            return;
        }

        let latency = now.since(sent.at);
        // In a congested server, cheap calls may overtake those that cause the congestion.
        let has_waited_alone = self.overtaken_before.since(sent.at) > POLL_MIN && !self.is_congested(now);
        let is_unqueued = sent.concurrency <= FLOOR && !self.has_backlog(now);
        let Some(usual) = self.usual.get_mut(sent.method % METHODS) else { return };
        if is_answered {
            usual.record(latency, is_unqueued);
        }

        let is_late = usual.is_late(latency, sent);
        if is_answered && !is_late {
            self.overtaken_before = self.overtaken_before.max(sent.at);
        }
        let is_poll = is_answered && is_late && has_waited_alone;
        if Some(sent.at) >= self.late_at && !sent.has_passed && !is_poll && (is_answered || is_late) {
            self.round.add(now, sent, *usual, is_lost);
        }
    }

    /// Adapts the limit if that is due. `running` is the number of calls that the server has.
    pub(super) fn advance(&mut self, now: Timestamp, running: u32) {
        if let Some(ceiling) = self.ceiling.filter(|ceiling| now >= ceiling.until) {
            let calls = ceiling.calls.saturating_add(ceiling.step);
            let step = ceiling.step.saturating_mul(2);
            let until = now.after(BLIND_STEP);
            self.ceiling = (calls < self.calls.max(CALM)).then_some(Ceiling { calls, until, step });
        }

        if self.round.is_complete(now) {
            self.judge_round(now, running);
        } else if now.since(self.changed_at) >= BLIND_STEP && !self.is_congested(now) {
            self.calls = running.saturating_mul(2).max(CALM);
            self.changed_at = now;
        }
    }

    fn judge_round(&mut self, now: Timestamp, running: u32) {
        let round = std::mem::take(&mut self.round);
        let load = round.load();
        let was_congested = self.is_congested(now);
        let was_falling = std::mem::take(&mut self.is_falling) && was_congested;
        let is_still_late = was_congested && round.is_half_late();
        self.latency = round.mean_latency().max(mean(self.latency, 8).saturating_mul(7));
        self.changed_at = now;
        self.backlog_until = self.backlog_until.filter(|_| is_still_late);

        let peak = self.peak.take().filter(|peak| is_still_late && peak.concurrency > load.concurrency);
        let allowed = Load { concurrency: self.calls(), ..load };
        if let Some(peak) = peak.filter(|peak| !self.has_backlog(now) && allowed.is_no_faster_than(*peak)) {
            // There is no queue: the calls themselves have become slower.
            *self = Self { calls: peak.concurrency, changed_at: now, ceiling: self.ceiling, ..Self::default() };
            return;
        }
        self.peak = round.is_half_late().then(|| peak.unwrap_or(load));

        if round.is_mostly_late() && running.max(load.concurrency) > FLOOR {
            return self.lower(now, &round, running, was_falling);
        }
        if round.is_faster_than_usual() {
            self.usual = [Usual::default(); METHODS];
        }
        if !was_congested {
            self.calls = load.concurrency.saturating_mul(2).max(CALM);
            self.late_at = None;
            self.full_at = None;
        } else if is_still_late {
            self.late_at = Some(now);
        } else if load.concurrency.saturating_mul(2) >= self.calls {
            self.full_at = Some(now);
            self.calls = round.raised(self.calls);
        }
    }

    fn lower(&mut self, now: Timestamp, round: &Round, running: u32, was_falling: bool) {
        let tried = self.calls.min(round.load().concurrency);
        let calls = if round.is_half_lost() {
            self.backlog_until.get_or_insert(now.after(self.drain_time()));
            tried / 4
        } else if was_falling {
            tried.saturating_mul(5) / 8
        } else {
            // It may have been a single stall. The calls that end first after one were sent before the others piled up.
            tried.max(self.calls.min(running) / 2).saturating_mul(7) / 8
        };
        self.calls = calls.max(FLOOR);
        self.is_falling = true;
        self.late_at = Some(now);
    }
}
