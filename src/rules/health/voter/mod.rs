//! The registration and voting state machine of one supervisor.
//!
//! Three rules shape it (docs/concepts/coordination.md#supervisors):
//! - After its heartbeat lapsed a supervisor registers as a new incarnation, which starts without votes.
//! - Votes are written when they change, one write at a time.
//! - A consensus is published only from votes that were read back from the database.
//!
//! Profile `praefect` works in rounds instead: every node is probed within one deadline, and every vote rewritten.

mod reading;
pub mod recusal;
mod registration;
mod suspicion;
mod votes;

pub use reading::SettingsInForce;
pub use registration::{HeartbeatReply, RegisterReply, RegistrationProblem};
pub use suspicion::{NAMES_MAX, PAUSE, Suspicion};
pub use votes::{VOTES_MAX, WrittenBatch};

use super::{
    consensus::{Consensus, HealthFacts, NodeConsensus},
    evidence::{Evidence, Opinion},
};
use crate::rules::{
    election::penalty::Penalties,
    epoch::Revision,
    ids::{Incarnation, NodeId, SupervisorName, Voter},
    settings::{Profile, Settings},
    time::{DatabaseTime, Timestamp},
};
use reading::{Depositions, ReadSchedule};
use recusal::{Limits, Recusal, RecusalReason, RecusalRow, RecusalState};
use registration::{ClockCheck, RegistrationState};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use suspicion::Suspicions;
use votes::Round;

/// An input of the state machine. A reply of `None` means that the database did not answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// A heartbeat is due; in profile `praefect`, a round.
    Tick,
    /// A node actor reports the result of a probe.
    Reported {
        /// The node.
        node: NodeId,
        /// The node actor's opinion.
        opinion: Opinion,
        /// The result of the last probe. [`Evidence::Ours`] says nothing about the node.
        evidence: Evidence,
        /// The node's host or socket; `None` if unknown.
        host: Option<String>,
    },
    /// The local clocks were read. Due every [`Limits::pace`](crate::rules::health::recusal::Limits::pace).
    Looked {
        /// Wall clock minus monotonic clock, in microseconds.
        wall: i64,
    },
    /// The penalties, read together with the facts before them.
    Penalties(Penalties),
    /// The votes or the state of a supervisor changed in the database.
    VotesChanged,
    /// Another supervisor missed a probe of some nodes.
    Suspected(Suspicion),
    /// [`Effect::TellSuspicion`] has ended, successfully or not.
    SuspicionTold,
    /// [`Effect::StoreTrust`] has ended.
    TrustStored {
        /// The registration that it was stored for.
        voter: Voter,
        /// The stored reason; `None`: not recused.
        reason: Option<RecusalReason>,
        /// Whether that registration was the current one.
        mine: Option<bool>,
    },
    /// A node actor reports its result for a round.
    RoundReported {
        /// The round's number. Results of other rounds are ignored.
        round: u64,
        /// The node.
        node: NodeId,
        /// Whether the node answered SERVING.
        up: bool,
    },
    /// The deadline of a round has passed.
    RoundOver {
        /// The round's number.
        round: u64,
    },
    /// [`Effect::Register`] has ended.
    Registered {
        /// When it was sent.
        sent: Timestamp,
        /// The reply.
        reply: Option<RegisterReply>,
    },
    /// [`Effect::Heartbeat`] has ended.
    HeartbeatAnswered {
        /// When it was sent.
        sent: Timestamp,
        /// The reply.
        reply: Option<HeartbeatReply>,
    },
    /// [`Effect::WriteVotes`] has ended.
    VotesWritten {
        /// The batch.
        batch: WrittenBatch,
        /// Whether its incarnation was the current one.
        mine: Option<bool>,
    },
    /// [`Effect::ReadFacts`] has ended.
    FactsRead(Option<(HealthFacts, SettingsInForce)>),
    /// Replaces the set of monitored nodes.
    Watch(BTreeSet<NodeId>),
    /// [`Effect::Watch`] has ended.
    Watched {
        /// The registration that it was stored for.
        voter: Voter,
        /// The stored nodes.
        nodes: Vec<NodeId>,
        /// Whether that registration was the current one.
        mine: Option<bool>,
    },
    /// The supervisor stops gracefully.
    Stop,
}

