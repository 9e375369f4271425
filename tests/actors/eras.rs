//! A stale database: one that knows less than its nodes.

use crate::world::{LIMIT, World, ends, ms, node, path, storage, verdict, vs, write};
use actix::Actor;
use futures_util::future::BoxFuture;
use quorate::{
    Error, Supervisor,
    actors::{StaleDatabaseDetector, StaleDatabaseDetectorConfig},
    config::ElectionStrategy,
    rules::{
        cache::lookup::{Freshness, Source},
        epoch::{Epoch, Era, Given, reports::FenceReport},
        health::{
            Verdict,
            consensus::Opinion,
            evidence::{Evidence, Hard, LocalFault, Misconfigured},
        },
        ids::{ClusterId, RepositoryId},
        settings::Profile,
    },
    store::{
        EpochLogStore, HealthStore, NewRepository, StoreErrorKind, StoreOp,
        memory::{MemoryStore, Passing, StoreLink},
    },
    testing::wait,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

const DEAD: Evidence = Evidence::Hard(Hard::Refused);
const FOREIGN: Evidence = Evidence::Misconfigured(Misconfigured::ForeignFence);

fn epoch(era: i64, number: i64) -> Epoch {
    Epoch::new(Era(era), number).unwrap()
}

fn reads(store: &MemoryStore) -> u64 {
    store.activity().get(&StoreOp::EpochsGiven).map_or(0, |activity| activity.calls)
}

/// The cluster id, which the first start creates.
async fn cluster(world: &World) -> ClusterId {
    world.store.settings_seed(&world.settings).await.unwrap().cluster
}

/// The node has accepted this epoch.
async fn accepted(world: &World, name: &str, highest: Epoch) {
    let cluster = Some(cluster(world).await);
    world.node(name).fence(Some(FenceReport { cluster, highest: Some(highest) }));
}

async fn led_by_g1(on: &Supervisor<u64>, at: &str) -> RepositoryId {
    let mut new = NewRepository::new(vs(), at.parse().unwrap(), ["g1", "g2", "g3"].map(storage).to_vec());
    new.primary = Some(storage("g1"));
    on.repository_create(&new).await.unwrap().repository
}

async fn becomes_stale(of: &Supervisor<u64>, stale: bool) {
    wait::until(&format!("stale: {stale}"), LIMIT, || of.stale_database().is_some() == stale).await;
}

/// A cluster whose database was replaced by an older backup while no supervisor ran. Nodes have accepted epochs up to
/// 1.50.
async fn restored(world: &World) -> RepositoryId {
    let one = world.supervisor("s0").await;
    let id = led_by_g1(&one, "r").await;
    world.repository("due", &["g1", "g2"]).await;
    one.stop().await;
    accepted(world, "g2", epoch(1, 50)).await;
    id
}

fn is_behind<T: std::fmt::Debug>(answer: Result<T, Error>) {
    let error = answer.unwrap_err();
    let Error::DatabaseBehind(stale) = &error else { panic!("{error:?}") };
    assert_eq!((stale.reported.epoch, &stale.reported.node), (epoch(1, 50), &node("g2")));
    assert!(!error.is_retryable() && error.to_string().contains("repair"), "{error}");
}

#[actix::test]
async fn d13_a_stale_database_elects_and_acknowledges_nothing_until_repair() {
    let world = World::new(Profile::Default);
    let id = restored(&world).await;
    let one = world.supervisor("s1").await;
    // The supervisor does not start before it has compared the epochs.
    assert_eq!(one.stale_database().unwrap().given, Given { era: Era(1), number: 1 });
    let two = world.supervisor("s2").await;
    for on in [&one, &two] {
        is_behind(on.primary(&path("due")).await);
        is_behind(write(on, &path("r"), &["g1", "g2"]).await);
        let facts = on.repository(&path("r")).await.unwrap().facts;
        let fence = facts.epoch.map(|epoch| quorate::rules::election::Fence { epoch, primary: storage("g1") });
        is_behind(on.authoritative_set(id, &storage("g2"), facts.facts_version).await);
        is_behind(on.generation_set(id, fence.as_ref(), &storage("g2"), quorate::rules::epoch::Generation(3)).await);
        is_behind(on.replica_delete(id, fence.as_ref(), &storage("g3")).await);
        is_behind(on.repository_rename(id, fence.as_ref(), &"other".parse().unwrap()).await);
        is_behind(on.repository_delete(id, fence.as_ref()).await);
        let mut new = NewRepository::new(vs(), "new".parse().unwrap(), vec![storage("g1")]);
        new.primary = Some(storage("g1"));
        is_behind(on.repository_create(&new).await);
        for freshness in [Freshness::Cached, Freshness::Latest, Freshness::Cached] {
            let kept = on.lookup(&path("r"), freshness).await.unwrap();
            assert_eq!((kept.storage.as_str(), kept.source), ("g1", Source::Behind));
        }
        assert_eq!(on.primary_now(&path("r")), None, "the cache is not used");
    }
    world.node("g1").answers(DEAD);
    verdict(&one, "g1", Verdict::Unhealthy).await;
    is_behind(one.primary(&path("r")).await);

    let era = one.repair("monday's backup").await.unwrap();
    assert!(era > Era(1) && one.stale_database().is_none());
    becomes_stale(&two, false).await;
    for on in [&one, &two] {
        let elected = on.primary(&path("r")).await.unwrap();
        assert!(elected.epoch.unwrap() > epoch(1, 50) && elected.storage != storage("g1"), "{elected:?}");
        assert_eq!(elected.epoch.unwrap().era(), era);
        write(on, &path("r"), &["g2", "g3"]).await.unwrap();
    }
    assert!(two.primary(&path("due")).await.unwrap().epoch.unwrap() > epoch(1, 50));
    wait::until_async("cached again", LIMIT, async || {
        one.lookup(&path("r"), Freshness::Cached).await.unwrap().source == Source::Memory
    })
    .await;
}

#[actix::test]
async fn a_standby_that_takes_over_before_any_call_fails_begins_a_new_era() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    led_by_g1(&one, "r").await;
    let standby = world.store.backup();
    let moved = one.switchover(&path("r"), &storage("g2"), None).await.unwrap().epoch.unwrap();
    accepted(&world, "g2", moved).await;
    wait::until("the report was compared", LIMIT, || reads(&world.store) > 0).await;
    world.store.restore(&standby);
    world.store.replace_database();
    // A new era raises it.
    let revision = async || world.store.health_facts().await.unwrap().settings.revision;
    let before = revision().await;
    wait::until_async("a new era", LIMIT, async || revision().await > before).await;
}

