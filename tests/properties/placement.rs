//! Plans of placement, applied on paper.

use crate::{config, coverage::Sample, scene::storage};
use proptest::{
    collection::{btree_set, vec},
    prelude::*,
};
use quorate::rules::{
    ids::{RepositoryId, Storage},
    inspection::RepositoryState,
    placement::{Goal, Move, MoveReason, NodeCondition, NodeConditions, PlacementFacts, Plan, Space, plan},
};
use std::collections::{BTreeMap, BTreeSet};

const WATERMARK: u8 = 85;
const ALL: Goal<'_> = Goal { rebuild: true, rebalance: true, factor: None };

#[derive(Debug, Clone)]
struct Cluster {
    nodes: NodeConditions,
    hosts: BTreeMap<RepositoryId, BTreeSet<Storage>>,
    sizes: BTreeMap<RepositoryId, u64>,
    /// Of those that were handed over. The others are led by their first host.
    primaries: BTreeMap<RepositoryId, Storage>,
}

impl Cluster {
    fn new(nodes: Vec<NodeCondition>, repositories: Vec<(BTreeSet<usize>, u64)>) -> Self {
        let (count, ids) = (nodes.len(), || (1..).map(RepositoryId));
        let hosts = |places: &BTreeSet<usize>| places.iter().map(|place| storage(place % count)).collect();
        let mut cluster = Self {
            nodes: (0..).map(storage).zip(nodes).collect(),
            hosts: ids().zip(repositories.iter().map(|(places, _)| hosts(places))).collect(),
            sizes: ids().zip(repositories.iter().map(|(_, bytes)| *bytes)).collect(),
            primaries: BTreeMap::new(),
        };
        cluster.measure();
        cluster
    }

    fn bytes(&self, on: &Storage) -> u64 {
        self.hosts.iter().filter(|(_, hosts)| hosts.contains(on)).map(|(id, _)| self.sizes[id]).sum()
    }

    fn primary(&self, id: RepositoryId) -> &Storage {
        self.primaries.get(&id).or(self.hosts[&id].first()).unwrap()
    }

    fn led(&self, by: &Storage) -> u64 {
        self.sizes.iter().filter(|(id, _)| self.primary(**id) == by).map(|(_, bytes)| bytes).sum()
    }

    fn measure(&mut self) {
        let used: Vec<u64> = self.nodes.keys().map(|node| self.bytes(node)).collect();
        for (node, used) in self.nodes.values_mut().zip(used) {
            node.space = node.space.map(|space| Space { used, ..space });
        }
    }

    fn plan(&self, goal: Goal<'_>) -> Plan {
        let state = |id, hosts: &BTreeSet<Storage>| {
            RepositoryState::new("v".parse().unwrap(), Some(self.primary(id).clone()), hosts.clone(), BTreeSet::new())
        };
        let facts = PlacementFacts { nodes: &self.nodes, watermark: WATERMARK, sizes: &self.sizes, running: &[] };
        plan(facts, goal, self.hosts.iter().map(|(id, hosts)| (*id, state(*id, hosts))))
    }

    fn after(&self, plan: &Plan) -> Self {
        let mut after = self.clone();
        for Move { repository, from, to, copies, .. } in &plan.moves {
            let hosts = after.hosts.get_mut(repository).unwrap();
            assert!(to.iter().all(|to| self.nodes[to].takes_replicas() && hosts.insert(to.clone())), "{plan:?}");
            assert!(from.iter().all(|from| hosts.remove(from)), "{plan:?}");
            assert_eq!(hosts.len(), *copies as usize, "{plan:?}");
        }
        for (from, (id, to)) in plan.handovers.iter().flat_map(|(from, all)| all.iter().map(move |one| (from, one))) {
            let may_lead = self.nodes[to].takes_replicas() && self.nodes[to].priority > 0;
            assert!(self.primary(*id) == from && after.hosts[id].contains(to) && may_lead, "{plan:?}");
            after.primaries.insert(*id, to.clone());
        }
        after.measure();
        after
    }

    /// The number of zones in which a repository is on a node that is up.
    fn zones(&self, id: RepositoryId) -> usize {
        let nodes = self.hosts[&id].iter().map(|host| &self.nodes[host]);
        nodes.filter(|node| node.is_up).map(|node| &node.zone).collect::<BTreeSet<_>>().len()
    }
}

fn healthy() -> NodeCondition {
    let mut node = NodeCondition::default();
    (node.is_configured, node.is_up, node.priority) = (true, true, 100);
    node
}

