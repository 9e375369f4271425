//! The cache of primaries: when it answers and when it does not.

use crate::world::{LIMIT, World, ms, name, node, path, storage, verdict, vs, write};
use actix::{Actor, Addr};
use quorate::{
    Error, Supervisor,
    actors::{
        CacheConditions, ChangeFeedListener, ChangeFeedListenerConfig, ElectorConfig, FeedStatus, PerRepositoryElector,
        PrimaryCache, ReplicaCache, SharedState,
    },
    messages::election::{GetPrimary, PrimaryAnswer},
    rules::{
        cache::lookup::{CacheTtls, Freshness, Source},
        election::Target,
        epoch::Revision,
        health::{
            Verdict,
            evidence::{Evidence, Hard},
            voter::SettingsInForce,
        },
        ids::{Incarnation, Voter},
        settings::{Profile, Settings},
    },
    store::{HealthStore, NewRepository, Outcome, RepositoryStore, StorageChange, StoreErrorKind, StoreOp},
    telemetry::Meter,
    testing::wait,
};
use std::{sync::Arc, time::Duration};

const DEAD: Evidence = Evidence::Hard(Hard::Refused);

/// Number of times the facts of an election were read.
fn reads(world: &World) -> u64 {
    world.store.activity().get(&StoreOp::ElectionFacts).map_or(0, |activity| activity.calls)
}

async fn cached(one: &Supervisor<u64>, at: &str) -> PrimaryAnswer {
    one.lookup(&path(at), Freshness::Cached).await.unwrap()
}

/// Looks up until the answer comes from the cache.
async fn warm(one: &Supervisor<u64>, at: &str) -> PrimaryAnswer {
    wait::until_async("it is cached", LIMIT, async || cached(one, at).await.source == Source::Memory).await;
    cached(one, at).await
}

/// A supervisor that has cached the primary of `r`, which has replicas on all three nodes.
async fn scene() -> (World, Supervisor<u64>, PrimaryAnswer) {
    let world = World::new(Profile::Default);
    let one = world.supervisor("s1").await;
    world.repository("r", &["g1", "g2", "g3"]).await;
    let known = warm(&one, "r").await;
    (world, one, known)
}

async fn drain(world: &World, which: &str, draining: bool) {
    let change = StorageChange { draining: Some(draining), priority: None };
    world.store.storage_update(&node(which), change).await.unwrap();
}

#[actix::test]
async fn a_second_lookup_uses_the_cache() {
    let (world, one, known) = scene().await;
    let before = reads(&world);
    let by_number = Target::Id(known.repository.unwrap());
    for _ in 0..100 {
        assert_eq!(cached(&one, "r").await.primary, known.primary);
        assert_eq!(one.primary_now(&by_number).unwrap().primary, known.primary, "it is found by id, too");
    }
    assert_eq!(reads(&world), before);
    tokio::time::sleep(ms(60_000)).await;
    let later = cached(&one, "r").await;
    assert_eq!(
        (later.source, reads(&world)),
        (Source::Memory, before),
        "entries do not expire while the feed is connected"
    );
    assert!(later.age <= ms(510), "the age is that of the last check: {:?}", later.age);
}

#[actix::test]
async fn any_thread_reads_the_cache_without_the_actors() {
    let (_world, one, known) = scene().await;
    let asked = std::thread::spawn({
        let one = one.clone();
        move || one.primary_now(&path("r"))
    });
    // This thread is blocked, so no actor runs.
    assert_eq!(asked.join().unwrap().unwrap().primary, known.primary);
    assert_eq!(one.primary_now(&path("unknown")), None);
}

#[actix::test]
async fn a_lookup_of_the_latest_bypasses_the_cache() {
    let (world, one, known) = scene().await;
    let before = reads(&world);
    let latest = one.lookup(&path("r"), Freshness::Latest).await.unwrap();
    assert_eq!((latest.source, latest.age, latest.primary), (Source::Fresh, Duration::ZERO, known.primary));
    assert_eq!(reads(&world), before + 1);
}