/// A connection to the database that refuses to tell the epochs, and counts how often it is asked.
#[derive(Default)]
struct Refuses(AtomicUsize);

impl StoreLink for Refuses {
    fn pass(&self, op: StoreOp, _: Passing) -> BoxFuture<'_, Result<(), StoreErrorKind>> {
        let is_refused = op == StoreOp::EpochsGiven;
        self.0.fetch_add(usize::from(is_refused), Ordering::Relaxed);
        Box::pin(std::future::ready(if is_refused { Err(StoreErrorKind::Unreachable) } else { Ok(()) }))
    }
}

#[test]
fn a_database_that_refuses_is_not_asked_without_a_pause() {
    ends(async || {
        let mut world = World::new(Profile::Default);
        let one = world.supervisor("s1").await;
        led_by_g1(&one, "r").await;
        accepted(&world, "g1", epoch(1, 1)).await;
        let recorded = async || !world.store.epoch_logs().await.unwrap().is_empty();
        wait::until_async("its log is on record", LIMIT, recorded).await;
        let refuses = Arc::new(Refuses::default());
        world.store = Arc::new(world.store.over(refuses.clone()));
        let _two = world.supervisor("s2").await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        let asked = refuses.0.load(Ordering::Relaxed);
        assert!((2..100).contains(&asked), "{asked}");
    });
}

