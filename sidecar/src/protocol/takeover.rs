//! Before a new or restarted primary serves, it fences the replicas, takes the entries that extend its log, and looks for a better source.

use super::{Effect, Kind, Position, Reply, Request, RequestKind, Round, Route, State, Status, io::Step, local::Local};
use quorate::rules::{
    backoff::Backoff,
    epoch::{Epoch, Generation},
    ids::Storage,
    time::Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long it waits for more replicas than it needs. One that is ahead would have to import otherwise.
const PATIENCE: Duration = Duration::from_millis(50);
/// How long it waits for in-sync replicas while only others respond. Those cannot show that its disk is an older one.
const PATIENCE_FOR_IN_SYNC: Duration = Duration::from_secs(1);
const RESEND: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

pub(super) struct Takeover {
    pub(super) route: Route,
    round: Round,
    /// What this node had when it asked. Responses count only for that.
    asked_as: Option<State>,
    responses: BTreeMap<Storage, State>,
    disconnected: BTreeSet<Storage>,
    in_sync: Option<BTreeSet<Storage>>,
    /// Whether the database says that it has never acknowledged a write.
    is_unwritten: bool,
    asked_at: Timestamp,
    resend: Backoff,
    resend_at: Timestamp,
    ask: Backoff,
    ask_at: Timestamp,
}

/// What a primary knows when it takes over.
struct Facts<'a> {
    name: &'a Storage,
    epoch: Epoch,
    own: State,
    /// Whether it has served under this epoch before.
    has_led: bool,
    copies: usize,
    responses: &'a BTreeMap<Storage, State>,
    in_sync: Option<&'a BTreeSet<Storage>>,
    /// Whether no further response is worth waiting for.
    has_waited: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Wait,
    Ask(RequestKind),
    Serve,
    /// Serve the data as it is, under a position that all replicas have to import.
    NewHistory,
}

fn decide(facts: &Facts<'_>) -> Decision {
    let better = || facts.responses.iter().filter(|(_, state)| **state > facts.own);
    let is_certain = facts.own.position().is_some();
    // Only this node writes under its epoch, so its disk has gone back in time.
    if is_certain && better().any(|(_, state)| state.position().is_some_and(|theirs| theirs.epoch == facts.epoch)) {
        return Decision::Ask(RequestKind::Lost);
    }
    let Some(in_sync) = facts.in_sync else { return Decision::Ask(RequestKind::InSync) };
    if let Some((best, _)) = better().filter(|(name, _)| in_sync.contains(*name)).max_by_key(|(_, state)| **state) {
        return Decision::Ask(RequestKind::HandOver(best.clone()));
    }
    let heard = in_sync.iter().filter(|name| *name == facts.name || facts.responses.contains_key(*name)).count();
    let needed = match facts.own {
        State::At(_) if facts.has_waited => 0,
        State::Blank | State::Inherited(_) if better().next().is_none() => facts.copies.max(2),
        State::At(_) => facts.copies.max(2),
        // Unreachable is not uncertain.
        State::Blank | State::Inherited(_) | State::Doubtful(_) => in_sync.len(),
    };
    if heard < needed.min(in_sync.len()) {
        return Decision::Ask(RequestKind::InSync);
    }
    if facts.responses.len() + 1 < facts.copies {
        Decision::Wait
    } else if is_certain {
        Decision::Serve
    } else if facts.has_led {
        // A new epoch fences the attempts in transit whose retries the request table may have lost.
        Decision::Ask(RequestKind::HandOver(facts.name.clone()))
    } else {
        Decision::NewHistory
    }
}

impl Takeover {
    pub(super) fn new(route: Route, run: u64) -> Self {
        let (asked_as, responses, disconnected, in_sync, is_unwritten, asked_at, resend_at, ask_at) =
            Default::default();
        let (round, resend, ask) = (Round { run, number: 0 }, RESEND, RESEND);
        Self {
            route,
            round,
            asked_as,
            responses,
            disconnected,
            in_sync,
            is_unwritten,
            asked_at,
            resend,
            resend_at,
            ask,
            ask_at,
        }
    }

    pub(super) fn status(&mut self, from: Storage, status: Status) {
        if status.round == self.round {
            self.responses.insert(from, status.state);
        }
    }

    pub(super) fn is_isolated(&self) -> bool {
        self.responses.len() + 1 < self.route.copies
    }

