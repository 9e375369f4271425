//! The calls of one server: those that it has, and those that wait because of its [`Limit`].
//!
//! Urgent calls go first. Then the **flow** with the fewest running calls is next, and equal ones take turns. A flow is one method of one
//! repository. A method with hardly any calls passes the limit: it is not the cause, and may release a lock for which the others wait.

use super::{
    DrainRate, INTERVAL,
    limit::{Limit, METHODS},
    round::Sent,
};
use crate::rules::time::Timestamp;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

/// Maximum number of calls that wait, beside urgent ones.
const WAITING_MAX: usize = 65_536;
/// So many calls of each method may pass the limit.
const RESERVED: u32 = 4;
/// A call is accepted only if it would be in time in a queue that moves so many times slower. A longer queue adds no goodput, and at the
/// next slowdown all its calls would be sent with too little time.
const SLOWDOWN: usize = 3;

/// Whose call it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tenant {
    /// The call finishes work that has begun, and is never refused. Its callers must be bounded.
    Urgent,
    /// Any number that stands for one repository.
    Repository(u64),
}

/// A call that asks for its turn.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    /// Whose it is.
    pub tenant: Tenant,
    /// A hash of its method.
    pub method: usize,
    /// The time until its client gives up.
    pub timeout: Option<Duration>,
}

impl Arrival {
    fn flow(self) -> Flow {
        Flow { tenant: self.tenant, method: self.method % METHODS }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Flow {
    tenant: Tenant,
    method: usize,
}

/// Names a call from its arrival to its end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// How a call has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The server has done its work, and responded.
    Answered,
    /// It was cancelled, or has failed. It would have taken at least as long.
    Abandoned,
    /// The same for a write that replicas execute in order. Unlike a poll, it cannot have waited by design.
    AbandonedWrite,
    /// The server has refused it for its load.
    Refused,
}

#[derive(Debug)]
struct Waiting {
    arrival: Arrival,
    since: Timestamp,
}

#[derive(Debug, Default)]
struct Calls {
    running: u32,
    waiting: BTreeSet<Ticket>,
    /// The latest ticket at its last turn, or at its first arrival.
    served: Ticket,
}

impl Calls {
    fn count(&self) -> u32 {
        self.running.saturating_add(u32::try_from(self.waiting.len()).unwrap_or(u32::MAX))
    }
}

/// The place of a flow with waiting calls. The least is next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_ordinary: bool,
    running: u32,
    served: Ticket,
    flow: Flow,
}

/// After each change, and at least every [`Queue::TICK`] while calls wait, call [`Queue::admit_next`] until it returns `None`.
#[derive(Debug, Default)]
pub struct Queue {
    limit: Limit,
    is_of_node: bool,
    drain_rate: DrainRate,
    running: BTreeMap<Ticket, (Flow, Sent)>,
    /// The calls that pass the limit, and do not count for it.
    passing: BTreeSet<Ticket>,
    /// The calls that have run for too long to count as running.
    long: BTreeMap<Ticket, Sent>,
    waiting: BTreeMap<Ticket, Waiting>,
    /// The calls that had no need to wait, until [`Queue::admit_next`] has returned them.
    admitted: VecDeque<Ticket>,
    /// Has all calls, or none. It is only kept while calls wait, because that costs each call more than all the rest.
    flows: BTreeMap<Flow, Calls>,
    /// The number of running and waiting calls of each method.
    methods: BTreeMap<usize, u32>,
    ranks: BTreeSet<Rank>,
    latest: Ticket,
    swept_at: Timestamp,
}

impl Queue {
    /// The precision of its times.
    pub const TICK: Duration = INTERVAL;

    /// The queue of a whole node. The default is that of a service.
    #[must_use]
    pub fn of_node() -> Self {
        Self { is_of_node: true, ..Self::default() }
    }