#[actix::test]
async fn d13_contrast_epochs_that_the_database_issued_block_nothing() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let id = led_by_g1(&one, "r").await;
    for number in 1..4 {
        let version = one.repository(&path("r")).await.unwrap().facts.facts_version;
        let epoch = one.authoritative_set(id, &storage(["g1", "g2"][number % 2]), version).await.unwrap();
        accepted(&world, "g2", epoch).await;
        wait::until("it is reported", LIMIT, || one.reported().is_some_and(|known| known.epoch == epoch)).await;
        tokio::time::sleep(ms(5_000)).await;
        assert_eq!(one.stale_database(), None);
    }
    let before = reads(&world.store);
    assert_eq!(before, 3, "once for each new report");
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(reads(&world.store), before, "no queries at rest");
    write(&one, &path("r"), &["g2"]).await.unwrap();
}

#[actix::test]
async fn d13_a_node_reused_from_another_cluster_blocks_nothing() {
    let world = World::new(Profile::Default);
    let highest = Some(epoch(9, 9_000));
    world.node("g3").fence(Some(FenceReport { cluster: Some("elsewhere".parse().unwrap()), highest }));
    let one = world.supervisor("s1").await;
    let two = world.supervisor("s2").await;
    for on in [&one, &two] {
        verdict(on, "g3", Verdict::Unhealthy).await;
        assert_eq!((on.stale_database(), on.reported()), (None, None));
        let health = on.node(&node("g3")).unwrap().health().await.unwrap();
        assert_eq!((health.opinion, health.evidence), (Opinion::Misconfigured, Some(FOREIGN)));
    }
    assert_eq!(world.opinion("s1", "g3"), Some(Opinion::Misconfigured));
    world.repository("r", &["g1", "g3"]).await;
    assert_eq!(one.primary(&path("r")).await.unwrap().storage, storage("g1"));
    write(&two, &path("r"), &["g1"]).await.unwrap();
    assert_eq!(reads(&world.store), 0, "no report of this cluster");
    // After it was emptied it belongs to this cluster.
    world.node("g3").fence(Some(FenceReport::default()));
    verdict(&one, "g3", Verdict::Healthy).await;
}

#[actix::test]
async fn d13_there_is_no_bulk_failover_before_the_repair() {
    let world = World::new(Profile::Default);
    restored(&world).await;
    let mut config = world.config("s1");
    config.failover.settle_batch = 10;
    let one = world.assemble(config).await.unwrap();
    becomes_stale(&one, true).await;
    world.node("g1").answers(DEAD);
    verdict(&one, "g1", Verdict::Unhealthy).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    let primary = async || one.repository(&path("r")).await.unwrap().facts.primary;
    assert_eq!(primary().await, Some(storage("g1")));
    one.repair("why not").await.unwrap();
    wait::until_async("it has failed over", LIMIT, async || primary().await != Some(storage("g1"))).await;
}

#[actix::test]
async fn d13_no_virtual_storage_gets_a_primary_before_the_repair() {
    let world = World::new(Profile::Default);
    accepted(&world, "g2", epoch(1, 50)).await;
    let mut config = world.config("s1");
    config.failover.election_strategy = ElectionStrategy::Sql;
    let one = world.assemble(config).await.unwrap();
    is_behind(one.shard(&vs()).await.map(|shard| shard.names()));
    one.repair("why not").await.unwrap();
    let shard = one.shard(&vs()).await.unwrap().names();
    assert!(shard.epoch.unwrap() > epoch(1, 50));
}

#[actix::test]
async fn d13_a_report_received_during_an_outage_is_compared_afterwards() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.store.fail(Some(StoreOp::EpochsGiven), StoreErrorKind::Unreachable);
    accepted(&world, "g2", epoch(1, 50)).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(one.stale_database(), None, "without an answer nothing is reported");
    world.store.heal();
    becomes_stale(&one, true).await;
}

