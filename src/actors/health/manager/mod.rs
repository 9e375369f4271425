//! Collects the node actors' opinions, writes this supervisor's votes, reads all votes and publishes the consensus.
//!
//! The rules are in [`VoterStateMachine`]. After a rebuild, registration and revision come from the shared state.

mod config;
mod reasons;

pub use config::{HealthManagerConfig, WatchedNode};

use crate::actors::{
    clock::{MonotonicClock, WallClock},
    reconfigure::Reconfigure,
    shared_state::SharedState,
};
use crate::{
    messages::{
        consensus::GetHealthConsensus,
        control::Leave,
        health::{
            GetHealthyNodes, HealthyNodes, NodeReport, ProbeNow, RoundReport, RunRound, Suspected, Tick, VotesChanged,
        },
    },
    rules::{
        election::penalty::Penalties,
        failover::BOOKKEEPING_DELAY,
        health::{
            consensus::{Consensus, Opinion},
            voter::{Effect, HeartbeatReply, Input, RegisterReply, SettingsInForce, VoterStateMachine, WrittenBatch},
        },
        ids::{NodeId, Voter},
        settings::Profile,
    },
    store::{Heartbeat, Registered, Registration, StoreError, StoredSettings, VoteBatch, VotesWritten},
    telemetry::{self, Meter},
};
use actix::prelude::*;
use reasons::VoteReasons;
use std::{collections::BTreeSet, future::Future, sync::Arc};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

/// Mailbox capacity beside one report per node, which may all arrive at once.
const MAILBOX: usize = 64;

/// The actor that votes for this supervisor.
pub struct HealthManager {
    config: HealthManagerConfig,
    shared: Arc<SharedState>,
    monitor: VoterStateMachine,
    clock: MonotonicClock,
    meter: Meter,
    /// Start of the current heartbeat or round, until all votes are read back.
    round_began: Option<Instant>,
    heartbeat_timer: Option<SpawnHandle>,
    clock_timer: Option<SpawnHandle>,
    wall: WallClock,
    /// Receives the registration to remove when the supervisor leaves. It may still be in progress.
    leaving_reply: Option<oneshot::Sender<Voter>>,
    reasons: VoteReasons,
}

debug_fields!(HealthManager { monitor });

impl HealthManager {
    /// A HealthManager that continues from the shared state.
    #[must_use]
    pub fn new(config: HealthManagerConfig) -> Self {
        let shared = Arc::clone(&config.cells);
        let settings = shared.settings.borrow().clone();
        let nodes = config.nodes.iter().map(|watched| watched.node.clone());
        let mut monitor = VoterStateMachine::resume(
            config.name.clone(),
            settings,
            nodes,
            shared.last_incarnation(),
            shared.revision(),
        );
        monitor.limit(config.recusal);
        let (clock, wall) = (MonotonicClock::default(), WallClock::new());
        if shared.ended.borrow().is_some() {
            // Do not register again: another process has taken the name.
            let _ = monitor.handle(clock.now(), Input::Stop);
        }
        Self {
            config,
            shared,
            monitor,
            clock,
            wall,
            meter: Meter::default(),
            round_began: None,
            leaving_reply: None,
            heartbeat_timer: None,
            clock_timer: None,
            reasons: VoteReasons::default(),
        }
    }

    /// Measures rounds and the consensus with this meter.
    #[must_use]
    pub fn metered(self, meter: Meter) -> Self {
        meter.recused(*self.shared.recused.borrow());
        Self { meter, ..self }
    }

    fn mailbox(&self) -> usize {
        self.config.nodes.len().saturating_add(MAILBOX)
    }