fn node() -> impl Strategy<Value = NodeCondition> {
    (0..3, 0..13, proptest::option::of(1_000_000_u64..12_000_000), 0_u32..4).prop_map(
        |(zone, trouble, capacity, priority)| {
            let mut node = healthy();
            node.priority = 50 * priority;
            node.zone = Some(format!("z{zone}").parse().unwrap());
            node.space = capacity.map(|capacity| Space { used: 0, capacity });
            (node.is_up, node.is_dead) = (trouble > 1, trouble == 0 || trouble == 4);
            (node.is_draining, node.is_leaving) = (trouble == 2, trouble == 3);
            node
        },
    )
}

fn cluster() -> impl Strategy<Value = Cluster> {
    let repository = (btree_set(0_usize..8, 1..4), prop_oneof![Just(0), 0_u64..1_000_000]);
    (vec(node(), 2..9), vec(repository, 0..40)).prop_map(|(nodes, repositories)| Cluster::new(nodes, repositories))
}

#[test]
fn a_leaving_replica_stays_in_a_zone_whose_other_one_is_down() {
    let mut nodes = vec![healthy(); 5];
    for (node, zone) in nodes.iter_mut().zip(["a", "a", "b", "b", "a"]) {
        node.zone = zone.parse().ok();
    }
    (nodes[0].is_up, nodes[1].is_leaving) = (false, true);
    let planned = Cluster::new(nodes, vec![([0, 1, 2].into(), 0)]).plan(Goal::default());
    assert_eq!(planned.moves[0].to, Some(storage(4)));
}

#[test]
fn a_node_that_is_rebuilt_gets_no_replicas_when_it_has_just_returned() {
    let mut nodes = vec![healthy(); 2];
    nodes[1].is_dead = true;
    assert_eq!(Cluster::new(nodes, vec![([0].into(), 0); 4]).plan(ALL).moves, []);
}

#[test]
fn one_large_primary_weighs_as_much_as_many_small_ones() {
    let sizes = [9_000_000].into_iter().chain([1_000_000; 9]);
    let before = Cluster::new(vec![healthy(); 2], sizes.map(|bytes| ([0, 1].into(), bytes)).collect());
    let after = before.after(&before.plan(ALL));
    assert_eq!([0, 1].map(|node| after.led(&storage(node))), [9_000_000; 2]);
}

#[test]
fn a_node_with_twice_the_priority_leads_twice_as_much() {
    let mut nodes = vec![healthy(); 3];
    (nodes[1].priority, nodes[2].priority) = (200, 0);
    let planned = Cluster::new(nodes, vec![([0, 1, 2].into(), 0); 12]).plan(ALL);
    assert_eq!(planned.handovers[&storage(0)].values().collect::<Vec<_>>(), [&storage(1); 8]);
}

#[test]
fn a_rebalancing_leaves_room_below_the_watermark() {
    let mut nodes = vec![healthy(); 2];
    nodes[1].space = Some(Space { used: 0, capacity: 100_000_000 });
    let before = Cluster::new(nodes, vec![([0].into(), 1_000_000); 400]);
    assert_eq!(before.after(&before.plan(ALL)).bytes(&storage(1)), 80_000_000);
}

#[test]
fn replicas_that_take_more_room_than_their_size_do_not_move_back_and_forth() {
    let mut nodes = vec![healthy(); 2];
    nodes[1].space = Some(Space { used: 0, capacity: 100_000_000 });
    let mut cluster = Cluster::new(nodes, vec![([0].into(), 13_000_000); 20]);
    // Each move starts when the disk shows the one before.
    for made in 0..3 {
        let used = 5 * cluster.bytes(&storage(1)) / 2;
        cluster.nodes.get_mut(&storage(1)).unwrap().space = Some(Space { used, capacity: 100_000_000 });
        let mut planned = cluster.plan(ALL);
        planned.moves.truncate(1);
        assert_eq!(planned.moves.len(), usize::from(made < 2), "after {made} moves: {planned:?}");
        cluster = cluster.after(&planned);
    }
}

#[test]
fn a_full_node_loses_no_more_replicas_until_it_has_deleted_the_last_ones() {
    let mut nodes = vec![healthy(); 2];
    nodes[0].space = Some(Space { used: 0, capacity: 10_000_000 });
    let mut cluster = Cluster::new(nodes, (0..20).map(|number| ([number % 2].into(), 1_000_000)).collect());
    assert_eq!(cluster.plan(ALL).moves.len(), 2);
    cluster.nodes.get_mut(&storage(0)).unwrap().is_freeing = true;
    assert_eq!(cluster.plan(ALL).moves, []);
}

