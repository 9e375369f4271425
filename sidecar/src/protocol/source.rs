//! Whose data a repository goes on with after a takeover (rules 13, 14, 18, 20 and 21).
//!
//! Invariant: a primary serves only if no in-sync replica that has responded is a better source, unless that one is gone and a write quorum
//! in doubt remains. The less its own data can be trusted, the more replicas must have responded.

use super::{
    Position, RequestKind, State,
    ranking::{Account, Ranking, Trust},
};
use quorate::rules::{
    epoch::{Epoch, Generation},
    ids::Storage,
};
use std::collections::{BTreeMap, BTreeSet};

/// What a primary knows when it takes over.
pub(super) struct Facts<'a> {
    pub(super) name: &'a Storage,
    pub(super) epoch: Epoch,
    pub(super) own: Account,
    /// Whether it may have served under this epoch before.
    pub(super) has_led: bool,
    /// Whether it is blank because its log was damaged.
    pub(super) has_lost_log: bool,
    /// [`Context::is_built_in`](super::Context::is_built_in).
    pub(super) is_built_in: bool,
    /// Whether an operator has chosen its data, whatever that lacks.
    pub(super) is_accepted: bool,
    /// Whether it has asked its service for a digest of the present data.
    pub(super) is_digest_known: bool,
    /// The write quorum.
    pub(super) copies: usize,
    pub(super) responses: &'a BTreeMap<Storage, Account>,
    /// They may have died since their responses, and then cannot be elected.
    pub(super) disconnected: &'a BTreeSet<Storage>,
    /// The generation and the in-sync set. `None`: the database has not responded yet.
    pub(super) in_sync: Option<&'a (Generation, BTreeSet<Storage>)>,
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
    /// Other replicas can be compared only by their digests, so it needs its own.
    Digest,
    Ask(RequestKind),
    /// Wait, tell operators, and read the in-sync set again.
    Blocked(Obstacle),
    Serve(Proof),
    /// Serve the data as it is, under a position that all replicas have to import.
    NewHistory(Proof),
}

/// Whether the data that a primary goes on with is shown to have every acknowledged write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    Proven,
    Unproven,
}

/// What keeps a primary from serving.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// These replicas may have writes that it lacks, and must respond.
    Replicas(BTreeSet<Storage>),
    /// This replica is the better source, and must take over.
    Successor(Storage),
    /// These in-sync replicas have another digest, and no log that tells who is right.
    OtherData(BTreeSet<Storage>),
    /// No in-sync replica has this acknowledged write.
    LostWrite(Position),
}

pub(super) fn decide(facts: &Facts<'_>) -> Decision {
    let own = &facts.own;
    let is_certain = own.state.position().is_some();
    let ahead = || facts.responses.values().map(|account| account.state).filter(|state| *state > own.state);
    // Only this node writes under its epoch, so its disk has gone back in time.
    if is_certain && ahead().filter_map(State::position).any(|theirs| theirs.epoch == facts.epoch) {
        return Decision::Ask(RequestKind::Lost);
    }

    let Some((generation, in_sync)) = facts.in_sync else { return Decision::Ask(RequestKind::InSync) };
    let accounts = || facts.responses.iter().chain([(facts.name, own)]);
    let listed = |is_listed: bool| {
        Vec::from_iter(accounts().filter(|(name, _)| in_sync.contains(*name) == is_listed).map(|(_, account)| *account))
    };
    // The only in-sync replica may be an operator's choice, against what the others know.
    let is_sole = in_sync.len() == 1;
    let quorum = facts.copies.max(2);
    let ranking = Ranking::of(&listed(true), &if is_sole { Vec::new() } else { listed(false) }, *generation, quorum);
    let trust = ranking.trust(own);
    let is_current = ranking.is_current(own);
    let has_digests = listed(true).iter().any(|account| account.digest().is_some());
    let is_comparable = is_certain || own.lacks_log();
    if has_digests && is_comparable && !is_current && !facts.is_digest_known {
        return Decision::Digest;
    }

    // Supervisors put a replica back into the in-sync set if the database has forgotten its generation.
    let is_forgotten =
        |account: &Account| !is_sole && account.is_ahead_of(*generation) && account.reach() > own.reach();
    let settled = || accounts().filter(|(name, account)| *name == facts.name || !account.is_pending());
    let candidates = settled().filter(|(name, account)| in_sync.contains(*name) || is_forgotten(account));
    if let Some(successor) = successor(facts, &ranking, candidates) {
        return Decision::Ask(RequestKind::HandOver(successor.clone()));
    }

    // A better replica that has died counts as one that has not responded.
    let heard: BTreeMap<_, _> =
        settled().filter(|(name, account)| in_sync.contains(*name) && !ranking.is_better(account, own)).collect();
    let vouching = heard.values().filter(|account| ranking.vouches(account, own)).count();
    let witnesses = heard.values().filter(|account| ranking.is_witness(account, own)).count();
    let is_new = trust == Trust::NoLog && ahead().next().is_none() && !facts.has_lost_log;
    let needed = match trust {
        Trust::Certain if facts.has_waited && (is_current || witnesses >= 2) => 0,
        _ if is_current || is_new => quorum,
        _ if vouching >= quorum && facts.has_waited_in_doubt => quorum,
        // The replica that does not respond may be the only good one.
        _ => in_sync.len(),
    };

    let is_isolated = facts.responses.len() + 1 < facts.copies;
    if heard.len() < needed.min(in_sync.len()) {
        if is_certain && (is_isolated || !facts.has_waited) {
            return Decision::Wait;
        }
        return Decision::Blocked(Obstacle::Replicas(
            in_sync.iter().filter(|name| !heard.contains_key(name)).cloned().collect(),
        ));
    }
    let lacks_writes = ranking.has_testimonies && trust <= Trust::Outdated && !facts.is_accepted;
    if let Some(write) = ranking.confirmed.filter(|_| lacks_writes && !matches!(own.state, State::Inherited(_))) {
        return Decision::Blocked(Obstacle::LostWrite(write));
    }

    if is_certain
        && !is_current
        && let Some(differing) = contradicting(facts, &ranking, &heard)
    {
        return Decision::Blocked(Obstacle::OtherData(differing));
    }

    // A built-in service passes on nothing that is damaged.
    let is_intact = trust >= Trust::ShortLog || vouching >= quorum || (facts.is_built_in && trust == Trust::Damaged);
    let is_shown = is_current || is_new || !ranking.is_written || (is_intact && witnesses >= quorum);
    let was_unproven = heard.values().any(|account| account.testimony().is_some_and(|theirs| theirs.is_unproven));
    let proof = if facts.is_accepted || (is_shown && !was_unproven) { Proof::Proven } else { Proof::Unproven };
    if is_isolated {
        Decision::Wait
    } else if is_certain {
        Decision::Serve(proof)
    } else if facts.has_led {
        // A new epoch fences the attempts in transit whose retries the request table may have lost.
        Decision::Ask(RequestKind::HandOver(facts.name.clone()))
    } else {
        Decision::NewHistory(proof)
    }
}

