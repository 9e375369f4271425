//! What the API answers while something is wrong, and to clients that behave badly.

use super::{LIMIT, World, operations::switchover};
use actix_web::{
    App,
    http::{Method, StatusCode},
    test,
};
use quorate::{
    store::{StoreErrorKind, StoreOp},
    testing::wait,
};
use quorate_server::Role;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{self, Instant};

/// Clients ask the next supervisor after a second.
const AT_ONCE: Duration = Duration::from_secs(1);

/// Sends a request on a paused clock, so that only the timers that it waits for count as its duration.
async fn get_at_once(world: &World, path: &str) -> (StatusCode, Value) {
    time::pause();
    let asked = Instant::now();
    let response = world.send(Method::GET, path, None).await;
    assert!(asked.elapsed() < AT_ONCE, "{path} took {:?}", asked.elapsed());
    time::resume();
    response
}

#[actix_web::test]
async fn while_the_database_hangs_the_last_state_is_answered_at_once_with_its_age() {
    let world = World::new().await;
    world.create("a.git").await;
    world.until("/api/v1/status", |status| status["repositories"]["total"] == 1).await;
    // All nodes fail, and the long reads about that do not end.
    world.store.hold(StoreOp::RecentChanges);
    world.store.hold(StoreOp::RepositoryStates);
    ["g1", "g2", "g3"].iter().for_each(|name| world.dies(name));
    wait::until("a verdict has changed", LIMIT, || world.supervisor.nodes().iter().all(|node| !node.is_healthy()))
        .await;
    world.until("/api/v1/status", |status| status["nodes_healthy"] == 0).await;
    for path in ["status", "nodes", "supervisors", "overview", "what-if", "history"] {
        let (status, response) = get_at_once(&world, &format!("/api/v1/{path}")).await;
        assert_eq!(status, StatusCode::OK, "{path}: {response}");
    }
    world.store.hold(StoreOp::ClusterDetails);
    // The state is read on another thread, whose clock has not jumped.
    let skipped = Instant::now().into_std().saturating_duration_since(std::time::Instant::now());
    let old = 2_000 + u64::try_from(skipped.as_millis()).unwrap();
    let is_old = async || world.get("/api/v1/status").await["age_ms"].as_u64().unwrap() > old;
    wait::until_async("the answer says its age", LIMIT, is_old).await;
    // Only now is no fresh state to be had.
    assert_eq!(get_at_once(&world, "/api/v1/status").await.0, StatusCode::OK);
}

#[actix_web::test]
async fn a_pause_counts_in_forecasts_and_lists() {
    let world = World::with_role(Role::Operator).await;
    world.create("a.git").await;
    world.done("1", &json!({ "do": "pause", "for_ms": 3_600_000 })).await;
    let forecast = world.until("/api/v1/what-if?node=g1", |data| data[0]["primaries"] == 1).await;
    assert_eq!((&forecast["data"][0]["unavailable"], &forecast["data"][0]["moves"]), (&json!(1), &json!([])));
    world.dies("g1");
    let lost = |page: &Value| page["repositories"][0]["path"] == "a.git";
    world.until("/api/v1/repositories?state=unavailable", lost).await;
}

#[actix_web::test]
async fn a_refused_write_learns_the_new_primary() {
    let world = World::with_role(Role::Operator).await;
    world.create("a.git").await;
    let before = world.get("/api/v1/primary?path=a.git").await;
    world.done("1", &switchover("g2")).await;
    let written = json!({ "primary": before["data"], "acknowledged": ["g1"] });
    let (status, refused) = world.send(Method::POST, "/api/v1/acknowledge", Some(&written)).await;
    assert_eq!((status, &refused["code"]), (StatusCode::CONFLICT, &json!("stale_epoch")), "{refused}");
    assert_eq!((&refused["retryable"], &refused["primary"]["storage"]), (&json!(true), &json!("g2")), "{refused}");
    // The write is repeated there.
    let again = json!({ "primary": refused["primary"], "acknowledged": ["g2"] });
    assert_eq!(world.send(Method::POST, "/api/v1/acknowledge", Some(&again)).await.0, StatusCode::OK);
}

#[actix_web::test]
async fn a_supervisor_is_ready_while_it_answers_from_memory() {
    let world = World::with_role(Role::Operator).await;
    world.create("a.git").await;
    let lookup = json!({ "path": "a.git" });
    let is_cached = async || {
        let (_, answer) = world.send(Method::POST, "/api/v1/lookup", Some(&lookup)).await;
        answer["source"] == "memory"
    };
    wait::until_async("the primary is cached", LIMIT, is_cached).await;
    world.store.fail(None, StoreErrorKind::Unreachable);
    wait::until("the outage is known", LIMIT, || world.supervisor.database_error().is_some()).await;
    assert_eq!(world.send(Method::GET, "/readyz", None).await.0, StatusCode::OK);
    let (status, answer) = world.send(Method::POST, "/api/v1/lookup", Some(&lookup)).await;
    assert!(status == StatusCode::OK && answer["source"] != "database", "{answer}");
    let (status, refused) = get_at_once(&world, "/api/v1/repositories").await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{refused}");
    assert!(refused["error"].as_str().unwrap().contains("database"), "{refused}");
}

