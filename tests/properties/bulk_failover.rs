//! Bulk failover in batches.

use crate::{
    config,
    coverage::Sample,
    scene::{health, node, proposer, settings, storage},
};
use proptest::{collection::vec, option, prelude::*, sample::select};
use quorate::rules::{
    election::{Decision, StorageAttributes, decide as decide_one},
    epoch::{Epoch, Era, FactsVersion, Generation},
    failover::{FailoverFacts, FailoverRepository, decide},
    health::consensus::{HealthFacts, Opinion, SupervisorRow, VoteRow},
    ids::{ClusterId, Incarnation, RelativePath, RepositoryId},
    settings::{Profile, Settings},
    time::{Age, DatabaseTime},
};
use std::collections::{BTreeMap, BTreeSet};

prop_compose! {
    fn led()(
        replicas in vec(option::weighted(0.85, select(vec![2_i64, 2, 2, 1])), 4),
        marked in vec(prop::bool::weighted(0.1), 4),
        assigned in vec(prop::bool::weighted(0.4), 5),
        generation in option::weighted(0.95, Just(2_i64)),
        epoch in option::weighted(0.9, 1_i64..9),
    ) -> FailoverRepository {
        let held = replicas.into_iter().enumerate();
        FailoverRepository {
            repository: RepositoryId(0),
            relative_path: RelativePath::new("a").unwrap(),
            generation: generation.map(Generation),
            epoch: epoch.map(|number| Epoch::new(Era(1), number).unwrap()),
            facts_version: FactsVersion(9),
            replicas: held.filter_map(|(n, held)| Some((storage(n), Generation(held?)))).collect(),
            marked: (0..4).filter(|n| marked[*n]).map(storage).collect(),
            assignments: (0..5).filter(|n| assigned[*n]).map(storage).collect(),
        }
    }
}

prop_compose! {
    fn attributes()(
        known in any::<bool>(),
        priority in select(vec![100, 100, 50, 0]),
        draining in prop::bool::weighted(0.25),
        penalised in prop::bool::weighted(0.25),
    ) -> Option<StorageAttributes> {
        known.then_some(StorageAttributes { priority, draining, penalised })
    }
}

fn supervisor_row() -> SupervisorRow {
    SupervisorRow {
        name: proposer().name,
        incarnation: proposer().incarnation,
        heartbeat_age: Age(0),
        registered_age: Age(50_000_000),
        recused: false,
    }
}

fn facts_of(
    health: HealthFacts,
    attributes: Vec<Option<StorageAttributes>>,
    led: Vec<FailoverRepository>,
) -> FailoverFacts {
    let numbered = led.into_iter().zip(1..).map(|(led, id)| FailoverRepository { repository: RepositoryId(id), ..led });
    let members = health.members();
    let mut supervisors: Vec<_> = health.supervisors.into_iter().filter(|row| row.name != proposer().name).collect();
    supervisors.push(supervisor_row());
    FailoverFacts {
        cluster: ClusterId::new("c").unwrap(),
        node: node(0),
        era: Era(1),
        at: DatabaseTime(0),
        attributes: attributes.into_iter().enumerate().filter_map(|(n, known)| Some((storage(n), known?))).collect(),
        votes: health.votes,
        supervisors,
        members,
        repositories: numbered.collect(),
        unreadable: BTreeMap::new(),
        until: None,
    }
}

prop_compose! {
    fn facts()(health in health(), attributes in vec(attributes(), 4), led in vec(led(), 0..12)) -> FailoverFacts {
        facts_of(health, attributes, led)
    }
}

#[test]
fn the_cases_reach_each_decision() {
    let cases = (facts(), settings());
    let sample = Sample::of(cases.prop_map(|(facts, settings)| decide(&facts, &settings, &proposer(), 0)));
    sample.demand(100, "an election", |batch| batch.due.iter().any(|changes| !changes.demotes));
    sample.demand(80, "a demotion", |batch| batch.due.iter().any(|changes| changes.demotes));
    sample.demand(130, "a kept primary", |batch| batch.kept > 0);
}

