//! Before a new or restarted primary serves, it fences the replicas, takes the entries that extend its log, and looks for a better source.
//!
//! Rules 13, 14 and 18. Invariants: responses count only for the state in which this node asked; it serves only after a write quorum has
//! responded, and after it has stored that it leads.

use super::{
    Effect, Kind, Position, Reply, Request, RequestKind, Round, Route, Standing, State, Status, Transition,
    io::Step,
    local::Local,
    source::{Account, Decision, Facts, decide},
};
use quorate::rules::{backoff::Backoff, epoch::Generation, ids::Storage, time::Timestamp};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long it waits for more replicas than it needs. One that is ahead would have to import otherwise.
const PATIENCE: Duration = Duration::from_millis(50);
/// How long it waits for in-sync replicas while only others respond. Those cannot show that its disk is an older one.
const PATIENCE_FOR_IN_SYNC: Duration = Duration::from_secs(1);
/// How long a write quorum in doubt waits for the other replicas. A certain one would have the request table, which a new history loses.
const PATIENCE_IN_DOUBT: Duration = Duration::from_secs(5);
const RESEND: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

pub(super) struct Takeover {
    pub(super) route: Route,
    round: Round,
    /// What this node had when it asked. Responses count only for that.
    asked_as: Option<State>,
    responses: BTreeMap<Storage, Account>,
    disconnected: BTreeSet<Storage>,
    /// When the last of them was lost that had responded.
    disconnected_at: Option<Timestamp>,
    in_sync: Option<BTreeSet<Storage>>,
    /// Whether the database says that it has never acknowledged a write.
    is_unwritten: bool,
    asked_at: Timestamp,
    resend: Backoff,
    resend_at: Timestamp,
    ask: Backoff,
    ask_at: Timestamp,
    /// Whether its last request was to hand over.
    is_handing_over: bool,
}

impl Takeover {
    pub(super) fn new(route: Route, run: u64) -> Self {
        Self {
            route,
            round: Round { run, number: 0 },
            asked_as: None,
            responses: BTreeMap::new(),
            disconnected: BTreeSet::new(),
            disconnected_at: None,
            in_sync: None,
            is_unwritten: false,
            asked_at: Timestamp::default(),
            resend: RESEND,
            resend_at: Timestamp::default(),
            ask: RESEND,
            ask_at: Timestamp::default(),
            is_handing_over: false,
        }
    }

    pub(super) fn status(&mut self, from: Storage, status: Status, standing: Option<Standing>) {
        if status.round == self.round {
            self.disconnected.remove(&from);
            self.responses.insert(from, Account { state: status.state, dissent: status.dissent, standing });
        }
    }

    pub(super) fn is_isolated(&self) -> bool {
        self.responses.len() + 1 < self.route.copies
    }

    pub(super) fn disconnected(&mut self, now: Timestamp, replica: Storage) {
        let has_responded = self.responses.contains_key(&replica);
        if self.disconnected.insert(replica) && has_responded {
            self.disconnected_at = Some(now);
        }
    }

    pub(super) fn reply(&mut self, now: Timestamp, id: u64, reply: Reply) {
        if let (true, Reply::InSync(generation, in_sync)) = (id == self.round.run, reply)
            && self.in_sync.as_ref() != Some(&in_sync)
        {
            (self.in_sync, self.is_unwritten, self.ask_at) = (Some(in_sync), generation == Generation(0), now);
        }
    }

    /// Returns whether this node may serve now.
    pub(super) fn advance<B: Clone>(&mut self, step: &mut Step<B>, local: &mut Local<B>) -> bool {
        if local.is_busy() {
            return false;
        }
        let (own, claim) = (local.state(), &self.route.claim);
        if self.asked_as.replace(own) != Some(own) {
            self.round.number += 1;
            self.responses.clear();
            (self.resend, self.resend_at, self.asked_at) = (RESEND, step.now, step.now);
        }
        let hosts = self.route.hosts.iter().chain(self.in_sync.iter().flatten());
        let others: BTreeSet<&Storage> = hosts.filter(|host| **host != local.name).collect();
        if step.repeats(&mut self.resend_at, || self.resend.pause()) {
            others.iter().for_each(|other| step.send(other, claim, Kind::Recover { round: self.round, state: own }));
        }
        let is_silent = |other: &&Storage| !self.responses.contains_key(*other) && !self.disconnected.contains(*other);
        let may_respond = others.iter().any(is_silent);
        if may_respond && self.in_sync.is_some() && !step.has_reached(self.asked_at.after(PATIENCE)) {
            return false;
        }
        let may_have_lost_log = own == State::Blank && local.has_lost_log;
        let is_new = may_have_lost_log && self.is_unwritten;
        let decision = decide(&Facts {
            name: &local.name,
            epoch: claim.epoch,
            own: Account {
                state: own,
                dissent: local.durable.dissent,
                standing: local.is_inspected.then(|| local.standing()),
            },
            has_led: local.durable.led >= Some(claim.epoch) && !is_new,
            has_lost_log: may_have_lost_log && !is_new,
            copies: self.route.copies,
            responses: &self.responses,
            disconnected: &self.disconnected,
            in_sync: self.in_sync.as_ref(),
            has_waited: !may_respond || step.has_reached(self.asked_at.after(PATIENCE_FOR_IN_SYNC)),
            has_waited_in_doubt: local.doubted_at.is_some_and(|since| step.has_reached(since.after(PATIENCE_IN_DOUBT))),
            has_waited_for_disconnected: self
                .disconnected_at
                .is_some_and(|since| step.has_reached(since.after(PATIENCE_IN_DOUBT))),
        });
        let is_new_history = decision == Decision::NewHistory;
        match decision {
            Decision::Wait => return false,
            Decision::Ask(kind) => {
                if step.repeats(&mut self.ask_at, || self.ask.pause()) {
                    if let (RequestKind::HandOver(successor), false) = (&kind, self.is_handing_over) {
                        step.log(Transition::HandsOver(successor.clone()));
                    }
                    // The replica that was chosen may have left the in-sync set since.
                    self.is_handing_over = matches!(kind, RequestKind::HandOver(_));
                    let refresh = self.is_handing_over.then_some(RequestKind::InSync);
                    for kind in [kind].into_iter().chain(refresh) {
                        step.emit(Effect::Ask(Request { claim: claim.clone(), id: self.round.run, kind }));
                    }
                }
                return false;
            }
            // Its doubt has ended meanwhile, but the election would interrupt its writes.
            Decision::Serve if self.is_handing_over && !step.has_reached(self.ask_at) => return false,
            Decision::Serve => {}
            Decision::NewHistory if local.inspection.is_pending() => return false,
            // Its log has been a history of its own since then.
            Decision::NewHistory if local.durable.dissent.is_some() => local.end_doubt(step),
            Decision::NewHistory => {
                // In a new repository, and before any import, the data has no write that the request table could lack.
                let is_first = self.is_unwritten && own == State::Blank && local.durable.doubt.is_none();
                let start = Position { epoch: claim.epoch, index: 0, run: local.new_id() };
                local.reset(step, start, None, if is_first { local.durable.requests_since } else { step.now });
            }
        }
        local.persist(step, |durable| (durable.led, durable.is_unsynced) = (Some(claim.epoch), true));
        let index = local.state().position().map_or(0, |head| head.index);
        step.log(Transition::TookOver { index, took: step.now.since(self.asked_at), is_new_history });
        true
    }
}