/// An effect that the caller executes. If it has a reply, the caller passes that back as an [`Input`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Register this supervisor; reply with [`Input::Registered`].
    Register {
        /// Returned with the reply.
        sent: Timestamp,
        /// The previous incarnation of this process.
        previous: Option<Incarnation>,
        /// The monitored nodes.
        nodes: Vec<NodeId>,
    },
    /// Send a heartbeat; reply with [`Input::HeartbeatAnswered`].
    Heartbeat {
        /// Returned with the reply.
        sent: Timestamp,
        /// The current registration.
        voter: Voter,
    },
    /// Write votes; reply with [`Input::VotesWritten`]. At most one write is in flight.
    WriteVotes {
        /// The current registration.
        voter: Voter,
        /// The batch number.
        batch: i64,
        /// The votes.
        votes: Vec<(NodeId, Opinion)>,
    },
    /// Store the set of monitored nodes: add missing rows and remove those of other nodes. Reply with
    /// [`Input::Watched`]. Never in flight together with a write of votes.
    Watch {
        /// The current registration.
        voter: Voter,
        /// The monitored nodes.
        nodes: Vec<NodeId>,
    },
    /// Read all supervisors' votes; reply with [`Input::FactsRead`]. At most one read is in flight.
    ReadFacts {
        /// Whether to read every vote. Otherwise votes that did not change since the last read may be reused.
        all: bool,
        /// How long to wait first.
        rest: Duration,
    },
    /// Probe every node now, because a new incarnation must probe before it votes.
    ProbeAll,
    /// Probe these nodes now.
    Probe(BTreeSet<NodeId>),
    /// Notify the other supervisors of nodes that missed a probe, without storing anything; reply with
    /// [`Input::SuspicionTold`]. At most one notification is in flight.
    TellSuspicion(Suspicion),
    /// Penalise a node that the quorum marked unhealthy, unless another supervisor did.
    Penalise {
        /// The node.
        node: NodeId,
        /// When its last known penalty ends or ended; `None`: it had none.
        seen: Option<DatabaseTime>,
        /// Length of the new penalty.
        lasting: Duration,
    },
    /// This supervisor is recused from now on, with the reason; `None`: it takes part again.
    Recused(Option<RecusalReason>),
    /// Store whether this supervisor is recused; reply with [`Input::TrustStored`].
    StoreTrust {
        /// The current registration.
        voter: Voter,
        /// The reason; `None`: not recused.
        reason: Option<RecusalReason>,
    },
    /// Probe every node for this round; reply with [`Input::RoundReported`] and [`Input::RoundOver`].
    OpenRound {
        /// The round's number.
        round: u64,
    },
    /// The supervisor votes under this registration from now on.
    Voting(Voter),
    /// Replace the published set of nodes that are up in this supervisor's own view.
    PublishLocal(BTreeSet<NodeId>),
    /// Update one node of that set. Avoids copying the whole set for each of 10,000 nodes that come up.
    PublishOne {
        /// The node.
        node: NodeId,
        /// Whether it is up.
        up: bool,
    },
    /// Publish a consensus in which a verdict changed.
    Publish(Consensus),
    /// Replace the published consensus without notifying subscribers: only the votes behind the verdicts changed.
    Refresh(Consensus),
    /// The stored settings changed.
    SettingsChanged(SettingsInForce),
    /// Report a problem from which the supervisor recovers by itself.
    Worry(RegistrationProblem),
    /// The supervisor has ended for good.
    Ended(RegistrationProblem),
    /// Remove the supervisor's row and votes.
    Leave(Voter),
}

/// This supervisor's view of one monitored node.
#[derive(Debug, Clone, Copy, Default)]
struct NodeView {
    /// `None` until the node was probed under this incarnation.
    opinion: Option<Opinion>,
    /// When a probe last said anything about the node.
    outcome_at: Option<Timestamp>,
}

