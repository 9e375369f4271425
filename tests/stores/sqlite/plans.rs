//! What frequent operations send to SQLite, as diesel's instrumentation reports it.

use super::support::{Database, options, register};
use diesel::{
    Connection, QueryableByName, RunQueryDsl, SqliteConnection,
    connection::{Instrumentation, InstrumentationEvent, set_default_instrumentation},
    sql_types::Text,
};
use quorate::{
    rules::{
        election::Fence,
        failover::FailoverChange,
        health::consensus::Opinion,
        ids::{NodeId, RepositoryId, Voter},
        settings::{Profile, Settings},
    },
    store::{sqlite::SqliteStore, *},
};
use std::{collections::BTreeSet, sync::Mutex, time::Duration};

/// Only connections to a file of this name are recorded: other tests run in the same process.
const FILE: &str = "recorded.db";
static SENT: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static CACHED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

fn recorder() -> Option<Box<dyn Instrumentation>> {
    let mut is_recorded = false;
    Some(Box::new(move |event: InstrumentationEvent<'_>| match event {
        InstrumentationEvent::StartEstablishConnection { url, .. } => is_recorded = url.contains(FILE),
        InstrumentationEvent::CacheQuery { sql, .. } if is_recorded => {
            CACHED.lock().unwrap().insert(sql.to_owned());
        }
        InstrumentationEvent::StartQuery { query, .. } if is_recorded => {
            SENT.lock().unwrap().extend(query.to_string().split_once(" -- binds").map(|(sql, _)| sql.to_owned()));
        }
        _ => {}
    }))
}

#[derive(QueryableByName)]
struct Step {
    #[diesel(sql_type = Text)]
    detail: String,
}

fn plan(conn: &mut SqliteConnection, sql: &str) -> Vec<String> {
    let explain = diesel::sql_query(format!("EXPLAIN QUERY PLAN {sql}")).into_boxed();
    let explain = sql.matches(['?', ':']).fold(explain, |explain, _| explain.bind::<Text, _>(""));
    explain.load::<Step>(conn).unwrap().into_iter().map(|step| step.detail).collect()
}

/// Lookups, a write, a repair, a bulk failover, and the polls of an idle cluster.
async fn exercise(store: &SqliteStore, voter: Voter) {
    let [g1, g2] = ["g1", "g2"].map(|name| NodeId::new("v".parse().unwrap(), name.parse().unwrap()));
    let (shard, nodes) = (&g1.virtual_storage, BTreeSet::from([g1.clone(), g2.clone()]));
    store.votes_write(&voter, &VoteBatch { number: 9, votes: vec![(g1.clone(), Opinion::Up)] }).await.unwrap();
    let mut new = NewRepository::new(shard.clone(), "r".parse().unwrap(), vec![g1.storage.clone(), g2.storage.clone()]);
    new.primary = Some(g1.storage.clone());
    let Outcome::Done(Created { repository, epoch }) = store.repository_create(&new).await.unwrap() else { panic!() };
    for target in [Target::Id(repository), Target::Path(shard.clone(), new.relative_path)] {
        store.incumbent(&target).await.unwrap().unwrap();
        store.election_facts(&target).await.unwrap().unwrap();
        store.up_to_date(&target).await.unwrap().unwrap();
    }
    let fence = Fence { epoch: epoch.unwrap(), primary: g1.storage.clone() };
    store.generation_increment(repository, Some(&fence), &[g1.storage.clone()].into()).await.unwrap();

    let configured = new.replicas.into_iter().collect();
    let scan =
        ReplicationScan { virtual_storage: shard.clone(), configured, only: None, after: RepositoryId(0), limit: 9 };
    store.replications_find(&scan).await.unwrap();
    let lease = Duration::from_secs(60);
    let claim = ReplicationClaim { voter: voter.clone(), nodes: nodes.clone(), limit: 1, per_node: 1, lease };
    let claimed = store.replications_claim(&claim).await.unwrap();
    assert!(store.replication_end(&voter, &claimed[0], &ReplicationResult::Copied).await.unwrap());

    let facts = store.settle_facts(&g1, RepositoryId(0), 9).await.unwrap().facts;
    let facts_version = facts.repositories[0].facts_version;
    let batch = FailoverBatch {
        decision: "d".parse().unwrap(),
        node: g1.clone(),
        era: facts.era,
        at: facts.at,
        proposer: voter,
        why: "unhealthy".to_owned(),
        evidence: "{}".to_owned(),
        repositories: vec![FailoverChange { repository, epoch, facts_version, to: Some(g2.storage) }],
    };
    assert!(matches!(store.settle_cas(&batch).await.unwrap(), FailoverOutcome::Done(won) if won.len() == 1));

    store.changes_since(None).await.unwrap();
    store.repositories_page(shard, None, 9).await.unwrap();
    store.replications_unfinished(9).await.unwrap();
    let placement = store.placement_store().unwrap();
    placement.moves_next(Some(&nodes), 9).await.unwrap();
    placement.deletions_take(&nodes, 9, lease).await.unwrap();
}

#[tokio::test]
async fn frequent_statements_are_cached_and_use_indexes() {
    set_default_instrumentation(recorder).unwrap();
    let database = Database::new();
    let path = database.path().with_file_name(FILE).display().to_string();
    let store = SqliteStore::open(&format!("sqlite:{path}"), options()).await.unwrap();
    let patient = Duration::from_secs(60);
    store
        .settings_seed(&Settings { voter_ttl: patient, decision_ttl: patient, ..Settings::of(Profile::Default) })
        .await
        .unwrap();
    let voter = register(&store, "s1").await;
    SENT.lock().unwrap().clear();
    exercise(&store, voter).await;

    // Tables, parameters and partial indexes that stay small, or of which only the first rows are read.
    let small = [
        "CONSTANT",
        "settings",
        "supervisors",
        "pauses",
        "VIRTUAL TABLE",
        "subquery",
        "moves_started",
        "moves_waiting",
        "replications_claimed",
    ];
    let sent = SENT.lock().unwrap().clone();
    let mut conn = SqliteConnection::establish(&path).unwrap();
    let (mut problems, mut steps) = (Vec::new(), Vec::new());
    for sql in sent.iter().filter(|sql| !sql.starts_with("PRAGMA")) {
        if !CACHED.lock().unwrap().contains(sql) {
            problems.push(format!("not cached: {sql}"));
        }
        for step in plan(&mut conn, sql) {
            let scans = step.starts_with("SCAN") && !small.iter().any(|known| step.contains(known));
            let reads_shard =
                step.ends_with("(shard_name=?)") || step.ends_with("repository_lookup_index (virtual_storage=?)");
            if scans || reads_shard {
                problems.push(format!("{step}: {sql}"));
            }
            steps.push(step);
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
    for index in [
        "quorate_led (virtual_storage=? AND primary=? AND repository_id>?)",
        "shard_name_on_node_status_idx (shard_name=? AND node_name=?)",
        "delete_replica_by_repository_idx",
        "deletions_due",
    ] {
        assert!(steps.iter().any(|step| step.contains(index)), "{index}: {steps:#?}");
    }
}

#[tokio::test]
async fn a_list_may_exceed_the_limit_on_parameters() {
    let database = Database::new();
    let store = database.open().await;
    let mut new = NewRepository::new("v".parse().unwrap(), "r".parse().unwrap(), vec!["g1".parse().unwrap()]);
    new.id = Some(RepositoryId(40_000));
    store.repository_create(&new).await.unwrap();
    assert_eq!(store.repositories_listed(&(1..=40_000).map(RepositoryId).collect()).await.unwrap().len(), 1);
}