#[actix_web::test]
async fn a_supervisor_without_cached_primaries_is_not_ready_without_its_database() {
    let world = World::new().await;
    world.until("/api/v1/status", |status| status["nodes_healthy"] == 3).await;
    world.store.fail(None, StoreErrorKind::Unreachable);
    let unready =
        async || world.send(Method::GET, "/readyz", None).await == (StatusCode::SERVICE_UNAVAILABLE, "database".into());
    wait::until_async("it is not ready", LIMIT, unready).await;
}

#[actix_web::test]
async fn load_balancers_may_send_head_and_options() {
    let world = World::new().await;
    world.until("/api/v1/status", |status| status["nodes_healthy"] == 3).await;
    let probes = test::init_service(App::new().service(world.api.probes())).await;
    for method in [Method::GET, Method::HEAD, Method::OPTIONS] {
        for path in ["/", "/livez", "/readyz", "/nodes/g1/health"] {
            let request = test::TestRequest::default().method(method.clone()).uri(path).to_request();
            assert_eq!(test::call_service(&probes, request).await.status(), StatusCode::OK, "{method} {path}");
        }
    }
    assert_eq!(world.send(Method::HEAD, "/api/v1/status", None).await.0, StatusCode::OK);
}

#[actix_web::test]
async fn text_without_limits_is_refused_before_it_is_stored() {
    let world = World::with_role(Role::Admin).await;
    world.create("a.git").await;
    for (operation, reason, expect, word) in [
        (switchover("g2"), "a".repeat(60_000), None, "at most 1000"),
        (switchover("g2"), "a\0b".to_owned(), None, "NUL"),
        (
            json!({ "do": "repo-add", "path": "b.git", "replicas": vec!["g1"; 9_000] }),
            "x".to_owned(),
            None,
            "at most 16384",
        ),
        (json!({ "do": "drain", "node": "g1" }), "x".to_owned(), Some("1.1"), "one repository"),
    ] {
        let request = json!({ "operation": operation, "reason": reason, "expect": expect });
        let (status, refused) = world.operate("1", &request).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{refused}");
        assert!(refused["error"].as_str().unwrap().contains(word), "{refused}");
    }
    let twice =
        json!({ "operation": { "do": "repo-add", "path": "b.git", "replicas": ["g1", "g1"] }, "dry_run": true });
    assert_eq!(world.operate("", &twice).await.0, StatusCode::BAD_REQUEST);
    assert_eq!(world.get("/api/v1/operations").await["data"], json!([]));
}

#[actix_web::test]
async fn a_key_belongs_to_one_request_from_the_start() {
    let world = World::with_role(Role::Operator).await;
    world.create("a.git").await;
    world.store.hold(StoreOp::PrimaryCas);
    let (_, running) = world.operate("1", &json!({ "operation": switchover("g2") })).await;
    assert_eq!(running["data"]["state"], "running", "{running}");
    let (status, refused) = world.operate("1", &json!({ "operation": switchover("g3") })).await;
    assert_eq!(status, StatusCode::CONFLICT, "{refused}");
    world.store.release(StoreOp::PrimaryCas);
    world.until("/api/v1/primary?path=a.git", |data| data["storage"] == "g2").await;
}

#[actix_web::test]
async fn new_repositories_do_not_hide_a_failover() {
    let world = World::with_role(Role::Admin).await;
    world.create("a.git").await;
    world.done("moved", &switchover("g2")).await;
    for number in 0..110 {
        let path = format!("r{number}.git");
        world.done(&path, &json!({ "do": "repo-add", "path": path, "replicas": [] })).await;
    }
    let is_moved = |history: &Value| history.as_array().unwrap().iter().any(|change| change["path"] == "a.git");
    let history = world.until("/api/v1/history", is_moved).await;
    assert!(!history.to_string().contains("repo add"), "{history}");
    let records = world.get("/api/v1/history?type=repository").await;
    assert!(records.to_string().contains("repo add (110 repositories)"), "{records}");
}

#[actix_web::test]
async fn a_removed_node_is_not_to_be_started_again() {
    let world = World::with_role(Role::Application).await;
    world.create("a.git").await;
    // Only g1 has the write.
    let primary = world.get("/api/v1/primary?path=a.git").await["data"].clone();
    let written = json!({ "primary": primary, "acknowledged": ["g1"] });
    assert_eq!(world.send(Method::POST, "/api/v1/acknowledge", Some(&written)).await.0, StatusCode::OK);
    let mut config = quorate::Config::clone(&world.supervisor.config());
    config.virtual_storages[0].nodes.retain(|node| node.storage.as_str() != "g1");
    world.supervisor.reload(config).await.unwrap();
    let explained = world.until("/api/v1/explain?path=a.git", |data| data["writable"] == false).await;
    let fixes = explained["data"]["fixes"].to_string();
    assert!(fixes.contains("g1 has all writes, but is not configured") && !fixes.contains("Start g1"), "{explained}");
}
