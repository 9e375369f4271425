//! Failures of the database: it is unreachable, comes back for one supervisor first, or its clock steps.

use crate::{
    replication::{hangs, heals, outdated_on_g3, replicate, succeeds},
    world::{LIMIT, World, ms, node, path, verdict, write},
};
use quorate::{
    Error, Supervisor,
    rules::{
        cache::lookup::{Freshness, Source},
        election::WaitReason,
        health::{
            Verdict,
            consensus::Opinion,
            evidence::{Evidence, Hard},
        },
        ids::{Incarnation, RepositoryId},
        settings::Profile,
        time::Age,
    },
    store::{ElectionStore, HealthStore, StoreErrorKind, StoreOp, memory::MemoryStore},
    testing::{probe::ScriptedTransport, wait},
};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

const DEAD: Evidence = Evidence::Hard(Hard::Refused);

fn incarnation(of: &Supervisor<u64>) -> Option<Incarnation> {
    of.voter().map(|voter| voter.incarnation)
}

async fn changes(store: &MemoryStore, repository: RepositoryId) -> usize {
    store.primary_history(repository, 100).await.unwrap().len()
}

/// Each supervisor has its own connection to the database, and `s1` its own network.
#[actix::test]
async fn d10_early_supervisors_and_lookups_after_an_outage_change_nothing() {
    let world = World::new(Profile::Default);
    let beside = |transport: &ScriptedTransport| World {
        store: Arc::new(world.store.beside()),
        transport: transport.clone(),
        settings: world.settings.clone(),
        nodes: world.nodes.clone(),
        meter: world.meter.clone(),
    };
    let (first, second, third) =
        (beside(&ScriptedTransport::default()), beside(&world.transport), beside(&world.transport));
    let one = first.supervisor("s1").await;
    let (two, three) = (second.supervisor("s2").await, third.supervisor("s3").await);
    for supervisor in [&one, &two, &three] {
        verdict(supervisor, "g1", Verdict::Healthy).await;
    }
    let id = world.repository("r", &["g1", "g2"]).await;
    let before = one.primary(&path("r")).await.unwrap().storage;
    let registered = [&one, &two, &three].map(incarnation);

    let ways = [&first, &second, &third];
    ways.iter().for_each(|way| way.store.fail(None, StoreErrorKind::Unreachable));
    first.node(before.as_str()).answers(DEAD);
    tokio::time::sleep(ms(10_000)).await;

    first.store.heal();
    verdict(&one, before.as_str(), Verdict::Unhealthy).await;
    let alone = tokio::time::Instant::now();
    while alone.elapsed() < ms(200) {
        let answer = one.lookup(&path("r"), Freshness::Latest).await;
        assert!(matches!(answer, Err(Error::ElectionPending(WaitReason::OthersMayReturn))), "{answer:?}");
        tokio::time::sleep(ms(20)).await;
    }

    second.store.heal();
    let answer = two.lookup(&path("r"), Freshness::Latest).await;
    assert!(matches!(answer, Err(Error::ElectionPending(WaitReason::Lapsed))), "the first statement: {answer:?}");
    third.store.heal();
    for (supervisor, before) in [&one, &two, &three].into_iter().zip(registered) {
        wait::until("a new incarnation", LIMIT, || incarnation(supervisor).is_some_and(|now| Some(now) > before)).await;
    }
    for supervisor in [&one, &two, &three] {
        verdict(supervisor, before.as_str(), Verdict::Healthy).await;
        let answer = supervisor.lookup(&path("r"), Freshness::Latest).await.unwrap();
        assert_eq!(answer.primary.storage, before);
    }
    assert_eq!(changes(&world.store, id).await, 1, "only the first election");
}

/// A database with a clock that the test can set, by an offset in milliseconds.
struct Clock(Arc<AtomicU64>);

const DAY: u64 = 86_400_000;

impl Clock {
    fn world() -> (Clock, World) {
        let mut world = World::new(Profile::Default);
        let (set, began) = (Arc::new(AtomicU64::new(DAY)), tokio::time::Instant::now());
        let shown = Arc::clone(&set);
        world.store = Arc::new(MemoryStore::new(Arc::new(move || began.elapsed() + ms(shown.load(Ordering::SeqCst)))));
        (Clock(set), world)
    }
    fn forward(&self, millis: u64) {
        self.0.fetch_add(millis, Ordering::SeqCst);
    }
    fn back(&self, millis: u64) {
        self.0.fetch_sub(millis, Ordering::SeqCst);
    }
}

