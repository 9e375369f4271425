//! Suspicions through the store with metrics, and the log line and gauge of a supervisor that abstains.

use super::{
    log_lines::LogLines,
    recording::Recording,
    world::{LIMIT, World, ms},
};
use quorate::{
    rules::{health::recusal::RecusalReason, settings::Profile},
    store::StoreOp,
    telemetry::{Meter, metrics as m},
    testing::wait,
};

#[actix::test]
async fn a_suspicion_passes_through_the_store_with_metrics() {
    let (mut world, recording) = (World::new(Profile::Default), Recording::default());
    world.meter = Meter::new(recording.clone());
    let _one = world.supervisor("s1").await;
    let told = || recording.value(&m::STORE_OPERATION, &["suspicion_tell"]);
    tokio::time::sleep(ms(10_000)).await;
    assert_eq!(told(), None, "no suspicions at rest");
    world.node("g1").takes(LIMIT);
    wait::until("the suspicion was counted", LIMIT, || told().is_some()).await;
    assert!(world.store.activity()[&StoreOp::SuspicionTell].calls >= 1, "the suspicion arrived");
    assert_eq!(world.store.activity()[&StoreOp::SuspicionTell].rows, 0);
}

#[actix::test]
async fn a_supervisor_that_abstains_logs_the_reason_and_sets_the_gauge() {
    let (mut world, recording) = (World::new(Profile::Default), Recording::default());
    world.meter = Meter::new(recording.clone());
    world.nodes = vec!["g1", "g2", "g3", "g4"];
    let (logged, _guard) = LogLines::listen();
    let one = world.supervisor("s1").await;
    let gauge = || recording.value(&m::RECUSED, &["blind"]);
    wait::until("all are up", LIMIT, || one.healthy_nodes().0.values().map(Vec::len).sum::<usize>() == 4).await;
    assert_eq!(gauge(), Some(0.0));
    world.nodes.iter().for_each(|name| world.node(name).takes(LIMIT));
    wait::until("it abstains", LIMIT, || one.recused() == Some(RecusalReason::Blind)).await;
    let lines = logged.of("the supervisor cannot trust its own view and abstains");
    assert_eq!((lines.len(), lines[0].field("reason"), gauge()), (1, "blind", Some(1.0)));
    world.nodes.iter().for_each(|name| world.node(name).takes(ms(1)));
    wait::until("it votes again", LIMIT, || one.recused().is_none()).await;
    assert_eq!((logged.of("the supervisor has renewed its votes and takes part again").len(), gauge()), (1, Some(0.0)));
}
