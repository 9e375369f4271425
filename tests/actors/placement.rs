//! Nodes come and go, and replicas move.

use crate::{
    replication::{DEAD, up_to_date},
    world::{LIMIT, World, node, path, storage, verdict, vs, write},
};
use quorate::{
    Error, Supervisor,
    placement::{MoveState, PlacementError},
    replication::{Removal, ReplicaTransfer, Replication, ReplicationOptions, TransferFuture},
    rules::{
        health::{Verdict, evidence::Evidence},
        labels::LabelChange,
        placement::{Delay, RebuildHalt},
        settings::Profile,
    },
    store::NewRepository,
    testing::wait,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

const DELAY: Duration = Duration::from_secs(30);

/// What the nodes have: pairs of a storage and a path.
#[derive(Default)]
pub(crate) struct Disks {
    data: Mutex<BTreeSet<(String, String)>>,
    is_held: watch::Sender<bool>,
    /// The node whose copies and deletions fail.
    pub(crate) read_only: Mutex<&'static str>,
    /// The node whose deletions never end.
    pub(crate) hung: Mutex<&'static str>,
}

impl ReplicaTransfer<u64> for Disks {
    fn transfer(&self, copy: Replication<u64>) -> TransferFuture<'_> {
        Box::pin(async move {
            self.is_held.subscribe().wait_for(|is_held| !is_held).await.unwrap();
            if copy.target.storage().as_str() == *self.read_only.lock().unwrap() {
                return Err("read-only".into());
            }
            let (mut data, path) = (self.data.lock().unwrap(), copy.relative_path.to_string());
            if !data.contains(&(copy.source.storage().to_string(), path.clone())) {
                return Err("the source has no data".into());
            }
            data.insert((copy.target.storage().to_string(), path));
            Ok(())
        })
    }

    fn remove(&self, removal: Removal<u64>) -> TransferFuture<'_> {
        let replica = (removal.node.storage().to_string(), removal.primary.relative_path.to_string());
        if replica.0 == *self.hung.lock().unwrap() {
            return Box::pin(std::future::pending());
        }
        if replica.0 == *self.read_only.lock().unwrap() {
            return Box::pin(std::future::ready(Err("read-only".into())));
        }
        self.data.lock().unwrap().remove(&replica);
        Box::pin(std::future::ready(Ok(())))
    }
}

pub(crate) struct Cluster {
    world: World,
    pub(crate) disks: Arc<Disks>,
    pub(crate) one: Supervisor<u64>,
}

impl Cluster {
    /// The repositories `r0`, `r1` and so on are on g1, g2 and g3, with the primary g1. `added` nodes are empty.
    pub(crate) async fn new(repositories: usize, added: &[&str]) -> Self {
        let (world, disks) = (World::new(Profile::Default), Arc::<Disks>::default());
        let cluster = Self { one: start(&world, &disks, "s1").await, world, disks };
        cluster.one.placement_settings_update(|settings| settings.rebuild_delay = DELAY).await.unwrap();
        for at in (0..repositories).map(|number| format!("r{number}")) {
            let hosts = ["g1", "g2", "g3"];
            let mut new = NewRepository::new(vs(), at.parse().unwrap(), hosts.map(storage).to_vec());
            (new.primary, new.assignments) = (Some(storage("g1")), new.replicas.clone());
            cluster.one.repository_create(&new).await.unwrap();
            cluster.disks.data.lock().unwrap().extend(hosts.map(|host| (host.to_owned(), at.clone())));
        }
        for name in added {
            cluster.one.add_node(&node(name), &format!("tcp://{name}:1"), None).await.unwrap();
        }
        cluster
    }

    /// The nodes with data of a repository.
    pub(crate) fn having(&self, at: &str) -> String {
        let data = self.disks.data.lock().unwrap();
        data.iter().filter(|(_, of)| of == at).map(|(host, _)| host.as_str()).collect::<Vec<_>>().join(" ")
    }

    pub(crate) async fn comes_to(&self, at: &str, hosts: &str) {
        wait::until(&format!("{at} is on {hosts}"), LIMIT, || self.having(at) == hosts).await;
    }