/// The registration and voting state machine of one supervisor.
#[derive(Debug)]
pub struct VoterStateMachine {
    name: SupervisorName,
    settings: Settings,
    settings_revision: Revision,
    registration: RegistrationState,
    previous: Option<Incarnation>,
    /// Since when another process holds the name, and its incarnation.
    name_in_use: Option<(Timestamp, Incarnation)>,
    nodes: BTreeMap<NodeId, NodeView>,
    /// Votes that the database has not accepted yet: the latest per node.
    unwritten: BTreeMap<NodeId, Opinion>,
    write_in_flight: bool,
    /// Last node of the last write. The next write continues after it, so that votes which keep changing at the start
    /// of a long queue do not block its end.
    written_up_to: Option<NodeId>,
    /// Whether the set of monitored nodes must be stored.
    nodes_write_due: bool,
    /// Number of the last batch of votes.
    last_batch: i64,
    heartbeat_in_flight: bool,
    heartbeats: u64,
    reads: ReadSchedule,
    /// Whether all stored votes are to be compared with this supervisor's own.
    compare_due: bool,
    /// Whether the read in flight returns all stored votes.
    reading_all_votes: bool,
    /// Whether every vote is rewritten at each heartbeat, because a Praefect reads their timestamps.
    refresh_timestamps: bool,
    clock: ClockCheck,
    recusal: Recusal,
    recusal_state: RecusalState,
    recusal_row: RecusalRow,
    /// Nodes with a delayed `down` vote, because this supervisor itself may have lost the network.
    delayed: BTreeSet<NodeId>,
    /// Steps that the next check of the delayed votes may take.
    recheck_budget: usize,
    depositions: Depositions,
    voted_down_by_others: BTreeSet<NodeId>,
    suspicions: Suspicions,
    round: Round,
    /// Nodes that are up in this supervisor's own view.
    local_healthy: BTreeSet<NodeId>,
    /// Whether `local_healthy` was published as a whole. Until then the published set may be that of a predecessor.
    local_published: bool,
    revision: Revision,
    published: Option<BTreeMap<NodeId, NodeConsensus>>,
}

impl VoterStateMachine {
    /// Creates the state machine of a supervisor that is not registered yet.
    #[must_use]
    pub fn new(name: SupervisorName, settings: SettingsInForce, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self::resume(name, settings, nodes, None, Revision::default())
    }

    /// Replaces a state machine that failed in this process. Takes over its registration and continues its revisions.
    #[must_use]
    pub fn resume(
        name: SupervisorName,
        settings: SettingsInForce,
        nodes: impl IntoIterator<Item = NodeId>,
        previous: Option<Incarnation>,
        revision: Revision,
    ) -> Self {
        let nodes: BTreeMap<NodeId, NodeView> = nodes.into_iter().map(|node| (node, NodeView::default())).collect();
        VoterStateMachine {
            recusal: Recusal::new(Limits::default(), nodes.keys().cloned()),
            recusal_state: RecusalState::default(),
            recusal_row: RecusalRow::default(),
            delayed: BTreeSet::new(),
            recheck_budget: 0,
            depositions: Depositions::default(),
            voted_down_by_others: BTreeSet::new(),
            suspicions: Suspicions::default(),
            name,
            settings: settings.settings,
            settings_revision: settings.revision,
            registration: RegistrationState::Unregistered,
            previous,
            name_in_use: None,
            nodes,
            unwritten: BTreeMap::new(),
            write_in_flight: false,
            written_up_to: None,
            nodes_write_due: false,
            last_batch: 0,
            heartbeat_in_flight: false,
            heartbeats: 0,
            reads: ReadSchedule::default(),
            compare_due: false,
            reading_all_votes: false,
            refresh_timestamps: false,
            clock: ClockCheck::default(),
            round: Round::default(),
            local_healthy: BTreeSet::new(),
            local_published: false,
            revision,
            published: None,
        }
    }

    /// Sets the limits by which this supervisor recuses itself. Default: [`Limits::default`].
    pub fn limit(&mut self, limits: Limits) {
        self.recusal.limit(limits);
    }

