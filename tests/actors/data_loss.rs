//! Nodes that return without their data.

use crate::world::{LIMIT, World, ms, node, path, storage, verdict, vs, write};
use quorate::{
    Error, Supervisor,
    replication::{Replication, ReplicationOptions, TransferError},
    rules::{
        epoch::{Epoch, Era, Generation, log::EpochLog, reports::FenceReport},
        health::{
            Verdict,
            evidence::{Evidence, Hard},
        },
        ids::{ClusterId, RepositoryId, VirtualStorage},
        settings::Profile,
    },
    store::{ChangeFeed, EpochLogStore, HealthStore, NewRepository, StoreErrorKind, StoreOp, memory::MemoryStore},
    testing::wait,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::Instant};

const DEAD: Evidence = Evidence::Hard(Hard::Refused);

fn log(id: &str, highest: Option<i64>) -> EpochLog {
    let highest = highest.map(|number| Epoch::new(Era(1), number).unwrap());
    EpochLog { id: Some(id.parse().unwrap()), highest }
}

async fn cluster(world: &World) -> Option<ClusterId> {
    Some(world.store.settings_seed(&world.settings).await.unwrap().cluster)
}

/// Sets the epoch log that the node reports. Without an epoch it belongs to no cluster.
async fn has(world: &World, name: &str, log: EpochLog) {
    let cluster = if log.highest.is_some() { cluster(world).await } else { None };
    world.node(name).epoch_log(cluster, log);
}

/// A repository on all three nodes with primary `g1`; their logs contain its epoch.
async fn led_by_g1(world: &World, on: &Supervisor<u64>) -> RepositoryId {
    let mut new = NewRepository::new(vs(), "r".parse().unwrap(), ["g1", "g2", "g3"].map(storage).to_vec());
    new.primary = Some(storage("g1"));
    let id = on.repository_create(&new).await.unwrap().repository;
    write(on, &path("r"), &["g1", "g2", "g3"]).await.unwrap();
    for name in ["g1", "g2", "g3"] {
        has(world, name, log(name, Some(1))).await;
    }
    on_record(world, "g2", &log("g2", Some(1))).await;
    id
}

async fn on_record(world: &World, name: &str, log: &EpochLog) {
    wait::until_async("the log is on record", LIMIT, async || {
        world.store.epoch_logs().await.unwrap().get(&node(name)) == Some(log)
    })
    .await;
}

async fn generation(of: &Supervisor<u64>, name: &str) -> Generation {
    let facts = of.repository(&path("r")).await.unwrap().facts;
    facts.replicas.into_iter().find(|replica| replica.storage == storage(name)).unwrap().generation
}

/// The nodes that reads are sent to.
async fn readers(on: &Supervisor<u64>) -> BTreeSet<String> {
    let mut readers = BTreeSet::new();
    for _ in 0..60 {
        readers.insert(on.synced_node(&path("r")).await.unwrap().storage().to_string());
    }
    readers
}

fn names(of: &[&str]) -> BTreeSet<String> {
    of.iter().map(ToString::to_string).collect()
}

#[actix::test]
async fn a_node_that_returns_without_data_is_not_used_until_repaired() {
    for (returns, before) in [
        (log("another", None), true),
        // The node was written to before any supervisor saw it.
        (log("another", Some(1)), false),
        // The disk is an older copy.
        (log("g2", None), true),
    ] {
        let world = World::new(Profile::Default);
        for name in ["g1", "g2", "g3"] {
            has(&world, name, log(name, None)).await;
        }
        let (one, two) = (world.supervisor("s1").await, world.supervisor("s2").await);
        let id = led_by_g1(&world, &one).await;
        assert_eq!(readers(&one).await, names(&["g1", "g2", "g3"]));
        if before {
            world.node("g2").answers(DEAD);
            verdict(&one, "g2", Verdict::Unhealthy).await;
        }
        has(&world, "g2", returns.clone()).await;
        world.node("g2").answers(Evidence::Serving);
        on_record(&world, "g2", &returns).await;
        for on in [&one, &two] {
            verdict(on, "g2", Verdict::Healthy).await;
            assert_eq!(generation(on, "g2").await, Generation(-2));
            assert_eq!(readers(on).await, names(&["g1", "g3"]), "{returns:?}");
        }

        world.node("g1").answers(DEAD);
        verdict(&two, "g1", Verdict::Unhealthy).await;
        let elected = two.primary(&path("r")).await.unwrap();
        assert_eq!(elected.storage, storage("g3"), "{returns:?}");

        one.generation_set(id, elected.fence().as_ref(), &storage("g2"), Generation(1)).await.unwrap();
        wait::until_async("it is read from again", LIMIT, async || readers(&two).await == names(&["g2", "g3"])).await;
        // The next world pauses the clock itself.
        tokio::time::resume();
    }
}

