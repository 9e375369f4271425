//! Reports follow what is observed: stalls, moves and rebuilds.

use crate::{LIMIT, World};
use actix_web::{App, test};
use quorate::{
    rules::{election::Target, health::error_tracker::Traffic, ids::NodeId, quorum::WriteQuorum},
    store::{NewRepository, StoreOp, memory::MemoryStore},
    testing::wait,
};
use quorate_server::Role;
use serde_json::json;
use std::sync::Arc;

fn target() -> Target {
    Target::Path("v".parse().unwrap(), "a".parse().unwrap())
}

/// With the repository `a` on g1 and g2.
async fn without_mover() -> World {
    let world = World::with_role(Role::Admin).await;
    let replicas = ["g1", "g2"].map(|name| name.parse().unwrap());
    let mut new = NewRepository::new("v".parse().unwrap(), "a".parse().unwrap(), replicas.into());
    new.assignments = new.replicas.clone();
    new.primary = "g1".parse().ok();
    world.supervisor.repository_create(&new).await.unwrap();
    world
}

/// The same with a mover whose catch-ups never end.
async fn with_spare_node() -> World {
    let world = without_mover().await;
    world.supervisor.start_mover().unwrap();
    world
}

#[actix_web::test]
async fn a_stall_in_one_router_is_shown_by_other_supervisors_until_its_calls_end() {
    let world = World::new().await;
    let other = World::on(world.store.clone(), "s2").await;
    world.create("a").await;
    world.create("b").await;
    world.supervisor.demand_write_quorum(WriteQuorum::Majority);
    let is_shown = async || {
        world.supervisor.note_unserved_call(&target(), Traffic::Write, "wait for the test");
        let status = other.get("/api/v1/status").await.to_string();
        let explained = other.get("/api/v1/explain?path=a").await;
        let step = "at the router of s1 they wait for the test";
        status.contains("1 of 2 repositories cannot be written")
            && status.contains(step)
            && explained["data"]["writable"] == false
            && explained.to_string().contains(step)
    };
    wait::until_async("s2 shows it", LIMIT, is_shown).await;
    other.until("/api/v1/status", |status| status["level"] == "ok").await;
}

#[actix_web::test]
async fn a_moving_repository_is_under_replicated_only_if_it_lacks_a_copy() {
    let world = with_spare_node().await;
    let planned = world.supervisor.plan_move(&target(), &"g2".parse().unwrap(), &"g3".parse().unwrap()).await.unwrap();
    world.supervisor.start_moves(&"v".parse().unwrap(), &[planned]).await.unwrap();
    world.until("/api/v1/moves", |moves| moves["running"] == 1).await;
    assert_eq!(world.supervisor.access_counts().await.unwrap().under_replicated, 0);
    assert_eq!(world.supervisor.repository_access(&target()).await.unwrap().wanted, 2);

    world.dies("g2");
    world.until("/api/v1/status", |status| status.to_string().contains("1 repository is under-replicated")).await;
}

#[actix_web::test]
async fn a_move_that_waits_without_an_error_is_shown_with_its_step() {
    let world = without_mover().await;
    let planned = world.supervisor.plan_move(&target(), &"g2".parse().unwrap(), &"g3".parse().unwrap()).await.unwrap();
    world.supervisor.start_moves(&"v".parse().unwrap(), &[planned]).await.unwrap();
    let status = world.until("/api/v1/status", |status| status.to_string().contains("The move of a has waited")).await;
    assert!(status.to_string().contains("for its start"), "{status}");
}

#[actix_web::test]
async fn a_plan_says_that_sizes_are_unknown() {
    let world = with_spare_node().await;
    let request = json!({ "operation": { "do": "decommission", "node": "g2" }, "dry_run": true });
    let (_, plan) = world.submit("/api/v1/placement", "1", &request).await;
    assert!(plan.to_string().contains("no size is known for 1 replica"), "{plan}");
}

#[actix_web::test]
async fn the_history_has_a_rebuild() {
    let world = with_spare_node().await;
    let changed = world.supervisor.placement_settings_update(|settings| {
        settings.rebuild = true;
        settings.rebuild_delay = std::time::Duration::from_secs(1);
    });
    changed.await.unwrap();
    world.dies("g2");
    let path = "/api/v1/history?type=operation&node=g2";
    let history = world.until(path, |history| history.to_string().contains("planned for 1 of its replicas")).await;
    assert_eq!(history["data"][0]["operation"]["command"], "rebuild of g2");
}

#[actix_web::test]
async fn a_placement_that_cannot_be_read_again_is_shown_with_its_age() {
    let world = World::new().await;
    world.supervisor.decommission(&NodeId::new("v".parse().unwrap(), "g3".parse().unwrap())).await.unwrap();
    world.until("/api/v1/status", |status| status["problems"][0]["text"] == "g3 can be switched off.").await;
    world.store.hold(StoreOp::Placement);
    world.until("/api/v1/status", |status| status.to_string().contains("g3 can be switched off. That was ")).await;
}

#[actix_web::test]
async fn the_status_is_not_ok_while_a_part_is_unread() {
    for (op, part) in [(StoreOp::RepositoryStates, "repositories"), (StoreOp::RecentChanges, "history")] {
        let store = Arc::new(MemoryStore::default());
        store.hold(op);
        let world = World::on(store.clone(), "s1").await;
        let overview = world.until("/api/v1/overview", |overview| overview["unread"][0] == part).await;
        assert_eq!(overview["data"]["status"]["level"], "warning");
        store.release(op);
        world.until("/api/v1/status", |status| status["level"] == "ok").await;
    }
}

#[actix_web::test]
async fn a_read_of_the_database_goes_by_the_clients_timeout() {
    let world = World::new().await;
    let app = test::init_service(App::new().service(world.api.scope(""))).await;
    let history = async |timeout| {
        let request = test::TestRequest::get()
            .uri("/api/v1/history?since_ms=1000")
            .insert_header(("Quorate-Timeout-Ms", timeout));
        test::call_service(&app, request.to_request()).await.status().as_u16()
    };
    assert_eq!(history("soon").await, 400);

    world.store.hold(StoreOp::RecentChanges);
    let impatient = async {
        let statuses = [history("0").await, history("3000").await];
        world.store.release(StoreOp::RecentChanges);
        statuses
    };
    assert_eq!(tokio::join!(history("60000"), impatient), (200, [503, 503]));
}