#[actix::test]
async fn d13_the_database_is_compared_again_after_an_outage() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let id = led_by_g1(&one, "r").await;
    let version = one.repository(&path("r")).await.unwrap().facts.facts_version;
    let epoch = one.authoritative_set(id, &storage("g2"), version).await.unwrap();
    accepted(&world, "g2", epoch).await;
    wait::until("it is compared", LIMIT, || reads(&world.store) == 1).await;
    world.store.fail(None, StoreErrorKind::Unreachable);
    tokio::time::sleep(ms(3_000)).await;
    world.store.set_back_epochs(Given { era: Era(1), number: 1 });
    world.store.heal();
    becomes_stale(&one, true).await;
    assert_eq!(one.stale_database().unwrap().reported.epoch, epoch);
    // It was the right database.
    world.store.fail(None, StoreErrorKind::Unreachable);
    tokio::time::sleep(ms(3_000)).await;
    world.store.set_back_epochs(Given { era: Era(1), number: 2 });
    world.store.heal();
    becomes_stale(&one, false).await;
}

#[actix::test]
async fn a_rebuilt_era_keeper_continues_with_the_published_state() {
    let world = World::new(Profile::Default);
    restored(&world).await;
    let one = world.supervisor("s1").await;
    assert!(one.stale_database().is_some());
    let shared = quorate::actors::SharedState::new(quorate::rules::health::voter::SettingsInForce {
        revision: quorate::rules::epoch::Revision(1),
        settings: world.settings.clone(),
    });
    shared.behind.send_replace(one.stale_database());
    shared.reported.send_replace(one.reported());
    // The epoch counter has passed the report. The database is still stale.
    world.store.set_back_epochs(Given { era: Era(1), number: 60 });
    let config = StaleDatabaseDetectorConfig {
        store: world.store.clone(),
        cells: shared.clone(),
        timeout: ms(1_000),
        meter: world.meter.clone(),
    };
    let _keeper = StaleDatabaseDetector::new(config).start();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(shared.behind.borrow().is_some());
    world.store.era_raise(Era(1), None, "a reason").await.unwrap();
    wait::until("the error has ended", LIMIT, || shared.behind.borrow().is_none()).await;
}

#[actix::test]
async fn a_repair_is_refused_only_if_the_supervisor_has_ended() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let first = one.repair("the nodes are down and cannot tell").await.unwrap();
    let second = one.repair("again").await.unwrap();
    assert!(second > first && first > Era(1));
    one.stop().await;
    assert!(matches!(one.repair("too late").await, Err(Error::Stopped)));
}

#[actix::test]
async fn praefects_rounds_do_not_query_fences() {
    let world = World::new(Profile::Praefect);
    accepted(&world, "g2", epoch(1, 50)).await;
    let one = world.supervisor("s1").await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!((one.reported(), one.stale_database(), reads(&world.store)), (None, None, 0));
}

#[actix::test]
async fn a_start_asks_all_nodes_itself_although_other_supervisors_have_voted() {
    let world = World::new(Profile::Default);
    restored(&world).await;
    let _others = (world.supervisor("s1").await, world.supervisor("s2").await);
    world.node("g2").takes(ms(100));
    let began = tokio::time::Instant::now();
    let three = world.supervisor("s3").await;
    assert!(matches!(three.primary(&path("due")).await, Err(Error::DatabaseBehind(_))));
    assert!(began.elapsed() < ms(1_000), "the start ends with the comparison");
}

#[actix::test]
async fn a_start_neither_compares_nor_fails_over_before_its_slowest_node_has_answered() {
    let world = World::new(Profile::Default);
    restored(&world).await;
    accepted(&world, "g3", epoch(1, 1)).await;
    world.node("g1").answers(DEAD);
    world.node("g2").answers(Evidence::Ours(LocalFault::Stalled));
    let mut config = world.config("s0");
    config.failover.settle_batch = 10;
    let (before, mut start) = (reads(&world.store), std::pin::pin!(world.assemble(config)));
    assert!(tokio::time::timeout(ms(300), &mut start).await.is_err());
    assert_eq!(reads(&world.store), before);
    world.node("g2").answers(Evidence::Serving);
    let one = start.await.unwrap();
    assert!(one.stale_database().is_some());
    assert_eq!(one.repository(&path("r")).await.unwrap().facts.primary, Some(storage("g1")));
}