#[test]
fn the_cases_need_moves() {
    let sample = Sample::of(cluster().prop_map(|cluster| cluster.plan(ALL)));
    let has_move = |plan: &Plan, reason: MoveReason| plan.moves.iter().any(|planned| planned.reason == reason);
    sample.demand(100, "a rebuild", |plan| has_move(plan, MoveReason::Rebuild));
    sample.demand(60, "a decommission", |plan| has_move(plan, MoveReason::Decommission));
    sample.demand(100, "an unplaced replica", |plan| plan.unplaced > 0);
}

proptest! {
    #![proptest_config(config(512, "tests/properties/regressions/placement.txt"))]

    #[test]
    fn a_plan_on_the_result_of_a_plan_moves_nothing(before in cluster(), rebuild: bool, rebalance: bool) {
        let goal = Goal { rebuild, rebalance, factor: None };
        let planned = before.plan(goal);
        prop_assert_eq!(&planned, &before.plan(goal));
        prop_assert_eq!(before.after(&planned).plan(goal).moves, []);
    }

    #[test]
    fn primaries_that_were_spread_stay(before in cluster()) {
        let placed = before.after(&before.plan(ALL));
        prop_assert_eq!(placed.after(&placed.plan(ALL)).plan(ALL).handovers, BTreeMap::new());
    }

    #[test]
    fn no_plan_costs_a_replica_or_a_zone_or_fills_a_disk(before in cluster()) {
        let after = before.after(&before.plan(ALL));
        for (id, hosts) in &before.hosts {
            prop_assert_eq!(after.hosts[id].len(), hosts.len());
            prop_assert!(after.zones(*id) >= before.zones(*id), "{id:?}");
        }
        for (name, node) in &after.nodes {
            prop_assert!(node.has_room(0, WATERMARK) || after.bytes(name) <= before.bytes(name), "{name}");
        }
    }

    #[test]
    fn each_replica_on_a_dead_or_leaving_node_moves_or_is_reported(before in cluster(), rebalance: bool) {
        let planned = before.plan(Goal { rebalance, ..ALL });
        let after = before.after(&planned);
        let left = after.hosts.values().flatten().filter(|host| after.nodes[host].is_dead || after.nodes[host].is_leaving);
        prop_assert_eq!(left.count() as u64, planned.unplaced);
        let is_required = |one: &Move| matches!(one.reason, MoveReason::Rebuild | MoveReason::Decommission);
        prop_assert!(rebalance || planned.moves.iter().all(is_required));
        prop_assert!(planned.moves.is_sorted_by_key(|one| one.reason), "repairs go first");
    }

    #[test]
    fn a_factor_is_reached_in_as_many_zones_as_there_are(mut before in cluster(), factor in 1_u32..4) {
        for node in before.nodes.values_mut() {
            let zone = node.zone.take();
            *node = healthy();
            node.zone = zone;
        }
        prop_assume!(factor as usize <= before.nodes.len());
        let chosen = before.hosts.keys().copied().collect();
        let after = before.after(&before.plan(Goal { factor: Some((&chosen, factor)), ..Goal::default() }));
        let zones = before.nodes.values().map(|node| &node.zone).collect::<BTreeSet<_>>().len();
        for (id, hosts) in &before.hosts {
            let added = (factor as usize).saturating_sub(hosts.len());
            prop_assert_eq!(after.hosts[id].len(), factor as usize);
            prop_assert_eq!(after.zones(*id), (before.zones(*id) + added).min(zones).min(factor as usize));
        }
    }

    #[test]
    fn new_nodes_get_their_share_with_few_moves(sizes in vec(1_000_u64..1_000_000, 200..300), added in 1_usize..6) {
        let repositories = sizes.into_iter().map(|bytes| ([0, 1, 2].into(), bytes)).collect();
        let before = Cluster::new(vec![healthy(); 3 + added], repositories);
        let planned = before.plan(ALL);
        let (after, mean) = (before.after(&planned), 3 * before.sizes.values().sum::<u64>() / (3 + added as u64));
        for name in after.nodes.keys() {
            prop_assert!(after.bytes(name).abs_diff(mean) <= mean / 15, "{name}: {} of {mean}", after.bytes(name));
        }
        prop_assert!(planned.bytes() <= mean * added as u64 * 21 / 20);
        let (spread, mean) = (after.after(&after.plan(ALL)), mean / 3);
        for name in spread.nodes.keys() {
            prop_assert!(spread.led(name).abs_diff(mean) <= mean / 10, "{name} leads {} of {mean}", spread.led(name));
        }
    }
}
