//! Decides when a supervisor is recused: when it cannot trust its own view (docs/concepts/health.md).
//!
//! It is recused after its event loop stalled or its clock jumped, and while it seems to have lost the network: more
//! than half of the nodes timed out together. Refused connections are answers, not timeouts.
//!
//! Nodes time out one after the other, so the first `down` votes would be written before the loss of the network is
//! noticed. Therefore the `down` vote for a node that timed out is delayed until enough other nodes have answered
//! since. They are probed at once, so the delay is one round trip, and two timeouts at most.
//!
//! A recused supervisor writes no votes, and its row in the database says why. Once it may return it withdraws all of
//! its votes, probes every node, votes again, and only then takes part.

use super::{Effect, NodeView, VoterStateMachine};
use crate::rules::{
    health::{
        consensus::{HealthFacts, SupervisorRow},
        evidence::{Evidence, Opinion},
    },
    ids::{NodeId, Voter},
    time::Timestamp,
};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Fewer nodes than this never mean a loss of the network.
const NODES_MIN: usize = 3;
/// Nor do the nodes of a single host, which may have failed.
const HOSTS_MIN: usize = 2;
/// How far the wall clock may move against the monotonic clock between two readings.
pub const JUMP_TOLERANCE: Duration = Duration::from_millis(500);

/// Why a supervisor is recused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RecusalReason {
    /// Its event loop stalled.
    Stalled,
    /// Its wall clock jumped.
    ClockJumped,
    /// It lost the network: most nodes timed out together.
    Blind,
}

impl RecusalReason {
    /// All reasons.
    pub const ALL: [RecusalReason; 3] = [RecusalReason::Stalled, RecusalReason::ClockJumped, RecusalReason::Blind];

    /// The name as stored, used as a metric label and in log fields.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            RecusalReason::Stalled => "stalled",
            RecusalReason::ClockJumped => "clock_jumped",
            RecusalReason::Blind => "blind",
        }
    }
}

/// Limits by which a supervisor recuses itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Longest accepted stall of the event loop. Default 250 ms.
    pub stall: Duration,
    /// Time within which every node is probed, and voted down if it does not answer. Nodes that time out within one
    /// round count as failing together. Default 1,725 ms.
    pub round: Duration,
    /// Timeout of one probe. Default 300 ms.
    pub timeout: Duration,
}

impl Limits {
    /// Returns the limits for these probe settings.
    #[must_use]
    pub fn of(stall: Duration, interval: Duration, timeout: Duration, fall: u32) -> Self {
        let tenth = interval.checked_div(10).unwrap_or_default();
        let round = interval.saturating_add(tenth).saturating_add(timeout.saturating_mul(fall));
        Self { stall, round, timeout }
    }

    /// Returns the interval at which the local clocks are read: half of `stall`.
    #[must_use]
    pub fn pace(&self) -> Duration {
        self.stall.checked_div(2).unwrap_or(self.stall)
    }
}

impl Default for Limits {
    fn default() -> Self {
        let ms = Duration::from_millis;
        Self::of(ms(250), ms(750), ms(300), 3)
    }
}

/// The latest probe results of one node.
#[derive(Debug, Clone, Default)]
struct Contact {
    host: Option<String>,
    answered: Option<Timestamp>,
    /// When the node started to time out.
    silent_since: Option<Timestamp>,
    /// Since when the `down` vote is delayed.
    delayed_since: Option<Timestamp>,
    /// When a probe was last requested because of a delayed vote.
    probed: Option<Timestamp>,
}

impl Contact {
    /// Whether the node has neither timed out nor answered since `then`.
    fn is_unknown_since(&self, then: Timestamp) -> bool {
        self.silent_since.is_none() && self.answered.is_none_or(|at| at < then)
    }
}

/// Decides whether one supervisor is recused.
#[derive(Debug, Clone, Default)]
pub struct Recusal {
    limits: Limits,
    nodes: BTreeMap<NodeId, Contact>,
    /// Number of nodes that time out. Answers most queries without a loop over all nodes.
    silent: usize,
    clocks: Option<(Timestamp, i64)>,
    /// A stall or clock jump, and until when it counts.
    local_fault: Option<(RecusalReason, Timestamp)>,
}

