//! A primary that is removed from the configuration loses its repositories once no supervisor monitors it.

use crate::{
    bulk_failover::{changes, led_by_g1},
    world::{LIMIT, World, ms, node, path, storage},
};
use quorate::{
    Error, Supervisor,
    config::ElectionStrategy,
    rules::{cache::lookup::Freshness, settings::Profile},
    store::{ElectionStore, HealthStore, StoreErrorKind, StoreOp},
    testing::wait,
};

async fn primary(of: &Supervisor<u64>) -> String {
    of.primary(&path("r0")).await.map_or_else(|error| format!("{error:?}"), |primary| primary.storage.to_string())
}

async fn leaves_g1(of: &Supervisor<u64>) {
    wait::until_async("another one leads", LIMIT, async || ["g2", "g3"].contains(&primary(of).await.as_str())).await;
}

#[actix::test]
async fn a_removed_primary_is_replaced_when_the_last_supervisor_drops_it() {
    let mut world = World::new(Profile::Default);
    let ids = led_by_g1(&world.store, 1).await;
    let three = [world.supervisor("s1").await, world.supervisor("s2").await, world.supervisor("s3").await];
    wait::until_async("it leads", LIMIT, async || primary(&three[0]).await == "g1").await;
    world.nodes = vec!["g2", "g3"];
    for (one, name) in three.iter().zip(["s1", "s2", "s3"]) {
        assert_eq!(changes(&world.store, &ids).await, [0], "{name} still monitors it and considers it up");
        one.reload(world.config(name)).await.unwrap();
        if name != "s3" {
            for _ in 0..100 {
                tokio::time::sleep(ms(100)).await;
                for asked in &three {
                    let latest = asked.lookup(&path("r0"), Freshness::Latest).await.unwrap().primary.storage.clone();
                    assert_eq!((latest, primary(asked).await.as_str()), (storage("g1"), "g1"));
                }
            }
        }
    }
    for one in &three {
        leaves_g1(one).await;
    }
    let history = world.store.primary_history(ids[0], 1).await.unwrap().remove(0);
    assert_eq!(history.why.as_deref(), Some("not_configured"));
}

#[actix::test]
async fn the_repositories_of_a_removed_node_move_without_a_lookup() {
    let mut world = World::new(Profile::Default);
    let ids = led_by_g1(&world.store, 20).await;
    let config = |world: &World| {
        let mut config = world.config("s1");
        config.failover.settle_batch = 10;
        config
    };
    let one = world.assemble(config(&world)).await.unwrap();
    tokio::time::sleep(ms(3_000)).await;
    assert_eq!(changes(&world.store, &ids).await, [0; 20]);
    world.nodes = vec!["g2", "g3"];
    one.reload(config(&world)).await.unwrap();
    wait::until_async("by a reload", LIMIT, async || changes(&world.store, &ids).await == [1; 20]).await;
    // The next configuration has none of these nodes.
    one.stop().await;
    world.nodes = vec!["g1"];
    let _one = world.assemble(config(&world)).await.unwrap();
    wait::until_async("by a start", LIMIT, async || changes(&world.store, &ids).await == [2; 20]).await;
}

async fn one_primary_for_all_repositories_moves_under(strategy: ElectionStrategy) {
    let mut world = World::new(Profile::Default);
    led_by_g1(&world.store, 1).await;
    let config = |world: &World| {
        let mut config = world.config("s1");
        config.failover.election_strategy = strategy;
        config
    };
    let one = world.assemble(config(&world)).await.unwrap();
    wait::until_async("it leads", LIMIT, async || primary(&one).await == "g1").await;
    world.nodes = vec!["g2", "g3"];
    one.reload(config(&world)).await.unwrap();
    leaves_g1(&one).await;
}

#[actix::test]
async fn the_primary_of_a_virtual_storage_is_replaced_too() {
    one_primary_for_all_repositories_moves_under(ElectionStrategy::Sql).await;
}

#[actix::test]
async fn a_single_supervisor_replaces_it_too() {
    one_primary_for_all_repositories_moves_under(ElectionStrategy::Local).await;
}

#[actix::test]
async fn without_another_replica_the_lookup_fails() {
    let mut world = World::new(Profile::Default);
    world.repository("r0", &["g1"]).await;
    let one = world.supervisor("s1").await;
    wait::until_async("it leads", LIMIT, async || primary(&one).await == "g1").await;
    world.nodes = vec!["g2", "g3"];
    one.reload(world.config("s1")).await.unwrap();
    wait::until_async("reported", LIMIT, async || {
        matches!(one.primary(&path("r0")).await, Err(Error::PrimaryNotHealthy { storage, .. }) if storage.as_str() == "g1")
    })
    .await;
}

#[actix::test]
async fn a_storage_that_only_the_database_knows_can_be_drained() {
    let mut world = World::new(Profile::Default);
    led_by_g1(&world.store, 1).await;
    world.nodes = vec!["g2", "g3"];
    let one = world.supervisor("s1").await;
    one.drain(&node("g1")).await.unwrap();
    one.storage_priority(&node("g1"), 0).await.unwrap();
    assert!(!one.clear_penalty(&node("g1")).await.unwrap());
    assert!(matches!(one.drain(&node("g11")).await, Err(Error::NodeNotFound(unknown)) if unknown == node("g11")));
    let votes = world.store.health_facts().await.unwrap().facts.votes;
    assert!(votes.iter().all(|vote| vote.node != node("g1")));
}

#[actix::test]
async fn a_route_to_a_primary_that_only_others_have_configured_names_the_node() {
    let mut world = World::new(Profile::Default);
    led_by_g1(&world.store, 1).await;
    let with = world.supervisor("s1").await;
    wait::until_async("it leads", LIMIT, async || primary(&with).await == "g1").await;
    let routed = with.route(&path("r0")).await.unwrap();
    assert_eq!((routed.node().node(), &routed.storage), (&node("g1"), &storage("g1")));
    world.nodes = vec!["g2", "g3"];
    let without = world.supervisor("s2").await;
    assert_eq!(primary(&without).await, "g1", "it stays, since the other supervisor monitors it");
    let error = without.route(&path("r0")).await.unwrap_err();
    assert!(matches!(&error, Error::PrimaryNotConfigured(missing) if *missing == node("g1")), "{error:?}");
    assert!(error.to_string().contains("v/g1") && !error.is_retryable(), "{error}");
}

#[actix::test]
async fn a_search_for_removed_primaries_that_timed_out_is_retried() {
    let mut world = World::new(Profile::Default);
    let ids = led_by_g1(&world.store, 2).await;
    world.nodes = vec!["g2", "g3"];
    let mut config = world.config("s1");
    config.failover.settle_batch = 10;
    world.store.fail_next(Some(StoreOp::StoragesRecorded), StoreErrorKind::Timeout, 1);
    let _one = world.assemble(config).await.unwrap();
    wait::until_async("they move", LIMIT, async || changes(&world.store, &ids).await == [1; 2]).await;
}