#[actix::test]
async fn a_write_does_not_invalidate_the_primary() {
    let (world, one, known) = scene().await;
    write(&one, &path("r"), &["g1", "g2", "g3"]).await.unwrap();
    write(&one, &path("r"), &[known.storage.as_str()]).await.unwrap();
    tokio::time::sleep(ms(1_000)).await;
    let before = reads(&world);
    assert_eq!(cached(&one, "r").await.source, Source::Memory);
    assert_eq!(reads(&world), before);
}

#[actix::test]
async fn an_unhealthy_primary_is_not_served() {
    let (world, one, known) = scene().await;
    world.node(known.storage.as_str()).answers(DEAD);
    verdict(&one, known.storage.as_str(), Verdict::Unhealthy).await;
    assert_eq!(one.primary_now(&path("r")), None);
    let next = cached(&one, "r").await;
    assert_ne!(next.storage, known.storage);
    assert!(next.epoch > known.epoch);
}

#[actix::test]
async fn d15_an_operators_change_of_a_primary_is_visible_within_the_feeds_delay() {
    let (world, one, known) = scene().await;
    let two = world.supervisor("s2").await;
    warm(&two, "r").await;
    let repository = known.repository.unwrap();
    let other = ["g1", "g2", "g3"].into_iter().find(|name| storage(name) != known.storage).unwrap();
    // The listener is delayed. Only cached answers may be late.
    world.store.silence_listeners(true);
    let version = one.repository(&path("r")).await.unwrap().facts.facts_version;
    let epoch = one.authoritative_set(repository, &storage(other), version).await.unwrap();
    assert_eq!(two.route_latest(&path("r")).await.unwrap().node().storage().as_str(), other, "without delay");
    let latest = two.lookup(&path("r"), Freshness::Latest).await.unwrap();
    assert_eq!((latest.storage.as_str(), latest.epoch), (other, Some(epoch)));
    world.store.silence_listeners(false);
    for supervisor in [&one, &two] {
        wait::until_async("the change arrives", ms(2_000), async || {
            cached(supervisor, "r").await.storage == storage(other)
        })
        .await;
    }
    // Drain the primary: another node becomes primary.
    warm(&one, "r").await;
    warm(&two, "r").await;
    for third in ["g1", "g2", "g3"] {
        one.generation_set(repository, latest.fence().as_ref(), &storage(third), quorate::rules::epoch::Generation(1))
            .await
            .unwrap();
    }
    drain(&world, other, true).await;
    for supervisor in [&one, &two] {
        wait::until_async("the change arrives", ms(2_000), async || {
            cached(supervisor, "r").await.storage != storage(other)
        })
        .await;
    }
    // Assign another node.
    let now = warm(&one, "r").await;
    warm(&two, "r").await;
    let third = ["g1", "g2", "g3"].into_iter().find(|name| ![now.storage.as_str(), other].contains(name)).unwrap();
    let version = one.repository(&path("r")).await.unwrap().facts.facts_version;
    one.assignments_replace(repository, version, &[storage(third)].into()).await.unwrap();
    for supervisor in [&one, &two] {
        wait::until_async("the change arrives", ms(2_000), async || {
            cached(supervisor, "r").await.storage == storage(third)
        })
        .await;
    }
}

#[actix::test]
async fn d16_no_primary_is_served_while_the_listener_gets_no_answer() {
    let (world, one, known) = scene().await;
    world.store.hold(StoreOp::ChangesListen);
    world.store.hold(StoreOp::ChangesSince);
    world.store.silence_listeners(true);
    let other = ["g1", "g2", "g3"].into_iter().find(|name| storage(name) != known.storage).unwrap();
    // Change it in the database, because the supervisor's own method would invalidate the entry.
    world.store.foreign_primary(known.repository.unwrap(), Some(storage(other)));
    tokio::time::sleep(ms(2_010)).await;
    assert_eq!(one.primary_now(&path("r")), None);
    let answer = cached(&one, "r").await;
    assert_eq!((answer.source, answer.storage.as_str()), (Source::Fresh, other));
}

