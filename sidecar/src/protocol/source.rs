//! Whose data a repository goes on with after a takeover (rules 13, 14 and 18).
//!
//! Invariant: a primary serves only if no in-sync replica that has responded is a better source, unless that one is gone and a write quorum
//! in doubt remains. The less its own data can be trusted, the more replicas must have responded.

use super::{Dissent, Extent, Position, RequestKind, Standing, State};
use quorate::rules::{epoch::Epoch, ids::Storage};
use std::collections::{BTreeMap, BTreeSet};

/// What a replica has, by its own word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) state: State,
    pub(super) dissent: Option<Dissent>,
    /// `None`: it runs version 1 of the protocol.
    pub(super) standing: Option<Standing>,
}

/// What a primary knows when it takes over.
pub(super) struct Facts<'a> {
    pub(super) name: &'a Storage,
    pub(super) epoch: Epoch,
    pub(super) own: Account,
    /// Whether it may have served under this epoch before.
    pub(super) has_led: bool,
    /// Whether it is blank because its log was damaged.
    pub(super) has_lost_log: bool,
    pub(super) copies: usize,
    pub(super) responses: &'a BTreeMap<Storage, Account>,
    /// They may have died since their responses, and then cannot be elected.
    pub(super) disconnected: &'a BTreeSet<Storage>,
    pub(super) in_sync: Option<&'a BTreeSet<Storage>>,
    /// Whether no further response is worth waiting for.
    pub(super) has_waited: bool,
    /// The same for a primary in doubt, which waits longer.
    pub(super) has_waited_in_doubt: bool,
    /// Whether the disconnected replicas are no longer expected back soon.
    pub(super) has_waited_for_disconnected: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Wait,
    Ask(RequestKind),
    Serve,
    /// Serve the data as it is, under a position that all replicas have to import.
    NewHistory,
}

/// How far a replica's data can be trusted. The best sorts last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Trust {
    NoLog,
    /// It is certain of a position before a confirmed one.
    OlderDisk,
    /// Its data may be damaged.
    Damaged,
    /// Its log ends before a confirmed position: it has lost its unsynced end, or the disk is an older one.
    ShortLog,
    /// [`Extent::Unconfirmed`].
    Changed,
    /// It may have more writes than its log.
    Ahead,
    Certain,
}

/// Compares the accounts of one takeover.
struct Ranking {
    /// All replicas must rank alike, or they would hand over to each other for ever. So standings count only if all have sent one.
    has_standings: bool,
    confirmed: Option<Position>,
}

impl Ranking {
    fn of(accounts: &[Account]) -> Self {
        let has_standings = accounts.iter().all(|account| account.standing.is_some());
        let confirmed = accounts.iter().filter_map(|account| account.standing?.confirmed).max();
        Self { has_standings, confirmed: confirmed.filter(|_| has_standings) }
    }

    fn trust(&self, account: &Account) -> Trust {
        let doubt = account.standing.filter(|_| self.has_standings).and_then(|standing| standing.doubt);
        match (account.state, doubt.filter(|doubt| doubt.extent < Extent::Data)) {
            (State::Blank | State::Inherited(_), _) => Trust::NoLog,
            (State::At(position), _) if Some(position) < self.confirmed => Trust::OlderDisk,
            (State::At(_), _) => Trust::Certain,
            (State::Doubtful(_), None) => Trust::Damaged,
            (State::Doubtful(_), Some(doubt)) if Some(doubt.reached()) < self.confirmed => Trust::ShortLog,
            (State::Doubtful(_), Some(doubt)) if doubt.extent == Extent::Unconfirmed => Trust::Changed,
            (State::Doubtful(_), Some(_)) => Trust::Ahead,
        }
    }

    fn rank(&self, account: &Account) -> (Trust, State) {
        (self.trust(account), account.state)
    }

    /// Whether this replica counts for a write quorum that goes on with the data of `source`. Equal digests clear each other.
    fn vouches(&self, account: &Account, source: &Account) -> bool {
        let agrees = self.has_standings && account.dissent.is_some() && account.dissent == source.dissent;
        agrees || self.trust(account) > Trust::Damaged
    }
}

