//! Routine operations stop no write, and a write that lacks its quorum waits for no timer.

use crate::{
    bulk_failover::calls,
    replication::{DEAD, PROMPTLY, hangs, heals, outdated_on_g3, replicate, up_to_date},
    world::{LIMIT, World, ms, path, storage, verdict, vs},
};
use quorate::{
    Error, Supervisor, Written,
    replication::Replication,
    rules::{health::Verdict, quorum::WriteQuorum, settings::Profile},
    store::{NewRepository, StoreOp},
    testing::wait,
};
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

/// Writes as a router does; all nodes that get the write apply it. Returns the number of copies that it needed.
async fn route(on: &Supervisor<u64>, at: &str) -> Result<u32, Error> {
    let primary = on.primary(&path(at)).await?;
    let targets = on.write_quorum(&primary, WriteQuorum::Majority).await?;
    let applied = targets.replicas.iter().map(|node| node.storage().clone()).chain([primary.storage.clone()]).collect();
    on.acknowledge_all(&[Written::new(primary, applied)]).await?.remove(0).map(|_| targets.needed)
}

async fn create(on: &Supervisor<u64>, at: &str, replicas: &[&str], assigned: &[&str]) {
    let names = |names: &[&str]| names.iter().map(|name| storage(name)).collect();
    let mut new = NewRepository::new(vs(), at.parse().unwrap(), names(replicas));
    (new.primary, new.assignments) = (Some(storage("g1")), names(assigned));
    on.repository_create(&new).await.unwrap();
}

#[actix::test]
async fn a_raised_replication_factor_stops_no_write_and_counts_after_the_copies() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    create(&one, "r", &["g1"], &["g1"]).await;
    assert_eq!(route(&one, "r").await.unwrap(), 1);
    one.replication_factor_set(&path("r"), 3).await.unwrap();
    assert_eq!(route(&one, "r").await.unwrap(), 1);
    replicate(&one, async |_| Ok(())).await;
    heals(&world, "r", PROMPTLY).await;
    wait::until_async("two copies are needed", ms(1_000), async || route(&one, "r").await.unwrap() == 2).await;
}

#[actix::test]
async fn replicas_that_are_assigned_again_with_outdated_data_stop_no_write() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    create(&one, "r", &["g1", "g2", "g3"], &["g1"]).await;
    assert_eq!(route(&one, "r").await.unwrap(), 1);
    one.replication_factor_set(&path("r"), 3).await.unwrap();
    wait::until_async("the change is known", LIMIT, async || {
        let primary = one.primary(&path("r")).await.unwrap();
        one.write_quorum(&primary, WriteQuorum::Majority).await.unwrap().replicas.len() == 2
    })
    .await;
    assert_eq!(route(&one, "r").await.unwrap(), 1);
}

#[actix::test]
async fn outdated_replicas_stay_on_record_while_the_only_copy_is_down() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    create(&one, "r", &["g1", "g2", "g3"], &["g1"]).await;
    route(&one, "r").await.unwrap();
    world.node("g1").answers(DEAD);
    verdict(&one, "g1", Verdict::Unhealthy).await;
    one.replication_factor_set(&path("r"), 3).await.unwrap();
    assert_eq!(one.repository(&path("r")).await.unwrap().facts.replicas.len(), 3, "none is left to accept");
}

#[actix::test]
async fn a_lower_replication_factor_keeps_the_replicas_whose_nodes_are_up() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.node("g3").answers(DEAD);
    verdict(&one, "g3", Verdict::Unhealthy).await;
    for at in (0..20).map(|number| format!("r{number}")) {
        create(&one, &at, &["g1", "g2", "g3"], &[]).await;
        assert!(!one.replication_factor_set(&path(&at), 2).await.unwrap().contains(&storage("g3")));
    }
}

#[actix::test]
async fn a_replaced_node_stops_no_write() {
    let mut world = World::new(Profile::Default);
    world.nodes = vec!["g1", "g2", "g4"];
    let one = world.supervisor("s1").await;
    create(&one, "r", &["g1", "g2", "g3"], &["g1", "g2", "g3", "g4"]).await;
    assert_eq!(route(&one, "r").await.unwrap(), 2);
    let assigned = one.replication_factor_reset(&path("r"), 3).await.unwrap();
    assert_eq!(assigned, ["g1", "g2", "g4"].map(storage).into());
}

#[actix::test]
async fn nodes_that_leave_the_configuration_leave_no_single_copy_until_an_operator_says_so() {
    let mut world = World::new(Profile::Default);
    world.nodes = vec!["g1"];
    let one = world.supervisor("s1").await;
    create(&one, "r", &["g1", "g2", "g3"], &[]).await;
    assert!(matches!(route(&one, "r").await, Err(Error::NoWriteQuorum { ready: 1, needed: 2 })));
    let alone = Written::new(one.primary(&path("r")).await.unwrap(), [storage("g1")].into());
    let results = one.acknowledge_all(&[alone]).await.unwrap();
    assert!(matches!(results[..], [Err(Error::TooFewCopies { copies: 1, needed: 2 })]), "{results:?}");
    one.replication_factor_reset(&path("r"), 1).await.unwrap();
    wait::until_async("one copy is enough", ms(1_000), async || route(&one, "r").await.is_ok()).await;
}

