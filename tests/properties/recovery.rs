//! A recovery loses no acknowledged write, whatever a repository has gone through and whichever nodes are silent.

use crate::coverage::Sample;
use proptest::{prelude::*, test_runner::RngSeed};
use quorate::rules::{
    epoch::{Epoch, Generation},
    ids::{RepositoryId, Storage},
    quorum::WriteQuorum,
    recovery::{Decision, Evidence, Integrity, Obstacle, Record, ReplicaAccount, assign, decide},
    sidecar::{Claim, Position},
};
use std::collections::{BTreeMap, BTreeSet};

const NODES: usize = 6;

fn name(node: usize) -> Storage {
    format!("g{node}").parse().unwrap()
}

#[derive(Debug, Clone)]
enum Event {
    /// A write reaches the primary and these members. If they are a majority, it is acknowledged and the others are dropped.
    Write(BTreeSet<usize>),
    /// The same, but the primary stops before the others have stored the new generation.
    Interrupted(BTreeSet<usize>),
    Elect(usize),
    CatchUp(usize),
    /// The log loses so many entries, which the service keeps.
    PowerCut(usize, u64),
    /// A replica moves, and the source keeps its data.
    Move(usize, usize),
}

#[derive(Clone)]
struct Replica {
    account: ReplicaAccount,
    writes: BTreeSet<u64>,
}

/// One repository under rules 6 to 8 of the sidecars' protocol.
struct Model {
    replicas: BTreeMap<usize, Replica>,
    hosts: BTreeSet<usize>,
    in_sync: BTreeSet<usize>,
    /// `None` after an election.
    members: Option<BTreeSet<usize>>,
    primary: usize,
    epoch: Epoch,
    generation: i64,
    writes: u64,
    acknowledged: BTreeSet<u64>,
}

impl Model {
    fn after(factor: usize, events: &[Event]) -> Self {
        let epoch = "1.1".parse().unwrap();
        let account = ReplicaAccount {
            claim: Claim { repository: RepositoryId(7), epoch, primary: Some(name(0)) },
            recorded: None,
            position: Some(Position { epoch, index: 0, run: 0 }),
            confirmed: None,
            integrity: Integrity::Certain,
            has_data: true,
        };
        let replica = Replica { account, writes: BTreeSet::new() };
        let mut model = Self {
            replicas: (0..factor).map(|node| (node, replica.clone())).collect(),
            hosts: (0..factor).collect(),
            in_sync: (0..factor).collect(),
            members: None,
            primary: 0,
            epoch,
            generation: 0,
            writes: 0,
            acknowledged: BTreeSet::new(),
        };
        model.write(&(0..factor).collect(), true);
        events.iter().for_each(|event| model.apply(event));
        model
    }

    fn account(&mut self, node: usize) -> &mut ReplicaAccount {
        &mut self.replicas.get_mut(&node).unwrap().account
    }

    fn apply(&mut self, event: &Event) {
        match *event {
            Event::Write(ref reached) => self.write(reached, true),
            Event::Interrupted(ref reached) => self.write(reached, false),
            Event::Elect(node) if self.in_sync.contains(&node) => self.elect(node),
            Event::CatchUp(node) if self.hosts.contains(&node) => self.catch_up(node),
            Event::PowerCut(node, lost) if self.replicas.contains_key(&node) => {
                let account = self.account(node);
                account.position =
                    account.position.map(|end| Position { index: end.index.saturating_sub(lost), ..end });
                account.confirmed = account.confirmed.min(account.position);
                account.integrity = Integrity::Uncertain;
            }
            Event::Move(from, to)
                if self.in_sync == self.hosts && self.hosts.contains(&from) && self.hosts.insert(to) =>
            {
                self.catch_up(to);
                if from == self.primary {
                    self.elect(to);
                }
                self.hosts.remove(&from);
                self.write(&self.hosts.clone(), true);
            }
            _ => {}
        }
    }