/// An elector with a cache and a feed. The test sets the shared state.
struct Alone {
    shared: Arc<SharedState>,
    table: Arc<PrimaryCache>,
    elector: Addr<PerRepositoryElector>,
}

impl Alone {
    async fn new(world: &World, entries: usize) -> Alone {
        let settings = Settings::of(Profile::Default);
        let shared = SharedState::new(SettingsInForce { revision: Revision(1), settings });
        shared.voter.send_replace(Some(Voter { name: name("alone"), incarnation: Incarnation(1) }));
        let conditions = CacheConditions::of(&shared);
        let trust = CacheTtls { ttl: ms(2_000), failsafe_ttl: ms(60_000) };
        let table = PrimaryCache::new(entries, trust, conditions);
        let synced = ReplicaCache::new(2, ms(2_000), Meter::default());
        let listener = ChangeFeedListenerConfig {
            primaries: Some(Arc::clone(&table)),
            ..ChangeFeedListenerConfig::new(world.store.clone(), Arc::clone(&synced))
        };
        ChangeFeedListener::new(listener).start();
        let config = ElectorConfig {
            store: world.store.clone(),
            name: name("alone"),
            voter: shared.voter.subscribe(),
            behind: shared.behind.subscribe(),
            virtual_storages: None,
            memory: Some(Arc::clone(&table)),
            timeout: ms(5_000),
            lot: ElectorConfig::random_number,
        };
        wait::until("the feed listens", LIMIT, || synced.status() == FeedStatus::Listening && synced.is_live()).await;
        Alone { shared, table, elector: PerRepositoryElector::new(config).start() }
    }
    async fn ask(&self, target: Target) -> Result<PrimaryAnswer, Error> {
        self.elector.send(GetPrimary::of(target)).await.unwrap()
    }
    /// Creates a repository with this primary and caches it.
    async fn knows(&self, world: &World, at: &str, primary: &str) -> PrimaryAnswer {
        let id = world.repository(at, &["g1", "g2"]).await;
        world.store.foreign_primary(id, Some(storage(primary)));
        tokio::time::sleep(ms(1)).await;
        self.ask(path(at)).await.unwrap();
        let known = self.table.now(&path(at)).unwrap();
        assert_eq!(known.storage.as_str(), primary);
        known
    }
}

#[actix::test]
async fn d17_a_lookup_delayed_by_a_freeze_is_not_answered_from_the_cache() {
    let world = World::new(Profile::Default);
    let alone = Alone::new(&world, 100).await;
    alone.knows(&world, "r", "g1").await;
    let awake = alone.ask(path("r")).await.unwrap();
    assert_eq!(awake.source, Source::Memory, "contrast: without the pause");
    let before = reads(&world);
    let queued = alone.elector.send(GetPrimary::of(path("r")));
    // No task runs before the clock has moved by 20 s. Then the lookup runs before the timers of the feed.
    tokio::time::advance(ms(20_000)).await;
    let answer = queued.await.unwrap().unwrap();
    assert_eq!((answer.source, reads(&world)), (Source::Fresh, before + 1));
}

#[actix::test]
async fn d18_waiting_lookups_use_the_latest_consensus() {
    let (world, one, known) = scene().await;
    let down = known.storage.as_str().to_owned();
    let alone = Alone::new(&world, 100).await;
    alone.ask(path("r")).await.unwrap();
    assert_eq!(alone.ask(path("r")).await.unwrap().source, Source::Memory);
    world.node(&down).answers(DEAD);
    verdict(&one, &down, Verdict::Unhealthy).await;
    assert_eq!(alone.ask(path("r")).await.unwrap().storage.as_str(), down, "this entry is not affected yet");
    let asking: Vec<_> = (0..500).map(|_| alone.elector.send(GetPrimary::of(path("r")))).collect();
    alone.shared.consensus.send_replace(one.health_consensus());
    for asked in asking {
        let answer = asked.await.unwrap();
        assert!(answer.as_ref().is_ok_and(|answer| answer.storage.as_str() != down) || answer.is_err(), "{answer:?}");
    }
}

