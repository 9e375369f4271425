//! Steps of a real server's clock.
//!
//! Tests may not set the machine's clock. Instead, the database's search path starts with a schema that has functions
//! with the names of the server's time functions; they return the server's time plus an offset. This affects all of our
//! SQL, including functions, triggers and views of the migrations.

use super::*;
use quorate::{
    Config, Error, Ports, Supervisor,
    rules::{
        cache::lookup::Freshness,
        health::{Verdict, evidence},
        time::Age,
    },
    testing::{
        cluster,
        probe::{ScriptedNode, ScriptedTransport},
        wait,
    },
};
use std::sync::Arc;

const LIMIT: Duration = Duration::from_secs(60);
const DEAD: evidence::Evidence = evidence::Evidence::Hard(evidence::Hard::Refused);
const CLOCK: &str = "\
CREATE SCHEMA skewed;
CREATE TABLE skewed.step (by interval NOT NULL);
INSERT INTO skewed.step VALUES ('0');
CREATE FUNCTION skewed.clock_timestamp() RETURNS timestamptz LANGUAGE sql VOLATILE
    AS 'SELECT pg_catalog.clock_timestamp() + by FROM skewed.step';
CREATE FUNCTION skewed.statement_timestamp() RETURNS timestamptz LANGUAGE sql STABLE
    AS 'SELECT pg_catalog.statement_timestamp() + by FROM skewed.step';
CREATE FUNCTION skewed.now() RETURNS timestamptz LANGUAGE sql STABLE
    AS 'SELECT pg_catalog.now() + by FROM skewed.step'";

/// A cluster on a database whose clock can be set.
struct Story {
    hand: tokio_postgres::Client,
    url: String,
    transport: ScriptedTransport,
}

impl Story {
    async fn new() -> Story {
        let url = cluster().database(false).await;
        let hand = raw(&url).await;
        hand.batch_execute(CLOCK).await.unwrap();
        let name: String = hand.query_one("SELECT current_database()::text", &[]).await.unwrap().get(0);
        let path = format!("ALTER DATABASE {name} SET search_path = skewed, public, pg_catalog");
        hand.batch_execute(&path).await.unwrap();
        Story { hand: raw(&url).await, url, transport: ScriptedTransport::default() }
    }
    async fn steps(&self, by: &str) {
        self.hand.batch_execute(&format!("UPDATE skewed.step SET by = '{by}'")).await.unwrap();
    }
    fn node(&self, name: &str) -> ScriptedNode {
        self.transport.node(&format!("tcp://{name}:1"))
    }
    async fn supervisor(&self, name: &str) -> Supervisor<u64> {
        let mut config = Config::new(Profile::Default, "sqlite:unused");
        config.name = Some(name.parse().unwrap());
        config.failover.settle_batch = 0;
        config.virtual_storages = cluster::scripted(["g1", "g2", "g3"]);
        let store = Arc::new(connect(&self.url).await);
        Supervisor::assemble(config, Ports::new(store, self.transport.clone())).await.unwrap()
    }
    async fn changes(&self) -> i64 {
        self.hand.query_one("SELECT count(*) FROM primary_changes", &[]).await.unwrap().get(0)
    }
}

fn target() -> Target {
    Target::Path("v".parse().unwrap(), "r".parse().unwrap())
}

async fn verdict(of: &Supervisor<u64>, about: &str, verdict: Verdict) {
    let what = format!("{about} {verdict:?}; known is {:?}", of.health_consensus());
    wait::until(&what, LIMIT, || of.health_consensus().is_some_and(|known| known.verdict(&node(about)) == verdict))
        .await;
}

fn incarnation(of: &Supervisor<u64>) -> Option<Incarnation> {
    of.voter().map(|voter| voter.incarnation)
}