#[actix::test]
async fn data_loss_is_recorded_before_the_node_counts_as_up() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    led_by_g1(&world, &one).await;
    world.node("g2").answers(DEAD);
    verdict(&one, "g2", Verdict::Unhealthy).await;
    world.store.fail(Some(StoreOp::ReplicasLose), StoreErrorKind::Unreachable);
    has(&world, "g2", log("another", None)).await;
    world.node("g2").answers(Evidence::Serving);
    tokio::time::sleep(ms(20_000)).await;
    assert!(!one.node(&node("g2")).unwrap().is_healthy());
    verdict(&one, "g2", Verdict::Unhealthy).await;
    // The supervisor ends before the loss is stored. The next one detects it, too.
    one.stop().await;
    world.store.heal();
    let two = world.supervisor("s2").await;
    verdict(&two, "g2", Verdict::Healthy).await;
    assert_eq!(generation(&two, "g2").await, Generation(-2));
}

#[actix::test]
async fn a_loss_is_recorded_also_if_a_restored_database_has_no_log_of_the_node() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.repository("r", &["g1", "g2", "g3"]).await;
    let backup = world.store.backup();
    has(&world, "g2", log("g2", None)).await;
    on_record(&world, "g2", &log("g2", None)).await;
    world.store.restore(&backup);
    assert_eq!(world.store.epoch_logs().await.unwrap().get(&node("g2")), None);
    has(&world, "g2", log("another", None)).await;
    on_record(&world, "g2", &log("another", None)).await;
    verdict(&one, "g2", Verdict::Healthy).await;
    assert!(generation(&one, "g2").await < Generation(0));
}

#[actix::test]
async fn a_promoted_standby_gets_the_epoch_logs_that_it_lacks() {
    let world = World::new(Profile::Default);
    let _one = world.supervisor("s1").await;
    let standby = world.store.backup();
    has(&world, "g2", log("g2", None)).await;
    on_record(&world, "g2", &log("g2", None)).await;
    world.store.restore(&standby);
    world.store.replace_database();
    assert_eq!(world.store.epoch_logs().await.unwrap().get(&node("g2")), None);
    on_record(&world, "g2", &log("g2", None)).await;
}

#[actix::test]
async fn a_continued_or_first_log_is_no_data_loss() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    // Fencing is added to nodes that have data: their logs are empty.
    let id = led_by_g1(&world, &one).await;
    for name in ["g1", "g2", "g3"] {
        assert_eq!(generation(&one, name).await, Generation(1));
    }
    // A restart with another primary's epoch, and one with older software that reports no log id.
    for next in [Some(4), Some(9)] {
        world.node("g2").answers(DEAD);
        verdict(&one, "g2", Verdict::Unhealthy).await;
        has(&world, "g2", log("g2", next)).await;
        world.node("g2").answers(Evidence::Serving);
        verdict(&one, "g2", Verdict::Healthy).await;
    }
    world.node("g2").fence(Some(FenceReport { cluster: cluster(&world).await, highest: log("g2", Some(9)).highest }));
    tokio::time::sleep(ms(5_000)).await;
    verdict(&one, "g2", Verdict::Healthy).await;
    assert_eq!((id, generation(&one, "g2").await), (id, Generation(1)));
}

#[actix::test]
async fn at_rest_epoch_logs_cause_no_writes() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    led_by_g1(&world, &one).await;
    let calls = |store: &MemoryStore| store.activity().get(&StoreOp::EpochLogs).map_or(0, |activity| activity.calls);
    tokio::time::sleep(ms(30_000)).await;
    let (before, rows) = (calls(&world.store), world.store.rows_written());
    tokio::time::sleep(ms(60_000)).await;
    assert_eq!((calls(&world.store), world.store.rows_written()), (before, rows));
}

#[actix::test]
async fn an_operator_can_declare_the_data_of_a_node_without_a_fence_lost() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    for number in 0..3 {
        world.repository(&format!("r{number}"), &["g1", "g2", "g3"]).await;
    }
    world.repository("r", &["g1", "g2"]).await;
    assert_eq!(one.storage_lost(&node("g2")).await.unwrap(), 4);
    assert_eq!(one.storage_lost(&node("g2")).await.unwrap(), 0);
    assert_eq!(one.primary(&path("r")).await.unwrap().storage, storage("g1"));
    wait::until_async("it is read from no more", LIMIT, async || readers(&one).await == names(&["g1"])).await;
    let unknown = quorate::rules::ids::NodeId::new(VirtualStorage::new("w").unwrap(), storage("g2"));
    assert!(matches!(one.storage_lost(&unknown).await, Err(Error::NodeNotFound(_))));
}

/// An older copy of its disk is noticed only by epochs that are on record.
#[actix::test]
async fn the_last_epochs_of_a_node_are_soon_on_record() {
    let world = World::new(Profile::Default);
    for name in ["g1", "g2", "g3"] {
        has(&world, name, log(name, None)).await;
    }
    let one = world.supervisor("s1").await;
    led_by_g1(&world, &one).await;
    for number in [2, 3] {
        has(&world, "g2", log("g2", Some(number))).await;
        let accepted = Instant::now();
        on_record(&world, "g2", &log("g2", Some(number))).await;
        assert!(accepted.elapsed() < ms(2_500), "{:?}", accepted.elapsed());
    }
}

