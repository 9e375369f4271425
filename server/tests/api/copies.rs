//! Replicas that wait for a catch-up, and copies that were made without a supervisor.

use super::World;
use actix_web::http::{Method, StatusCode};
use quorate::{
    replication::{NoNodeProtocol, Replication, ReplicationOptions, TransferError},
    rules::election::Target,
};
use quorate_server::Role;
use serde_json::{Value, json};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

impl World {
    /// Acknowledges a write that only these nodes have.
    pub(super) async fn write(&self, path: &str, storages: &[&str]) {
        let target = Target::Path("v".parse().unwrap(), path.parse().unwrap());
        let primary = self.supervisor.primary(&target).await.unwrap();
        let storages: BTreeSet<_> = storages.iter().map(|name| name.parse().unwrap()).collect();
        self.supervisor.acknowledge(&primary, &storages).await.unwrap();
    }

    async fn record(&self, node: &str, generation: i64, epoch: Option<&str>) -> (StatusCode, Value) {
        let copy = json!({
            "repository": { "path": "a.git" }, "node": node, "generation": generation, "epoch": epoch, "reason": "by rsync"
        });
        self.send(Method::POST, "/api/v1/copies", Some(&copy)).await
    }
}

#[actix_web::test]
async fn a_slow_database_is_not_read_again_for_each_repository() {
    let world = World::new().await;
    for path in ["a.git", "b.git", "c.git"] {
        world.create(path).await;
    }
    // Longer than a page searches.
    world.store.delay(Duration::from_millis(600));
    let page = world.until("/api/v1/copies", |page| page["replicas"].is_array()).await;
    assert_eq!(page["data"]["next"], Value::Null, "{page}");
}

#[actix_web::test]
async fn a_copy_is_recorded_with_the_generation_from_before_it_began() {
    let world = World::with_role(Role::Operator).await;
    world.create("a.git").await;
    assert_eq!(world.get("/api/v1/copies").await["data"]["replicas"], json!([]));
    world.write("a.git", &["g1", "g2"]).await;
    let listed = world.get("/api/v1/copies?node=g3").await["data"]["replicas"][0].clone();
    let expected = json!({ "path": "a.git", "node": "g3", "generation": 1, "behind": 1, "up_to_date": ["g1", "g2"] });
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(&listed[field], value, "{listed}");
    }
    // Written to during the copy.
    world.write("a.git", &["g1", "g2"]).await;
    let (status, recorded) = world.record("g3", 1, listed["epoch"].as_str()).await;
    assert_eq!((status, &recorded["data"]), (StatusCode::OK, &json!({ "generation": 1, "behind": 1 })), "{recorded}");
    assert_eq!(world.get("/api/v1/copies").await["data"]["replicas"][0]["behind"], 1, "it is outdated still");
    assert_eq!(world.record("g3", 2, None).await.1["data"]["behind"], 0);
    assert_eq!(world.record("g3", 0, None).await.1["data"]["generation"], 2, "a generation is never lowered");
    assert_eq!(world.get("/api/v1/copies").await["data"]["replicas"], json!([]));
    let history = world.get("/api/v1/operations").await;
    let last = &history["data"][1];
    assert_eq!(last["command"], "repo copied a.git --node g3 --generation 2", "{history}");
    assert_eq!((&last["actor"], &last["reason"]), (&json!("alice"), &json!("by rsync")), "{history}");
}