    fn elect(&mut self, node: usize) {
        let epoch = self.epoch.next().unwrap();
        self.epoch = epoch;
        self.primary = node;
        self.members = None;
        let account = self.account(node);
        let index = if account.integrity == Integrity::Certain { account.position.unwrap().index + 1 } else { 0 };
        account.claim = Claim { epoch, primary: Some(name(node)), ..account.claim };
        account.position = Some(Position { epoch, index, run: 0 });
        account.integrity = Integrity::Certain;
    }

    fn end_doubt(&mut self) {
        if self.account(self.primary).integrity != Integrity::Certain {
            self.elect(self.primary);
        }
    }

    fn copy_to(&mut self, node: usize) {
        let mut copy = self.replicas[&self.primary].clone();
        copy.account.recorded = self.replicas.get(&node).and_then(|former| former.account.recorded);
        self.replicas.insert(node, copy);
    }

    fn catch_up(&mut self, node: usize) {
        self.end_doubt();
        self.copy_to(node);
        self.in_sync.insert(node);
        if let Some(members) = &mut self.members {
            members.insert(node);
        }
    }

    fn write(&mut self, reached: &BTreeSet<usize>, is_completed: bool) {
        self.end_doubt();
        self.writes += 1;
        let primary = self.replicas.get_mut(&self.primary).unwrap();
        primary.writes.insert(self.writes);
        primary.account.position.as_mut().unwrap().index += 1;
        let mut reached = reached & &self.in_sync;
        reached.insert(self.primary);
        reached.iter().for_each(|node| self.copy_to(*node));
        if reached.len() <= self.hosts.len() / 2 {
            return;
        }

        if self.members.as_ref() != Some(&reached) {
            self.generation += 1;
            self.in_sync = reached.clone();
            for node in if is_completed { reached.clone() } else { [self.primary].into() } {
                self.account(node).recorded = Some((self.epoch, Generation(self.generation)));
            }
        }
        if is_completed {
            self.members = Some(reached);
            self.acknowledged.insert(self.writes);
            let account = self.account(self.primary);
            account.confirmed = account.position;
        }
    }

    fn decide(&self, unknown: &BTreeSet<usize>, given_up: &BTreeSet<usize>) -> Decision {
        let names: Vec<Storage> = (0..NODES).map(name).collect();
        let heard = self.replicas.iter().filter(|(node, _)| !unknown.contains(node) && !given_up.contains(node));
        decide(&Evidence {
            replicas: heard.map(|(node, replica)| (&names[*node], &replica.account)).collect(),
            unknown: unknown.iter().map(|node| &names[*node]).collect(),
            given_up: given_up.iter().map(|node| &names[*node]).collect(),
            quorum: WriteQuorum::Majority,
        })
    }

    fn with_all_nodes(&self) -> Decision {
        self.decide(&BTreeSet::new(), &BTreeSet::new())
    }

    fn record(&self) -> Record {
        match self.with_all_nodes() {
            Decision::Recover(record) => record,
            other => panic!("{other:?}"),
        }
    }

    fn is_complete(&self, record: &Record) -> bool {
        let mut in_sync = self.replicas.iter().filter(|(node, _)| record.in_sync.contains(&name(**node)));
        record.in_sync.contains(&record.primary)
            && in_sync.all(|(_, replica)| replica.writes.is_superset(&self.acknowledged))
    }
}

fn nodes(most: usize) -> impl Strategy<Value = BTreeSet<usize>> {
    prop::collection::vec(0..NODES, 0..=most).prop_map(BTreeSet::from_iter)
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => nodes(12).prop_map(Event::Write),
        1 => nodes(12).prop_map(Event::Interrupted),
        2 => (0..NODES).prop_map(Event::Elect),
        4 => (0..NODES).prop_map(Event::CatchUp),
        2 => (0..NODES, 0..5_u64).prop_map(|(node, lost)| Event::PowerCut(node, lost)),
        3 => (0..NODES, 0..NODES).prop_map(|(from, to)| Event::Move(from, to)),
    ]
}

