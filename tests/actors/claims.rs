//! Who copies a replica: the claims of supervisors, and how they end.

use crate::{
    replication::{DEAD, PROMPTLY, cancelled, hangs, heals, outdated_on_g3, replicate, succeeds, up_to_date},
    world::{LIMIT, World, ms, path, storage, verdict},
};
use quorate::{
    replication::{CancelReason, Replication},
    rules::{
        health::{Verdict, evidence::Evidence},
        settings::Profile,
    },
    store::{HealthStore, StoreOp},
    testing::wait,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

#[actix::test]
async fn a_transfer_is_cancelled_when_its_source_or_target_goes_down() {
    for down in ["g1", "g3"] {
        let world = World::new(Profile::Default);
        let one = world.supervisor("s1").await;
        let running = Arc::new(AtomicUsize::new(0));
        let replication = replicate(&one, hangs(&running)).await;
        let mut events = replication.events();
        outdated_on_g3(&world, &one, "r").await;
        wait::until("it runs", LIMIT, || running.load(Ordering::SeqCst) == 1).await;
        world.node(down).answers(DEAD);
        verdict(&one, down, Verdict::Unhealthy).await;
        if down == "g3" {
            assert_eq!(running.load(Ordering::SeqCst), 0);
        }
        assert_eq!(cancelled(&mut events).await, CancelReason::NodeDown, "{down}");
        assert_eq!(replication.progress().borrow().failed, 0, "it is no failure");
        world.node(down).answers(Evidence::Serving);
        wait::until("it runs again before the claim expires", PROMPTLY, || running.load(Ordering::SeqCst) == 1).await;
        // The next world pauses the clock itself.
        tokio::time::resume();
    }
}

#[actix::test]
async fn after_a_stop_another_supervisor_continues_at_once() {
    for whole in [false, true] {
        let world = World::new(Profile::Default);
        let (one, two) = (world.supervisor("s1").await, world.supervisor("s2").await);
        let running = Arc::new(AtomicUsize::new(0));
        let replication = replicate(&one, hangs(&running)).await;
        outdated_on_g3(&world, &one, "r").await;
        wait::until("it runs", LIMIT, || running.load(Ordering::SeqCst) == 1).await;
        if whole {
            one.stop().await
        } else {
            replication.stop().await
        }
        assert_eq!(running.load(Ordering::SeqCst), 0, "the transfer is dropped");
        assert_eq!(replication.progress().borrow().running, 0);
        replicate(&two, succeeds).await;
        heals(&world, "r", ms(5_000)).await;
        replication.stop().await;
        tokio::time::resume();
    }
}

#[actix::test]
async fn claims_of_a_dead_supervisor_are_taken_over() {
    let world = World::new(Profile::Default);
    let (one, two) = (world.supervisor("s1").await, world.supervisor("s2").await);
    let running = Arc::new(AtomicUsize::new(0));
    replicate(&one, hangs(&running)).await;
    outdated_on_g3(&world, &one, "r").await;
    wait::until("it runs", LIMIT, || running.load(Ordering::SeqCst) == 1).await;
    replicate(&two, succeeds).await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!((running.load(Ordering::SeqCst), up_to_date(&world, "r").await.len()), (1, 2), "its claim is renewed");
    // Without a graceful stop, as if the process had been killed.
    drop(one);
    heals(&world, "r", Duration::from_secs(25)).await;
}

/// A count of a large queue may take as long as `request_timeout` allows.
#[actix::test]
async fn claims_are_renewed_while_the_database_is_busy_with_another_query() {
    let world = World::new(Profile::Default);
    let mut config = world.config("s1");
    config.request_timeout = Duration::from_secs(60);
    let (one, two) = (world.assemble(config).await.unwrap(), world.supervisor("s2").await);
    let running = Arc::new(AtomicUsize::new(0));
    replicate(&one, hangs(&running)).await;
    outdated_on_g3(&world, &one, "r").await;
    wait::until("it runs", LIMIT, || running.load(Ordering::SeqCst) == 1).await;
    world.store.hold(StoreOp::ReplicationsCount);
    wait::until("the queue is counted", LIMIT, || world.store.held(StoreOp::ReplicationsCount) == 1).await;
    replicate(&two, succeeds).await;
    tokio::time::sleep(Duration::from_secs(45)).await;
    assert_eq!((running.load(Ordering::SeqCst), up_to_date(&world, "r").await.len()), (1, 2));
}

/// A supervisor that did not reach the database for a while registers again. Its former claims would go on for some seconds.
#[actix::test]
async fn a_new_registration_continues_with_the_replicas_of_the_former_one() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    // They keep the nodes healthy.
    let _others = [world.supervisor("s2").await, world.supervisor("s3").await];
    let running = Arc::new(AtomicUsize::new(0));
    let (hang, is_first) = (hangs(&running), AtomicBool::new(true));
    let transfer = move |replication: Replication<u64>| {
        let hanging = is_first.swap(false, Ordering::SeqCst).then(|| hang(replication));
        async move { if let Some(hanging) = hanging { hanging.await } else { Ok(()) } }
    };
    let mut events = replicate(&one, transfer).await.events();
    outdated_on_g3(&world, &one, "r").await;
    wait::until("it runs", LIMIT, || running.load(Ordering::SeqCst) == 1).await;
    assert!(world.store.supervisor_remove(&one.voter().unwrap()).await.unwrap());
    assert_eq!(cancelled(&mut events).await, CancelReason::ClaimLost);
    heals(&world, "r", PROMPTLY).await;
}

/// The retry finds no claim, because the first attempt has ended it.
#[actix::test]
async fn a_copy_counts_although_the_response_to_its_commit_was_lost() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let progress = replicate(&one, succeeds).await.progress();
    world.store.lose_answer(Some(StoreOp::ReplicationEnd));

    outdated_on_g3(&world, &one, "r").await;
    heals(&world, "r", PROMPTLY).await;
    wait::until("the transfer ends", LIMIT, || progress.borrow().running == 0).await;
    assert_eq!((progress.borrow().copied, progress.borrow().cancelled), (1, 0));
}

#[actix::test]
async fn a_copy_does_not_count_if_the_primary_changes_before_its_commit() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let replication = replicate(&one, succeeds).await;
    let mut events = replication.events();
    world.store.hold(StoreOp::ReplicationEnd);
    outdated_on_g3(&world, &one, "r").await;
    wait::until("the copy is being recorded", LIMIT, || world.store.held(StoreOp::ReplicationEnd) == 1).await;

    world.node("g1").answers(DEAD);
    verdict(&one, "g1", Verdict::Unhealthy).await;
    assert_eq!(one.primary(&path("r")).await.unwrap().storage, storage("g2"));
    world.store.release(StoreOp::ReplicationEnd);
    assert_eq!(cancelled(&mut events).await, CancelReason::NotRecorded);
}