#[actix::test]
async fn calls_to_a_primary_that_was_looked_up_before_a_loss_name_its_former_log() {
    let world = World::new(Profile::Default);
    for name in ["g1", "g2", "g3"] {
        has(&world, name, log(name, None)).await;
    }
    let one = world.supervisor("s1").await;
    led_by_g1(&world, &one).await;
    let primary = one.primary(&path("r")).await.unwrap();
    let named = || one.epoch_log(&primary).map(String::from);
    assert_eq!(named().as_deref(), Some("g1"));
    // Copies under the epoch of this primary name its log, too.
    one.pause_failover(Duration::from_secs(60), "operator", "the primary stays").await.unwrap();
    let (copies, mut copied) = mpsc::unbounded_channel();
    let transfer = move |copy: Replication<u64>| {
        let _ = copies.send((copy.fence.unwrap().primary, copy.primary_log.map(String::from)));
        async { Ok::<(), TransferError>(()) }
    };
    one.start_replication(Arc::new(transfer), ReplicationOptions::default()).await.unwrap();
    has(&world, "g1", log("empty", None)).await;
    on_record(&world, "g1", &log("empty", None)).await;
    assert_eq!(named().as_deref(), Some("g1"));
    assert_eq!(copied.recv().await, Some((storage("g1"), Some("g1".to_owned()))));
    wait::until("the new log is named", LIMIT, || named().as_deref() == Some("empty")).await;
}

#[actix::test]
async fn calls_to_a_primary_that_was_elected_after_its_loss_name_its_new_log() {
    let world = World::new(Profile::Default);
    for name in ["g1", "g2", "g3"] {
        has(&world, name, log(name, None)).await;
    }
    let one = world.supervisor("s1").await;
    led_by_g1(&world, &one).await;
    let copy = |_: Replication<u64>| async { Ok::<(), TransferError>(()) };
    one.start_replication(Arc::new(copy), ReplicationOptions::default()).await.unwrap();
    has(&world, "g1", log("empty", None)).await;
    on_record(&world, "g1", &log("empty", None)).await;
    let lost = Instant::now();
    assert_ne!(one.primary(&path("r")).await.unwrap().storage, storage("g1"));
    let has_data =
        async || world.store.up_to_date(&path("r")).await.unwrap().unwrap().storages.contains(&storage("g1"));
    wait::until_async("g1 has the data again", LIMIT, has_data).await;
    world.node("g2").answers(DEAD);
    world.node("g3").answers(DEAD);
    let is_named = async || {
        let primary = one.primary(&path("r")).await;
        primary.is_ok_and(|primary| one.epoch_log(&primary).is_some_and(|log| log.as_str() == "empty"))
    };
    wait::until_async("the primary is g1 with its new log", LIMIT, is_named).await;
    assert!(lost.elapsed() < Duration::from_secs(9), "{:?}", lost.elapsed());
}

#[actix::test]
async fn a_supervisor_that_cannot_ask_a_healthy_node_does_not_end_the_comparison_for_all() {
    let mut world = World::new(Profile::Default);
    for name in ["g1", "g2", "g3"] {
        has(&world, name, log(name, None)).await;
    }
    let (_others, g2) = ((world.supervisor("s1").await, world.supervisor("s2").await), world.node("g2"));
    world.store.fail(Some(StoreOp::EraCompared), StoreErrorKind::ConnectionLost);
    // The third supervisor has connections of its own.
    (world.store, world.transport) = (world.store.beside().into(), Default::default());
    for name in ["g1", "g3"] {
        has(&world, name, log(name, None)).await;
    }
    world.node("g2").answers(DEAD);
    let ends = || crate::bulk_failover::calls(&world.store, StoreOp::EraCompared);
    let (before, three) = (ends(), world.supervisor("s3").await);
    assert_eq!((three.database_comparison().nodes.len(), ends()), (2, before));
    g2.answers(DEAD);
    wait::until("the comparison ends without a node that is down for all", LIMIT, || ends() > before).await;
}

#[actix::test]
async fn an_interrupted_restore_of_forgotten_writes_is_completed() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    let mut targets = Vec::new();
    for number in 0..210 {
        let target = quorate::rules::election::Target::Id(world.repository(&format!("r{number}"), &["g1", "g2"]).await);
        targets.push((one.primary(&target).await.unwrap(), target));
    }
    let standby = world.store.backup();
    // The latest writes have the lowest ids, and more than one transaction is needed to restore all.
    for (primary, _) in targets.iter().rev() {
        one.acknowledge(primary, &[primary.storage.clone()].into()).await.unwrap();
    }

    world.store.restore(&standby);
    world.store.replace_database();
    world.store.lose_answer(Some(StoreOp::ForgottenRecord));
    for (_, target) in &targets {
        let is_restored = async || one.repository(target).await.unwrap().facts.generation == Some(Generation(1));
        wait::until_async("the write is restored", LIMIT, is_restored).await;
    }
}
