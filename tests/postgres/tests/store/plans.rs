//! Query plans of all frequent statements, on tables that were never analysed.
//!
//! A plan whose estimated cost exceeds `jit_above_cost` is compiled first, which takes a hundred times as long as a
//! lookup. So this checks the estimates that the server's `auto_explain` logs, including functions and triggers.

use super::*;
use crate::postgres::launch;
use quorate::store::placement::{MoveChange, MoveStep};

/// A tenth of the default of `jit_above_cost`.
const COST_MAX: f64 = 10_000.0;
/// For a statement that repositories share. The planner expects 100 of them, and `jit` is off.
const GROUP_COST_MAX: f64 = 20.0 * COST_MAX;
/// What `enable_seqscan = off` adds for a table that has no other plan, such as `settings`. Such functions turn `jit` off.
const DISABLE_COST: f64 = 1e10;
/// Tables that grow with repositories or with time.
const LARGE: [&str; 10] = [
    "changes",
    "decisions",
    "deletions",
    "moves",
    "primary_changes",
    "replication_queue",
    "replications",
    "repositories",
    "repository_assignments",
    "storage_repositories",
];

/// Inserts rows without triggers, which would add 100,000 changes.
const FILL: &str = "
SET session_replication_role = replica;
INSERT INTO repositories (virtual_storage, relative_path, generation, \"primary\", replica_path, primary_epoch, facts_version)
SELECT 'v', 'r' || i, 0, 'g' || 1 + i % 3, 'r' || i, (1::bigint << 37) | nextval('primary_epochs'), 1
FROM generate_series(1, 100000) i;
INSERT INTO storage_repositories (virtual_storage, relative_path, storage, generation, repository_id)
SELECT virtual_storage, relative_path, 'g' || g, 0, repository_id FROM repositories, generate_series(1, 3) g;
INSERT INTO repository_assignments (virtual_storage, relative_path, storage, repository_id)
SELECT virtual_storage, relative_path, 'g' || g, repository_id FROM repositories, generate_series(1, 3) g;
INSERT INTO primary_changes (epoch, repository_id, current) SELECT primary_epoch, repository_id, \"primary\" FROM repositories;
INSERT INTO replication_queue (state, job) SELECT 'completed', jsonb_build_object('virtual_storage', 'v', 'relative_path',
    'r' || i, 'repository_id', i, 'target_node_storage', 'g3', 'source_node_storage', 'g1', 'change', 'update')
FROM generate_series(1, 100000) i;
INSERT INTO replications (repository_id, virtual_storage, target, copies)
SELECT repository_id, 'elsewhere', 'g3', 2 FROM repositories;
INSERT INTO decisions (id, supervisor, incarnation, kind, why, evidence)
SELECT 'old' || i, 's', 1, 'elect', 'unhealthy', '{}' FROM generate_series(1, 100000) i;
INSERT INTO changes (kind, key) SELECT 'elected', '{\"virtual_storage\":\"v\"}' FROM generate_series(1, 100000);
INSERT INTO moves (repository_id, virtual_storage, source, target, reason, rank, bytes, copies)
SELECT repository_id, 'v', 'g3', 'g2', 'balance', 8, 0, 3 FROM repositories;
INSERT INTO deletions (repository_id, virtual_storage, storage, relative_path, erases, epoch, due_at)
SELECT repository_id, 'v', 'g5', relative_path, false, primary_epoch, now() FROM repositories;
RESET session_replication_role;";

/// The logged plan of a statement.
#[derive(Debug)]
struct Planned {
    text: String,
    cost: f64,
    scanned: BTreeSet<String>,
}

/// Collects tables and indexes that are read completely.
fn scanned(plan: &serde_json::Value, found: &mut BTreeSet<String>) {
    // `max` reads one end of an index. PostgreSQL 18 shows no condition for that.
    let input = &plan["Plans"][0];
    let takes_one_row = plan["Node Type"] == "Limit" && plan["Plan Rows"] == 1;
    if takes_one_row && input["Node Type"] == "Index Only Scan" && input["Filter"].is_null() {
        return;
    }
    // The mover reads the first entries of these.
    let is_queue = matches!(plan["Index Name"].as_str(), Some("moves_started" | "moves_waiting"));
    if plan["Node Type"].as_str().unwrap().ends_with(" Scan") && plan["Index Cond"].is_null() && !is_queue {
        let name = plan["Relation Name"].as_str().or(plan["Index Name"].as_str());
        // A bitmap heap scan has its condition in the node below.
        found.extend(name.filter(|_| plan["Plans"].is_null()).map(str::to_owned));
    }
    for below in plan["Plans"].as_array().into_iter().flatten() {
        scanned(below, found);
    }
}

/// Reads all plans from a server's log: JSON documents in lines that start with a tab.
fn plans(log: &str) -> Vec<Planned> {
    let mut plans = Vec::new();
    for entry in log.split("  plan:\n").skip(1) {
        let document: String = entry.lines().take_while(|line| line.starts_with('\t')).collect();
        let document: serde_json::Value = serde_json::from_str(&document).unwrap();
        let (plan, mut tables) = (&document["Plan"], BTreeSet::new());
        scanned(plan, &mut tables);
        let text = document["Query Text"].as_str().unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
        plans.push(Planned { text, cost: plan["Total Cost"].as_f64().unwrap(), scanned: tables });
    }
    plans
}

/// Starts a server without autovacuum that logs every plan.
async fn server() -> (String, std::path::PathBuf, Option<std::process::Child>) {
    let (url, shell) = launch(false);
    let client = raw(&url).await;
    for setting in ["autovacuum = off", "max_wal_size = '4GB'"] {
        client.batch_execute(&format!("ALTER SYSTEM SET {setting}")).await.unwrap();
    }
    for setting in [
        "session_preload_libraries = 'auto_explain'",
        "auto_explain.log_min_duration = 0",
        "auto_explain.log_nested_statements = on",
        "auto_explain.log_format = 'json'",
    ] {
        client.batch_execute(&format!("ALTER DATABASE postgres SET {setting}")).await.unwrap();
    }
    client.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    let data: String = client.query_one("SELECT current_setting('data_directory')", &[]).await.unwrap().get(0);
    until(&client, "SELECT (current_setting('autovacuum') = 'off')::int::bigint", 1).await;
    (url, std::path::Path::new(&data).with_file_name("log"), shell)
}

pub(crate) async fn supervisor(url: &str, name: &str) -> Fixture {
    let store = connect(url).await;
    store.settings_seed(&patient()).await.unwrap();
    let Registered::Registered { incarnation, .. } = store.supervisor_register(&registration(name)).await.unwrap()
    else {
        panic!("refused")
    };
    let voter = Voter { name: SupervisorName::new(name).unwrap(), incarnation };
    Fixture { url: url.to_owned(), store, voter }
}

/// Runs every frequent statement of a cluster.
pub(crate) async fn exercise(fixture: &Fixture, round: &str) {
    let store = &fixture.store;
    store.nodes_watch(&fixture.voter, &[node("g1"), node("g2"), node("g3")]).await.unwrap();
    fixture.vote(1, &[("g1", Opinion::Up), ("g2", Opinion::Up), ("g3", Opinion::Up)]).await;
    store.supervisor_heartbeat(&fixture.voter).await.unwrap();
    let known = store.health_facts().await.unwrap();
    store.health_facts_since(&known).await.unwrap();
    store.epochs_given().await.unwrap();
    let polled = store.changes_since(None).await.unwrap();
    let start = store.primary_changes(None, 1).await.unwrap().unwrap().position;
    let mut listener = store.listen().await.unwrap().unwrap();
    let (repository, _) = fixture.create(round, Some("g1")).await;
    let path = Target::Path(VirtualStorage::new("v").unwrap(), RelativePath::new(round).unwrap());
    for target in [&path, &Target::Id(repository)] {
        store.incumbent(target).await.unwrap().unwrap();
        store.election_facts(target).await.unwrap().unwrap();
        store.up_to_date(target).await.unwrap().unwrap();
    }
    tokio::try_join!(store.incumbent(&path), store.incumbent(&path)).unwrap();
    tokio::try_join!(store.election_facts(&path), store.election_facts(&path)).unwrap();
    tokio::try_join!(store.replica_facts(&path), store.replica_facts(&path)).unwrap();
    tokio::try_join!(store.up_to_date(&path), store.up_to_date(&path)).unwrap();
    let epoch = fixture.elect(repository, round, "g2").await;
    let fence = Fence { epoch, primary: storage("g2") };
    store.generation_increment(repository, Some(&fence), &set(&["g1", "g2"])).await.unwrap();
    let write = AppliedWrite::new(repository, fence.clone(), set(&["g1", "g2"]), Copies::AtLeast(2));
    store.writes_acknowledge(&[write]).await.unwrap();
    repair(fixture, round).await;
    move_away(fixture, round).await;
    store.generation_set(repository, Some(&fence), &storage("g3"), Generation(1)).await.unwrap();
    store.replica_mark(repository, &storage("g3")).await.unwrap();
    store.replica_delete(repository, Some(&fence), &storage("g3")).await.unwrap();
    let batch = bulk_failover::batch(fixture).await;
    bulk_failover::won(fixture, &batch).await;
    store.primary_history(repository, 10).await.unwrap();
    store.shard_facts(&VirtualStorage::new("v").unwrap(), false).await.unwrap();
    let fence = Fence { epoch: fixture.facts(repository).await.facts.epoch.unwrap(), primary: storage("g2") };
    store.repository_rename(repository, Some(&fence), &RelativePath::new(format!("{round}-2")).unwrap()).await.unwrap();
    store.repository_delete(repository, Some(&fence)).await.unwrap();
    let changes = store.primary_changes(Some(&start), 2).await.unwrap().unwrap();
    assert_eq!(changes.changes.len(), 2);
    store.primary_changes(Some(&changes.position), 2).await.unwrap();
    store.repositories_page(&VirtualStorage::new("v").unwrap(), None, 100).await.unwrap();
    listener.check().await.unwrap();
    store.changes_since(Some(&polled.position)).await.unwrap();
}

/// Queues and copies the outdated replicas of a repository.
async fn repair(fixture: &Fixture, path: &str) {
    let queue = fixture.store.replication_store().unwrap();
    let mut scan = ReplicationScan {
        virtual_storage: VirtualStorage::new("v").unwrap(),
        configured: set(&["g1", "g2", "g3"]),
        only: Some(RelativePath::new(path).unwrap()),
        after: RepositoryId(0),
        limit: 100,
    };
    queue.replications_find(&scan).await.unwrap();
    scan.only = None;
    queue.replications_find(&scan).await.unwrap();
    let nodes = ["g1", "g2", "g3"].into_iter().map(node).collect();
    let lease = Duration::from_secs(60);
    let claim = ReplicationClaim { voter: fixture.voter.clone(), nodes, limit: 8, per_node: 8, lease };
    let claimed = queue.replications_claim(&claim).await.unwrap();
    let ids = claimed.iter().map(|one| one.id).collect();
    assert_eq!(queue.replications_renew(&fixture.voter, &ids, lease).await.unwrap(), ids);
    for one in &claimed {
        assert!(queue.replication_end(&fixture.voter, one, &ReplicationResult::Copied).await.unwrap());
    }
}

/// Removes the replica on g3 by a move, and deletes its data.
async fn move_away(fixture: &Fixture, round: &str) {
    let (repository, _) = fixture.create(&format!("{round}-moved"), Some("g1")).await;
    let epoch = fixture.facts(repository).await.facts.epoch.unwrap();
    let (store, nodes) = (fixture.store.placement_store().unwrap(), ["g1", "g2", "g3"].map(node).into());
    let planned =
        serde_json::json!({ "repository": repository, "from": "g3", "reason": "rebuild", "bytes": 0, "copies": 2 });
    store.moves_add(&VirtualStorage::new("v").unwrap(), &[serde_json::from_value(planned).unwrap()]).await.unwrap();
    let start = MoveChange::Start { hosts: set(&["g1", "g2", "g3"]) };
    for change in [start, MoveChange::Unassign, MoveChange::Forget { delay: 0 }] {
        let id = store.moves_next(Some(&nodes), 1).await.unwrap()[0].id;
        let step = MoveStep { id, repository, epoch: Some(epoch.to_i64()), change };
        assert_eq!(store.moves_advance(&[step]).await.unwrap(), Outcome::Done(1));
    }
    let taken = store.deletions_take(&nodes, 10, Duration::from_secs(60)).await.unwrap();
    assert_eq!(taken.len(), 1);
    store.deletions_end(&taken).await.unwrap();
    fixture.store.repository_delete(repository, Some(&Fence { epoch, primary: storage("g1") })).await.unwrap();
}

#[tokio::test]
async fn frequent_statements_use_indexes_without_table_statistics() {
    let (url, log, _shell) = server().await;
    let client = raw(&url).await;
    let length = || std::fs::metadata(&log).unwrap().len();
    let mode = async |mode: &str| {
        client.batch_execute(&format!("ALTER DATABASE postgres SET plan_cache_mode = {mode}")).await.unwrap();
    };
    // Plans are created once per session, here while the tables are almost empty.
    mode("force_generic_plan").await;
    let old = supervisor(&url, "old").await;
    exercise(&old, "before").await;
    client.batch_execute(FILL).await.unwrap();
    let begun = usize::try_from(length()).unwrap();
    exercise(&old, "after").await;
    exercise(&supervisor(&url, "generic").await, "generic").await;
    mode("force_custom_plan").await;
    exercise(&supervisor(&url, "custom").await, "custom").await;
    let written = std::fs::read_to_string(&log).unwrap();
    let plans = plans(&written[begun..]);
    assert!(
        plans.iter().filter(|plan| plan.text.starts_with("SELECT s.cluster_id")).count() >= 6,
        "the plans include lookups"
    );
    // A page of a list has many repositories. Its cost does not matter, since `jit` is off, but it must use indexes.
    let is_page = |plan: &Planned| plan.text.starts_with("WITH page");
    assert!(plans.iter().any(is_page), "the plans include pages of repositories");
    // The same holds for a page of moves.
    let is_moves = |plan: &Planned| plan.text.contains("FROM moves w WHERE stage = 'waiting'");
    assert!(plans.iter().any(is_moves), "the plans include pages of moves");
    let is_group = |plan: &Planned| {
        ["SELECT wanted.place", "jsonb_array_elements(listed)"].iter().any(|part| plan.text.contains(part))
    };
    let cost_max = |plan: &Planned| {
        let is_small_table = plan.text == "SELECT * FROM settings" || plan.scanned.iter().eq(["pauses"]);
        if is_group(plan) {
            GROUP_COST_MAX
        } else if is_small_table {
            DISABLE_COST + COST_MAX
        } else {
            COST_MAX
        }
    };
    let bad: BTreeSet<String> = plans
        .iter()
        .filter(|plan| {
            plan.cost > cost_max(plan) && !is_page(plan) && !is_moves(plan)
                || LARGE.iter().any(|table| plan.scanned.contains(*table))
        })
        .map(|plan| format!("{:.0}, reads all of {:?}: {}", plan.cost, plan.scanned, plan.text))
        .collect();
    assert!(bad.is_empty(), "{bad:#?}");
}

#[tokio::test]
async fn reports_on_the_last_hour_read_no_older_history() {
    let (url, log, _shell) = server().await;
    let Fixture { store, voter, .. } = supervisor(&url, "s1").await;
    let history = "SET session_replication_role = replica;
        CREATE TEMPORARY TABLE past AS SELECT i, now() - interval '1 day' - i * interval '1 s' AS at FROM generate_series(1, 20000) i;
        INSERT INTO primary_changes (epoch, repository_id, previous, current, at) SELECT (1::bigint << 37) | i, i, 'g1', 'g2', at FROM past;
        INSERT INTO operations (id, actor, supervisor, request, reason, at) SELECT i, 'a', 's1', 'pause', '', at FROM past;
        ANALYZE";
    raw(&url).await.batch_execute(history).await.unwrap();

    let begun = std::fs::read_to_string(&log).unwrap().len();
    let hour = Duration::from_secs(3_600);
    store.recent_changes(hour).await.unwrap();
    store.changes_between(hour, hour / 2).await.unwrap();
    store.operations_search(&OperationSearch::new(hour, 100)).await.unwrap();
    let [id, actor, request, reason] = ["new", "a", "pause", ""].map(str::to_owned);
    store.operation_begin(&NewOperation { id, actor, supervisor: voter.name, request, reason }).await.unwrap();

    let mut plans = plans(&std::fs::read_to_string(&log).unwrap()[begun..]);
    assert!(plans.len() >= 4);
    // Reading the rows costs more than this, also through an index with only an upper bound.
    plans.retain(|plan| plan.cost > 100.0);
    assert!(plans.is_empty(), "{plans:#?}");
}
