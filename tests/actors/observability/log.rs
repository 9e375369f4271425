//! The log lines that operators match on, and that nothing else is logged.

use super::{
    log_lines::LogLines,
    recording::Recording,
    world::{LIMIT, World, ms, path, storage, verdict, vs},
};
use actix::prelude::*;
use quorate::{
    Error,
    actors::{ChildSpec, Guardian},
    config::ElectionStrategy,
    replication::{Replication, ReplicationOptions},
    rules::{
        health::{
            Verdict,
            evidence::{Evidence, Hard, Misconfigured},
        },
        settings::{Profile, WithoutCandidate},
    },
    store::{StoreErrorKind, StoreOp},
    telemetry::{Meter, metrics::PRIMARIES},
    testing::wait,
};
use std::sync::Arc;
use tracing::Level;

const DEAD: Evidence = Evidence::Hard(Hard::Refused);

/// Three running supervisors and a repository with a primary, for ten minutes with occasional lookups.
async fn at_rest(profile: Profile) {
    let world = World::new(profile);
    let (logged, _listening) = LogLines::listen();
    let mut all = Vec::new();
    for name in ["s1", "s2", "s3"] {
        all.push(world.supervisor(name).await);
    }
    world.repository("r", &["g1", "g2", "g3"]).await;
    let primary = all[0].primary(&path("r")).await.unwrap().storage;
    tokio::time::sleep(ms(60_000)).await;
    logged.forget();
    for _ in 0..quorate_test_support::sized(7, 60) {
        tokio::time::sleep(ms(10_000)).await;
        assert_eq!(all[1].primary(&path("r")).await.unwrap().storage, primary);
    }
    assert!(logged.lines().is_empty(), "{profile:?}: {:#?}", logged.lines());
    // For comparison: the same subscriber records a node's death at once.
    world.node("g1").answers(DEAD);
    verdict(&all[0], "g1", Verdict::Unhealthy).await;
    assert!(!logged.lines().is_empty());
}

#[actix::test]
async fn a_quiet_cluster_logs_nothing() {
    at_rest(Profile::Default).await;
}
#[actix::test]
async fn a_quiet_cluster_logs_nothing_with_fast_probes() {
    at_rest(Profile::Lan).await;
}
#[actix::test]
async fn a_quiet_cluster_logs_nothing_in_rounds() {
    at_rest(Profile::Praefect).await;
}

#[actix::test]
async fn the_health_manager_logs_its_start_and_stop() {
    let world = World::new(Profile::Default);
    let (logged, _listening) = LogLines::listen();
    let one = world.supervisor("s1").await;
    let started = logged.only("health manager started");
    assert_eq!((started.level, started.field("component")), (Level::INFO, "HealthManager"));
    one.stop().await;
    wait::until("the stop is logged", LIMIT, || !logged.of("health manager stopped").is_empty()).await;
    let stopped = logged.only("health manager stopped");
    assert_eq!((stopped.level, stopped.field("component")), (Level::INFO, "HealthManager"));
}

async fn failed_check(profile: Profile) {
    let world = World::new(profile);
    let _one = world.supervisor("s1").await;
    let (logged, _listening) = LogLines::listen();
    world.node("g1").answers(DEAD);
    wait::until("the line is logged", LIMIT, || !logged.of("failed checking node health").is_empty()).await;
    tokio::time::sleep(ms(60_000)).await;
    let line = logged.only("failed checking node health");
    assert_eq!(line.level, Level::ERROR);
    assert_eq!((line.field("virtual_storage"), line.field("storage")), ("v", "g1"));
    assert_eq!(line.field("error"), "refused");
    world.node("g1").takes(LIMIT);
    wait::until("the line is logged again", LIMIT, || logged.of("failed checking node health").len() == 2).await;
    assert_eq!(logged.of("failed checking node health")[1].field("error"), "timeout");
}

#[actix::test]
async fn a_failed_check_is_logged_once_for_each_kind_of_failure() {
    failed_check(Profile::Default).await;
}
#[actix::test]
async fn a_failed_check_of_a_round_is_logged_once_for_each_kind_of_failure() {
    failed_check(Profile::Praefect).await;
}