#[actix::test]
async fn d19_a_primary_that_changed_during_the_read_is_not_cached() {
    let world = World::new(Profile::Default);
    let alone = Alone::new(&world, 100).await;
    for (at, by_number) in [("r", false), ("s", true)] {
        let id = world.repository(at, &["g1", "g2"]).await;
        world.store.foreign_primary(id, Some(storage("g1")));
        tokio::time::sleep(ms(1)).await;
        let target = if by_number { Target::Id(id) } else { path(at) };
        world.store.hold_answer(StoreOp::ElectionFacts);
        let reading = actix::spawn(alone.elector.send(GetPrimary::of(target.clone())));
        wait::until("the read has its answer", LIMIT, || world.store.held(StoreOp::ElectionFacts) == 1).await;
        world.store.foreign_primary(id, Some(storage("g2")));
        tokio::time::sleep(ms(10)).await;
        world.store.release(StoreOp::ElectionFacts);
        let answer = reading.await.unwrap().unwrap().unwrap();
        assert_eq!(answer.storage.as_str(), "g1", "it read the old state");
        assert_eq!(alone.table.now(&target), None, "but the answer is not cached");
        assert_eq!(alone.ask(target).await.unwrap().storage.as_str(), "g2");
    }
}

/// Repositories `r` and `s`, on two nodes each. The first is the recorded primary.
async fn two_led_by_g1(world: &World) {
    for at in ["r", "s"] {
        let id = world.repository(at, &["g1", "g2"]).await;
        world.store.foreign_primary(id, Some(storage("g1")));
    }
    tokio::time::sleep(ms(1)).await;
}

#[actix::test]
async fn an_eligible_primary_needs_one_small_read_and_others_need_all_facts() {
    let world = World::new(Profile::Default);
    let alone = Alone::new(&world, 100).await;
    two_led_by_g1(&world).await;
    let before = reads(&world);
    let answer = alone.ask(path("r")).await.unwrap();
    assert_eq!((answer.storage.as_str(), answer.source), ("g1", Source::Fresh));
    assert_eq!(reads(&world), before + 1, "only the primary was read");
    assert_eq!(alone.ask(path("r")).await.unwrap().source, Source::Memory, "and cached");
    // It is draining, so whether it stays depends on the other nodes, none of which is known to be healthy here.
    drain(&world, "g1", true).await;
    assert_eq!(alone.ask(path("s")).await.unwrap().storage.as_str(), "g1");
    assert_eq!(reads(&world), before + 3, "the primary alone was not enough");
}

#[actix::test]
async fn a_recorded_primary_that_is_unhealthy_is_not_served() {
    let (world, one, known) = scene().await;
    let alone = Alone::new(&world, 100).await;
    let down = known.storage.as_str().to_owned();
    // This elector is not registered, so it cannot elect.
    world.node(&down).answers(DEAD);
    verdict(&one, &down, Verdict::Unhealthy).await;
    alone.shared.consensus.send_replace(one.health_consensus());
    let answer = alone.ask(path("r")).await;
    assert!(
        matches!(answer, Err(Error::ElectionPending(_))),
        "a successor is due, but this elector cannot elect: {answer:?}"
    );
}

#[actix::test]
async fn a_lookup_that_loses_its_connection_retries_for_a_limited_time() {
    let world = World::new(Profile::Default);
    let alone = Alone::new(&world, 100).await;
    two_led_by_g1(&world).await;
    // As after a restart of the server: it is down for a moment, and not known to be.
    world.store.fail_next(Some(StoreOp::ElectionFacts), StoreErrorKind::ConnectionLost, 3);
    assert_eq!(alone.ask(path("r")).await.unwrap().storage.as_str(), "g1");
    world.store.fail_next(Some(StoreOp::ElectionFacts), StoreErrorKind::ConnectionLost, 1);
    let latest = GetPrimary { target: path("s"), freshness: Freshness::Latest };
    let hurried = alone.elector.send(latest).await.unwrap();
    assert!(matches!(hurried, Err(Error::StoreUnavailable(_))), "without the cache there is no retry: {hurried:?}");
    world.store.fail(Some(StoreOp::ElectionFacts), StoreErrorKind::Unreachable);
    let began = tokio::time::Instant::now();
    let failed = alone.ask(path("s")).await;
    assert!(matches!(failed, Err(Error::StoreUnavailable(_))), "{failed:?}");
    let took = began.elapsed();
    assert!((ms(310)..ms(400)).contains(&took), "{took:?}");
}

