//! Calls while the database does not confirm the primary.

use super::{
    LIMIT, World, reason,
    scripted::{RawClient, ScriptedNode, succeeds},
    target,
};
use quorate::{
    fencing::{AnnounceOptions, announce},
    rules::{cache::Source, election::Primary, epoch::Epoch, ids::NodeId},
    store::{StoreErrorKind, StoreOp},
    testing::wait,
};
use std::time::Duration;
use tonic::Code;

/// A router that has served a read and a write, and has then lost the database.
async fn without_database(stale_reads: bool) -> (World<ScriptedNode>, RawClient) {
    let change = |options: &mut quorate_router::RouterOptions| {
        (options.hold, options.stale_reads) = (Duration::from_millis(300), stale_reads);
    };
    let world = World::scripted(change, async |_| succeeds(b"")).await;
    let client = loses_database(&world, "Get").await;
    (world, client)
}

async fn until_cached<N>(world: &World<N>, client: &RawClient, read: &str) {
    let is_cached = async || {
        let (write, read) = (client.call("Put", &[], b"").await.status, client.call(read, &[], b"").await.status);
        let is_confirmed =
            write.code() == Code::Ok && read.code() == Code::Ok && !read.metadata().contains_key("quorate-stale");
        is_confirmed && world.supervisor.primary_now(&target("a")).is_some()
    };
    wait::until_async("the primary is cached", LIMIT, is_cached).await;
}

async fn loses_database<N>(world: &World<N>, read: &str) -> RawClient {
    let client = RawClient::to(world).await;
    until_cached(world, &client, read).await;
    stop_database(world).await;
    client
}

async fn stop_database<N>(world: &World<N>) {
    world.store.fail(None, StoreErrorKind::Unreachable);
    let is_down = || world.supervisor.primary_now(&target("a")).is_some_and(|found| found.source == Source::Failsafe);
    wait::until("the database is known to be down", LIMIT, is_down).await;
}

#[actix::test]
async fn without_the_database_a_read_says_that_it_may_be_stale_and_other_calls_have_no_effect() {
    let (world, client) = without_database(true).await;
    let status = client.call("Find", &[], b"").await.status;
    assert!(status.code() == Code::Ok && status.metadata().contains_key("quorate-stale"), "{status:?}");
    assert!(!world.seen("Find")[0].1.contains_key("quorate-primary-address"));
    for (method, headers) in [("List", &[("quorate-read", "primary")][..]), ("Upload", &[])] {
        assert_eq!(client.call(method, headers, b"").await.reason(), reason(Code::Unavailable, "NO_NODE"));
        assert_eq!(world.seen(method), []);
    }
    world.store.heal();
    world.end().await;
}

#[actix::test]
async fn a_setting_forbids_stale_reads() {
    let (world, client) = without_database(false).await;
    assert_eq!(client.call("Find", &[], b"").await.reason(), reason(Code::Unavailable, "NO_NODE"));
    world.store.heal();
    world.end().await;
}

#[actix::test]
async fn a_router_that_has_lost_the_database_and_most_replicas_serves_no_read() {
    let (world, client) = without_database(true).await;
    let reached = async || world.supervisor.synced_nodes(&target("a")).await.unwrap().len();
    world.nodes[2].kill();
    wait::until_async("g3 is out of reach", LIMIT, async || reached().await == 2).await;
    assert_eq!(client.call("Find", &[], b"").await.status.code(), Code::Ok);
    world.nodes[1].kill();
    wait::until_async("g2 is out of reach", LIMIT, async || reached().await == 1).await;
    assert_eq!(client.call("Find", &[], b"").await.reason(), reason(Code::Unavailable, "NO_NODE"));
    world.store.heal();
    let is_served = async || client.call("Find", &[], b"").await.status.code() == Code::Ok;
    wait::until_async("the database confirms the replica", LIMIT, is_served).await;
    world.end().await;
}

#[actix::test]
async fn without_the_database_and_cached_replicas_a_primary_does_not_confirm_itself() {
    let world = World::scripted(|options| options.hold = Duration::from_millis(300), async |_| succeeds(b"")).await;
    let (client, supervisor) = (RawClient::to(&world).await, &world.supervisor);
    let is_cached =
        async || supervisor.primary(&target("a")).await.is_ok() && supervisor.primary_now(&target("a")).is_some();
    wait::until_async("only the primary is cached", LIMIT, is_cached).await;
    stop_database(&world).await;
    assert!(supervisor.synced_nodes(&target("a")).await.is_err());
    world.nodes[2].kill();
    let is_served = async || client.call("Find", &[], b"").await.status.code() == Code::Ok;
    wait::until_async("g2 confirms g1", LIMIT, is_served).await;
    world.nodes[1].kill();
    let is_refused = async || client.call("Find", &[], b"").await.reason() == reason(Code::Unavailable, "NO_NODE");
    wait::until_async("g1 serves no more reads", LIMIT, is_refused).await;
    world.store.heal();
    world.end().await;
}