    pub(crate) async fn assigned(&self, at: &str) -> String {
        let hosts = self.one.repository(&path(at)).await.unwrap().facts.assignments;
        hosts.iter().map(|host| host.as_str()).collect::<Vec<_>>().join(" ")
    }

    pub(crate) async fn kill(&self, name: &str) {
        self.world.node(name).answers(DEAD);
        verdict(&self.one, name, Verdict::Unhealthy).await;
    }

    async fn start_move(&self, from: &str, to: &str) {
        let planned = self.one.plan_move(&path("r0"), &storage(from), &storage(to)).await.unwrap();
        self.one.start_moves(&vs(), &[planned]).await.unwrap();
    }

    /// Waits until so many moves wait for their copy.
    async fn copies(&self, count: usize) {
        let copying = async || {
            let moves = self.one.placement_report().await.unwrap().moves;
            moves.iter().filter(|one| matches!(one.state, MoveState::Delayed(Delay::CatchUp(_)))).count()
        };
        wait::until_async("moves have started", LIMIT, async || copying().await == count).await;
    }

    async fn rests(&self) {
        let is_done = async || {
            let report = self.one.placement_report().await.unwrap();
            report.counts.is_empty() && report.deletions.is_empty() && !report.settings.rebalance_once
        };
        wait::until_async("nothing moves", LIMIT, is_done).await;
    }

    async fn stays_on_the_first_nodes(&self) {
        tokio::time::sleep(3 * DELAY).await;
        assert_eq!((self.assigned("r0").await.as_str(), self.having("r0").as_str()), ("g1 g2 g3", "g1 g2 g3"));
    }

    async fn can_be_switched_off(&self, name: &str) {
        let is_empty = async || self.one.check_remove_node(&node(name)).await.is_ok();
        wait::until_async("the node is empty", LIMIT, is_empty).await;
    }
}

async fn start(world: &World, disks: &Arc<Disks>, name: &str) -> Supervisor<u64> {
    let supervisor = world.supervisor(name).await;
    supervisor.start_replication(disks.clone(), ReplicationOptions::default()).await.unwrap();
    supervisor.start_mover().unwrap();
    supervisor
}

fn refusal<T: std::fmt::Debug>(result: Result<T, PlacementError>) -> String {
    result.unwrap_err().to_string()
}

#[actix::test]
async fn all_supervisors_use_an_added_node_within_a_second_and_after_a_restart() {
    let cluster = Cluster::new(1, &[]).await;
    let (two, began) = (cluster.world.supervisor("s2").await, Instant::now());
    cluster.one.add_node(&node("g4"), "tcp://g4:1", "b".parse().ok()).await.unwrap();
    verdict(&two, "g4", Verdict::Healthy).await;
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    assert_eq!(two.labels().zones[&node("g4")].as_str(), "b");
    assert!(cluster.world.supervisor("s3").await.node(&node("g4")).is_some());
    assert!(refusal(two.add_node(&node("g5"), "tcp://g4:1", None).await).contains("g4 has the address"));
    assert!(refusal(two.add_node(&node("g1"), "tcp://g9:1", None).await).contains("in the configuration file"));
    cluster.stays_on_the_first_nodes().await;
}

#[actix::test]
async fn a_replica_can_move_to_a_node_as_soon_as_that_is_added() {
    let cluster = Cluster::new(1, &[]).await;
    let _other_voter = cluster.world.supervisor("s2").await;
    cluster.one.add_node(&node("g4"), "tcp://g4:1", None).await.unwrap();
    cluster.start_move("g3", "g4").await;
    cluster.comes_to("r0", "g1 g2 g4").await;
}

#[actix::test]
async fn a_dead_node_is_rebuilt_after_the_delay_and_loses_its_data_when_it_returns() {
    let cluster = Cluster::new(1, &["g4"]).await;
    let began = Instant::now();
    cluster.kill("g1").await;
    cluster.comes_to("r0", "g1 g2 g3 g4").await;
    assert!(began.elapsed() >= DELAY);
    wait::until_async("g1 is unassigned", LIMIT, async || cluster.assigned("r0").await == "g2 g3 g4").await;
    cluster.world.node("g1").answers(Evidence::Serving);
    cluster.comes_to("r0", "g2 g3 g4").await;
}

