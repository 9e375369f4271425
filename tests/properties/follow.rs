//! Repositories that follow the primary of their virtual storage.

use crate::{
    config,
    coverage::Sample,
    scene::{facts, proposer, settings, shuffled, storage},
};
use proptest::prelude::*;
use quorate::rules::{
    election::{Decision, ElectionFacts, NoCandidate, Reason, decide, follow},
    epoch::{Epoch, Era},
    ids::Storage,
    settings::Settings,
};

fn followed(facts: &ElectionFacts, primary: &Storage, settings: &Settings) -> Decision {
    follow(facts, primary, settings, &proposer())
}

/// Whether the storage has an up-to-date replica that is not marked for deletion.
fn fits(facts: &ElectionFacts, primary: &Storage) -> bool {
    let mut of = facts.replicas.iter().filter(|replica| replica.storage == *primary);
    of.any(|replica| facts.generation == Some(replica.generation) && !replica.marked)
}

#[test]
fn the_cases_reach_each_decision() {
    let cases = (facts(), 0_usize..5, settings());
    let sample = Sample::of(cases.prop_map(|(facts, leader, settings)| followed(&facts, &storage(leader), &settings)));
    sample.demand(80, "an election", |decision| matches!(decision, Decision::Elect(_)));
    sample.demand(15, "a kept primary", |decision| matches!(decision, Decision::Keep { .. }));
    sample.demand(140, "no candidate", |decision| matches!(decision, Decision::NoCandidate(_)));
    sample.demand(6, "a wait", |decision| matches!(decision, Decision::Wait(_)));
}

proptest! {
    #![proptest_config(config(512, "tests/properties/regressions/following.txt"))]

    /// Only the virtual storage's primary is elected, and only with an up-to-date replica that is not marked. A
    /// recorded primary is not elected again, so no epoch is wasted.
    #[test]
    fn only_the_virtual_storages_primary_is_elected(facts in facts(), leader in 0_usize..5, settings in settings()) {
        let leader = storage(leader);
        if let Decision::Elect(election) = followed(&facts, &leader, &settings) {
            prop_assert!(fits(&facts, &leader));
            prop_assert_ne!(facts.primary.as_ref(), Some(&leader));
            prop_assert_eq!(&election.to, &leader);
            prop_assert_eq!(&election.equals, &vec![leader]);
            prop_assert_eq!(&election.from, &facts.primary);
            let why = if facts.primary.is_some() { Reason::VirtualStorage } else { Reason::NoneRecorded };
            prop_assert_eq!(election.why, why);
        }
    }

    /// A row with the right primary keeps it and its epoch, whatever the votes and supervisors are.
    #[test]
    fn a_matching_eligible_primary_is_kept(facts in facts(), leader in 0_usize..5, settings in settings()) {
        let leader = storage(leader);
        if facts.primary.as_ref() == Some(&leader) && fits(&facts, &leader) {
            let mut alone = facts.clone();
            (alone.votes, alone.supervisors, alone.members) = (vec![], vec![], vec![]);
            let kept = Decision::Keep { storage: leader.clone(), epoch: facts.epoch };
            prop_assert_eq!(&followed(&facts, &leader, &settings), &kept);
            prop_assert_eq!(&followed(&alone, &leader, &settings), &kept);
        }
    }

    /// An ineligible primary changes no row. The result names it, with the row's epoch only if it is recorded there:
    /// another storage's epoch would be wrong.
    #[test]
    fn an_ineligible_primary_changes_no_row(facts in facts(), leader in 0_usize..5, settings in settings()) {
        let leader = storage(leader);
        let decision = followed(&facts, &leader, &settings);
        prop_assert_eq!(matches!(decision, Decision::NoCandidate(_)), !fits(&facts, &leader), "{:?}", decision);
        prop_assert!(!matches!(decision, Decision::Demote { .. }), "{:?}", decision);
        if let Decision::NoCandidate(no) = decision {
            let replica = facts.replicas.iter().find(|replica| replica.storage == leader);
            let current = replica.is_some_and(|replica| facts.generation == Some(replica.generation));
            let epoch = facts.epoch.filter(|_| facts.primary.as_ref() == Some(&leader));
            let told = if current {
                NoCandidate::PrimaryMarked { storage: leader, epoch }
            } else {
                NoCandidate::PrimaryOutdated { storage: leader, epoch }
            };
            prop_assert_eq!(no, told);
        }
    }

    /// A committed decision is kept when decided again, with the new epoch.
    #[test]
    fn follow_apply_follow_is_keep(facts in facts(), leader in 0_usize..5, settings in settings()) {
        let leader = storage(leader);
        let Decision::Elect(election) = followed(&facts, &leader, &settings) else { return Ok(()) };
        let mut after = facts.clone();
        (after.primary, after.epoch) = (Some(election.to), Some(Epoch::new(Era(1), 4).unwrap()));
        prop_assert!(after.epoch > facts.epoch);
        prop_assert_eq!(followed(&after, &leader, &settings), Decision::Keep { storage: leader, epoch: after.epoch });
    }

    /// A proposer that must wait in one kind of election must wait in the other.
    #[test]
    fn follow_and_decide_wait_for_the_same_reason(
        facts in facts(), leader in 0_usize..5, settings in settings(), seed in any::<u64>(),
    ) {
        match (followed(&facts, &storage(leader), &settings), decide(&facts, &settings, &proposer(), seed)) {
            (Decision::Wait(mine), Decision::Wait(theirs)) => prop_assert_eq!(mine, theirs),
            (Decision::Wait(_), other) | (other, Decision::Wait(_)) => {
                prop_assert!(!matches!(other, Decision::Elect(_) | Decision::Demote { .. }), "{:?}", other);
            }
            _ => {}
        }
    }

    #[test]
    fn follow_does_not_depend_on_row_order(
        facts in facts(), leader in 0_usize..5, settings in settings(), order in any::<u64>(),
    ) {
        let mut other = facts.clone();
        other.replicas = shuffled(&facts.replicas, order);
        other.supervisors = shuffled(&facts.supervisors, order ^ 1);
        let leader = storage(leader);
        prop_assert_eq!(followed(&facts, &leader, &settings), followed(&other, &leader, &settings));
    }
}
