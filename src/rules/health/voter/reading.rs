//! Reads all supervisors' votes, publishes the consensus, and penalises nodes that became unhealthy.
//!
//! Votes are read whenever one changed, so that a verdict is reached as early as possible. When thousands of nodes
//! start to answer one by one, that would be an endless series of large reads. So one read runs at a time, and a long
//! one is followed by a pause.
//!
//! A node that fails once a minute must not become primary once a minute, so it gets an election penalty. All supervisors
//! see a node become unhealthy, but it gets one penalty: the store sets it only if the previous penalty is still the one
//! that was read before. A penalty affects elections, not health.

use super::{Effect, VoterStateMachine};
use crate::rules::{
    election::penalty::{Penalties, lasting},
    epoch::Revision,
    health::consensus::{Consensus, HealthFacts, NodeConsensus, Verdict, differs},
    ids::NodeId,
    settings::Settings,
    time::Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A read that takes longer than this is followed by a pause, if there are at least [`MANY`] nodes. With fewer nodes a
/// slow read means that the database is distant or busy, and a pause would only delay failovers.
const LONG: Duration = Duration::from_millis(50);
const MANY: usize = 1_000;
/// The longest pause: less than a heartbeat interval.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The pause after a node was voted down. The remaining votes about it change nothing, and their reads would delay its elections.
const AFTER_FAILURE: Duration = Duration::from_millis(50);

/// The stored settings with their revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingsInForce {
    /// Incremented with each change.
    pub revision: Revision,
    /// The settings.
    pub settings: Settings,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ReadSchedule {
    /// Start of the read in flight; in the future while it is delayed by a pause.
    started: Option<Timestamp>,
    /// Whether another read was requested since.
    requested: bool,
    not_before: Timestamp,
}

impl ReadSchedule {
    /// Requests a read. Returns the delay before it starts; `None` if one is in flight, which another will follow.
    pub(super) fn start(&mut self, now: Timestamp) -> Option<Duration> {
        if self.started.is_some() {
            self.requested = true;
            return None;
        }
        let pause = self.not_before.since(now);
        self.started = Some(now.after(pause));
        Some(pause)
    }

    /// Records the end of a read, successful or not. Returns whether another one was requested. The pause is twice as
    /// long as the read, so that reads take at most a third of the time.
    pub(super) fn finished(&mut self, now: Timestamp, nodes: usize) -> bool {
        let took = self.started.take().map_or(Duration::ZERO, |started| now.since(started));
        if took > LONG && nodes >= MANY {
            self.not_before = now.after(took.saturating_mul(2).min(PAUSE_MAX));
        }
        std::mem::take(&mut self.requested)
    }
}

/// What election penalties are based on.
#[derive(Debug, Default)]
pub(super) struct Depositions {
    /// As last read.
    pub(super) penalties: Penalties,
    /// Nodes that were healthy and did not become unhealthy since.
    healthy: BTreeSet<NodeId>,
}

impl VoterStateMachine {
    pub(super) fn read_facts(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        if let Some(rest) = self.reads.start(now) {
            self.reading_all_votes = self.compare_due;
            effects.push(Effect::ReadFacts { all: self.compare_due, rest });
        }
    }

    pub(super) fn on_facts_read(
        &mut self,
        now: Timestamp,
        read: Option<(HealthFacts, SettingsInForce)>,
        effects: &mut Vec<Effect>,
    ) {
        let read_again = self.reads.finished(now, self.nodes.len());
        if let Some((facts, settings)) = read {
            self.check_recusal_row(&facts);
            if settings.revision > self.settings_revision {
                self.settings = settings.settings.clone();
                self.settings_revision = settings.revision;
                effects.push(Effect::SettingsChanged(settings));
            }
            self.refresh_timestamps = facts.foreign_voter_is_live();
            if self.reading_all_votes && std::mem::take(&mut self.compare_due) {
                self.requeue_differing_votes(&facts);
                self.write_votes(now, [], effects);
            }
            self.on_votes_read(&facts, effects);
            let nodes = facts.evaluate(&self.settings);
            self.penalise_deposed(now, &nodes, effects);
            self.publish(nodes, effects);
        }
        if read_again {
            self.read_facts(now, effects);
        }
    }

    /// Penalises the nodes that became unhealthy with this consensus, and pauses the reads.
    fn penalise_deposed(&mut self, now: Timestamp, nodes: &BTreeMap<NodeId, NodeConsensus>, effects: &mut Vec<Effect>) {
        if self.in_rounds() {
            return;
        }
        let Depositions { penalties, healthy } = &mut self.depositions;
        healthy.retain(|node| nodes.contains_key(node));
        for (node, known) in nodes {
            match known.verdict {
                Verdict::Healthy if !healthy.contains(node) => drop(healthy.insert(node.clone())),
                Verdict::Unhealthy if healthy.remove(node) => {
                    let last = penalties.last.get(node).copied();
                    let (seen, lasting) = (last.map(|last| last.until), lasting(last, penalties.at));
                    effects.push(Effect::Penalise { node: node.clone(), seen, lasting });
                    self.reads.not_before = self.reads.not_before.max(now.after(AFTER_FAILURE));
                }
                Verdict::Healthy | Verdict::Unhealthy | Verdict::Undecided => {}
            }
        }
    }

    fn publish(&mut self, nodes: BTreeMap<NodeId, NodeConsensus>, effects: &mut Vec<Effect>) {
        let changed = match &self.published {
            // The first consensus is published even if it is empty, because it signals readiness. In rounds it must
            // include the votes of the first round.
            None => !self.in_rounds() || self.round.any_closed(),
            Some(old) => differs(old, &nodes, self.settings.policy),
        };
        if changed {
            self.revision = self.revision.next();
            self.published = Some(nodes.clone());
            effects.push(Effect::Publish(Consensus { revision: self.revision, nodes }));
        } else if self.published.as_ref().is_some_and(|old| *old != nodes) {
            self.published = Some(nodes.clone());
            effects.push(Effect::Refresh(Consensus { revision: self.revision, nodes }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Timestamp {
        Timestamp(Duration::from_millis(millis))
    }
    fn ms(millis: u64) -> Option<Duration> {
        Some(Duration::from_millis(millis))
    }

    #[test]
    fn requests_during_a_read_lead_to_one_more_read() {
        let mut reads = ReadSchedule::default();
        assert_eq!(reads.start(at(0)), ms(0));
        assert_eq!((reads.start(at(1)), reads.start(at(2))), (None, None));
        assert!(reads.finished(at(5), MANY));
        assert_eq!(reads.start(at(5)), ms(0), "no pause after a short read");
        assert!(!reads.finished(at(7), MANY));
    }

    #[test]
    fn a_long_read_is_followed_by_a_pause() {
        let mut reads = ReadSchedule::default();
        for (took, pause) in [(50, 0), (60, 120), (10_000, 500)] {
            let began = reads.not_before;
            assert_eq!(reads.start(began), ms(0));
            let ended = began.after(Duration::from_millis(took));
            reads.finished(ended, MANY);
            assert_eq!(reads.start(ended), ms(pause), "after {took} ms");
            reads = ReadSchedule { started: None, ..reads };
        }
    }

    #[test]
    fn with_few_nodes_no_read_is_delayed() {
        let mut reads = ReadSchedule::default();
        reads.start(at(0));
        reads.finished(at(2_000), MANY - 1);
        assert_eq!(reads.start(at(2_000)), ms(0));
    }

    #[test]
    fn the_pause_does_not_count_as_read_time() {
        let mut reads = ReadSchedule::default();
        reads.start(at(0));
        reads.finished(at(100), MANY);
        assert_eq!(reads.start(at(100)), ms(200));
        reads.finished(at(310), MANY);
        assert_eq!(reads.start(at(310)), ms(0), "it took 10 ms");
    }
}