#[actix::test]
async fn nothing_is_rebuilt_during_maintenance_or_while_many_nodes_are_down() {
    let cluster = Cluster::new(1, &["g4", "g5"]).await;
    let (one, halt) = (&cluster.one, async || cluster.one.placement_report().await.unwrap().halts.remove(&vs()));
    one.drain(&node("g3")).await.unwrap();
    cluster.kill("g3").await;
    cluster.stays_on_the_first_nodes().await;
    one.pause_failover(100 * DELAY, "alice", "").await.unwrap();
    one.undrain(&node("g3")).await.unwrap();
    cluster.stays_on_the_first_nodes().await;
    assert_eq!(halt().await, Some(RebuildHalt::Paused));
    cluster.kill("g5").await;
    one.resume_failover().await.unwrap();
    cluster.stays_on_the_first_nodes().await;
    assert_eq!(halt().await, Some(RebuildHalt::ManyDown { down: 2, nodes: 5 }));
    one.placement_settings_update(|settings| settings.rebuild = false).await.unwrap();
    cluster.world.node("g5").answers(Evidence::Serving);
    cluster.stays_on_the_first_nodes().await;
    one.placement_settings_update(|settings| settings.rebuild = true).await.unwrap();
    cluster.comes_to("r0", "g1 g2 g3 g4").await;
}

#[actix::test]
async fn a_decommissioned_node_ends_empty_and_is_then_forgotten() {
    let cluster = Cluster::new(5, &["g4"]).await;
    assert!(refusal(cluster.one.remove_node(&node("g1")).await).contains("is not decommissioned yet"));
    assert_eq!(cluster.one.plan_decommission(&node("g1")).await.unwrap().moves.len(), 5);
    cluster.one.decommission(&node("g1")).await.unwrap();
    cluster.can_be_switched_off("g1").await;
    assert!((0..5).all(|number| cluster.having(&format!("r{number}")) == "g2 g3 g4"));
    write(&cluster.one, &path("r0"), &["g2", "g3", "g4"]).await.unwrap();
    cluster.one.remove_node(&node("g1")).await.unwrap();
    assert!(cluster.one.node(&node("g1")).is_none());
    assert!(cluster.world.supervisor("s2").await.node(&node("g1")).is_none(), "although its file has it");
}

#[actix::test]
async fn a_dead_node_can_be_decommissioned_at_once() {
    let cluster = Cluster::new(1, &["g4"]).await;
    let began = Instant::now();
    cluster.kill("g1").await;
    cluster.one.decommission(&node("g1")).await.unwrap();
    cluster.can_be_switched_off("g1").await;
    assert!(began.elapsed() < DELAY);
    assert_eq!(cluster.assigned("r0").await, "g2 g3 g4");
}

#[actix::test]
async fn a_cancelled_decommission_leaves_the_replicas_where_they_were() {
    let cluster = Cluster::new(1, &["g4"]).await;
    cluster.disks.is_held.send_replace(true);
    cluster.one.decommission(&node("g3")).await.unwrap();
    cluster.copies(1).await;
    cluster.one.cancel_decommission(&node("g3")).await.unwrap();
    cluster.disks.is_held.send_replace(false);
    cluster.rests().await;
    cluster.stays_on_the_first_nodes().await;
}

#[actix::test]
async fn what_cannot_be_placed_is_refused_before_anything_moves() {
    let cluster = Cluster::new(2, &[]).await;
    let one = &cluster.one;
    assert!(refusal(one.decommission(&node("g1")).await).contains("on g1, nor for 1 more: too few nodes"));
    assert!(refusal(one.decommission(&node("g9")).await).contains("g9"));
    one.add_node(&node("g4"), "tcp://g4:1", None).await.unwrap();
    verdict(one, "g4", Verdict::Healthy).await;
    one.label_set(&LabelChange::Zone(node("g1"), "a".parse().ok())).await.unwrap();
    assert!(refusal(one.decommission(&node("g1")).await).contains("too few zones"));
    assert!(refusal(one.plan_move(&path("r0"), &storage("g1"), &storage("g2")).await).contains("on g2 already"));
    let wrong = one.placement_settings_update(|settings| settings.watermark = 101).await;
    assert!(wrong.unwrap_err().to_string().contains("watermark = 101 % is not allowed"));
    cluster.stays_on_the_first_nodes().await;
}