proptest! {
    #![proptest_config(config(512, "tests/properties/regressions/bulk_failover.txt"))]

    /// Candidates of equal rank are the exception: the batch may choose another one.
    #[test]
    fn a_batch_decides_like_single_lookups(facts in facts(), settings in settings(), seed in any::<u64>()) {
        let batch = decide(&facts, &settings, &proposer(), seed);
        let (mut kept, mut without_candidate, mut waiting, mut due) = (0, 0, BTreeSet::new(), BTreeSet::new());
        for led in &facts.repositories {
            let alone = decide_one(&facts.election(led), &settings, &proposer(), seed);
            let together = batch.due.iter().find_map(|changes| {
                let of = changes.repositories.iter().find(|of| of.repository == led.repository)?;
                Some((changes, of))
            });
            match (alone, together) {
                (Decision::Keep { .. }, None) => kept += 1,
                (Decision::NoCandidate(_), None) => without_candidate += 1,
                (Decision::Wait(why), None) => { waiting.insert(why); }
                (Decision::Elect(election), Some((changes, of))) => {
                    prop_assert_eq!((changes.why, changes.demotes), (election.why, false));
                    prop_assert!(of.to.as_ref().is_some_and(|to| election.equals.contains(to)), "{:?} {:?}", of, election);
                    due.insert(led.repository);
                }
                (Decision::Demote { why, .. }, Some((changes, of))) => {
                    prop_assert_eq!((changes.why, changes.demotes, &of.to), (why, true, &None));
                    due.insert(led.repository);
                }
                (alone, together) => prop_assert!(false, "alone {:?}, in the batch {:?}", alone, together),
            }
        }
        prop_assert_eq!((batch.kept, batch.without_candidate, batch.read), (kept, without_candidate, facts.repositories.len()));
        prop_assert_eq!(batch.waits.into_iter().collect::<BTreeSet<_>>(), waiting);
        let all: Vec<_> = batch.due.iter().flat_map(|changes| &changes.repositories).collect();
        prop_assert_eq!(all.len(), due.len(), "each due repository is changed once");
        for of in all {
            let led = facts.repositories.iter().find(|led| led.repository == of.repository).unwrap();
            prop_assert_eq!((of.epoch, of.facts_version), (led.epoch, led.facts_version));
        }
    }
}

/// Also if replicas are placed by repository number.
#[test]
fn new_primaries_are_spread_evenly() {
    let vote = |n| VoteRow {
        supervisor: proposer().name,
        node: node(n),
        opinion: Some(if n == 0 { Opinion::Down } else { Opinion::Up }),
        incarnation: Some(Incarnation(7)),
        contact_age: Some(Age(0)),
        seen_age: Some(Age(0)),
    };
    let health = HealthFacts { votes: (0..4).map(vote).collect(), supervisors: vec![] };
    let mut shares = BTreeMap::<_, i64>::new();
    for seed in 0..40_u64 {
        let led = |n: usize| FailoverRepository {
            repository: RepositoryId(0),
            relative_path: RelativePath::new("a").unwrap(),
            generation: Some(Generation(0)),
            epoch: None,
            facts_version: FactsVersion(1),
            // g0 and two of g1 to g3, in turn.
            replicas: (0..4).filter(|g| *g == 0 || *g != n % 3 + 1).map(|g| (storage(g), Generation(0))).collect(),
            marked: vec![],
            assignments: vec![],
        };
        let facts = facts_of(health.clone(), vec![], (0..500).map(led).collect());
        let batch = decide(&facts, &Settings::of(Profile::Default), &proposer(), seed);
        for of in batch.due.iter().flat_map(|changes| &changes.repositories) {
            *shares.entry(of.to.clone().unwrap()).or_default() += 1;
        }
    }
    assert_eq!(shares.values().sum::<i64>(), 20_000);
    for share in shares.values() {
        assert!((share * 3 - 20_000).abs() < 2_000, "{shares:?}");
    }
}