#[actix::test]
async fn a_failed_check_has_its_cause_where_the_evidence_has_many() {
    let world = World::new(Profile::Default);
    let _one = world.supervisor("s1").await;
    let (logged, _listening) = LogLines::listen();
    world.node("g1").answers(Evidence::Misconfigured(Misconfigured::Tls));
    wait::until("the line is logged", LIMIT, || !logged.of("failed checking node health").is_empty()).await;
    let line = logged.only("failed checking node health");
    assert_eq!((line.field("error"), line.field("cause")), ("tls", "a scripted node has no certificate"));
}

#[actix::test]
async fn stopping_replication_is_no_failure() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let (logged, _listening) = LogLines::listen();
    let transfer = Arc::new(|_: Replication<u64>| async { Ok::<_, Error>(()) });
    let replication = one.start_replication(transfer.clone(), ReplicationOptions::default()).await.unwrap();
    replication.stop().await;
    let _another = one.start_replication(transfer, ReplicationOptions::default()).await.unwrap();
    one.stop().await;
    assert!(logged.lines().iter().all(|line| line.level != Level::ERROR), "{:?}", logged.lines());
}

#[actix::test]
async fn storages_with_the_same_address_are_logged() {
    let (logged, _listening) = LogLines::listen();
    let world = World::new(Profile::Default);
    let mut config = world.config("s1");
    let one = world.assemble(config.clone()).await.unwrap();
    assert!(logged.of("the configuration may be wrong").is_empty());
    let nodes = &mut config.virtual_storages[0].nodes;
    nodes[2].address = nodes[1].address.clone();
    one.reload(config).await.unwrap();
    assert_eq!(logged.only("the configuration may be wrong").field("key"), "virtual_storage[0].node[2].address");
}

#[actix::test]
async fn a_node_that_reports_not_serving_is_not_a_failed_check() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let (logged, _listening) = LogLines::listen();
    world.node("g1").answers(Evidence::Hard(Hard::NotServing));
    verdict(&one, "g1", Verdict::Unhealthy).await;
    assert!(logged.of("failed checking node health").is_empty(), "{:?}", logged.lines());
    let line = logged.only("node health changed");
    assert_eq!((line.field("opinion"), line.field("evidence")), ("down", "not_serving"));
}

#[actix::test]
async fn a_database_failure_is_logged_with_its_cause_and_so_is_its_end() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let (logged, _listening) = LogLines::listen();
    world.store.fail(Some(StoreOp::SupervisorHeartbeat), StoreErrorKind::ReadOnly);
    wait::until("the line is logged", LIMIT, || !logged.of("checking health failed").is_empty()).await;
    let line = logged.of("checking health failed").remove(0);
    assert_eq!(line.level, Level::ERROR);
    assert_eq!(line.field("operation"), "supervisor_heartbeat");
    assert!(line.field("error").contains("read-only"), "{line:?}");
    world.store.heal();
    wait::until("the node is healthy again", LIMIT, || !logged.of("the database answers again").is_empty()).await;
    drop(one);
}

#[actix::test]
async fn a_database_that_does_not_answer_is_logged() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let (logged, _listening) = LogLines::listen();
    world.store.hold(StoreOp::SupervisorHeartbeat);
    wait::until("the line is logged", LIMIT, || !logged.of("checking health failed").is_empty()).await;
    let line = logged.of("checking health failed").remove(0);
    assert_eq!(line.level, Level::ERROR);
    assert!(line.field("error").starts_with("no answer within"), "{line:?}");
    world.store.release(StoreOp::SupervisorHeartbeat);
    drop(one);
}

#[actix::test]
async fn a_switchover_that_waits_in_vain_for_a_running_write_logs_a_warning() {
    const OVERDUE: &str = "running writes have outlasted the wait of a planned change";
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.repository("r", &["g1", "g2"]).await;
    let first = one.primary(&path("r")).await.unwrap().storage;
    let second = storage(if first.as_str() == "g1" { "g2" } else { "g1" });
    let (logged, _listening) = LogLines::listen();

    world.transport.last_write(Some(ms(1_000)));
    one.switchover(&path("r"), &second, None).await.unwrap();
    assert!(logged.of(OVERDUE).is_empty());

    world.transport.last_write(Some(ms(0)));
    one.switchover(&path("r"), &first, None).await.unwrap();
    let line = logged.only(OVERDUE);
    assert_eq!((line.level, line.field("relative_path"), line.field("primary")), (Level::WARN, "r", second.as_str()));
}