#[actix::test]
async fn without_the_database_reads_go_to_the_primary_because_other_replicas_may_miss_writes() {
    let (world, client) = without_database(true).await;
    for _ in 0..6 {
        assert_eq!(client.call("Find", &[], b"").await.status.code(), Code::Ok);
    }
    assert_eq!(world.seen("Find").iter().map(|(node, _)| *node).collect::<Vec<_>>(), [0; 6]);
    world.store.heal();
    world.end().await;
}

#[actix::test]
async fn without_the_database_no_read_is_served_by_a_primary_that_the_other_replicas_have_left() {
    let world = World::with_library("", |options| {
        (options.hold, options.reads) = (Duration::from_millis(300), vec!["/test.Blobs/Export".to_owned()]);
    })
    .await;
    let client = loses_database(&world, "Export").await;
    assert_eq!(client.call("Export", &[], b"").await.status.code(), Code::Ok);
    let old = world.supervisor.primary(&target("a")).await.unwrap();
    let epoch = Epoch::from_i64(old.epoch.unwrap().to_i64() + 1).ok();
    let new = Primary { storage: "g2".parse().unwrap(), epoch, ..old };
    let others = world.supervisor.synced_nodes(&target("a")).await.unwrap().split_off(1);
    let others = others.iter().map(|node| (node.storage().clone(), node.connection().get_ref().clone()));
    assert_eq!(announce(&new, others, AnnounceOptions::default()).await.unwrap().reached.len(), 2);
    let is_refused = async || client.call("Export", &[], b"").await.reason() == reason(Code::Unavailable, "NO_NODE");
    wait::until_async("g1 serves no more reads", LIMIT, is_refused).await;
    world.store.heal();
    world.end().await;
}

#[actix::test]
async fn without_the_database_and_the_primary_no_replica_serves_reads() {
    let long_cache = |config: &mut quorate::Config| config.feed.ttl = config.feed.failsafe_ttl;
    let short_hold = |options: &mut quorate_router::RouterOptions| options.hold = Duration::from_millis(300);
    let world = World::configured(long_cache, short_hold, async |_| succeeds(b"")).await;
    let client = RawClient::to(&world).await;
    until_cached(&world, &client, "Get").await;
    // As in a partition, no call fails, so the cache still names the primary.
    world.store.delay(LIMIT * 2);
    let is_stale = async || client.call("Get", &[], b"").await.status.metadata().contains_key("quorate-stale");
    wait::until_async("the database is silent", LIMIT, is_stale).await;
    world.nodes[0].kill();
    let reached = async || world.supervisor.synced_nodes(&target("a")).await.map_or(0, |nodes| nodes.len());
    wait::until_async("g1 is out of reach", LIMIT, async || reached().await < 3).await;
    assert_eq!(client.call("Find", &[], b"").await.reason(), reason(Code::Unavailable, "NO_NODE"));
    assert_eq!(world.seen("Find"), []);
    world.store.heal();
    world.end().await;
}

#[actix::test]
async fn after_a_partition_no_replica_serves_reads_until_the_change_feed_has_caught_up() {
    let (world, client) = without_database(true).await;
    world.nodes[0].kill();
    let reached = async || world.supervisor.synced_nodes(&target("a")).await.unwrap().len();
    wait::until_async("g1 is out of reach", LIMIT, async || reached().await == 2).await;
    world.store.heal();
    for feed in [StoreOp::ChangesListen, StoreOp::ChangesSince] {
        world.store.fail(Some(feed), StoreErrorKind::Unreachable);
    }
    assert!(world.supervisor.repository(&target("a")).await.is_ok());
    assert_eq!(client.call("Find", &[], b"").await.reason(), reason(Code::Unavailable, "NO_NODE"));
    assert_eq!(world.seen("Find"), []);
    world.store.heal();
    let is_served = async || client.call("Find", &[], b"").await.status.code() == Code::Ok;
    wait::until_async("a replica serves the read", LIMIT, is_served).await;
    world.end().await;
}

#[actix::test]
async fn a_read_names_no_source_that_has_lost_its_data() {
    let world = World::scripted(|_| {}, async |_| succeeds(b"")).await;
    world.supervisor.pause_failover(Duration::from_secs(600), "ann", "test").await.unwrap();
    world.supervisor.storage_lost(&NodeId::new("v".parse().unwrap(), "g1".parse().unwrap())).await.unwrap();
    let is_known = async || world.supervisor.synced_nodes(&target("a")).await.unwrap().len() == 2;
    wait::until_async("g1 is outdated", LIMIT, is_known).await;
    assert_eq!(RawClient::to(&world).await.call("Get", &[], b"").await.status.code(), Code::Ok);
    let (node, seen) = &world.seen("Get")[0];
    assert!(*node > 0 && seen["quorate-primary"] == "g1" && !seen.contains_key("quorate-primary-address"), "{seen:?}");
    world.end().await;
}