impl Recusal {
    /// Creates the state without any probe results.
    #[must_use]
    pub fn new(limits: Limits, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let nodes = nodes.into_iter().map(|node| (node, Contact::default())).collect();
        Self { limits, nodes, silent: 0, clocks: None, local_fault: None }
    }

    /// Returns the limits.
    #[must_use]
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Changes the limits.
    pub fn limit(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Replaces the set of monitored nodes.
    pub fn set_nodes(&mut self, wanted: &BTreeSet<NodeId>) {
        self.nodes.retain(|node, _| wanted.contains(node));
        for node in wanted {
            self.nodes.entry(node.clone()).or_default();
        }
        self.silent = self.nodes.values().filter(|contact| contact.silent_since.is_some()).count();
    }

    /// Records a probe result. `host` is the node's machine; a node without one counts as a machine of its own.
    pub fn record_probe(&mut self, now: Timestamp, node: &NodeId, host: Option<&str>, evidence: Evidence) {
        let Some(contact) = self.nodes.get_mut(node) else { return };
        if host.is_some() && contact.host.as_deref() != host {
            contact.host = host.map(str::to_owned);
        }
        match evidence {
            Evidence::Soft(_) if contact.silent_since.is_none() => {
                contact.silent_since = Some(now);
                self.silent = self.silent.saturating_add(1);
            }
            Evidence::Soft(_) | Evidence::Ours(_) => {}
            // Any answer shows that the network works.
            Evidence::Serving
            | Evidence::Hard(_)
            | Evidence::Misconfigured(_)
            | Evidence::Graceful
            | Evidence::ErrorRate(_) => {
                self.silent = self.silent.saturating_sub(usize::from(contact.silent_since.is_some()));
                (contact.answered, contact.silent_since, contact.delayed_since) = (Some(now), None, None);
            }
        }
    }

    /// Compares the local clocks with the previous reading; due every [`Limits::pace`]. `wall` is the wall clock minus
    /// the monotonic clock in microseconds, with an arbitrary offset.
    pub fn check_clocks(&mut self, now: Timestamp, wall: i64) {
        let Some((last, before)) = self.clocks.replace((now, wall)) else { return };
        let stalled = now.since(last) > self.limits.pace().saturating_add(self.limits.stall);
        let jumped = Duration::from_micros(wall.saturating_sub(before).unsigned_abs()) > JUMP_TOLERANCE;
        let reason = match (jumped, stalled) {
            (true, _) => RecusalReason::ClockJumped,
            (false, true) => RecusalReason::Stalled,
            (false, false) => return,
        };
        self.local_fault = Some((reason, now.after(self.limits.round)));
    }

    /// Returns why the supervisor must be recused; `None` if there is no reason.
    #[must_use]
    pub fn reason(&self, now: Timestamp) -> Option<RecusalReason> {
        self.local_fault(now).or_else(|| self.is_blind(now).then_some(RecusalReason::Blind))
    }

    /// Whether a recused supervisor may return: any stall or clock jump was a round ago, and at least half of the nodes
    /// answered within the last round.
    #[must_use]
    pub fn is_over(&self, now: Timestamp) -> bool {
        // Called after each probe, so the loop over up to 10,000 nodes comes last.
        if self.is_majority(self.silent) || self.local_fault(now).is_some() {
            return false;
        }
        let answered = self.nodes.values().filter(|contact| self.answered_lately(now, contact)).count();
        answered.saturating_mul(2) >= self.nodes.len()
    }

    fn is_majority(&self, count: usize) -> bool {
        count.saturating_mul(2) > self.nodes.len()
    }

    fn answered_lately(&self, now: Timestamp, contact: &Contact) -> bool {
        contact.silent_since.is_none() && contact.answered.is_some_and(|at| now.since(at) <= self.limits.round)
    }

    fn local_fault(&self, now: Timestamp) -> Option<RecusalReason> {
        self.local_fault.filter(|(_, until)| now < *until).map(|(reason, _)| reason)
    }

    fn is_blind(&self, now: Timestamp) -> bool {
        let lately =
            |contact: &Contact| contact.silent_since.is_some_and(|since| now.since(since) <= self.limits.round);
        self.is_majority(self.silent) && self.is_network_loss(self.nodes.iter().filter(|(_, contact)| lately(contact)))
    }

    /// Whether these nodes, if they all timed out, would mean a loss of the network.
    fn is_network_loss<'a>(&self, silent: impl Iterator<Item = (&'a NodeId, &'a Contact)>) -> bool {
        let (mut count, mut hosts) = (0_usize, BTreeSet::new());
        for (node, contact) in silent {
            count = count.saturating_add(1);
            if hosts.len() < HOSTS_MIN {
                hosts.insert(contact.host.as_deref().ok_or(node));
            }
        }
        count >= NODES_MIN && self.is_majority(count) && hosts.len() >= HOSTS_MIN
    }