/// Copies that fail until the flag is set. Returns it when the pause after a failure is a minute or more.
async fn after_many_failures(on: &Supervisor<u64>) -> Arc<AtomicBool> {
    let works = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&works);
    let copy = move |_| std::future::ready(flag.load(Ordering::SeqCst).then_some(()).ok_or("cut off".into()));
    let progress = replicate(on, copy).await.progress();
    wait::until("five copies have failed", LIMIT, || progress.borrow().failed >= 5).await;
    works
}

#[actix::test]
async fn a_paused_copy_starts_at_once_when_a_node_goes_down() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    outdated_on_g3(&world, &one, "r").await;
    after_many_failures(&one).await.store(true, Ordering::SeqCst);
    world.node("g2").answers(DEAD);
    verdict(&one, "g2", Verdict::Unhealthy).await;
    heals(&world, "r", ms(1_000)).await;
}

#[actix::test]
async fn a_paused_copy_starts_at_once_when_a_write_waits_for_it() {
    for asks_the_copier in [true, false] {
        let world = World::new(Profile::Default);
        let (one, two) = (world.supervisor("s1").await, world.supervisor("s2").await);
        outdated_on_g3(&world, &one, "r").await;
        world.node("g2").answers(DEAD);
        verdict(&two, "g2", Verdict::Unhealthy).await;
        after_many_failures(&one).await.store(true, Ordering::SeqCst);
        let (router, limit) = if asks_the_copier { (&one, ms(200)) } else { (&two, ms(1_000)) };
        assert!(matches!(route(router, "r").await, Err(Error::NoWriteQuorum { .. })));
        heals(&world, "r", limit).await;
        tokio::time::resume();
    }
}

#[actix::test]
async fn a_copy_for_which_a_write_waits_does_not_wait_for_other_copies() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    for number in 0..20 {
        create(&one, &format!("large{number}"), &["g1"], &[]).await;
    }
    let running = Arc::new(AtomicUsize::new(0));
    let hang = hangs(&running);
    replicate(&one, move |copy: Replication<u64>| {
        let hanging = (copy.relative_path.as_str() != "r").then(|| hang(copy));
        async { futures_util::future::OptionFuture::from(hanging).await.unwrap_or(Ok(())) }
    })
    .await;
    wait::until("g1 sends all that it may", LIMIT, || running.load(Ordering::SeqCst) == 4).await;
    create(&one, "r", &["g1", "g2", "g3"], &[]).await;
    crate::world::write(&one, &path("r"), &["g1"]).await.unwrap();
    wait::until_async("a write counts", ms(1_000), async || route(&one, "r").await.is_ok()).await;
}

#[actix::test]
async fn a_repository_without_a_primary_gets_one_for_its_copies() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.repository("r", &["g2"]).await;
    let copy = async |copy: Replication<u64>| copy.primary().map(drop).ok_or("nodes copy only under an epoch".into());
    let replication = replicate(&one, copy).await;
    heals(&world, "r", ms(3_000)).await;
    assert_eq!((up_to_date(&world, "r").await.len(), replication.progress().borrow().failed), (3, 0));
}

#[actix::test]
async fn writes_with_and_without_a_quorum_share_a_transaction() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    create(&one, "r", &["g1", "g2", "g3"], &[]).await;
    let (primary, all) = (one.primary(&path("r")).await.unwrap(), ["g1", "g2", "g3"].map(storage).into());
    world.store.delay(ms(3));
    let before = calls(&world.store, StoreOp::WritesAcknowledge);
    let single = (0..10).map(|_| one.acknowledge(&primary, &all));
    let counted = [Written::new(primary.clone(), all.clone())];
    let counted = (0..10).map(|_| one.acknowledge_all(&counted));
    let (single, counted) =
        tokio::join!(futures_util::future::join_all(single), futures_util::future::join_all(counted));
    assert!(single.iter().all(Result::is_ok) && counted.iter().all(|all| all.as_ref().unwrap()[0].is_ok()));
    assert_eq!(calls(&world.store, StoreOp::WritesAcknowledge) - before, 1, "all but the first write");
}

#[actix::test]
async fn a_manager_refuses_a_single_copy_when_it_acknowledges_by_quorum() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    create(&one, "r", &["g1", "g2", "g3"], &[]).await;
    let manager: &dyn quorate::Manager<u64> = &one;
    let primary = manager.route(&path("r")).await.unwrap();
    let alone = manager.acknowledge_quorum(&primary, &[storage("g1")].into()).await;
    assert!(matches!(alone, Err(Error::TooFewCopies { .. })), "{alone:?}");
    manager.acknowledge_quorum(&primary, &["g1", "g2"].map(storage).into()).await.unwrap();
}
