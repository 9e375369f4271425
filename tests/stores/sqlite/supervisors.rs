//! Failure drills with several supervisors on one file.

use super::{
    processes::Helper,
    support::{Database, create, node, path, repository, v},
};
use quorate::{
    Config, Error, Ports, Supervisor,
    rules::{
        cache::lookup::Freshness,
        health::{
            Verdict,
            evidence::{Evidence, Hard},
        },
        ids::Incarnation,
        settings::Profile,
        time::Age,
    },
    store::{
        HealthStore, StoreErrorKind, Target,
        sqlite::{SqliteOptions, SqliteStore},
    },
    testing::{cluster, probe::ScriptedTransport, wait},
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

const LIMIT: Duration = Duration::from_secs(60);
const DEAD: Evidence = Evidence::Hard(Hard::Refused);

/// Starts a supervisor with default times, on a store opened as from its configuration.
pub(crate) async fn supervisor(url: &str, name: &str, transport: &ScriptedTransport) -> Supervisor<u64> {
    let mut config = Config::new(Profile::Default, url);
    config.name = Some(name.parse().unwrap());
    config.failover.settle_batch = 0;
    config.virtual_storages = cluster::scripted(["g1", "g2", "g3"]);
    let store = SqliteStore::open(url, SqliteOptions::default()).await.unwrap();
    let supervisor = Supervisor::assemble(config, Ports::new(Arc::new(store), transport.clone())).await.unwrap();
    verdict(&supervisor, "g1", Verdict::Healthy).await;
    supervisor
}

async fn verdict(of: &Supervisor<u64>, about: &str, verdict: Verdict) {
    let what = format!("{about} {verdict:?}; known is {:?}", of.health_consensus());
    wait::until(&what, LIMIT, || of.health_consensus().is_some_and(|known| known.verdict(&node(about)) == verdict))
        .await;
}

fn target() -> Target {
    Target::Path(v(), path("r"))
}

/// The recorded primary; `None` while an election waits for a deadline or for votes.
async fn leads(on: &Supervisor<u64>) -> Option<String> {
    match on.lookup(&target(), Freshness::Latest).await {
        Ok(answer) => Some(answer.primary.storage.to_string()),
        Err(Error::ElectionPending(_) | Error::PrimaryNotHealthy { .. }) => None,
        Err(error) => panic!("{error}"),
    }
}

/// How long the database has been locked according to a supervisor, in seconds.
async fn locked_since(of: &Supervisor<u64>) -> f64 {
    let error = of.drain(&node("g3")).await.unwrap_err();
    assert_eq!(error.store_kind(), Some(&StoreErrorKind::Locked), "{error:?}");
    let Error::StoreUnavailable(error) = error else { panic!("{error:?}") };
    let cause = error.cause().unwrap().to_string();
    let seconds = cause.strip_prefix("locked since ").and_then(|rest| rest.split(' ').next());
    seconds.and_then(|seconds| seconds.parse().ok()).unwrap_or_else(|| panic!("{cause}"))
}

#[actix::test]
async fn d22_supervisors_report_since_when_the_file_is_locked_and_recover() {
    let (database, transport) = (Database::new(), ScriptedTransport::default());
    let one = supervisor(&database.url(), "s1", &transport).await;
    let two = supervisor(&database.url(), "s2", &transport).await;
    let mut third = Helper::start("supervise", &database, None);
    assert_eq!(third.says().await, "votes");
    let store = database.open().await;
    create(&store, &repository("r")).await;
    let before = leads(&one).await.unwrap();
    for supervisor in [&one, &two] {
        verdict(supervisor, &before, Verdict::Healthy).await;
    }
    let mut hand = database.hand();
    let changes = hand.ask("SELECT COUNT(*) FROM primary_changes");

    third.tell("write").await;
    assert_eq!(third.says().await, "held");
    third.signal(rustix::process::Signal::STOP);
    let frozen = Instant::now();
    let first = [locked_since(&one).await, locked_since(&two).await];
    transport.node(&format!("tcp://{before}:1")).answers(DEAD);
    // Longer than `voter_ttl`, so none of the three counts as live.
    while frozen.elapsed() < Duration::from_secs(7) {
        for supervisor in [&one, &two] {
            let leader = leads(supervisor).await;
            assert!(leader.as_ref().is_none_or(|leader| *leader == before), "{leader:?} after {:?}", frozen.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for (supervisor, first) in [&one, &two].into_iter().zip(first) {
        let now = locked_since(supervisor).await;
        assert!(now > first + 4.0 && now <= frozen.elapsed().as_secs_f64() + 0.1, "{first} s, then {now} s");
    }
    assert_eq!(hand.ask("SELECT COUNT(*) FROM primary_changes"), changes, "no primary has changed");

    third.signal(rustix::process::Signal::KILL);
    third.child.wait().await.unwrap();
    for supervisor in [&one, &two] {
        verdict(supervisor, &before, Verdict::Unhealthy).await;
        supervisor.undrain(&node("g3")).await.unwrap();
    }
    wait::until_async("another one leads", LIMIT, async || leads(&two).await.is_some_and(|now| now != before)).await;
    assert_eq!(hand.ask("SELECT COUNT(*) FROM hello_world"), "0", "the third supervisor's write is gone");
}

fn incarnation(of: &Supervisor<u64>) -> Option<Incarnation> {
    of.voter().map(|voter| voter.incarnation)
}

/// Simulates a clock step by changing every timestamp. SQLite reads the machine's clock, which a test may not set, but
/// its statements only compare the time with timestamps.
fn step(database: &Database, millis: i64) {
    database.hand().run(&format!(
        "UPDATE supervisors SET heartbeat_at = heartbeat_at - {millis}, registered_at = registered_at - {millis}; \
         UPDATE node_status SET last_contact_attempt_at = last_contact_attempt_at - {millis}, \
         last_seen_active_at = last_seen_active_at - {millis}"
    ));
}

#[actix::test]
async fn d11_no_primary_changes_when_the_clock_steps() {
    let (database, transport) = (Database::new(), ScriptedTransport::default());
    let mut three = Vec::new();
    for name in ["s1", "s2", "s3"] {
        three.push(supervisor(&database.url(), name, &transport).await);
    }
    create(&database.open().await, &repository("r")).await;
    let before = leads(&three[0]).await.unwrap();
    let other = ["g1", "g2", "g3"].into_iter().find(|name| *name != before).unwrap();
    transport.node(&format!("tcp://{other}:1")).answers(DEAD);
    verdict(&three[1], other, Verdict::Unhealthy).await;
    for millis in [6_000, -3_600_000] {
        let registered: Vec<_> = three.iter().map(incarnation).collect();
        step(&database, millis);
        wait::until_async(&format!("all came back after {millis} ms"), LIMIT, async || {
            for supervisor in &three {
                let leader = leads(supervisor).await;
                assert!(leader.as_ref().is_none_or(|leader| *leader == before), "{millis}: {leader:?}");
            }
            three.iter().zip(&registered).all(|(supervisor, before)| incarnation(supervisor) > *before)
        })
        .await;
        for supervisor in &three {
            verdict(supervisor, &before, Verdict::Healthy).await;
            verdict(supervisor, other, Verdict::Unhealthy).await;
        }
    }
    assert_eq!(database.hand().ask("SELECT COUNT(*) FROM primary_changes"), "1", "since it was first elected");
}

#[actix::test]
async fn d11_dead_voters_expire_after_the_clock_stepped_back() {
    let (database, transport) = (Database::new(), ScriptedTransport::default());
    let one = supervisor(&database.url(), "s1", &transport).await;
    let store = database.open().await;
    create(&store, &repository("r")).await;
    let before = leads(&one).await.unwrap();
    {
        let _two = supervisor(&database.url(), "s2", &transport).await;
        let _three = supervisor(&database.url(), "s3", &transport).await;
        let holds_it_up = format!("SELECT COUNT(*) FROM node_status WHERE node_name = '{before}' AND verdict = 'up'");
        wait::until("all vote", LIMIT, || database.hand().ask(&holds_it_up) == "3").await;
    }
    step(&database, -3_600_000);
    transport.node(&format!("tcp://{before}:1")).answers(DEAD);
    verdict(&one, &before, Verdict::Unhealthy).await;
    let facts = store.health_facts().await.unwrap().facts;
    let ahead = facts.supervisors.iter().filter(|row| row.heartbeat_age < Age(-1_000_000)).count();
    assert_eq!(ahead, 2, "contrast: these heartbeats are younger than voter_ttl");
    wait::until_async("another one leads", LIMIT, async || leads(&one).await.is_some_and(|now| now != before)).await;
}

#[test]
fn a_start_outside_of_an_actix_system_names_the_remedy() {
    let database = Database::new();
    let mut config = Config::new(Profile::Default, database.url());
    config.name = Some("s1".parse().unwrap());
    config.virtual_storages = cluster::scripted(["g1"]);
    let tokio_main = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let error = tokio_main.block_on(Supervisor::start(config)).unwrap_err();
    assert!(error.to_string().contains("#[actix::main]"), "{error}");
    assert!(!database.path().exists(), "the database file was not created");
}

#[actix::test]
async fn a_start_waits_for_a_locked_file_and_names_it_on_timeout() {
    let (database, node) = (Database::new(), quorate::testing::storage_node::StorageNode::start());
    let start = |limit| {
        let mut config = Config::new(Profile::Default, database.url());
        (config.name, config.start_timeout) = (Some("s1".parse().unwrap()), limit);
        config.virtual_storages = cluster::at([("g1", node.address())]);
        Supervisor::start(config)
    };
    let mut hand = database.hand();
    hand.run("BEGIN EXCLUSIVE");
    let (started, ()) = tokio::join!(start(LIMIT), async {
        let error = start(Duration::from_secs(3)).await.unwrap_err();
        assert_eq!(error.store_kind(), Some(&StoreErrorKind::Locked), "{error}");
        assert!(error.to_string().contains(&database.path().display().to_string()), "{error}");
        hand.run("ROLLBACK");
    });
    started.unwrap().stop().await;
}