    /// Passes an input to the rules and performs the effects. The only place that does I/O.
    fn feed(&mut self, input: Input, ctx: &mut Context<Self>) {
        for effect in self.monitor.handle(self.clock.now(), input) {
            let store = Arc::clone(&self.config.store);
            match effect {
                Effect::Register { sent, previous, nodes } => {
                    let registration = Registration {
                        name: self.config.name.clone(),
                        previous,
                        process: self.shared.process().clone(),
                        attempt: self.shared.next_attempt(),
                        address: self.config.address.clone(),
                        version: env!("CARGO_PKG_VERSION").to_owned(),
                        nodes,
                    };
                    self.shared.registered(None);
                    self.call_store(
                        ctx,
                        async move { store.supervisor_register(&registration).await },
                        move |answer| Input::Registered { sent, reply: answer.map(register_reply) },
                    );
                }
                Effect::Heartbeat { sent, voter } => {
                    self.round_began.get_or_insert_with(Instant::now);
                    self.call_store(ctx, async move { store.supervisor_heartbeat(&voter).await }, move |answer| {
                        Input::HeartbeatAnswered { sent, reply: answer.map(heartbeat_reply) }
                    });
                }
                Effect::WriteVotes { voter, batch, votes } => {
                    let written = WrittenBatch { incarnation: voter.incarnation, number: batch, votes: votes.clone() };
                    let batch = VoteBatch { number: batch, votes };
                    self.call_store(ctx, async move { store.votes_write(&voter, &batch).await }, move |answer| {
                        let mine = answer.map(|outcome| outcome != VotesWritten::NotMine);
                        Input::VotesWritten { batch: written, mine }
                    });
                }
                Effect::Watch { voter, nodes } => {
                    let (asked, wanted) = (voter.clone(), nodes.clone());
                    self.call_store(ctx, async move { store.nodes_watch(&asked, &wanted).await }, move |mine| {
                        Input::Watched { voter, nodes, mine }
                    });
                }
                Effect::ReadFacts { all, rest } if rest.is_zero() => self.read_facts(all, ctx),
                Effect::ReadFacts { all, rest } => {
                    ctx.run_later(rest, move |this, ctx| this.read_facts(all, ctx));
                }
                // If the mailbox is full, a probe is running already.
                Effect::ProbeAll => {
                    for node in &self.config.nodes {
                        node.probe.try_send(ProbeNow);
                    }
                }
                Effect::Probe(nodes) => {
                    for node in self.config.nodes.iter().filter(|watched| nodes.contains(&watched.node)) {
                        node.probe.try_send(ProbeNow);
                    }
                }
                Effect::TellSuspicion(suspicion) => {
                    let patience = self.config.store_timeout;
                    // Only a hint: without it the others notice at their next probe.
                    let telling = async move { timeout(patience, store.suspicion_tell(&suspicion)).await };
                    let told = telling.into_actor(self);
                    ctx.spawn(told.map(|_, this: &mut Self, ctx| this.feed(Input::SuspicionTold, ctx)));
                }
                Effect::Penalise { node, seen, lasting } => {
                    let patience = self.config.store_timeout;
                    // The other supervisors try the same. If all fail, the node gets no penalty.
                    let raising = async move {
                        sleep(BOOKKEEPING_DELAY).await;
                        let raised = timeout(patience, store.penalty_raise(&node, seen, lasting)).await;
                        if matches!(raised, Ok(Ok(true))) {
                            telemetry::penalised(&node);
                        }
                    };
                    ctx.spawn(raising.into_actor(self));
                }
                Effect::Recused(reason) => {
                    telemetry::recused(&self.config.name, reason);
                    self.meter.recused(reason);
                    self.shared.recused.send_replace(reason);
                }
                Effect::StoreTrust { voter, reason } => {
                    let asked = voter.clone();
                    self.call_store(ctx, async move { store.supervisor_recuse(&asked, reason).await }, move |mine| {
                        Input::TrustStored { voter, reason, mine }
                    });
                }
                Effect::OpenRound { round } => {
                    self.round_began.get_or_insert_with(Instant::now);
                    for node in &self.config.nodes {
                        node.round.try_send(RunRound { round });
                    }
                    ctx.run_later(self.config.round_timeout, move |this, ctx| {
                        this.feed(Input::RoundOver { round }, ctx)
                    });
                }
                Effect::Voting(voter) => {
                    telemetry::voting(&voter);
                    self.shared.registered(Some(voter));
                }
                Effect::PublishOne { node, up } => self.shared.local.send_modify(|local| {
                    // Copies the set only while another reader holds it.
                    let local = Arc::make_mut(local);
                    if up {
                        local.insert(node);
                    } else {
                        local.remove(&node);
                    }
                }),
                Effect::PublishLocal(up) => drop(self.shared.local.send_replace(Arc::new(up))),
                Effect::Publish(consensus) => {
                    telemetry::consensus_changed(&consensus);
                    self.put_consensus(consensus);
                }
                Effect::Refresh(consensus) => self.put_consensus(consensus),
                Effect::SettingsChanged(settings) => drop(self.shared.settings.send_replace(settings)),
                Effect::Worry(worry) => telemetry::registration_problem(&self.config.name, worry),
                Effect::Ended(worry) => {
                    telemetry::registration_problem(&self.config.name, worry);
                    self.shared.registered(None);
                    self.shared.ended.send_replace(Some(worry));
                }
                // The handler of `Leave` removes the registration.
                Effect::Leave(voter) => {
                    // The caller may have given up. Then the registration lapses.
                    let _ = self.leaving_reply.take().map(|waiting| waiting.send(voter));
                }
            }
        }
        if !self.monitor.is_leaving() {
            self.leaving_reply = None;
        }
    }