    /// Whether the `down` vote for this node must be delayed. Returns the nodes to probe when the delay starts.
    pub fn delay_vote(&mut self, now: Timestamp, node: &NodeId) -> VoteDelay {
        let Some(silent) = self.nodes.get(node).and_then(|contact| contact.silent_since) else { return VoteDelay::No };
        // A node that timed out more than a round earlier is known to be down.
        let may_be_silent = |contact: &Contact| match contact.silent_since {
            Some(since) => silent.since(since) <= self.limits.round,
            None => contact.is_unknown_since(silent),
        };
        if !self.is_network_loss(self.nodes.iter().filter(|(_, contact)| may_be_silent(contact))) {
            return VoteDelay::No;
        }
        let Some(contact) = self.nodes.get_mut(node) else { return VoteDelay::No };
        match contact.delayed_since {
            None => {
                contact.delayed_since = Some(now);
                VoteDelay::Began(self.nodes_to_probe(now, silent))
            }
            Some(since) if now.since(since) < self.limits.timeout.saturating_mul(2) => VoteDelay::Goes,
            Some(_) => VoteDelay::No,
        }
    }

    /// Returns the nodes without an answer since then, except those that were requested within the last timeout.
    /// Otherwise 1,000 failing nodes would each cause a probe of all others.
    fn nodes_to_probe(&mut self, now: Timestamp, since: Timestamp) -> Vec<NodeId> {
        let mut ask = Vec::new();
        for (node, contact) in &mut self.nodes {
            if contact.is_unknown_since(since) && contact.probed.is_none_or(|at| now.since(at) >= self.limits.timeout) {
                contact.probed = Some(now);
                ask.push(node.clone());
            }
        }
        ask
    }
}

/// Whether a `down` vote must be delayed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VoteDelay {
    /// No delay, or no longer.
    No,
    /// The delay starts now. Probe these nodes at once.
    Began(Vec<NodeId>),
    /// The delay continues.
    Goes,
}

/// Work budget added per input. Re-checking delayed votes costs (delayed votes × nodes) steps and runs once the budget
/// covers that: on every input with 40 nodes of which half are delayed, rarely with 10,000.
pub(super) const RECHECK_BUDGET: usize = 1 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum RecusalState {
    /// Its votes count.
    #[default]
    Participating,
    /// It writes no votes.
    Recused(RecusalReason),
    /// The reason is gone since then. It votes again before it takes part.
    Returning(RecusalReason, Timestamp),
}

/// What the database is known to contain about the recusal.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecusalRow {
    stored: Option<RecusalReason>,
    /// Whether the row may differ from `stored`: a reply was lost, or the row was read and differs.
    uncertain: bool,
    write_in_flight: bool,
    /// The last write failed. The next tick retries.
    pub(super) failed: bool,
}

impl RecusalRow {
    /// Whether the row is known to say that the supervisor takes part.
    pub(super) fn is_participating(&self) -> bool {
        self.stored.is_none() && !self.uncertain
    }
}

impl VoterStateMachine {
    pub(super) fn is_recused(&self) -> bool {
        matches!(self.recusal_state, RecusalState::Recused(_))
    }

    /// Recuses the supervisor or lets it return, re-checks delayed votes, and stores the result.
    pub(super) fn update_recusal(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        match self.recusal_state {
            RecusalState::Participating => match self.recusal.reason(now) {
                Some(reason) => self.recuse(reason, effects),
                None => self.recheck_delayed(now, effects),
            },
            RecusalState::Recused(reason) if self.recusal.is_over(now) => self.retract_all_votes(now, reason, effects),
            RecusalState::Recused(_) => {}
            RecusalState::Returning(_, since) => match self.recusal.reason(now) {
                Some(reason) => self.recuse(reason, effects),
                None if self.has_voted_again(now, since) => {
                    self.recusal_state = RecusalState::Participating;
                    effects.push(Effect::Recused(None));
                }
                None => self.recheck_delayed(now, effects),
            },
        }
        self.store_recusal(effects);
    }