#[actix::test]
async fn concurrent_lookups_of_one_repository_share_a_read() {
    let world = World::new(Profile::Default);
    let alone = Alone::new(&world, 100).await;
    let id = world.repository("r", &["g1"]).await;
    world.store.foreign_primary(id, Some(storage("g1")));
    tokio::time::sleep(ms(1)).await;
    let before = reads(&world);
    world.store.hold(StoreOp::ElectionFacts);
    let asking: Vec<_> = (0..20).map(|_| actix::spawn(alone.elector.send(GetPrimary::of(path("r"))))).collect();
    wait::until("one of them reads", LIMIT, || world.store.held(StoreOp::ElectionFacts) == 1).await;
    tokio::time::sleep(ms(10)).await;
    assert_eq!(world.store.held(StoreOp::ElectionFacts), 1, "the others wait for it");
    world.store.release(StoreOp::ElectionFacts);
    for asked in asking {
        assert_eq!(asked.await.unwrap().unwrap().unwrap().source, Source::Fresh);
    }
    assert_eq!(reads(&world), before + 1);
}

#[actix::test]
async fn the_cache_is_limited_to_its_capacity() {
    let world = World::new(Profile::Default);
    let alone = Alone::new(&world, 20).await;
    for number in 0..100 {
        alone.knows(&world, &format!("r{number}"), "g1").await;
        assert!(alone.table.len() <= 20, "{}", alone.table.len());
    }
    let kept: Vec<_> = (0..100).filter(|number| alone.table.now(&path(&format!("r{number}"))).is_some()).collect();
    assert_eq!((kept.len(), alone.table.len()), (20, 20), "the whole capacity is used");
}

#[actix::test]
async fn a_renamed_repository_is_found_by_its_new_path_only() {
    let (_world, one, known) = scene().await;
    let repository = known.repository.unwrap();
    one.repository_rename(repository, known.fence().as_ref(), &"s".parse().unwrap()).await.unwrap();
    wait::until("the change arrives", LIMIT, || one.primary_now(&path("r")).is_none()).await;
    assert_eq!(one.primary_now(&Target::Id(repository)), None);
    assert_eq!(warm(&one, "s").await.repository, Some(repository));
    assert!(matches!(one.lookup(&path("r"), Freshness::Cached).await, Err(Error::RepositoryNotFound)));
}

#[actix::test]
async fn a_primary_that_a_recovering_node_could_replace_is_not_cached() {
    let (world, one, known) = scene().await;
    let others: Vec<&str> = ["g1", "g2", "g3"].into_iter().filter(|name| storage(name) != known.storage).collect();
    for other in &others {
        world.node(other).answers(DEAD);
        verdict(&one, other, Verdict::Unhealthy).await;
    }
    drain(&world, known.storage.as_str(), true).await;
    tokio::time::sleep(ms(100)).await;
    for _ in 0..10 {
        let answer = cached(&one, "r").await;
        assert_eq!((answer.source, &answer.storage), (Source::Fresh, &known.storage), "there is no better candidate");
    }
    world.node(others[0]).answers(Evidence::Serving);
    verdict(&one, others[0], Verdict::Healthy).await;
    assert_eq!(cached(&one, "r").await.storage.as_str(), others[0], "the feed does not report a recovery");
}