    /// Reads all votes. Unless `all` is set, votes that did not change are taken from the last read.
    fn read_facts(&mut self, all: bool, ctx: &mut Context<Self>) {
        let store = Arc::clone(&self.config.store);
        let (began, meter) = (self.round_began.take(), self.meter.clone());
        let shared = Arc::clone(&self.shared);
        let known = shared.health.send_replace(None).filter(|_| !all);
        let reading = async move {
            match known {
                Some(known) => store.health_facts_since(&known).await,
                None => store.health_facts().await,
            }
        };
        self.call_store(ctx, reading, move |answer| {
            if let (Some(began), true) = (began, answer.is_some()) {
                meter.round(began.elapsed());
            }
            let read = answer.map(|read| {
                shared.penalties.send_replace(Penalties { at: read.at, last: read.penalties.clone() });
                shared.ignored(read.ignored.clone()).iter().for_each(|name| telemetry::supervisor_ignored(name));
                let StoredSettings { revision, settings, .. } = read.settings.clone();
                let facts = read.facts.clone();
                shared.health.send_replace(Some(read));
                (facts, SettingsInForce { revision, settings })
            });
            Input::FactsRead(read)
        });
    }

    fn put_consensus(&self, consensus: Consensus) {
        let shared = &self.shared;
        let policy = shared.settings.borrow().settings.policy;
        self.meter.consensus(shared.consensus.borrow().as_deref(), &consensus, policy);
        shared.consensus.send_replace(Some(Arc::new(consensus)));
    }