    fn recuse(&mut self, reason: RecusalReason, effects: &mut Vec<Effect>) {
        self.recusal_state = RecusalState::Recused(reason);
        effects.push(Effect::Recused(Some(reason)));
    }

    /// Withdraws all votes and probes every node.
    fn retract_all_votes(&mut self, now: Timestamp, reason: RecusalReason, effects: &mut Vec<Effect>) {
        self.recusal_state = RecusalState::Returning(reason, now);
        for view in self.nodes.values_mut() {
            view.opinion = None;
        }
        self.delayed.clear();
        effects.push(Effect::ProbeAll);
        let retracted: Vec<_> = self.nodes.keys().map(|node| (node.clone(), Opinion::None)).collect();
        self.write_votes(now, retracted, effects);
    }

    /// Whether all votes are written and cover at least half of the nodes, or a whole round has passed.
    fn has_voted_again(&self, now: Timestamp, since: Timestamp) -> bool {
        let has_vote = |node: &&NodeView| node.opinion.is_some_and(|opinion| opinion != Opinion::None);
        let votes = || self.nodes.values().filter(has_vote).count();
        self.unwritten.is_empty()
            && !self.write_in_flight
            && (now.since(since) >= self.recusal.limits().round || votes().saturating_mul(2) >= self.nodes.len())
    }

    /// Writes the delayed votes that need not wait any longer.
    fn recheck_delayed(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if self.delayed.is_empty() {
            return;
        }
        self.recheck_budget = self.recheck_budget.saturating_add(RECHECK_BUDGET);
        if self.recheck_budget < self.delayed.len().saturating_mul(self.nodes.len()) {
            return;
        }
        let mut delayed = std::mem::take(&mut self.delayed);
        delayed.retain(|node| self.nodes.get(node).is_some_and(|view| view.opinion == Some(Opinion::Down)));
        self.recheck_budget = 0;
        self.write_votes(now, delayed.into_iter().map(|node| (node, Opinion::Down)), effects);
    }

    fn store_recusal(&mut self, effects: &mut Vec<Effect>) {
        let reason = match self.recusal_state {
            RecusalState::Participating => None,
            RecusalState::Recused(reason) | RecusalState::Returning(reason, _) => Some(reason),
        };
        let Some(voter) = self.voter() else { return };
        let row = &mut self.recusal_row;
        if row.write_in_flight || row.failed || (row.stored == reason && !row.uncertain) {
            return;
        }
        row.write_in_flight = true;
        effects.push(Effect::StoreTrust { voter, reason });
    }

    /// Checks this supervisor's row: a write may have been stored after its reply timed out.
    pub(super) fn check_recusal_row(&mut self, facts: &HealthFacts) {
        let Some(voter) = self.voter() else { return };
        let is_mine = |row: &&SupervisorRow| (&row.name, row.incarnation) == (&voter.name, voter.incarnation);
        let differs = |row: &SupervisorRow| row.recused != self.recusal_row.stored.is_some();
        if facts.supervisors.iter().find(is_mine).is_some_and(differs) {
            self.recusal_row.uncertain = true;
        }
    }

    /// Handles the reply to [`Effect::StoreTrust`]. Without a reply the next tick retries.
    pub(super) fn on_recusal_stored(
        &mut self,
        now: Timestamp,
        voter: &Voter,
        reason: Option<RecusalReason>,
        mine: Option<bool>,
        effects: &mut Vec<Effect>,
    ) {
        if self.voter().as_ref() != Some(voter) {
            return;
        }
        self.recusal_row.write_in_flight = false;
        match mine {
            // It may have been stored nevertheless.
            None => (self.recusal_row.failed, self.recusal_row.uncertain) = (true, true),
            Some(false) => {
                self.recusal_row.failed = true;
                self.send_heartbeat(now, effects);
            }
            Some(true) => {
                (self.recusal_row.stored, self.recusal_row.uncertain) = (reason, false);
                self.read_facts(now, effects);
            }
        }
    }
}

#[cfg(test)]
#[path = "recusal_tests.rs"]
mod tests;