#[actix_web::test]
async fn a_copy_that_cannot_be_right_is_refused() {
    let world = World::with_role(Role::Operator).await;
    world.create("a.git").await;
    world.write("a.git", &["g1", "g2"]).await;
    let epoch = world.get("/api/v1/copies").await["data"]["replicas"][0]["epoch"].as_str().unwrap().to_owned();
    for (node, generation, status, why) in [
        ("g3", 2, StatusCode::BAD_REQUEST, "the repository has only reached 1"),
        ("g3", -1, StatusCode::BAD_REQUEST, "generation -1 is not allowed"),
        ("g1", 1, StatusCode::CONFLICT, "g1 is the primary"),
        ("g9", 1, StatusCode::NOT_FOUND, "there are g1, g2, g3"),
    ] {
        let (found, refused) = world.record(node, generation, None).await;
        assert_eq!(found, status, "{refused}");
        assert!(refused["error"].as_str().unwrap().contains(why), "{refused}");
    }
    let long = json!({ "repository": { "path": "a.git" }, "node": "g3", "generation": 1, "reason": "a".repeat(1_001) });
    assert_eq!(world.send(Method::POST, "/api/v1/copies", Some(&long)).await.0, StatusCode::BAD_REQUEST);
    let to = "g2".parse().unwrap();
    world
        .supervisor
        .switchover(&Target::Path("v".parse().unwrap(), "a.git".parse().unwrap()), &to, None)
        .await
        .unwrap();
    let (status, refused) = world.record("g3", 1, Some(&epoch)).await;
    assert_eq!((status, &refused["code"]), (StatusCode::CONFLICT, &json!("stale_epoch")), "{refused}");
    assert_eq!(world.get("/api/v1/copies").await["data"]["replicas"][0]["behind"], 1, "nothing was recorded");
}

#[actix_web::test]
async fn a_viewer_records_no_copy() {
    let world = World::with_role(Role::Application).await;
    world.create("a.git").await;
    assert_eq!(world.record("g3", 0, None).await.0, StatusCode::FORBIDDEN);
}

#[actix_web::test]
async fn the_status_counts_waiting_replicas_and_says_what_to_do_without_the_node_protocol() {
    let world = World::with_role(Role::Operator).await;
    world.create("a.git").await;
    let transfer = async |replication: Replication<u64>| -> Result<(), TransferError> {
        Err(NoNodeProtocol { node: replication.target.node().clone() }.into())
    };
    let transfer = move |replication| Box::pin(transfer(replication));
    world.supervisor.start_replication(Arc::new(transfer), ReplicationOptions::default()).await.unwrap();
    world.write("a.git", &["g1", "g2"]).await;
    let text = "1 replica waits for a catch-up; node g3 has no node protocol: copy them and run `quorate repo copied REPO \
                --node g3 --generation N`.";
    let says = |status: &Value, text: &str| {
        let problems = status["problems"].as_array().into_iter().flatten();
        problems.filter_map(|problem| problem["text"].as_str()).any(|found| found.contains(text))
    };
    world.until("/api/v1/status", |status| says(status, text)).await;
    world.dies("g3");
    let down = |status: &Value| says(status, "g3 is down") && !says(status, "wait");
    world.until("/api/v1/status", down).await;
}

#[actix_web::test]
async fn a_copy_that_never_finishes_is_a_problem_with_its_attempts_and_last_error() {
    let world = World::with_role(Role::Operator).await;
    world.create("a.git").await;
    let transfer = |_: Replication<u64>| Box::pin(async { Err::<(), TransferError>("the disk is full".into()) });
    let mut options = ReplicationOptions::default();
    options.first_pause = Duration::from_millis(10);
    world.supervisor.start_replication(Arc::new(transfer), options).await.unwrap();
    world.write("a.git", &["g1", "g2"]).await;
    let is_stuck = |problem: &Value| {
        let text = problem["text"].as_str().unwrap();
        problem["level"] == "warning"
            && text.contains("a.git is not copied to g3 after")
            && text.contains("disk is full")
    };
    world.until("/api/v1/status", |status| status["problems"].as_array().unwrap().iter().any(is_stuck)).await;
    let attempts = world.get("/api/v1/copies").await["data"]["replicas"][0]["attempts"].clone();
    assert!(attempts["count"].as_u64() >= Some(3) && attempts["age_ms"].as_u64() > Some(0), "{attempts}");
    assert!(attempts["error"].as_str().unwrap().contains("the disk is full"), "{attempts}");
}
