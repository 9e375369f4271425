//! Elections of one repository's primary.

use crate::{
    config,
    coverage::Sample,
    scene::{facts, proposer, settings, shuffled, storage},
};
use proptest::prelude::*;
use quorate::rules::{
    election::{Decision, ElectionFacts, Incumbent, candidates_of, decide, is_cacheable, refusals, verdicts},
    epoch::{Epoch, Era},
    health::{QuorumPolicy, Verdict},
    ids::Storage,
    settings::Settings,
};
use std::collections::BTreeSet;

fn reordered(facts: &ElectionFacts, seed: u64) -> ElectionFacts {
    let mut other = facts.clone();
    other.replicas = shuffled(&facts.replicas, seed);
    other.assignments = shuffled(&facts.assignments, seed ^ 1);
    other.votes = shuffled(&facts.votes, seed ^ 2);
    other.supervisors = shuffled(&facts.supervisors, seed ^ 3);
    other.members = shuffled(&facts.members, seed ^ 4);
    other
}

/// Returns the facts after a decision was committed.
fn applied(facts: &ElectionFacts, to: Option<Storage>) -> ElectionFacts {
    let mut after = facts.clone();
    (after.primary, after.epoch) = (to, Some(Epoch::new(Era(1), 4).unwrap()));
    after
}

fn decided(facts: &ElectionFacts, settings: &Settings, seed: u64) -> Decision {
    decide(facts, settings, &proposer(), seed)
}

#[test]
fn the_cases_reach_each_decision() {
    let sample = Sample::of((facts(), settings()).prop_map(|(facts, settings)| decided(&facts, &settings, 0)));
    sample.demand(70, "an election", |decision| matches!(decision, Decision::Elect(_)));
    sample.demand(50, "a kept primary", |decision| matches!(decision, Decision::Keep { .. }));
    sample.demand(40, "a demotion", |decision| matches!(decision, Decision::Demote { .. }));
    sample.demand(60, "no candidate", |decision| matches!(decision, Decision::NoCandidate(_)));
    sample.demand(10, "a wait", |decision| matches!(decision, Decision::Wait(_)));
    sample.demand(
        5,
        "equal candidates",
        |decision| matches!(decision, Decision::Elect(election) if election.equals.len() > 1),
    );
}