pub(super) fn decide(facts: &Facts<'_>) -> Decision {
    let own = &facts.own;
    let is_certain = own.state.position().is_some();
    let ahead = || facts.responses.values().map(|account| account.state).filter(|state| *state > own.state);
    // Only this node writes under its epoch, so its disk has gone back in time.
    if is_certain && ahead().filter_map(State::position).any(|theirs| theirs.epoch == facts.epoch) {
        return Decision::Ask(RequestKind::Lost);
    }

    let Some(in_sync) = facts.in_sync else { return Decision::Ask(RequestKind::InSync) };
    let candidates = || facts.responses.iter().chain([(facts.name, own)]).filter(|(name, _)| in_sync.contains(*name));
    let mut heard: Vec<Account> = candidates().map(|(_, account)| *account).collect();
    let ranking = Ranking::of(&heard);
    let better = candidates().filter(|(_, account)| ranking.rank(account) > ranking.rank(own));
    let is_connected = |name: &Storage| !facts.disconnected.contains(name);
    let is_expected = |name: &Storage| is_connected(name) || !facts.has_waited_for_disconnected;
    if let Some((best, _)) = better
        .max_by_key(|(name, account)| (is_expected(name), ranking.trust(account), is_connected(name), account.state))
        .filter(|(name, _)| is_certain || is_expected(name))
    {
        return Decision::Ask(RequestKind::HandOver(best.clone()));
    }

    // A better replica that has died counts as one that has not responded.
    heard.retain(|account| ranking.rank(account) <= ranking.rank(own));
    let quorum = facts.copies.max(2);
    let vouching = heard.iter().filter(|account| ranking.vouches(account, own)).count();
    let needed = match ranking.trust(own) {
        Trust::Certain if facts.has_waited => 0,
        Trust::Certain => quorum,
        Trust::NoLog if ahead().next().is_none() && !facts.has_lost_log => quorum,
        _ if vouching >= quorum && facts.has_waited_in_doubt => quorum,
        // The replica that does not respond may be the only good one.
        _ => in_sync.len(),
    };
    if heard.len() < needed.min(in_sync.len()) {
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

#[cfg(test)]
mod tests {
    use super::{Decision::*, RequestKind::*, State::*, *};
    use crate::protocol::{
        Doubt,
        doubt::{Doubted, Inspection},
    };

    fn name(number: usize) -> Storage {
        format!("g{number}").parse().unwrap()
    }

    /// The responses are those of g2 and g3; the in-sync set is g1 up to the given number.
    fn decision(own: Account, responses: Vec<Account>, in_sync: Option<usize>, has_led: bool) -> Decision {
        decision_without(&BTreeSet::new(), own, responses, in_sync, has_led)
    }

    fn decision_without(
        disconnected: &BTreeSet<Storage>,
        own: Account,
        responses: Vec<Account>,
        in_sync: Option<usize>,
        has_led: bool,
    ) -> Decision {
        decide(&Facts {
            disconnected,
            name: &name(1),
            epoch: "1.3".parse().unwrap(),
            own,
            has_led,
            has_lost_log: false,
            copies: 2,
            responses: &(2..).map(name).zip(responses).collect(),
            in_sync: in_sync.map(|last| (1..=last).map(name).collect()).as_ref(),
            has_waited: true,
            has_waited_in_doubt: true,
            has_waited_for_disconnected: true,
        })
    }

    #[test]
    fn a_primary_serves_only_if_no_in_sync_replica_is_a_better_source() {
        let at = |epoch: &str, index| At(Position { epoch: epoch.parse().unwrap(), index, run: 0 });
        let (old, later, own_epoch) = (at("1.1", 5), at("1.2", 3), at("1.3", 9));
        let [start, end] = [old, later].map(|state| state.position().unwrap());
        let [outvoted, diverged, uncertain] = [Doubt::Outvoted, Doubt::Diverged, Doubt::Uncertain].map(Doubtful);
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
            let account = |state| Account { state, dissent: None, standing: None };
            let responses = responses.into_iter().map(account).collect();
            assert_eq!(decision(account(own), responses, in_sync, has_led), expected, "{what}");
        }
    }

    #[test]
    fn a_primary_hands_over_to_another_replica_if_the_best_has_died_since_its_response() {
        let head = Position { epoch: "1.1".parse().unwrap(), index: 5, run: 0 };
        let certain = Account { state: At(head), dissent: None, standing: None };
        let own = Account { state: Doubtful(Doubt::Uncertain), ..certain };
        for (dead, successor) in [(2, 3), (3, 2)] {
            let decision = decision_without(&[name(dead)].into(), own, vec![certain; 2], Some(3), true);
            assert_eq!(decision, Ask(HandOver(name(successor))));
        }
    }

    #[test]
    fn a_write_quorum_in_doubt_goes_on_if_the_only_certain_replica_has_died_since_its_response() {
        let at = |index| Position { epoch: "1.1".parse().unwrap(), index, run: 0 };
        let standing = Standing { confirmed: Some(at(8)), doubt: None };
        let certain = Account { state: At(at(9)), dissent: None, standing: Some(standing) };
        let [cut, damaged] = [Extent::LogEnd, Extent::Data].map(|extent| {
            let doubt = Some(Doubted { extent, log_head: at(9), inspection: Inspection::None });
            Account { state: Doubtful(Doubt::Uncertain), dissent: None, standing: Some(Standing { doubt, ..standing }) }
        });
        let older = Account { state: At(at(3)), dissent: None, standing: Some(Standing::default()) };
        for (what, own, other, expected) in [
            ("a power cut", cut, cut, NewHistory),
            ("beside damaged data", cut, damaged, Ask(InSync)),
            ("an older disk", older, cut, Ask(HandOver(name(2)))),
            ("two older disks", older, older, Ask(HandOver(name(3)))),
        ] {
            let decision = decision_without(&[name(3)].into(), own, vec![other, certain], Some(3), false);
            assert_eq!(decision, expected, "{what}");
        }
    }

    #[test]
    fn two_of_three_go_on_only_if_their_doubt_is_about_unconfirmed_writes() {
        let at = |index| Position { epoch: "1.1".parse().unwrap(), index, run: 0 };
        let in_doubt = |extent, index| {
            let doubt = Some(Doubted { extent, log_head: at(index), inspection: Inspection::None });
            let standing = Some(Standing { confirmed: Some(at(index - 1)), doubt });
            Account { state: Doubtful(Doubt::Uncertain), dissent: None, standing }
        };
        let [cut, changed, damaged] =
            [Extent::LogEnd, Extent::Unconfirmed, Extent::Data].map(|extent| in_doubt(extent, 9));
        let differs = |digest| Account { dissent: Some(Dissent { position: at(9), digest }), ..damaged };
        let older = Account { state: At(at(3)), dissent: None, standing: Some(Standing::default()) };
        for (what, own, other, expected) in [
            ("a power cut", cut, cut, NewHistory),
            ("a write with a random id", changed, changed, NewHistory),
            ("an interrupted import", changed, cut, Ask(HandOver(name(2)))),
            ("a shorter log", in_doubt(Extent::LogEnd, 3), cut, Ask(HandOver(name(2)))),
            ("an older disk", older, cut, Ask(HandOver(name(2)))),
            ("beside an older disk", cut, older, Ask(InSync)),
            ("beside damaged data", cut, damaged, Ask(InSync)),
            ("beside a lost log", cut, Account { state: Blank, ..older }, Ask(InSync)),
            ("beside version 1", cut, Account { standing: None, ..cut }, Ask(InSync)),
            ("equal digests", differs(1), differs(1), NewHistory),
            ("different digests", differs(1), differs(2), Ask(InSync)),
        ] {
            assert_eq!(decision(own, vec![other], Some(3), false), expected, "{what}");
        }
    }
}