    pub(super) fn disconnected(&mut self, replica: Storage) {
        self.disconnected.insert(replica);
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
        let decision = decide(&Facts {
            name: &local.name,
            epoch: claim.epoch,
            own,
            has_led: local.durable.led >= Some(claim.epoch),
            copies: self.route.copies,
            responses: &self.responses,
            in_sync: self.in_sync.as_ref(),
            has_waited: !may_respond || step.has_reached(self.asked_at.after(PATIENCE_FOR_IN_SYNC)),
        });
        match decision {
            Decision::Wait => return false,
            Decision::Ask(kind) => {
                if step.repeats(&mut self.ask_at, || self.ask.pause()) {
                    // The replica that was chosen may have left the in-sync set since.
                    let refresh = matches!(kind, RequestKind::HandOver(_)).then_some(RequestKind::InSync);
                    for kind in [kind].into_iter().chain(refresh) {
                        step.emit(Effect::Ask(Request { claim: claim.clone(), id: self.round.run, kind }));
                    }
                }
                return false;
            }
            Decision::Serve => {}
            // Its log has been a history of its own since then.
            Decision::NewHistory if local.durable.dissent.is_some() => local.upheld(step),
            Decision::NewHistory => {
                // In a new repository, and before any import, the data has no write that the request table could lack.
                let is_first = self.is_unwritten && own == State::Blank && local.durable.doubt.is_none();
                let start = Position { epoch: claim.epoch, index: 0, run: local.new_id() };
                local.reset(step, start, None, if is_first { local.durable.requests_since } else { step.now });
            }
        }
        local.persist(step, |durable| (durable.led, durable.is_unsynced) = (Some(claim.epoch), true));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::{Decision::*, RequestKind::*, State::*, *};
    use crate::protocol::Doubt;

    #[test]
    fn a_primary_serves_only_if_no_in_sync_replica_is_a_better_source() {
        let name = |number: usize| format!("g{number}").parse::<Storage>().unwrap();
        let at = |epoch: &str, index| At(Position { epoch: epoch.parse().unwrap(), index, run: 0 });
        let (old, later, own_epoch) = (at("1.1", 5), at("1.2", 3), at("1.3", 9));
        let [start, end] = [old, later].map(|state| state.position().unwrap());
        let [outvoted, diverged, uncertain] = [Doubt::Outvoted, Doubt::Diverged, Doubt::Uncertain].map(Doubtful);
        // The responses are those of g2 and g3; the in-sync set is g1 up to the given number.
        for (what, own, responses, in_sync, has_led, expected) in [
            ("any takeover", later, vec![old], None, false, Ask(InSync)),
            ("a failover", later, vec![old], Some(3), false, Serve),
            ("no response", later, vec![], Some(1), false, Wait),
            ("a new repository", Blank, vec![Blank], Some(3), false, NewHistory),
            ("an empty disk", Blank, vec![uncertain, old], Some(3), false, Ask(HandOver(name(3)))),
            ("a forgotten repository", Inherited(start), vec![Inherited(end)], Some(3), false, Ask(HandOver(name(2)))),
            ("its last write", Inherited(end), vec![Inherited(start)], Some(3), false, NewHistory),
            ("an older disk", old, vec![later], Some(3), false, Ask(HandOver(name(2)))),
            ("an older disk after its own writes", old, vec![own_epoch], None, false, Ask(Lost)),
            ("an outdated replica with a later snapshot", old, vec![old, later], Some(2), false, Serve),
            ("a crash", uncertain, vec![old], Some(3), true, Ask(HandOver(name(2)))),
            ("a crash, and a silent replica", uncertain, vec![uncertain], Some(3), false, Ask(InSync)),
            ("a power cut", uncertain, vec![uncertain, old], Some(2), true, Ask(HandOver(name(1)))),
            ("the epoch after it", uncertain, vec![uncertain, old], Some(2), false, NewHistory),
            ("a majority against it", outvoted, vec![diverged], Some(2), true, Ask(HandOver(name(2)))),
        ] {
            let responses = responses.into_iter().enumerate().map(|(at, state)| (name(at + 2), state)).collect();
            let in_sync = in_sync.map(|last| (1..=last).map(name).collect());
            let (epoch, in_sync) = ("1.3".parse().unwrap(), in_sync.as_ref());
            let facts = Facts {
                name: &name(1),
                epoch,
                own,
                has_led,
                copies: 2,
                responses: &responses,
                in_sync,
                has_waited: true,
            };
            assert_eq!(decide(&facts), expected, "{what}");
        }
    }
}