#[actix::test]
async fn a_rebalancing_spreads_replicas_and_primaries_under_a_throttle_that_can_change() {
    let cluster = Cluster::new(12, &["g4", "g5", "g6"]).await;
    assert_eq!(cluster.one.plan_rebalance(&vs()).await.unwrap().moves.len(), 18);
    cluster.disks.is_held.send_replace(true);
    for limit in [2, 5] {
        let throttled = cluster.one.placement_settings_update(|of| (of.rebalance_once, of.move_limit) = (true, limit));
        throttled.await.unwrap();
        cluster.copies(limit as usize).await;
    }
    cluster.disks.is_held.send_replace(false);
    cluster.rests().await;
    let nodes = cluster.one.placement_report().await.unwrap().nodes;
    assert!(nodes.iter().all(|one| one.replicas == 6 && (1..=3).contains(&one.primaries)), "{nodes:?}");
    assert_eq!(cluster.disks.data.lock().unwrap().len(), 36);
    assert_eq!(cluster.one.plan_rebalance(&vs()).await.unwrap().moves, []);
}

#[actix::test]
async fn a_move_leaves_the_primary_in_place_while_a_long_write_runs() {
    let cluster = Cluster::new(1, &["g4"]).await;
    let before = cluster.one.primary(&path("r0")).await.unwrap();
    cluster.world.transport.last_write(Some(Duration::ZERO));
    cluster.start_move("g1", "g4").await;
    cluster.comes_to("r0", "g1 g2 g3 g4").await;
    tokio::time::sleep(3 * DELAY).await;
    assert_eq!(cluster.one.primary(&path("r0")).await.unwrap(), before);
    let progress = cluster.one.placement_report().await.unwrap().moves.remove(0);
    assert_eq!(progress.state, MoveState::HandingOver);
    assert!(progress.stall.unwrap().starts_with("its next step has failed 3 times"));
    cluster.world.transport.last_write(Some(DELAY));
    cluster.comes_to("r0", "g2 g3 g4").await;
}

#[actix::test]
async fn another_supervisor_continues_a_move() {
    let mut cluster = Cluster::new(1, &["g4"]).await;
    cluster.disks.is_held.send_replace(true);
    cluster.start_move("g1", "g4").await;
    cluster.copies(1).await;
    let two = start(&cluster.world, &cluster.disks, "s2").await;
    std::mem::replace(&mut cluster.one, two).stop().await;
    cluster.disks.is_held.send_replace(false);
    cluster.comes_to("r0", "g2 g3 g4").await;
}

#[actix::test]
async fn a_move_back_that_waits_for_its_turn_does_not_end_the_deletion() {
    let cluster = Cluster::new(2, &["g4"]).await;
    let one = &cluster.one;
    one.placement_settings_update(|settings| settings.move_limit = 1).await.unwrap();
    cluster.start_move("g3", "g4").await;
    let is_due = async || !one.placement_report().await.unwrap().deletions.is_empty();
    wait::until_async("the old replica is to be deleted", LIMIT, is_due).await;

    cluster.disks.is_held.send_replace(true);
    let other = one.plan_move(&path("r1"), &storage("g3"), &storage("g4")).await.unwrap();
    one.start_moves(&vs(), &[other]).await.unwrap();
    cluster.copies(1).await;
    cluster.start_move("g4", "g3").await;
    cluster.comes_to("r0", "g1 g2 g4").await;
}

#[actix::test]
async fn a_replica_that_moves_back_before_its_deletion_keeps_its_data() {
    let cluster = Cluster::new(1, &["g4"]).await;
    let epoch = async || cluster.one.primary(&path("r0")).await.unwrap().epoch;
    cluster.start_move("g3", "g4").await;
    let waits = async || !cluster.one.placement_report().await.unwrap().deletions.is_empty();
    wait::until_async("g3 is to delete its data", LIMIT, waits).await;
    let before = epoch().await;
    cluster.start_move("g4", "g3").await;
    cluster.rests().await;
    assert!(epoch().await > before);
    cluster.stays_on_the_first_nodes().await;
}