#[test]
fn the_cases_reach_recoveries_and_refusals() {
    let cases = (1..=5_usize, prop::collection::vec(event(), 0..30), nodes(4));
    let sample = Sample::of(
        cases.prop_map(|(factor, events, silent)| Model::after(factor, &events).decide(&silent, &BTreeSet::new())),
    );
    sample.demand(
        100,
        "a lagging replica",
        |decision| matches!(decision, Decision::Recover(record) if !record.lagging.is_empty()),
    );
    sample.demand(70, "a refusal", |decision| matches!(decision, Decision::Leave(_)));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..crate::config(4_000, "tests/properties/regressions/recovery.txt")
    })]

    #[test]
    fn each_recovered_in_sync_replica_has_every_acknowledged_write(
        factor in 1..=5_usize,
        events in prop::collection::vec(event(), 0..30),
        silent in nodes(4),
    ) {
        let model = Model::after(factor, &events);
        match model.with_all_nodes() {
            Decision::Recover(record) => prop_assert!(model.is_complete(&record), "{record:?}"),
            Decision::Leave(Obstacle::LongerLog(_)) if events.iter().any(|event| matches!(event, Event::PowerCut(..))) => {}
            other => panic!("{other:?}"),
        }
        if let Decision::Recover(record) = model.decide(&silent, &BTreeSet::new()) {
            prop_assert!(model.is_complete(&record) && !record.may_lack_writes, "{record:?}");
        }
        if let Decision::Recover(record) = model.decide(&BTreeSet::new(), &silent) {
            prop_assert!(model.is_complete(&record) || record.may_lack_writes, "{record:?}");
        }
    }
}

#[test]
fn uncertain_replicas_are_preferred_to_a_certain_one_that_was_dropped() {
    let events = [Event::Write([1, 2].into()), Event::Write([1].into()), Event::PowerCut(0, 1), Event::PowerCut(1, 2)];
    let record = Model::after(3, &events).record();
    assert_eq!((record.in_sync, record.lagging), ([0, 1].map(name).into(), vec![name(2)]));
}

#[test]
fn a_replica_that_has_rejoined_is_in_sync_and_an_older_disk_is_not() {
    let mut model = Model::after(3, &[Event::Write([1].into()), Event::CatchUp(2)]);
    let older = model.replicas[&1].clone();
    model.write(&[1, 2].into(), true);
    model.replicas.insert(1, older);
    assert_eq!(model.record().in_sync, [0, 2].map(name).into());
}

#[test]
fn disk_snapshots_do_not_overwrite_a_replica_that_has_rejoined() {
    let mut model = Model::after(3, &[Event::Write([1].into()), Event::CatchUp(2)]);
    let snapshots = model.replicas.clone();
    model.write(&[1, 2].into(), true);
    for node in [0, 1] {
        model.replicas.insert(node, snapshots[&node].clone());
        model.account(node).integrity = Integrity::Uncertain;
    }
    assert_eq!(model.with_all_nodes(), Decision::Leave(Obstacle::LongerLog(vec![name(2)])));
}

#[test]
fn a_removal_that_one_node_has_seen_stays() {
    let mut model = Model::after(2, &[]);
    model.account(1).claim.primary = None;
    assert_eq!(model.with_all_nodes(), Decision::Removed(vec![name(0), name(1)]));
}

#[test]
fn ambiguous_repositories_are_left() {
    let mut model = Model::after(3, &[Event::Write([1].into())]);
    model.account(0).integrity = Integrity::Damaged;
    model.account(1).position = None;
    assert_eq!(model.with_all_nodes(), Decision::Leave(Obstacle::NoIntactReplica(vec![name(0), name(1)])));
    model.account(2).claim.primary = Some(name(2));
    assert_eq!(model.with_all_nodes(), Decision::Leave(Obstacle::TwoElections(model.epoch)));
}

#[test]
fn assignments_are_filled_with_lagging_then_silent_then_empty_nodes() {
    let record = Model::after(3, &[Event::Write([1].into())]).record();
    for (factor, expected) in [(0, &[][..]), (1, &[0, 1]), (3, &[0, 1, 2]), (4, &[0, 1, 2, 5]), (5, &[0, 1, 2, 4, 5])] {
        let mut load = [(name(3), 9), (name(4), 1)].into();
        assert_eq!(assign(&record, factor, &[name(5)], &mut load), expected.iter().copied().map(name).collect());
    }
}
