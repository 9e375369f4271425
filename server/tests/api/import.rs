//! Repositories whose data is on some nodes only.

use super::{LIMIT, World};
use actix_web::http::{Method, StatusCode};
use quorate::{
    Config,
    replication::{Replication, ReplicationOptions, TransferError},
    rules::{election::Target, settings::Profile},
    store::Store,
    testing::wait,
};
use quorate_server::{Caller, Role};
use serde_json::{Value, json};
use std::{path::Path, sync::Arc};

/// SQLite, because the memory store adds no lists.
async fn open(folder: &Path) -> Arc<dyn Store> {
    let config = Config::new(Profile::Lan, format!("sqlite:{}", folder.join("q.db").display()));
    quorate::open_store(&config).await.unwrap()
}

async fn start(folder: &Path, name: &str) -> World {
    let world = World::on(open(folder).await, name).await;
    let access = Arc::new(|_: &_| Some(Caller { name: "alice".to_owned(), role: Role::Admin }));
    let world = World { api: world.api.clone().with_access(access), ..world };
    let is_healthy = |node: &Value| node["verdict"] == "healthy";
    world.until("/api/v1/nodes", |nodes| nodes.as_array().is_some_and(|nodes| nodes.iter().all(is_healthy))).await;
    world
}

async fn import(world: &World, repositories: Value) -> Value {
    let request = json!({ "repositories": repositories });
    let (status, report) = world.send(Method::POST, "/api/v1/repositories", Some(&request)).await;
    assert_eq!(status, StatusCode::OK, "{report}");
    report["data"].clone()
}

async fn replicas(world: &World, path: &str) -> Vec<String> {
    let target = Target::Path("v".parse().unwrap(), path.parse().unwrap());
    let facts = world.supervisor.repository(&target).await.unwrap().facts;
    facts.replicas.iter().map(|replica| replica.storage.to_string()).collect()
}

#[actix_web::test]
async fn a_primary_alone_is_the_only_replica_with_the_data() {
    let folder = tempfile::tempdir().unwrap();
    let world = start(folder.path(), "s1").await;
    import(&world, json!([{ "path": "old", "primary": "g2" }, { "path": "new" }])).await;
    assert_eq!(replicas(&world, "old").await, ["g2"]);
    assert_eq!(replicas(&world, "new").await, ["g1", "g2", "g3"]);
}

#[actix_web::test]
async fn of_two_entries_that_contradict_each_other_none_is_recorded() {
    let folder = tempfile::tempdir().unwrap();
    let world = start(folder.path(), "s1").await;
    let on = |path, node| json!({ "path": path, "replicas": [node] });
    let report = import(&world, json!([on("a", "g1"), on("a", "g2"), on("b", "g1"), on("b", "g1")])).await;
    let refused: Vec<&Value> = report["refused"].as_array().unwrap().iter().map(|one| &one["index"]).collect();
    assert_eq!(refused, [0, 1, 3], "{report}");
    assert_eq!(report["created"], 1);
}

#[actix_web::test]
async fn missing_replicas_of_new_records_are_copied_at_once_by_any_supervisor() {
    let folder = tempfile::tempdir().unwrap();
    let (asked, copier) = (start(folder.path(), "s1").await, start(folder.path(), "s2").await);
    let transfer = |copy: Replication<u64>| async move {
        copy.primary().map(drop).ok_or_else(|| TransferError::from("nodes copy only under an epoch"))
    };
    let mut options = ReplicationOptions::default();
    (options.transfers, options.per_node) = (50, 50);
    copier.supervisor.start_replication(Arc::new(transfer), options).await.unwrap();
    let copied = async |paths: &[String]| {
        for path in paths {
            wait::until_async(path, LIMIT, async || replicas(&asked, path).await.len() == 3).await;
        }
    };
    // The scan after the copier's start may find the first round. More than 64 changes would be announced as one.
    for (round, number) in [(0, 1), (1, 1), (2, 70)] {
        let paths: Vec<String> = (0..number).map(|number| format!("{round}/{number}")).collect();
        let list: Value = paths.iter().map(|path| json!({ "path": path, "replicas": ["g1"] })).collect();
        assert_eq!(import(&asked, list.clone()).await["created"], number);
        copied(&paths).await;
        assert_eq!(import(&asked, list).await["known"], number, "the import can be repeated after the copies");
    }
    let add = json!({ "do": "repo-add", "path": "added", "replicas": ["g3"] });
    asked.done("1", &add).await;
    copied(&["added".to_owned()]).await;
    assert_eq!(asked.done("2", &add).await["changes"], false);
}

#[actix_web::test]
async fn a_repository_that_was_recorded_with_other_data_is_not_reported_as_known() {
    let folder = tempfile::tempdir().unwrap();
    let world = start(folder.path(), "s1").await;
    world.create("a").await;
    let report = import(&world, json!([{ "path": "a", "replicas": ["g2"] }])).await;
    assert!(report["refused"][0]["error"].as_str().unwrap().contains("recorded already"), "{report}");
}

#[actix_web::test]
async fn the_path_on_disk_is_recorded() {
    let folder = tempfile::tempdir().unwrap();
    let world = start(folder.path(), "s1").await;
    import(&world, json!([{ "path": "a", "replica_path": "@cluster/1", "primary": "g1" }])).await;
    let read = open(folder.path()).await.up_to_date(&Target::Path("v".parse().unwrap(), "a".parse().unwrap())).await;
    assert_eq!(read.unwrap().unwrap().replica_path.as_deref(), Some("@cluster/1"));
}