#[actix::test]
async fn another_registration_clears_the_cache() {
    let world = World::new(Profile::Default);
    let alone = Alone::new(&world, 100).await;
    alone.knows(&world, "r", "g1").await;
    alone.shared.voter.send_replace(None);
    assert_eq!(alone.table.now(&path("r")), None, "without a registration the cache is not used");
    alone.shared.voter.send_replace(Some(Voter { name: name("alone"), incarnation: Incarnation(2) }));
    assert_eq!(alone.table.now(&path("r")), None);
    assert!(alone.table.is_empty());
    alone.ask(path("r")).await.unwrap();
    assert_eq!(alone.ask(path("r")).await.unwrap().source, Source::Memory, "it is filled again");
}

#[actix::test]
async fn a_lapsed_registration_clears_the_cache() {
    let (world, one, _) = scene().await;
    let before = one.voter().unwrap();
    assert!(world.store.supervisor_remove(&before).await.unwrap());
    wait::until("registered again", LIMIT, || one.voter().is_some_and(|now| now.incarnation > before.incarnation))
        .await;
    assert_eq!(one.primary_now(&path("r")), None);
    warm(&one, "r").await;
}

#[actix::test]
async fn electors_of_whole_virtual_storages_do_not_cache() {
    let world = World::new(Profile::Default);
    let mut config = world.config("s1");
    config.failover.election_strategy = quorate::config::ElectionStrategy::Sql;
    let one = world.assemble(config).await.unwrap();
    world.repository("r", &["g1", "g2", "g3"]).await;
    for _ in 0..3 {
        assert_eq!(cached(&one, "r").await.source, Source::Fresh);
    }
    assert_eq!(one.primary_now(&path("r")), None);
}

#[actix::test]
async fn while_the_database_is_down_cached_primaries_are_marked_failsafe() {
    let (world, one, known) = scene().await;
    world.repository("other", &["g1"]).await;
    world.store.fail(None, StoreErrorKind::Unreachable);
    world.store.cut_listeners();
    let began = tokio::time::Instant::now();
    wait::until_async("it is known to be down", ms(2_000), async || {
        one.lookup(&path("r"), Freshness::Cached).await.is_ok_and(|answer| answer.source == Source::Failsafe)
    })
    .await;
    let (asked, reads_before) = (tokio::time::Instant::now(), reads(&world));
    for _ in 0..50 {
        let answer = cached(&one, "r").await;
        assert_eq!((answer.source, &answer.primary), (Source::Failsafe, &known.primary));
    }
    let unknown = one.lookup(&path("other"), Freshness::Cached).await;
    assert!(matches!(unknown, Err(Error::StoreUnavailable(_))), "{unknown:?}");
    assert_eq!((asked.elapsed(), reads(&world)), (Duration::ZERO, reads_before), "without delay or read");
    // A primary that this supervisor cannot reach is not served, and no other is elected.
    world.node(known.storage.as_str()).answers(DEAD);
    wait::until("it is unhealthy", LIMIT, || !one.node(&node(known.storage.as_str())).unwrap().is_healthy()).await;
    assert!(matches!(one.lookup(&path("r"), Freshness::Cached).await, Err(Error::StoreUnavailable(_))));
    world.node(known.storage.as_str()).answers(Evidence::Serving);
    wait::until_async("it is up again", LIMIT, async || one.lookup(&path("r"), Freshness::Cached).await.is_ok()).await;
    assert!(cached(&one, "r").await.age >= ms(500));
    tokio::time::sleep(ms(60_000).saturating_sub(began.elapsed())).await;
    let late = one.lookup(&path("r"), Freshness::Cached).await;
    assert!(matches!(late, Err(Error::StoreUnavailable(_))), "after failsafe_ttl: {late:?}");
}