#[actix::test]
async fn an_election_is_logged_with_both_primaries() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let id = world.repository("group/r", &["g1", "g2"]).await;
    let (logged, _listening) = LogLines::listen();
    let first = one.primary(&path("group/r")).await.unwrap();
    let line = logged.only("primary node changed");
    assert_eq!(line.level, Level::INFO);
    assert_eq!((line.field("virtual_storage"), line.field("relative_path")), ("v", "group/r"));
    assert_eq!(line.field("repository_id"), id.to_string());
    assert_eq!((line.field("current_primary"), line.field("previous_primary")), (first.storage.as_str(), ""));
    logged.forget();
    world.node(first.storage.as_str()).answers(DEAD);
    verdict(&one, first.storage.as_str(), Verdict::Unhealthy).await;
    let second = one.primary(&path("group/r")).await.unwrap();
    let line = logged.only("primary node changed");
    assert_eq!(line.field("current_primary"), second.storage.as_str());
    assert_eq!(line.field("previous_primary"), first.storage.as_str());
    assert_eq!(line.field("why"), "unhealthy");
    assert_eq!(line.field("epoch"), second.epoch.unwrap().to_string());
}

#[actix::test]
async fn a_demotion_is_logged_once() {
    let mut world = World::new(Profile::Praefect);
    world.settings.without_candidate = WithoutCandidate::Demote;
    let one = world.supervisor("s1").await;
    world.repository("r", &["g1"]).await;
    assert_eq!(one.primary(&path("r")).await.unwrap().storage.as_str(), "g1");
    let (logged, _listening) = LogLines::listen();
    world.node("g1").answers(DEAD);
    verdict(&one, "g1", Verdict::Unhealthy).await;
    for _ in 0..3 {
        assert!(matches!(one.primary(&path("r")).await, Err(Error::NoPrimary)));
    }
    let line = logged.only("demoting primary node");
    assert_eq!((line.level, line.field("primary"), line.field("why")), (Level::INFO, "g1", "unhealthy"));
}

/// Praefect's lines with its fields: one from the supervisor that elects, and one from each supervisor that learns of
/// the change.
#[actix::test]
async fn an_election_of_a_virtual_storage_is_logged_by_every_supervisor() {
    let world = World::new(Profile::Default);
    let mut all = Vec::new();
    for name in ["s1", "s2"] {
        let mut config = world.config(name);
        config.failover.election_strategy = ElectionStrategy::Sql;
        let one = world.assemble(config).await.unwrap();
        verdict(&one, "g1", Verdict::Healthy).await;
        all.push(one);
    }
    for node in ["g2", "g3"] {
        verdict(&all[0], node, Verdict::Healthy).await;
    }
    let (logged, _listening) = LogLines::listen();
    for one in &all {
        one.shard(&vs()).await.unwrap();
    }
    let line = logged.only("new primary selected");
    assert_eq!((line.level, line.field("virtual_storage"), line.field("praefectName")), (Level::INFO, "v", "s1"));
    assert_eq!((line.field("candidates"), line.field("new_primary")), ("g1,g2,g3", "g1"));
    assert_eq!(line.field("fallback_choice"), "true");
    assert!(logged.of("primary node changed").is_empty(), "before the first consensus the first node is primary");

    world.node("g1").answers(DEAD);
    for one in &all {
        verdict(one, "g1", Verdict::Unhealthy).await;
    }
    tokio::time::sleep(ms(6_000)).await;
    logged.forget();
    for one in [&all[1], &all[0], &all[1], &all[0]] {
        one.shard(&vs()).await.unwrap();
    }
    let line = logged.only("new primary selected");
    assert_eq!((line.field("praefectName"), line.field("candidates"), line.field("why")), ("s2", "g2,g3", "unhealthy"));
    let told = logged.of("primary node changed");
    assert_eq!(told.iter().map(|line| line.field("praefectName")).collect::<Vec<_>>(), ["s2", "s1"]);
    for line in told {
        assert_eq!((line.level, line.field("virtual_storage")), (Level::INFO, "v"));
        assert_eq!((line.field("oldPrimary"), line.field("newPrimary")), ("g1", "g2"));
    }
}

