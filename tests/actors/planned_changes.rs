//! Planned changes by operators: switchovers, drains, pauses and spreading primaries.

use crate::{
    bulk_failover::{changes, led_by_g1},
    world::{LIMIT, World, long_time, ms, node, path, storage, verdict, vs, write},
};
use quorate::{
    Error, MovedPrimaries, Supervisor,
    rules::{
        election::{Refusal, SwitchoverRefusal},
        epoch::Generation,
        health::{
            Verdict,
            evidence::{Evidence, Hard},
        },
        settings::Profile,
    },
    store::{StorageChange, StoreOp},
    testing::wait,
};
use std::{collections::BTreeMap, time::Duration};

const DEAD: Evidence = Evidence::Hard(Hard::Refused);
const HOUR: Duration = Duration::from_secs(3_600);

#[actix::test]
async fn a_switchover_moves_the_primary_once_and_refuses_writes_of_the_old_epoch() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let ids = led_by_g1(&world.store, 1).await;
    let target = path("r0");
    let before = one.primary(&target).await.unwrap();
    assert_eq!(before.storage, storage("g1"));
    let after = one.switchover(&target, &storage("g2"), before.epoch).await.unwrap();
    assert_eq!((&after.storage, after.epoch > before.epoch), (&storage("g2"), true));
    assert_eq!(one.primary(&target).await.unwrap(), after, "also from the cache");
    let names = ["g1", "g2", "g3"].map(storage).into();
    assert!(matches!(one.acknowledge(&before, &names).await, Err(Error::StaleEpoch(_))));
    write(&one, &target, &["g1", "g2", "g3"]).await.unwrap();
    // Repeated, as after a lost answer.
    assert_eq!(one.switchover(&target, &storage("g2"), before.epoch).await.unwrap(), after);
    assert_eq!(changes(&world.store, &ids).await, [1]);
    let late = one.switchover(&target, &storage("g3"), before.epoch).await;
    assert!(matches!(late, Err(Error::StaleEpoch(_))), "another operator was faster: {late:?}");
    let history = one.primary_history(ids[0], 1).await.unwrap().remove(0);
    assert_eq!(history.why.as_deref(), Some("switchover"));
}

#[actix::test]
async fn a_switchover_to_a_storage_that_cannot_be_primary_names_the_rule() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.repository("r", &["g1", "g2"]).await;
    let target = path("r");
    one.storage_update(&node("g1"), StorageChange { priority: Some(200), draining: None }).await.unwrap();
    assert_eq!(one.primary(&target).await.unwrap().storage, storage("g1"));
    let refused = async |to: &str| match one.switchover(&target, &storage(to), None).await {
        Err(Error::SwitchoverRefused { why, .. }) => why,
        other => panic!("{other:?}"),
    };
    assert_eq!(refused("g3").await, SwitchoverRefusal::NoReplica);
    one.drain(&node("g2")).await.unwrap();
    assert_eq!(refused("g2").await, SwitchoverRefusal::Draining);
    one.undrain(&node("g2")).await.unwrap();
    write(&one, &target, &["g1"]).await.unwrap();
    assert_eq!(refused("g2").await, SwitchoverRefusal::NotCandidate(Refusal::Outdated));
    world.node("g2").answers(DEAD);
    verdict(&one, "g2", Verdict::Unhealthy).await;
    assert_eq!(refused("g2").await, SwitchoverRefusal::NotCandidate(Refusal::Unhealthy));
    let facts = one.repository(&target).await.unwrap().facts;
    assert_eq!(facts.primary, Some(storage("g1")));
    one.assignments_replace(facts.repository, facts.facts_version, &[storage("g1")].into()).await.unwrap();
    world.node("g2").answers(Evidence::Serving);
    verdict(&one, "g2", Verdict::Healthy).await;
    let fence = one.primary(&target).await.unwrap().fence();
    one.generation_set(facts.repository, fence.as_ref(), &storage("g2"), Generation(1)).await.unwrap();
    assert_eq!(refused("g2").await, SwitchoverRefusal::Unassigned);
}

#[actix::test]
async fn a_drain_moves_every_primary_that_can_move_and_names_the_others() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let ids = led_by_g1(&world.store, 2_500).await;
    // The others have missed a write to the last one.
    write(&one, &path("r2499"), &["g1"]).await.unwrap();
    one.drain_for(&node("g1"), long_time()).await.unwrap();
    let mut steps = Vec::new();
    let result = one.move_primaries(&node("g1"), |progress: &MovedPrimaries| steps.push(progress.moved)).await.unwrap();
    assert_eq!((result.moved, result.remaining), (2_499, 1));
    assert_eq!(steps, [1_000, 2_000, 2_499]);
    let stranded = &result.stranded[0];
    assert_eq!(stranded.relative_path.as_str(), "r2499");
    let outdated = Some(Refusal::Outdated);
    assert_eq!(stranded.refused, BTreeMap::from([(storage("g2"), outdated), (storage("g3"), outdated)]));
    assert_eq!(changes(&world.store, &ids[..10]).await, [1; 10]);
    // Another supervisor may continue: nothing is moved twice.
    assert_eq!(one.move_primaries(&node("g1"), |_| {}).await.unwrap().moved, 0);
    assert_eq!(one.maintenance().await.unwrap().drains.len(), 1);
    tokio::time::sleep(long_time()).await;
    assert!(one.maintenance().await.unwrap().drains.is_empty());
    one.switchover(&path("r0"), &storage("g1"), None).await.expect("g1 may be primary again");
}