    /// Calls the store with a deadline and feeds the answer back. `None` stands for an error.
    fn call_store<T: 'static>(
        &mut self,
        ctx: &mut Context<Self>,
        question: impl Future<Output = Result<T, StoreError>> + 'static,
        input: impl FnOnce(Option<T>) -> Input + 'static,
    ) {
        let limit = self.config.store_timeout;
        let bounded = async move { timeout(limit, question).await };
        ctx.spawn(bounded.into_actor(self).map(move |answer, this: &mut Self, ctx| {
            let answer = match answer {
                Ok(Ok(answer)) => Ok(answer),
                Ok(Err(error)) => {
                    telemetry::store_failed(&error);
                    Err(error.to_string())
                }
                Err(_) => {
                    telemetry::store_silent(limit);
                    Err(format!("no answer within {limit:?}"))
                }
            };
            this.set_store_error(answer.as_ref().err().cloned());
            let input = input(answer.ok());
            let read = matches!(input, Input::FactsRead(Some(_)));
            this.feed(input, ctx);
            if read {
                this.apply_penalties(ctx);
                ctx.run_later(BOOKKEEPING_DELAY, Self::store_reasons);
            }
        }));
    }

    fn start_heartbeats(&mut self, ctx: &mut Context<Self>) {
        if let Some(heartbeat_timer) = self.heartbeat_timer.take() {
            ctx.cancel_future(heartbeat_timer);
        }
        let regularly = |heartbeat| ctx.run_interval(heartbeat, |this: &mut Self, ctx| this.feed(Input::Tick, ctx));
        self.heartbeat_timer = self.config.heartbeat.map(regularly);
    }

    /// Checks the clocks regularly: after a pause of the process its observations are not reliable.
    fn start_clock_checks(&mut self, ctx: &mut Context<Self>) {
        if let Some(clock_timer) = self.clock_timer.take() {
            ctx.cancel_future(clock_timer);
        }
        let pace = self.config.recusal.pace();
        self.clock_timer = Some(ctx.run_interval(pace, |this: &mut Self, ctx| {
            let wall = this.wall.ahead();
            this.feed(Input::Looked { wall }, ctx);
        }));
    }

    /// Applies the penalties after the facts of the same read, so that a failure is judged by the earlier penalties.
    fn apply_penalties(&mut self, ctx: &mut Context<Self>) {
        let penalties = self.shared.penalties.borrow().clone();
        self.meter.penalties(&penalties);
        self.feed(Input::Penalties(penalties), ctx);
    }

    /// Stores why this supervisor does not vote nodes up. Comes after the votes were read back, so that it delays no
    /// verdict.
    fn store_reasons(&mut self, ctx: &mut Context<Self>) {
        let Some(voter) = self.shared.voter.borrow().clone() else { return };
        let Some(reasons) = self.reasons.begin(&voter) else { return };
        let (store, limit) = (Arc::clone(&self.config.store), self.config.store_timeout);
        let writing = async move {
            let Some(inspection) = store.inspection_store() else { return true };
            matches!(timeout(limit, inspection.vote_reasons_write(&voter, &reasons)).await, Ok(Ok(true)))
        };
        ctx.spawn(writing.into_actor(self).map(|written, this: &mut Self, _| this.reasons.end(written)));
    }

    fn set_store_error(&self, complaint: Option<String>) {
        let answers_again = complaint.is_none() && self.shared.complaint.borrow().is_some();
        if answers_again {
            telemetry::store_answers_again();
        }
        if answers_again || complaint.is_some() {
            self.shared.complaint.send_replace(complaint);
        }
    }
}

fn register_reply(outcome: Registered) -> RegisterReply {
    match outcome {
        Registered::Registered { incarnation, at } => RegisterReply::Registered { incarnation, at },
        Registered::NameInUse { held_by } => RegisterReply::NameInUse { held_by },
        Registered::Superseded { by } => RegisterReply::Superseded { by },
    }
}

fn heartbeat_reply(outcome: Heartbeat) -> HeartbeatReply {
    match outcome {
        Heartbeat::Alive { at, settings_revision: _ } => HeartbeatReply::Alive { at },
        Heartbeat::Lapsed => HeartbeatReply::Lapsed,
        Heartbeat::Gone => HeartbeatReply::Gone,
        Heartbeat::Superseded { by } => HeartbeatReply::Superseded { by },
    }
}

impl Actor for HealthManager {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.set_mailbox_capacity(self.mailbox());
        telemetry::health_manager_started();
        if self.config.heartbeat.is_some() {
            self.feed(Input::Tick, ctx);
            self.start_heartbeats(ctx);
            self.start_clock_checks(ctx);
        }
    }
    fn stopped(&mut self, _: &mut Context<Self>) {
        telemetry::health_manager_stopped();
    }
}

impl Handler<Tick> for HealthManager {
    type Result = ();
    fn handle(&mut self, _: Tick, ctx: &mut Context<Self>) {
        self.feed(Input::Tick, ctx);
    }
}