#[actix::test]
async fn d11_no_primary_changes_when_the_servers_clock_steps() {
    let story = Story::new().await;
    let three = [story.supervisor("s1").await, story.supervisor("s2").await, story.supervisor("s3").await];
    let store = connect(&story.url).await;
    store.repository_create(&new_repository("r", Some("g1"))).await.unwrap();
    for supervisor in &three {
        verdict(supervisor, "g1", Verdict::Healthy).await;
    }
    story.node("g2").answers(DEAD);
    verdict(&three[1], "g2", Verdict::Unhealthy).await;
    let before = story.changes().await;
    for step in ["6 seconds", "-1 hour"] {
        let registered: Vec<_> = three.iter().map(incarnation).collect();
        story.steps(step).await;
        // Each supervisor registers again, probes and votes; lookups run all the time.
        wait::until_async(&format!("all came back after {step}"), LIMIT, async || {
            for supervisor in &three {
                match supervisor.lookup(&target(), Freshness::Latest).await {
                    Ok(answer) => assert_eq!(answer.primary.storage, storage("g1"), "{step}"),
                    Err(Error::ElectionPending(_)) => {}
                    Err(error) => panic!("{step}: {error}"),
                }
            }
            three.iter().zip(&registered).all(|(supervisor, before)| incarnation(supervisor) > *before)
        })
        .await;
        for supervisor in &three {
            verdict(supervisor, "g1", Verdict::Healthy).await;
            verdict(supervisor, "g2", Verdict::Unhealthy).await;
        }
        assert_eq!(story.changes().await, before, "{step}");
    }
}

#[actix::test]
async fn d11_dead_voters_expire_after_the_servers_clock_stepped_back() {
    let story = Story::new().await;
    let one = story.supervisor("s1").await;
    {
        let others = [story.supervisor("s2").await, story.supervisor("s3").await];
        for supervisor in others.iter().chain([&one]) {
            verdict(supervisor, "g1", Verdict::Healthy).await;
        }
        until(&story.hand, "SELECT count(*) FROM node_status WHERE node_name = 'g1' AND verdict = 'up'", 3).await;
    }
    let store = connect(&story.url).await;
    store.repository_create(&new_repository("r", Some("g1"))).await.unwrap();
    story.steps("-1 hour").await;
    story.node("g1").answers(DEAD);
    verdict(&one, "g1", Verdict::Unhealthy).await;
    let facts = store.health_facts().await.unwrap().facts;
    let ahead = facts.supervisors.iter().filter(|row| row.heartbeat_age < Age(-1_000_000)).count();
    let up = facts.votes.iter().filter(|vote| vote.node == node("g1") && vote.opinion == Some(Opinion::Up)).count();
    assert_eq!((ahead, up), (2, 2), "contrast: two heartbeats younger than voter_ttl, and their votes");
    wait::until_async("another one leads", LIMIT, async || {
        let answer = one.lookup(&target(), Freshness::Latest).await;
        answer.is_ok_and(|answer| answer.primary.storage != storage("g1"))
    })
    .await;
}

/// A backup is restored twice, two minutes apart, each time to a server with another timeline, and the original
/// database continues. All three elect primaries.
#[tokio::test]
async fn d12_two_restores_of_one_backup_issue_different_epochs() {
    let Fixture { url, store, .. } = Fixture::new().await;
    let Outcome::Done(created) = store.repository_create(&new_repository("r", Some("g1"))).await.unwrap() else {
        panic!("a new era has begun")
    };
    store.disconnect();
    let (admin, original) = (cluster().admin().await, url.rsplit('/').next().unwrap());
    let mut lives = vec![url.clone()];
    for life in 1..=2 {
        let name = format!("{original}_{life}");
        wait::until_async("the copy", LIMIT, async || {
            // Fails while a connection to the original is still closing.
            admin.batch_execute(&format!("CREATE DATABASE {name} TEMPLATE {original}")).await.is_ok()
        })
        .await;
        let hand = raw(&cluster().url(&name)).await;
        hand.batch_execute(CLOCK).await.unwrap();
        let restored = format!(
            "UPDATE eras SET timeline = '0000FFFF'; UPDATE skewed.step SET by = '{} minutes';
             ALTER DATABASE {name} SET search_path = skewed, public, pg_catalog",
            2 * life
        );
        hand.batch_execute(&restored).await.unwrap();
        lives.push(cluster().url(&name));
    }
    let mut given = BTreeSet::from([created.epoch.unwrap()]);
    for url in lives {
        let store = connect(&url).await;
        let registered = store.supervisor_register(&registration("s2")).await.unwrap();
        let Registered::Registered { incarnation, .. } = registered else { panic!("{registered:?}") };
        let voter = Voter { name: "s2".parse().unwrap(), incarnation };
        // The first call detects the other timeline and starts a new era.
        store.epochs_given().await.unwrap();
        let life = Fixture { url, store, voter };
        for (turn, to) in ["g2", "g3", "g1"].into_iter().enumerate() {
            let epoch = life.elect(created.repository, &format!("d{turn}"), to).await;
            assert!(given.insert(epoch), "{epoch} was issued twice: {given:?}");
        }
    }
}