#[actix::test]
async fn during_a_pause_the_slower_of_two_first_elections_finds_the_primary() {
    let world = World::new(Profile::Default);
    let (one, two) = (world.supervisor("s1").await, world.supervisor("s2").await);
    one.pause_failover(HOUR, "alice", "moving racks").await.unwrap();
    world.repository("new", &["g1", "g2", "g3"]).await;
    world.store.hold(StoreOp::PrimaryCas);
    let new = path("new");
    let both_elect = async {
        wait::until("both elect", LIMIT, || world.store.held(StoreOp::PrimaryCas) == 2).await;
        world.store.release(StoreOp::PrimaryCas);
    };
    let (first, second, ()) = tokio::join!(one.primary(&new), two.primary(&new), both_elect);
    assert_eq!(first.unwrap(), second.unwrap());
}

#[actix::test]
async fn a_pause_stops_every_supervisor_and_ends_by_itself() {
    let world = World::new(Profile::Default);
    let mut config = world.config("s2");
    config.failover.settle_batch = 50;
    let (one, two) = (world.supervisor("s1").await, world.assemble(config).await.unwrap());
    let ids = led_by_g1(&world.store, 3).await;
    one.pause_failover(long_time(), "alice", "moving racks").await.unwrap();
    world.node("g1").answers(DEAD);
    verdict(&two, "g1", Verdict::Unhealthy).await;
    // The second supervisor was not told of the pause.
    for supervisor in [&one, &two] {
        let answer = supervisor.primary(&path("r0")).await;
        let Err(error @ Error::FailoverPaused(_)) = answer else { panic!("{answer:?}") };
        assert!(error.is_retryable() && error.to_string().ends_with("by alice: moving racks"), "{error}");
    }
    let moved = two.switchover(&path("r0"), &storage("g2"), None).await.unwrap();
    assert_eq!(two.primary(&path("r0")).await.unwrap(), moved, "planned changes go on");
    world.repository("new", &["g2", "g3"]).await;
    one.primary(&path("new")).await.expect("a new repository gets its first primary");
    tokio::time::sleep(ms(60_000)).await;
    assert_eq!(changes(&world.store, &ids).await, [1, 0, 0]);
    tokio::time::sleep(long_time()).await;
    wait::until_async("the bulk failover goes on", LIMIT, async || changes(&world.store, &ids).await == [1, 1, 1])
        .await;

    one.pause_failover(HOUR, "alice", "again").await.unwrap();
    one.resume_failover().await.unwrap();
    assert_eq!(one.maintenance().await.unwrap().pause, None);
    assert!(matches!(one.pause_failover(HOUR * 24 * 31, "alice", "").await, Err(Error::Config(_))));
}

async fn held(of: &Supervisor<u64>) -> Vec<u64> {
    let counts = of.repositories_count().await.unwrap();
    let count = |name: &str| {
        let mut found = counts.iter().filter(|count| count.primary == Some(storage(name)));
        found.next().map_or(0, |count| count.repositories)
    };
    ["g1", "g2", "g3"].map(count).to_vec()
}

#[actix::test]
async fn primaries_are_spread_again_and_never_during_a_failover() {
    let world = World::new(Profile::Default);
    let mut config = world.config("s1");
    config.failover.settle_batch = 50;
    let one = world.assemble(config).await.unwrap();
    led_by_g1(&world.store, 600).await;
    let result = one.balance(&vs(), |_| {}).await.unwrap();
    assert_eq!((result.moved, result.remaining, result.interrupted), (400, 0, false));
    assert_eq!(held(&one).await, [200, 200, 200]);
    assert_eq!(one.balance(&vs(), |_| {}).await.unwrap().moved, 0, "nothing is left to move");
    one.storage_priority(&node("g3"), 200).await.unwrap();
    world.node("g2").answers(DEAD);
    verdict(&one, "g2", Verdict::Unhealthy).await;
    wait::until("the failover has begun", LIMIT, || !one.bulk_failover().borrow().is_empty()).await;
    assert!(one.balance(&vs(), |_| {}).await.unwrap().interrupted);
}