    /// Returns the current registration; `None` while there is none.
    #[must_use]
    pub fn voter(&self) -> Option<Voter> {
        match self.registration {
            RegistrationState::Voting(incarnation) => Some(Voter { name: self.name.clone(), incarnation }),
            RegistrationState::Unregistered
            | RegistrationState::Registering
            | RegistrationState::Leaving
            | RegistrationState::Ended => None,
        }
    }

    /// Whether the supervisor was stopped and waits for a registration in flight, to remove its row.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.registration == RegistrationState::Leaving
    }

    /// Processes one input and returns the effects to execute, in order.
    #[must_use]
    pub fn handle(&mut self, now: Timestamp, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        match (self.registration, &input) {
            (RegistrationState::Ended, _) => return effects,
            (RegistrationState::Leaving, Input::Registered { reply, .. }) => {
                self.leave(*reply, &mut effects);
                return effects;
            }
            (RegistrationState::Leaving, _) => return effects,
            (RegistrationState::Unregistered | RegistrationState::Registering | RegistrationState::Voting(_), _) => {}
        }
        // Delayed votes wait for another occasion then. Otherwise they would be written again and again while the database is down.
        let has_failed = matches!(input, Input::VotesWritten { mine: None, .. } | Input::Watched { mine: None, .. });
        match input {
            Input::Tick => self.on_tick(now, &mut effects),
            Input::Reported { node, opinion, evidence, host } => {
                self.on_probe_report(now, node, opinion, (evidence, host.as_deref()), &mut effects);
            }
            Input::Looked { wall } => self.recusal.check_clocks(now, wall),
            Input::TrustStored { voter, reason, mine } => {
                self.on_recusal_stored(now, &voter, reason, mine, &mut effects)
            }
            Input::Penalties(penalties) => self.depositions.penalties = penalties,
            Input::VotesChanged if self.in_rounds() || self.voter().is_none() => {}
            Input::VotesChanged => self.read_facts(now, &mut effects),
            Input::Suspected(heard) => self.on_suspicion_received(now, heard, &mut effects),
            Input::SuspicionTold => self.suspicions.sending = false,
            Input::RoundReported { round, node, up } => {
                if self.round.report(round, node, up) {
                    self.close_round(now, &mut effects);
                }
            }
            Input::RoundOver { round } => {
                if self.round.is_open(round) {
                    self.close_round(now, &mut effects);
                }
            }
            Input::Registered { sent, reply } => self.on_register_reply(now, sent, reply, &mut effects),
            Input::HeartbeatAnswered { sent, reply } => self.on_heartbeat_reply(now, sent, reply, &mut effects),
            Input::VotesWritten { batch, mine } => self.on_votes_written(now, batch, mine, &mut effects),
            Input::FactsRead(facts) => self.on_facts_read(now, facts, &mut effects),
            Input::Watch(nodes) => self.set_nodes(now, nodes, &mut effects),
            Input::Watched { voter, nodes, mine } => self.on_nodes_stored(now, &voter, &nodes, mine, &mut effects),
            Input::Stop if self.registration == RegistrationState::Registering => {
                self.registration = RegistrationState::Leaving
            }
            Input::Stop => {
                effects.extend(self.voter().map(Effect::Leave));
                // Stopped before it was clear whether the holder of the name is alive.
                if let Some((_, held_by)) =
                    self.name_in_use.filter(|_| self.registration == RegistrationState::Unregistered)
                {
                    effects.push(Effect::Ended(RegistrationProblem::NameInUse { held_by }));
                }
                self.registration = RegistrationState::Ended;
            }
        }
        let takes_part = self.recusal_state == RecusalState::Participating && self.recusal_row.is_participating();
        let recusal_settled = takes_part && self.delayed.is_empty() && self.recusal.reason(now).is_none();
        if !recusal_settled && !self.in_rounds() && !has_failed {
            self.update_recusal(now, &mut effects);
        }
        if !self.suspicions.unsent.is_empty() {
            self.send_suspicions(now, &mut effects);
        }
        effects
    }

    fn in_rounds(&self) -> bool {
        self.settings.profile == Profile::Praefect
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