    /// Whether any call waits. If not, none is refused.
    #[must_use]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether a call that arrives now cannot meet its deadline.
    #[must_use]
    pub fn refuses(&self, now: Timestamp, arrival: Arrival) -> bool {
        if arrival.tenant == Tenant::Urgent || !self.has_waiting() || self.may_pass(arrival) {
            return false;
        }
        let own = self.flows.get(&arrival.flow()).map_or(0, |calls| calls.waiting.len());
        // The margin is only for the flows that make the queue long, so a quiet repository is not refused for it.
        let turns = own.saturating_mul(SLOWDOWN).saturating_add(1);
        let ahead = turns.saturating_mul(self.ranks.len()).min(self.waiting.len().saturating_mul(SLOWDOWN));
        let is_too_long = self.drain_rate.is_too_long(now, ahead, arrival.timeout, self.limit.latency(arrival.method));
        (is_too_long && self.limit.is_saturated(now)) || self.waiting.len() >= WAITING_MAX
    }

    /// `None`: the queue [refuses](Queue::refuses) the call.
    pub fn arrive(&mut self, now: Timestamp, arrival: Arrival) -> Option<Ticket> {
        if self.refuses(now, arrival) {
            return None;
        }
        let ticket = self.next_ticket();
        if self.has_waiting() || self.counted() >= self.limit.calls() {
            self.index_flows();
            if !self.may_pass(arrival) {
                self.waiting.insert(ticket, Waiting { arrival, since: now });
                self.change(arrival.flow(), |calls| _ = calls.waiting.insert(ticket));
                return Some(ticket);
            }
            self.passing.insert(ticket);
        }
        self.start(now, ticket, arrival);
        self.admitted.push_back(ticket);
        Some(ticket)
    }

    /// The next call that may be sent now.
    pub fn admit_next(&mut self, now: Timestamp) -> Option<Ticket> {
        if let Some(ticket) = self.admitted.pop_front() {
            return Some(ticket);
        }
        self.sweep(now);
        self.limit.advance(now, u32::try_from(self.running.len()).unwrap_or(u32::MAX));
        let Some(ticket) = self.next_in_turn() else {
            self.drain_rate.observe(now, 0, self.waiting.len());
            return None;
        };

        let arrival = self.waiting.remove(&ticket)?.arrival;
        self.start(now, ticket, arrival);
        self.drain_rate.observe(now, (arrival.tenant != Tenant::Urgent).into(), self.waiting.len());
        Some(ticket)
    }

    /// Whether this call is to be refused after all, because it has waited for longer than predicted.
    #[must_use]
    pub fn is_overdue(&self, now: Timestamp, ticket: Ticket) -> bool {
        self.waiting.get(&ticket).is_some_and(|Waiting { arrival, since }| {
            arrival.tenant != Tenant::Urgent
                && self.limit.is_saturated(now)
                && now.since(*since) > DrainRate::wait_max(arrival.timeout, self.limit.latency(arrival.method))
        })
    }

    /// Forgets a call, whether it runs or waits.
    pub fn end(&mut self, now: Timestamp, ticket: Ticket, ending: Ending) {
        if let Some(sent) = self.release(ticket) {
            match ending {
                Ending::Refused => self.limit.record_refusal(now, sent.concurrency),
                Ending::Answered | Ending::Abandoned | Ending::AbandonedWrite => {
                    self.limit.record_end(now, sent, ending, true)
                }
            }
        } else if let Some(sent) = self.long.remove(&ticket) {
            self.limit.record_end(now, sent, ending, false);
        } else if let Some(Waiting { arrival, .. }) = self.waiting.remove(&ticket) {
            self.change(arrival.flow(), |calls| _ = calls.waiting.remove(&ticket));
        }
    }