/// The replicas with another digest, if a certain primary has no other witness. All its writes were confirmed, so they should have its data.
fn contradicting(
    facts: &Facts<'_>,
    ranking: &Ranking,
    heard: &BTreeMap<&Storage, &Account>,
) -> Option<BTreeSet<Storage>> {
    let own = facts.own.testimony().filter(|own| own.last_write == own.acknowledged)?.digest?;
    let others = || heard.iter().filter(|(name, _)| **name != facts.name);
    let is_witnessed =
        others().any(|(_, account)| account.digest() == Some(own) || ranking.trust(account) > Trust::ShortLog);
    let differing: BTreeSet<_> = others()
        .filter(|(_, account)| account.is_unlocated() && account.digest().is_some())
        .map(|(name, _)| (*name).clone())
        .collect();
    (!is_witnessed && !differing.is_empty()).then_some(differing)
}

/// The best candidate, if it is a better source than the primary and worth waiting for.
fn successor<'a>(
    facts: &Facts<'_>,
    ranking: &Ranking,
    candidates: impl Iterator<Item = (&'a Storage, &'a Account)>,
) -> Option<&'a Storage> {
    let is_connected = |name: &Storage| !facts.disconnected.contains(name);
    let is_expected = |name: &Storage| is_connected(name) || !facts.has_waited_for_disconnected;
    let better = candidates.filter(|(_, account)| ranking.is_better(account, &facts.own));
    let (best, _) = better.max_by_key(|(name, account)| {
        (
            is_expected(name),
            ranking.trust(account).min(Trust::Changed),
            is_connected(name),
            ranking.rank(account),
            account.state,
        )
    })?;
    (ranking.trust(&facts.own) == Trust::Outdated || is_expected(best)).then_some(best)
}

#[cfg(test)]
mod tests {
    use super::{Decision::*, Proof::*, RequestKind::*, State::*, *};
    use crate::protocol::{
        Dissent, Doubt, Extent, Standing,
        doubt::{Doubted, Inspection},
    };

    fn name(number: usize) -> Storage {
        format!("g{number}").parse().unwrap()
    }