/// Three supervisors and a primary. The clock steps while a node that is not primary is dead.
async fn while_the_clock_steps(step: impl FnOnce(&Clock)) {
    let (clock, world) = Clock::world();
    let three = [world.supervisor("s1").await, world.supervisor("s2").await, world.supervisor("s3").await];
    for supervisor in &three {
        verdict(supervisor, "g1", Verdict::Healthy).await;
    }
    let id = world.repository("r", &["g1", "g2", "g3"]).await;
    let before = three[0].primary(&path("r")).await.unwrap().storage;
    let other = ["g1", "g2", "g3"].into_iter().find(|name| *name != before.as_str()).unwrap();
    world.node(other).answers(DEAD);
    verdict(&three[1], other, Verdict::Unhealthy).await;
    let registered: Vec<_> = three.iter().map(incarnation).collect();

    step(&clock);
    let stepped = tokio::time::Instant::now();
    let mut answered = 0;
    while stepped.elapsed() < ms(10_000) {
        for supervisor in &three {
            match supervisor.lookup(&path("r"), Freshness::Latest).await {
                Ok(answer) => {
                    answered += 1;
                    assert_eq!(answer.primary.storage, before, "after {:?}", stepped.elapsed());
                }
                Err(Error::ElectionPending(_)) => {}
                Err(error) => panic!("{error}"),
            }
        }
        tokio::time::sleep(ms(50)).await;
    }
    assert!(answered > 0);
    for (supervisor, before) in three.iter().zip(registered) {
        assert!(incarnation(supervisor) > before, "registrations from before the step do not count");
    }
    for supervisor in &three {
        verdict(supervisor, before.as_str(), Verdict::Healthy).await;
        verdict(supervisor, other, Verdict::Unhealthy).await;
    }
    assert_eq!(changes(&world.store, id).await, 1, "only the first election");
}

#[actix::test]
async fn d11_no_primary_changes_when_the_databases_clock_steps_ahead() {
    while_the_clock_steps(|clock| clock.forward(6_000)).await;
}

#[actix::test]
async fn d11_no_primary_changes_when_the_databases_clock_steps_back() {
    while_the_clock_steps(|clock| clock.back(3_600_000)).await;
}

/// The same for a step that is too small to make heartbeats look old.
#[actix::test]
async fn d11_a_small_step_is_detected_with_the_local_clock() {
    while_the_clock_steps(|clock| clock.forward(2_000)).await;
}

#[actix::test]
async fn d11_dead_voters_expire_after_the_databases_clock_stepped_back() {
    let (clock, world) = Clock::world();
    let one = world.supervisor("s1").await;
    {
        let others = [world.supervisor("s2").await, world.supervisor("s3").await];
        for supervisor in others.iter().chain([&one]) {
            verdict(supervisor, "g1", Verdict::Healthy).await;
        }
        world.repository("r", &["g1", "g2"]).await;
        wait::until("both supervisors vote both nodes up", LIMIT, || {
            ["s2", "s3"].iter().all(|by| ["g1", "g2"].iter().all(|of| world.opinion(by, of) == Some(Opinion::Up)))
        })
        .await;
    }
    let before = one.primary(&path("r")).await.unwrap().storage;
    // Both die now, with votes that all nodes are up. Then the clock is set back.
    clock.back(3_600_000);
    world.node(before.as_str()).answers(DEAD);
    verdict(&one, before.as_str(), Verdict::Unhealthy).await;
    let facts = world.store.health_facts().await.unwrap().facts;
    let ahead = facts.supervisors.iter().filter(|row| row.heartbeat_age < Age(-1_000_000)).count();
    let up = ["s2", "s3"].iter().filter(|name| world.opinion(name, before.as_str()) == Some(Opinion::Up)).count();
    // Contrast: a check of the heartbeats' age alone would count these two votes for an hour.
    assert_eq!((ahead, up), (2, 2));
    wait::until_async("another one leads", LIMIT, async || {
        one.primary(&path("r")).await.is_ok_and(|primary| primary.storage != before)
    })
    .await;
    assert_eq!(one.health_consensus().unwrap().verdict(&node(before.as_str())), Verdict::Unhealthy);
}