impl Handler<Reconfigure<HealthManagerConfig>> for HealthManager {
    type Result = ();
    fn handle(&mut self, Reconfigure(config): Reconfigure<HealthManagerConfig>, ctx: &mut Context<Self>) {
        let nodes: BTreeSet<NodeId> = config.nodes.iter().map(|watched| watched.node.clone()).collect();
        self.reasons.retain(&nodes);
        let before = std::mem::replace(&mut self.config, config);
        ctx.set_mailbox_capacity(self.mailbox());
        if before.heartbeat != self.config.heartbeat {
            self.start_heartbeats(ctx);
        }
        if before.recusal != self.config.recusal {
            self.monitor.limit(self.config.recusal);
            self.start_clock_checks(ctx);
        }
        self.feed(Input::Watch(nodes), ctx);
    }
}

impl Handler<NodeReport> for HealthManager {
    type Result = ();
    fn handle(&mut self, report: NodeReport, ctx: &mut Context<Self>) {
        let NodeReport { node, opinion, evidence, host } = report;
        self.reasons.report(&node, opinion, self.shared.reasons.of(&node, evidence));
        self.feed(Input::Reported { node: node.clone(), opinion, evidence, host }, ctx);
        if opinion != Opinion::None {
            self.shared.unprobed.send_if_modified(|nodes| nodes.remove(&node));
        }
    }
}

impl Handler<VotesChanged> for HealthManager {
    type Result = ();
    fn handle(&mut self, _: VotesChanged, ctx: &mut Context<Self>) {
        // The database is back. The registration may have lapsed, and without one no primary is elected.
        if self.shared.complaint.borrow().is_some() {
            self.feed(Input::Tick, ctx);
        }
        self.feed(Input::VotesChanged, ctx);
    }
}

impl Handler<Suspected> for HealthManager {
    type Result = ();
    fn handle(&mut self, Suspected(suspicion): Suspected, ctx: &mut Context<Self>) {
        self.feed(Input::Suspected(suspicion), ctx);
    }
}

impl Handler<RoundReport> for HealthManager {
    type Result = ();
    fn handle(&mut self, report: RoundReport, ctx: &mut Context<Self>) {
        let up = report.opinion == Opinion::Up;
        let reason = self.shared.reasons.of(&report.node, report.evidence);
        self.reasons.report(&report.node, report.opinion, reason);
        self.feed(Input::RoundReported { round: report.round, node: report.node, up }, ctx);
    }
}

impl Handler<GetHealthyNodes> for HealthManager {
    type Result = HealthyNodes;
    fn handle(&mut self, _: GetHealthyNodes, _: &mut Context<Self>) -> HealthyNodes {
        self.shared.healthy_nodes()
    }
}

impl Handler<GetHealthConsensus> for HealthManager {
    type Result = MessageResult<GetHealthConsensus>;
    fn handle(&mut self, _: GetHealthConsensus, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.shared.consensus.borrow().clone())
    }
}

impl Handler<Leave> for HealthManager {
    type Result = ResponseFuture<bool>;
    fn handle(&mut self, _: Leave, ctx: &mut Context<Self>) -> ResponseFuture<bool> {
        let (told, leaving) = oneshot::channel();
        self.leaving_reply = Some(told);
        // Sends the registration through the channel, now or after a registration in progress. Closed if there is none.
        self.feed(Input::Stop, ctx);
        self.shared.registered(None);
        let (store, limit) = (Arc::clone(&self.config.store), self.config.store_timeout);
        Box::pin(async move {
            let Ok(Ok(voter)) = timeout(limit, leaving).await else { return false };
            matches!(timeout(limit, store.supervisor_remove(&voter)).await, Ok(Ok(true)))
        })
    }
}

/// Whether a profile probes in rounds.
#[must_use]
pub(crate) fn works_in_rounds(profile: Profile) -> bool {
    profile == Profile::Praefect
}