    fn waits_for_g3() -> Decision {
        Blocked(Obstacle::Replicas([name(3)].into()))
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
            is_built_in: false,
            is_accepted: false,
            is_digest_known: false,
            responses: &(2..).map(name).zip(responses).collect(),
            in_sync: in_sync.map(|last| (Generation(1), (1..=last).map(name).collect())).as_ref(),
            has_waited: true,
            has_waited_in_doubt: true,
            has_waited_for_disconnected: true,
        })
    }

    #[test]
    fn a_write_quorum_that_tells_where_its_data_ends_wins_against_a_longer_log_without_a_position() {
        let at = |index| Position { epoch: "1.1".parse().unwrap(), index, run: 0 };
        let cut = |index, inspection| {
            let doubt = Some(Doubted { extent: Extent::LogEnd, log_head: at(index), inspection });
            let standing = Some(Standing { confirmed: None, doubt, testimony: Some(Default::default()) });
            Account { state: Doubtful(Doubt::Uncertain), dissent: None, standing }
        };
        let others = vec![cut(5, Inspection::Found(at(8))); 2];
        assert_eq!(decision(cut(9, Inspection::None), others, Some(3), false), Ask(HandOver(name(3))));
    }

    #[test]
    fn a_primary_serves_only_if_no_in_sync_replica_is_a_better_source() {
        let at = |epoch: &str, index| At(Position { epoch: epoch.parse().unwrap(), index, run: 0 });
        let (old, later, own_epoch) = (at("1.1", 5), at("1.2", 3), at("1.3", 9));
        let [start, end] = [old, later].map(|state| state.position().unwrap());
        let [outvoted, diverged, uncertain] = [Doubt::Outvoted, Doubt::Diverged, Doubt::Uncertain].map(Doubtful);
        for (what, own, responses, in_sync, has_led, expected) in [
            ("any takeover", later, vec![old], None, false, Ask(InSync)),
            ("a failover", later, vec![old], Some(3), false, Serve(Proven)),
            ("no response", later, vec![], Some(1), false, Wait),
            ("a new repository", Blank, vec![Blank], Some(3), false, NewHistory(Proven)),
            ("an empty disk", Blank, vec![uncertain, old], Some(3), false, Ask(HandOver(name(3)))),
            ("a forgotten repository", Inherited(start), vec![Inherited(end)], Some(3), false, Ask(HandOver(name(2)))),
            ("its last write", Inherited(end), vec![Inherited(start)], Some(3), false, NewHistory(Proven)),
            ("an older disk", old, vec![later], Some(3), false, Ask(HandOver(name(2)))),
            ("an older disk after its own writes", old, vec![own_epoch], None, false, Ask(Lost)),
            ("an outdated replica with a later snapshot", old, vec![old, later], Some(2), false, Serve(Proven)),
            ("a crash", uncertain, vec![old], Some(3), true, Ask(HandOver(name(2)))),
            ("a crash, and a silent replica", uncertain, vec![uncertain], Some(3), false, waits_for_g3()),
            ("a power cut", uncertain, vec![uncertain, old], Some(2), true, Ask(HandOver(name(1)))),
            ("the epoch after it", uncertain, vec![uncertain, old], Some(2), false, NewHistory(Unproven)),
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
        let standing = Standing { confirmed: Some(at(8)), ..Standing::default() };
        let certain = Account { state: At(at(9)), dissent: None, standing: Some(standing) };
        let [cut, damaged] = [Extent::LogEnd, Extent::Data].map(|extent| {
            let doubt = Some(Doubted { extent, log_head: at(9), inspection: Inspection::None });
            Account { state: Doubtful(Doubt::Uncertain), dissent: None, standing: Some(Standing { doubt, ..standing }) }
        });
        let older = Account { state: At(at(3)), dissent: None, standing: Some(Standing::default()) };
        for (what, own, other, expected) in [
            ("a power cut", cut, cut, NewHistory(Proven)),
            ("beside damaged data", cut, damaged, waits_for_g3()),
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
            let standing = Some(Standing { confirmed: Some(at(index - 1)), doubt, testimony: None });
            Account { state: Doubtful(Doubt::Uncertain), dissent: None, standing }
        };
        let [cut, changed, damaged] =
            [Extent::LogEnd, Extent::Unconfirmed, Extent::Data].map(|extent| in_doubt(extent, 9));
        let differs = |digest| Account { dissent: Some(Dissent { position: at(9), digest }), ..damaged };
        let older = Account { state: At(at(3)), dissent: None, standing: Some(Standing::default()) };
        for (what, own, other, expected) in [
            ("a power cut", cut, cut, NewHistory(Proven)),
            ("a write with a random id", changed, changed, NewHistory(Proven)),
            ("an interrupted import", changed, cut, Ask(HandOver(name(2)))),
            ("a shorter log", in_doubt(Extent::LogEnd, 3), cut, Ask(HandOver(name(2)))),
            ("an older disk", older, cut, Ask(HandOver(name(2)))),
            ("beside an older disk", cut, older, waits_for_g3()),
            ("beside damaged data", cut, damaged, waits_for_g3()),
            ("beside a lost log", cut, Account { state: Blank, ..older }, waits_for_g3()),
            ("beside version 1", cut, Account { standing: None, ..cut }, waits_for_g3()),
            ("equal digests", differs(1), differs(1), NewHistory(Proven)),
            ("different digests", differs(1), differs(2), waits_for_g3()),
        ] {
            assert_eq!(decision(own, vec![other], Some(3), false), expected, "{what}");
        }
    }
}