/// Reads use the cached replicas of nodes that are up, for a limited time.
#[actix::test]
async fn while_the_database_is_down_reads_use_the_cache() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.repository("r", &["g1", "g2", "g3"]).await;
    world.repository("led", &["g2"]).await;
    let primary = one.primary(&path("r")).await.unwrap().storage;
    let outdated = ["g1", "g2", "g3"].into_iter().find(|name| *name != primary.as_str()).unwrap();
    let others: Vec<&str> = ["g1", "g2", "g3"].into_iter().filter(|name| *name != outdated).collect();
    write(&one, &path("r"), &others).await.unwrap();
    let served_by = async |at: &str| {
        let mut seen = BTreeSet::new();
        for _ in 0..64 {
            seen.insert(one.synced_node(&path(at)).await.unwrap().storage().to_string());
        }
        seen
    };
    let up_to_date: BTreeSet<String> = others.iter().map(|name| (*name).to_owned()).collect();
    wait::until_async("the write is known", LIMIT, async || served_by("r").await == up_to_date).await;
    // By now the notification of its own change has arrived, and the entry is cached.
    tokio::time::sleep(ms(1_000)).await;
    assert_eq!(served_by("r").await, up_to_date);
    wait::until_async("the other primary is cached", LIMIT, async || {
        one.primary(&path("led")).await.is_ok() && one.primary_now(&path("led")).is_some()
    })
    .await;

    world.store.fail(None, StoreErrorKind::Unreachable);
    let down = tokio::time::Instant::now();
    wait::until("it is known to be down", LIMIT, || {
        one.primary_now(&path("r")).is_some_and(|known| known.source == Source::Failsafe)
    })
    .await;
    assert_eq!(served_by("r").await, up_to_date);
    assert_eq!(served_by("led").await, BTreeSet::from(["g2".to_owned()]), "not cached, but its primary is");
    let calls = |world: &World| world.store.activity().get(&StoreOp::UpToDate).map_or(0, |activity| activity.calls);
    let before = calls(&world);
    served_by("r").await;
    assert_eq!(calls(&world), before, "no reads while the database is down");

    let other = others.iter().find(|name| **name != primary.as_str()).unwrap();
    world.node(other).answers(DEAD);
    wait::until_async("a node that dies is not read from", LIMIT, async || {
        served_by("r").await == BTreeSet::from([primary.to_string()])
    })
    .await;
    tokio::time::sleep_until(down + ms(61_000)).await;
    let error = one.synced_node(&path("r")).await.unwrap_err();
    assert!(matches!(error, Error::StoreUnavailable(_)), "{error:?}");

    world.store.heal();
    wait::until_async("it is asked again", LIMIT, async || one.synced_node(&path("r")).await.is_ok()).await;
}

/// No node can be elected before the supervisors have registered and voted again, which they do as soon as the database answers.
#[actix::test]
async fn after_an_outage_a_new_repository_waits_for_votes_and_not_for_heartbeats() {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    verdict(&one, "g1", Verdict::Healthy).await;
    for outage in 0..10 {
        let at = format!("r{outage}");
        world.repository(&at, &["g1", "g2"]).await;
        world.store.fail(None, StoreErrorKind::Unreachable);
        tokio::time::sleep(ms(10_000 + 100 * outage)).await;
        world.store.heal();
        wait::until_async("the database is asked again", LIMIT, async || {
            !matches!(one.primary(&path(&at)).await, Err(Error::StoreUnavailable(_)))
        })
        .await;
        let asked = tokio::time::Instant::now();
        wait::until_async("it has a primary", LIMIT, async || match one.primary(&path(&at)).await {
            Ok(_) => true,
            Err(Error::ElectionPending(_) | Error::NoPrimary) => false,
            Err(error) => panic!("{error}"),
        })
        .await;
        assert!(asked.elapsed() < ms(300), "{:?}", asked.elapsed());
    }
}

#[actix::test]
async fn copies_of_a_dead_supervisor_go_on_after_the_databases_clock_stepped_back() {
    let (clock, world) = Clock::world();
    let (one, two) = (world.supervisor("s1").await, world.supervisor("s2").await);
    let running = Arc::new(AtomicUsize::new(0));
    replicate(&one, hangs(&running)).await;
    outdated_on_g3(&world, &one, "r").await;
    wait::until("it runs", LIMIT, || running.load(Ordering::SeqCst) == 1).await;
    replicate(&two, succeeds).await;
    // Without a graceful stop, as if the process had been killed.
    drop(one);
    clock.back(3_600_000);
    heals(&world, "r", ms(25_000)).await;
}