proptest! {
    #![proptest_config(config(512, "tests/properties/regressions/election.txt"))]

    #[test]
    fn decide_does_not_depend_on_row_order(
        facts in facts(), settings in settings(), seed in any::<u64>(), order in any::<u64>(),
    ) {
        let other = reordered(&facts, order);
        prop_assert_eq!(decided(&facts, &settings, seed), decided(&other, &settings, seed));
        prop_assert_eq!(refusals(&facts, &settings), refusals(&other, &settings));
        prop_assert_eq!(candidates_of(&facts, &settings), candidates_of(&other, &settings));
    }

    /// No replica is elected that is unhealthy, undecided, outdated, marked, of priority 0, or the previous primary.
    #[test]
    fn only_eligible_replicas_are_elected(facts in facts(), settings in settings(), seed in any::<u64>()) {
        let Decision::Elect(election) = decided(&facts, &settings, seed) else { return Ok(()) };
        for to in election.equals.iter().chain([&election.to]) {
            let replica = facts.replicas.iter().find(|replica| replica.storage == *to).unwrap();
            prop_assert_eq!(verdicts(&facts, &settings)[to], Verdict::Healthy);
            prop_assert_eq!(Some(replica.generation), facts.generation);
            prop_assert!(!replica.marked);
            prop_assert!(settings.policy == QuorumPolicy::Half || replica.attributes.priority > 0);
            prop_assert!(candidates_of(&facts, &settings).contains(to), "an assigned candidate takes precedence");
            prop_assert!(!refusals(&facts, &settings).contains_key(to));
            prop_assert_ne!(Some(to), facts.primary.as_ref(), "the replaced primary is not elected again");
        }
    }

    /// A committed decision is kept when decided again, so elections do not repeat for ever.
    #[test]
    fn decide_apply_decide_is_keep(facts in facts(), settings in settings(), seed in any::<u64>(), next in any::<u64>()) {
        match decided(&facts, &settings, seed) {
            Decision::Elect(election) => {
                let after = applied(&facts, Some(election.to.clone()));
                let again = decided(&after, &settings, next);
                prop_assert_eq!(again, Decision::Keep { storage: election.to, epoch: after.epoch });
            }
            Decision::Demote { .. } => {
                let again = decided(&applied(&facts, None), &settings, next);
                prop_assert!(matches!(again, Decision::NoCandidate(_)), "demoted once, not again: {:?}", again);
            }
            Decision::Keep { .. } | Decision::NoCandidate(_) | Decision::Wait(_) => {}
        }
    }

    /// An undecided verdict does not replace a primary.
    #[test]
    fn an_undecided_eligible_primary_is_kept(facts in facts(), settings in settings(), seed in any::<u64>()) {
        let Some(primary) = facts.primary.clone() else { return Ok(()) };
        let Some(replica) = facts.replicas.iter().find(|replica| replica.storage == primary) else { return Ok(()) };
        let any_assigned = facts.replicas.iter().any(|replica| replica.assigned);
        let fit = Some(replica.generation) == facts.generation
            && !replica.marked
            && replica.attributes.priority > 0
            && !replica.attributes.draining
            && (replica.assigned || !any_assigned);
        if fit && verdicts(&facts, &settings)[&primary] != Verdict::Unhealthy {
            let decision = decided(&facts, &settings, seed);
            prop_assert_eq!(decision, Decision::Keep { storage: primary, epoch: facts.epoch });
        }
    }

    /// The result may be cached because nothing that happens to other storages changes it.
    #[test]
    fn a_cacheable_primary_is_kept_whatever_happens_to_other_storages(
        facts in facts(), others in self::facts(), settings in settings(), seed in any::<u64>(),
    ) {
        let Decision::Keep { storage, epoch } = decided(&facts, &settings, seed) else { return Ok(()) };
        if !is_cacheable(&facts, &settings, &storage) {
            return Ok(());
        }
        let mut after = facts.clone();
        let about_others = others.votes.into_iter().filter(|vote| vote.node.storage != storage);
        after.votes.retain(|vote| vote.node.storage == storage);
        after.votes.extend(about_others.filter(|vote| facts.replicas.iter().any(|r| r.storage == vote.node.storage)));
        for replica in after.replicas.iter_mut().filter(|replica| replica.storage != storage) {
            if let Some(other) = others.replicas.iter().find(|other| other.storage == replica.storage) {
                replica.attributes = other.attributes;
            }
        }
        prop_assert_eq!(decided(&after, &settings, seed), Decision::Keep { storage, epoch });
    }

    /// The facts about the primary alone lead to the same result as all facts.
    #[test]
    fn a_fit_incumbent_that_is_not_unhealthy_is_cacheable(facts in facts(), settings in settings(), seed in any::<u64>()) {
        let Some(incumbent) = Incumbent::of(&facts) else { return Ok(()) };
        let storage = incumbent.primary.storage.clone();
        let held_down = verdicts(&facts, &settings)[&storage] == Verdict::Unhealthy;
        prop_assert_eq!(incumbent.is_fit() && !held_down, is_cacheable(&facts, &settings, &storage));
        if incumbent.is_fit() && !held_down {
            prop_assert_eq!(decided(&facts, &settings, seed), Decision::Keep { storage, epoch: incumbent.primary.epoch });
        }
    }

    /// Any seed chooses one of the equal candidates, and each of them can be chosen.
    #[test]
    fn the_seed_can_pick_each_equal_candidate(facts in facts(), settings in settings(), seed in any::<u64>()) {
        let Decision::Elect(election) = decided(&facts, &settings, seed) else { return Ok(()) };
        let mut picked = BTreeSet::new();
        for seed in (0..16).chain([seed, u64::MAX]) {
            let Decision::Elect(other) = decided(&facts, &settings, seed) else { panic!("the seed must not affect the decision") };
            prop_assert_eq!(&other.equals, &election.equals);
            picked.insert(other.to);
        }
        prop_assert_eq!(picked, election.equals.iter().cloned().collect::<BTreeSet<_>>());
    }

    /// No candidate ranks higher than the elected one, in the order of docs/concepts/elections.md.
    #[test]
    fn no_better_candidate_is_skipped(facts in facts(), settings in settings(), seed in any::<u64>()) {
        let Decision::Elect(election) = decided(&facts, &settings, seed) else { return Ok(()) };
        let of = |storage: &Storage| facts.replicas.iter().find(|replica| replica.storage == *storage).unwrap();
        let mine = of(&election.to);
        for other in candidates_of(&facts, &settings).iter().map(of) {
            let (mine, other, same) = (mine.attributes, other.attributes, mine.assigned == other.assigned);
            prop_assert!(same, "either all candidates are assigned or none");
            if settings.policy == QuorumPolicy::Majority {
                prop_assert!(!mine.draining || other.draining);
                prop_assert!(mine.draining != other.draining || !mine.penalised || other.penalised);
                let level = (mine.draining, mine.penalised) == (other.draining, other.penalised);
                prop_assert!(!level || mine.priority >= other.priority);
            }
        }
    }

    /// A repository without a primary gets one if there is a candidate and the proposer need not wait.
    #[test]
    fn a_repository_without_a_primary_gets_one(facts in facts(), settings in settings(), seed in any::<u64>()) {
        let facts = ElectionFacts { primary: None, epoch: None, ..facts };
        let decision = decided(&facts, &settings, seed);
        if candidates_of(&facts, &settings).is_empty() {
            prop_assert!(matches!(decision, Decision::NoCandidate(_)), "{:?}", decision);
        } else {
            prop_assert!(matches!(decision, Decision::Elect(_) | Decision::Wait(_)), "{:?}", decision);
        }
        prop_assert!(!candidates_of(&facts, &settings).contains(&storage(9)));
    }
}