    /// How long a call may queue in the server, beyond twice its usual latency.
    fn queueing_max(&self, now: Timestamp) -> Duration {
        if !self.limit.is_congested(now) {
            INTERVAL
        } else if self.is_of_node {
            // A saturated CPU adds over 100 ms at any concurrency, and needs many calls to batch its work.
            Duration::from_millis(250)
        } else {
            // A service's own queue delays all repositories, and each write passes two of them.
            Duration::from_millis(50)
        }
    }

    fn counted(&self) -> u32 {
        u32::try_from(self.running.len().saturating_sub(self.passing.len())).unwrap_or(u32::MAX)
    }

    fn may_pass(&self, arrival: Arrival) -> bool {
        !self.limit.is_at_ceiling() && self.methods.get(&arrival.flow().method).is_none_or(|calls| *calls < RESERVED)
    }

    fn next_in_turn(&self) -> Option<Ticket> {
        let rank = self.ranks.first().filter(|_| self.counted() < self.limit.calls())?;
        self.flows.get(&rank.flow)?.waiting.first().copied()
    }

    fn next_ticket(&mut self) -> Ticket {
        self.latest = Ticket(self.latest.0.saturating_add(1));
        self.latest
    }

    fn index_flows(&mut self) {
        if self.flows.is_empty() {
            for flow in self.running.values().map(|(flow, _)| *flow).collect::<Vec<_>>() {
                self.change(flow, |calls| calls.running = calls.running.saturating_add(1));
            }
        }
    }

    fn start(&mut self, now: Timestamp, ticket: Ticket, arrival: Arrival) {
        let flow = arrival.flow();
        let timeout = arrival.timeout.unwrap_or(Duration::MAX);
        let queueing_max = self.queueing_max(now);
        let has_passed = self.passing.contains(&ticket);
        let concurrency = u32::try_from(self.running.len()).unwrap_or(u32::MAX).saturating_add(1);
        let Flow { tenant, method } = flow;
        let sent = Sent { at: now, tenant, method, concurrency, timeout, queueing_max, has_passed };
        self.running.insert(ticket, (flow, sent));
        if !self.flows.is_empty() {
            let served = self.next_ticket();
            self.change(flow, |calls| {
                calls.waiting.remove(&ticket);
                calls.running = calls.running.saturating_add(1);
                calls.served = served;
            });
        }
    }

    fn release(&mut self, ticket: Ticket) -> Option<Sent> {
        self.passing.remove(&ticket);
        let (flow, sent) = self.running.remove(&ticket)?;
        if !self.flows.is_empty() {
            self.change(flow, |calls| calls.running = calls.running.saturating_sub(1));
        }
        Some(sent)
    }

    /// Stops counting the calls that have run for long.
    fn sweep(&mut self, now: Timestamp) {
        if now.since(self.swept_at) < Self::TICK {
            return;
        }
        self.swept_at = now;
        if !self.has_waiting() {
            self.flows.clear();
            self.methods.clear();
        }
        let long = self.running.iter().filter(|(_, (_, sent))| now.since(sent.at) >= self.limit.counted_for(now));
        for ticket in long.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            if let Some(sent) = self.release(ticket) {
                self.long.insert(ticket, sent);
            }
        }
    }

    /// Changes the calls of a flow, and with them its rank.
    fn change(&mut self, flow: Flow, change: impl FnOnce(&mut Calls)) {
        let is_ordinary = flow.tenant != Tenant::Urgent;
        let rank = |calls: &Calls| Rank { is_ordinary, running: calls.running, served: calls.served, flow };
        let calls = self.flows.entry(flow).or_insert_with(|| Calls { served: self.latest, ..Calls::default() });
        let of_method = self.methods.entry(flow.method).or_default();
        let of_other_flows = of_method.saturating_sub(calls.count());
        self.ranks.remove(&rank(calls));

        change(calls);
        *of_method = of_other_flows.saturating_add(calls.count());
        if !calls.waiting.is_empty() {
            self.ranks.insert(rank(calls));
        } else if calls.running == 0 {
            self.flows.remove(&flow);
        }
    }
}