#[actix::test]
async fn an_erasure_waits_for_a_node_that_is_down_and_keeps_the_path_until_then() {
    let cluster = Cluster::new(2, &[]).await;
    let new = NewRepository::new(vs(), "r0".parse().unwrap(), vec![storage("g1")]);
    let left = async || cluster.one.erasures(&vs(), &new.relative_path).await.unwrap();
    cluster.kill("g3").await;
    cluster.one.repository_erase(&path("r0")).await.unwrap();
    wait::until_async("only g3 is left", LIMIT, async || left().await == [(storage("g3"), None)]).await;
    assert_eq!(cluster.having("r0"), "g3");
    assert!(matches!(cluster.one.repository_create(&new).await, Err(Error::BeingErased { .. })));
    cluster.world.node("g3").answers(Evidence::Serving);
    wait::until_async("it is complete", LIMIT, async || left().await.is_empty()).await;
    assert_eq!((cluster.having("r0").as_str(), cluster.having("r1").as_str()), ("", "g1 g2 g3"));
    cluster.one.repository_create(&new).await.unwrap();
}

#[actix::test]
async fn an_erasure_deletes_data_that_is_not_on_record() {
    let cluster = Cluster::new(1, &["g4"]).await;
    cluster.disks.data.lock().unwrap().insert(("g4".to_owned(), "r0".to_owned()));
    cluster.one.repository_erase(&path("r0")).await.unwrap();
    cluster.comes_to("r0", "").await;
}

#[actix::test]
async fn a_database_that_has_forgotten_a_move_does_not_trust_the_emptied_node() {
    let cluster = Cluster::new(1, &["g4"]).await;
    let backup = cluster.world.store.backup();
    cluster.start_move("g3", "g4").await;
    cluster.comes_to("r0", "g1 g2 g4").await;
    for name in ["g1", "g2", "g4"] {
        cluster.kill(name).await;
    }
    cluster.world.store.restore(&backup);
    cluster.world.store.replace_database();
    wait::until_async("g3 is outdated", LIMIT, async || up_to_date(&cluster.world, "r0").await.is_empty()).await;
    cluster.world.node("g1").answers(Evidence::Serving);
    wait::until_async("g1 is not", LIMIT, async || up_to_date(&cluster.world, "r0").await.contains(&storage("g1")))
        .await;
}

#[actix::test]
async fn a_replication_factor_keeps_a_replica_in_each_zone() {
    let cluster = Cluster::new(16, &[]).await;
    for (name, zone) in [("g1", "a"), ("g2", "a"), ("g3", "b")] {
        cluster.one.label_set(&LabelChange::Zone(node(name), zone.parse().ok())).await.unwrap();
    }
    for at in (0..8).map(|number| format!("r{number}")) {
        cluster.one.replication_factor_set(&path(&at), 2).await.unwrap();
        assert_eq!(cluster.assigned(&at).await, "g1 g3");
    }
    let others = (9..=16).map(quorate::rules::ids::RepositoryId).collect();
    let planned = cluster.one.plan_replication_factor(&vs(), others, 2).await.unwrap();
    cluster.one.start_moves(&vs(), &planned.moves).await.unwrap();
    cluster.rests().await;
    assert!((8..16).all(|number| ["g1 g3", "g2 g3"].contains(&cluster.having(&format!("r{number}")).as_str())));
}

#[actix::test]
async fn a_factor_of_all_nodes_keeps_a_repository_off_later_ones() {
    let cluster = Cluster::new(0, &[]).await;
    let chosen = [cluster.world.repository("r0", &["g1", "g2", "g3"]).await].into();
    let planned = cluster.one.plan_replication_factor(&vs(), chosen, 3).await.unwrap();
    cluster.one.start_moves(&vs(), &planned.moves).await.unwrap();
    cluster.rests().await;
    assert_eq!(cluster.assigned("r0").await, "g1 g2 g3");
}

#[actix::test]
async fn nothing_moves_in_profile_praefect() {
    let one = World::new(Profile::Praefect).supervisor("s1").await;
    assert!(matches!(one.start_mover(), Err(Error::Unsupported(_))));
    assert!(refusal(one.add_node(&node("g4"), "tcp://g4:1", None).await).contains("left to Praefect"));
}