/// A server that shuts down ends its sessions one by one: the listener may lose its connection while a poll still
/// succeeds.
#[actix::test]
async fn the_last_answer_of_a_database_that_shuts_down_does_not_clear_the_cache() {
    let (world, one, known) = scene().await;
    wait::until_async("reads are cached", LIMIT, async || {
        one.synced_node(&path("r")).await.unwrap();
        one.synced_counts().values().any(|counts| counts.hit > 0)
    })
    .await;
    world.store.fail(Some(StoreOp::ChangesListen), StoreErrorKind::Unreachable);
    world.store.cut_listeners();
    wait::until("a poll was answered", LIMIT, || matches!(one.feed_status(), FeedStatus::Polling { .. })).await;
    world.store.fail(None, StoreErrorKind::Unreachable);
    let began = tokio::time::Instant::now();
    while began.elapsed() < ms(10_000) {
        assert_eq!(cached(&one, "r").await.primary, known.primary);
        one.synced_node(&path("r")).await.unwrap();
        tokio::time::sleep(ms(20)).await;
    }
    // Changes from that time are applied nevertheless.
    let other = ["g1", "g2", "g3"].into_iter().find(|name| storage(name) != known.storage).unwrap();
    world.store.foreign_primary(known.repository.unwrap(), Some(storage(other)));
    world.store.heal();
    wait::until_async("it answers again", LIMIT, async || cached(&one, "r").await.source != Source::Failsafe).await;
    assert_eq!(cached(&one, "r").await.storage.as_str(), other);
}

/// The new connection of the listener may be the last one that the stopping server answers.
#[actix::test]
async fn a_listener_that_outlives_all_other_sessions_does_not_clear_the_cache() {
    let (world, one, known) = scene().await;
    for refused in [StoreOp::ChangesSince, StoreOp::ElectionFacts] {
        world.store.fail(Some(refused), StoreErrorKind::Unreachable);
    }
    world.store.cut_listeners();
    let began = tokio::time::Instant::now();
    while began.elapsed() < ms(3_000) {
        assert_eq!(cached(&one, "r").await.primary, known.primary);
        tokio::time::sleep(ms(20)).await;
    }
}

#[actix::test]
async fn when_the_database_is_back_old_entries_are_not_served() {
    let (world, one, known) = scene().await;
    world.store.fail(None, StoreErrorKind::Unreachable);
    world.store.cut_listeners();
    wait::until_async("it is known to be down", ms(2_000), async || {
        one.lookup(&path("r"), Freshness::Cached).await.is_ok_and(|answer| answer.source == Source::Failsafe)
    })
    .await;
    // Another supervisor, which reaches the database, moves the primary.
    let other = ["g1", "g2", "g3"].into_iter().find(|name| storage(name) != known.storage).unwrap();
    world.store.foreign_primary(known.repository.unwrap(), Some(storage(other)));
    world.store.heal();
    wait::until_async("it answers again", ms(2_000), async || {
        one.lookup(&path("r"), Freshness::Cached).await.is_ok_and(|answer| answer.source != Source::Failsafe)
    })
    .await;
    assert_eq!(cached(&one, "r").await.storage.as_str(), other, "the old primary is not served");
}

#[actix::test]
async fn a_caller_waits_while_an_election_is_due_and_is_woken_by_it() {
    let (world, one, known) = scene().await;
    let two = world.supervisor("s2").await;
    let waiting = actix::spawn({
        let two = two.clone();
        let least = known.epoch.map(|epoch| epoch.to_i64() + 1);
        async move {
            let least = quorate::rules::epoch::Epoch::from_i64(least.unwrap()).unwrap();
            two.await_primary(&path("r"), Some(least), ms(60_000)).await
        }
    });
    tokio::time::sleep(ms(3_000)).await;
    let before = reads(&world);
    tokio::time::sleep(ms(10_000)).await;
    assert!(reads(&world) - before <= 11, "no busy loop: {}", reads(&world) - before);
    world.node(known.storage.as_str()).answers(DEAD);
    let began = tokio::time::Instant::now();
    let next = waiting.await.unwrap().unwrap();
    assert!(next.epoch > known.epoch && next.storage != known.storage);
    verdict(&one, known.storage.as_str(), Verdict::Unhealthy).await;
    assert!(began.elapsed() <= ms(5_000), "{:?}", began.elapsed());
}