#[actix::test]
async fn a_demotion_of_a_virtual_storage_is_logged_once_and_the_gauge_shows_no_primary() {
    let (mut world, recording) = (World::new(Profile::Praefect), Recording::default());
    world.meter = Meter::new(recording.clone());
    let mut config = world.config("s1");
    config.failover.election_strategy = ElectionStrategy::Sql;
    let one = world.assemble(config).await.unwrap();
    verdict(&one, "g1", Verdict::Healthy).await;
    assert_eq!(one.shard(&vs()).await.unwrap().names().primary.as_str(), "g1");
    let shown = || ["g1", "g2", "g3"].map(|node| recording.value(&PRIMARIES, &["v", node]));
    assert_eq!(shown(), [Some(1.0), Some(0.0), Some(0.0)]);
    world.repository("r", &["g2"]).await;
    one.repositories_count().await.unwrap();
    assert_eq!(
        shown(),
        [Some(1.0), Some(0.0), Some(0.0)],
        "the primary of the virtual storage, not a count of repositories"
    );
    for node in ["g1", "g2", "g3"] {
        world.node(node).answers(DEAD);
    }
    for node in ["g1", "g2", "g3"] {
        verdict(&one, node, Verdict::Unhealthy).await;
    }
    let (logged, _listening) = LogLines::listen();
    for _ in 0..3 {
        assert!(matches!(one.shard(&vs()).await, Err(Error::PrimaryNotHealthy { .. })));
    }
    let line = logged.only("demoting primary node");
    assert_eq!((line.field("virtual_storage"), line.field("praefectName")), ("v", "s1"));
    assert_eq!((line.level, line.field("primary"), line.field("why")), (Level::INFO, "g1", "unhealthy"));
    let line = logged.only("primary node changed");
    assert_eq!((line.field("oldPrimary"), line.field("newPrimary")), ("g1", ""));
    assert_eq!(shown(), [Some(0.0); 3]);
}

/// An actor that ends once.
struct Mortal;
impl Actor for Mortal {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}

#[actix::test]
async fn the_end_of_a_health_manager_has_its_own_log_line() {
    tokio::time::pause();
    let (logged, _listening) = LogLines::listen();
    let child = |name: &str| ChildSpec::new(name, || Mortal, |_: &Addr<Mortal>| {});
    let guardian = Guardian::new(vec![child("health manager"), child("elector")]).start();
    wait::until("the line is logged", LIMIT, || !logged.of("health manager exited").is_empty()).await;
    let line = logged.of("health manager exited").remove(0);
    assert_eq!((line.level, line.field("error")), (Level::ERROR, "it stopped by itself"));
    wait::until("the line is logged", LIMIT, || !logged.of("an actor has ended and is rebuilt").is_empty()).await;
    assert_eq!(logged.of("an actor has ended and is rebuilt")[0].field("actor"), "elector");
    drop(guardian);
}

#[actix::test]
async fn a_missing_port_is_logged_once_and_not_by_a_reload_that_keeps_the_address() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let (logged, _listening) = LogLines::listen();
    let mut config = world.config("s1");
    for (node, address) in config.virtual_storages[0].nodes.iter_mut().zip(["dns:g1:50051", "dns:others", "dns:others"])
    {
        node.address = address.to_owned();
    }
    for _ in 0..2 {
        one.reload(config.clone()).await.unwrap();
        let lines = logged.lines();
        let told: Vec<_> = lines.iter().filter(|line| line.message().contains("has no port")).collect();
        assert_eq!(told.len(), 1, "{lines:#?}");
        assert_eq!(
            (told[0].level, told[0].field("address"), told[0].field("port")),
            (Level::WARN, "dns:others", "50051")
        );
    }
}

/// Replicas are recorded under the names of storages.
#[actix::test]
async fn a_virtual_storage_with_only_unknown_storages_is_logged() {
    let mut world = World::new(Profile::Default);
    let config = |world: &World| {
        let mut config = world.config("s1");
        config.failover.settle_batch = 10;
        config
    };
    let one = world.assemble(config(&world)).await.unwrap();
    world.repository("r", &["g1", "g2"]).await;
    one.primary(&path("r")).await.unwrap();
    let (said, _listening) = LogLines::listen();
    let told = || {
        let lines = said.lines();
        lines.iter().filter(|line| line.message().starts_with("no repository of this virtual storage can have")).count()
    };
    world.nodes = vec!["g2", "g3"];
    one.reload(config(&world)).await.unwrap();
    tokio::time::sleep(ms(10_000)).await;
    assert_eq!(told(), 0, "one of them has a replica");
    world.nodes = vec!["n1", "n2", "n3"];
    one.reload(config(&world)).await.unwrap();
    wait::until("both names are logged", LIMIT, || told() == 2).await;
    let error = one.primary(&path("r")).await.unwrap_err();
    assert!(error.to_string().contains("no longer configured under this name"), "{error}");
}