#[actix::test]
async fn only_votes_and_one_read_come_between_a_failure_and_its_election() {
    let (world, one, known) = scene().await;
    let failed = one.node(&node(known.storage.as_str())).unwrap();
    world.store.hold(StoreOp::VotesWrite);
    world.node(known.storage.as_str()).answers(DEAD);
    wait::until("the vote is sent", LIMIT, || !failed.is_healthy() && world.store.held(StoreOp::VotesWrite) > 0).await;
    let before = reads(&world);
    let target = path("r");
    let later = known.epoch.unwrap().next();

    assert!(one.await_primary(&target, later, ms(20)).await.is_err());
    assert_eq!(reads(&world), before);

    world.store.release(StoreOp::VotesWrite);
    one.await_primary(&target, later, LIMIT).await.unwrap();
    assert_eq!(reads(&world), before + 1);
    let is_penalised = || world.store.activity().contains_key(&StoreOp::PenaltyRaise);
    assert!(!is_penalised());
    wait::until("the penalty follows", LIMIT, is_penalised).await;
}

#[actix::test]
async fn a_caller_waits_no_longer_than_its_timeout() {
    let (_world, one, known) = scene().await;
    let next = quorate::rules::epoch::Epoch::from_i64(known.epoch.unwrap().to_i64() + 1).unwrap();
    let began = tokio::time::Instant::now();
    let late = one.await_primary(&path("r"), Some(next), ms(1_500)).await;
    assert!(matches!(late, Err(Error::Timeout(limit)) if limit == ms(1_500)), "{late:?}");
    assert_eq!(began.elapsed().as_millis() / 100, 15);
    let absent = one.await_primary(&Target::Path(vs(), "none".parse().unwrap()), None, ms(60_000)).await;
    assert!(matches!(absent, Err(Error::RepositoryNotFound)), "waiting cannot help");
    assert_eq!(
        one.await_primary(&path("r"), known.epoch, ms(1)).await.unwrap().primary,
        known.primary,
        "already available"
    );
}

/// A supervisor was restarted without one of its virtual storages. Its repositories are still in the database.
#[actix::test]
async fn a_virtual_storage_that_is_not_configured_has_no_primaries() {
    let (world, one, _) = scene().await;
    let (elsewhere, at) = ("w".parse().unwrap(), "r".parse().unwrap());
    let new = NewRepository::new(elsewhere, at, [storage("g1")].into());
    let Outcome::Done(created) = world.store.repository_create(&new).await.unwrap() else { panic!("it is new") };
    world.store.foreign_primary(created.repository, Some(storage("g1")));
    let target = Target::Path("w".parse().unwrap(), "r".parse().unwrap());
    for freshness in [Freshness::Cached, Freshness::Latest] {
        let answer = one.lookup(&target, freshness).await;
        assert!(matches!(answer, Err(Error::VirtualStorageNotFound(_))), "{freshness:?}: {answer:?}");
    }
}

/// On a busy machine the change feed may need seconds to notice an outage.
#[actix::test]
async fn lookups_whose_reads_fail_use_the_cache_before_the_feed_notices_the_outage() {
    let (world, one, known) = scene().await;
    wait::until_async("replicas are cached", LIMIT, async || {
        one.synced_node(&path("r")).await.unwrap();
        one.synced_counts().values().any(|counts| counts.hit > 0)
    })
    .await;
    world.store.hold(StoreOp::ChangesListen);
    world.store.hold(StoreOp::ChangesSince);
    for op in [StoreOp::ElectionFacts, StoreOp::UpToDate] {
        world.store.fail(Some(op), StoreErrorKind::Unreachable);
    }
    world.store.cut_listeners();
    wait::until("the feed is not connected", LIMIT, || one.primary_now(&path("r")).is_none()).await;
    let answer = cached(&one, "r").await;
    assert_eq!((answer.source, &answer.primary), (Source::Failsafe, &known.primary));
    one.synced_node(&path("r")).await.unwrap();
}
