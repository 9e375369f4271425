//! Reports and drains under a write quorum.

use super::{LIMIT, World};
use actix_web::http::StatusCode;
use quorate::{
    rules::{
        election::Target,
        epoch::Generation,
        ids::{NodeId, RepositoryId},
        inspection::DEMAND_TTL,
        quorum::{Access, WriteQuorum},
    },
    store::{
        NewRepository, OperationStore,
        memory::{ManualClock, MemoryStore},
    },
    testing::wait,
};
use quorate_server::Role;
use serde_json::{Value, json};
use std::sync::Arc;

impl World {
    /// A cluster whose writes need a majority, with the repository `a` on all three nodes.
    async fn with_majority() -> (World, Target) {
        let world = World::with_role(Role::Admin).await;
        world.supervisor.demand_write_quorum(WriteQuorum::Majority);
        let id = world.create("a").await;
        (world, Target::Id(RepositoryId(id)))
    }

    async fn listed(&self, selection: &str) -> Value {
        self.get(&format!("/api/v1/repositories?{selection}")).await["data"]["repositories"].take()
    }
}

fn drain(node: &str) -> Value {
    json!({ "do": "drain", "node": node })
}

#[actix_web::test]
async fn without_a_write_quorum_every_report_says_readable_only() {
    let (world, target) = World::with_majority().await;
    world.write("a", &["g1", "g2"]).await;
    let forecast = world.until("/api/v1/what-if?node=g2", |data| data[0]["readable_only"] == 1).await;
    assert_eq!(forecast["data"][0]["unavailable"], 1, "{forecast}");
    let failing = [NodeId::new("v".parse().unwrap(), "g2".parse().unwrap())].into();
    assert_eq!(world.supervisor.what_if(&failing).await.unwrap().readable_only, 1);
    assert_eq!(world.listed("state=at_risk").await[0]["state"], "at_risk");

    world.dies("g2");
    let status = world.until("/api/v1/status", |status| status["level"] == "critical").await["data"].take();
    let counts = json!({ "writable": 0, "readable_only": 1, "unavailable": 0, "under_replicated": 1 });
    assert_eq!((&status["availability"], &status["repositories"]["unavailable"]), (&counts, &json!(1)));
    assert_eq!(status["write_quorum"], json!({ "quorums": ["majority"], "routers": ["s1"] }));
    let explained = world.get("/api/v1/explain?path=a").await["data"].take();
    assert_eq!(
        explained["headline"],
        "No writes: the write quorum is 2 copies, and it has 1 (g2 is down, g3 is outdated)."
    );
    assert_eq!(
        (&explained["writable"], &explained["availability"]["access"]),
        (&json!(false), &json!("readable_only"))
    );
    assert_eq!(explained["fixes"][0], "Start g2.");
    for (selection, found) in [("state=unavailable", 1), ("access=readable_only", 1), ("access=unavailable", 0)] {
        assert_eq!(world.listed(selection).await.as_array().unwrap().len(), found, "{selection}");
    }
    assert_eq!(world.supervisor.repository_access(&target).await.unwrap().access, Access::ReadableOnly);
    assert_eq!(world.supervisor.access_counts().await.unwrap().readable_only, 1);
    world.supervisor.repositories_count().await.unwrap();
    let metrics = world.get("/metrics").await;
    for line in [
        r#"quorate_repositories{virtual_storage="v",access="readable_only"} 1"#,
        r#"quorate_repositories_under_replicated{virtual_storage="v"} 1"#,
    ] {
        assert!(metrics.as_str().unwrap().contains(line), "{line}");
    }
}

#[actix_web::test]
async fn learners_and_unassigned_and_removed_replicas_are_neither_up_to_date_nor_outdated() {
    let world = World::new().await;
    let storages = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect::<Vec<_>>();
    let mut new = NewRepository::new("v".parse().unwrap(), "a".parse().unwrap(), storages(&["g1", "g2", "g9"]));
    (new.primary, new.assignments) = (Some("g1".parse().unwrap()), storages(&["g1", "g3", "g9"]));
    world.supervisor.repository_create(&new).await.unwrap();
    world.write("a", &["g1", "g9"]).await;
    let listed = world.listed("under_replicated=true").await[0].take();
    assert_eq!((&listed["up_to_date"], &listed["outdated"]), (&json!(["g1"]), &json!([])), "{listed}");
    let expected = json!({
        "access": "writable", "under_replicated": true, "copies": 1, "needed": 1, "wanted": 3,
        "learners": ["g3"], "unassigned": ["g2"], "removed": ["g9"],
    });
    assert_eq!(listed["availability"], expected);
    let explained = world.get("/api/v1/explain?path=a").await["data"].take();
    assert_eq!(explained["availability"], expected);
    assert!(explained["fixes"].to_string().contains("quorate replication-factor a"), "{explained}");
    let waiting = world.get("/api/v1/copies").await["data"]["replicas"][0].take();
    assert_eq!((&waiting["learner"], &waiting["up_to_date"]), (&json!(true), &json!(["g1"])), "{waiting}");
}

#[actix_web::test]
async fn the_replication_factor_of_the_remaining_nodes_ends_the_assignment_of_a_removed_one() {
    let world = World::with_role(Role::Operator).await;
    let storages = ["g1", "g2", "g9"].map(|name| name.parse().unwrap());
    let mut new = NewRepository::new("v".parse().unwrap(), "a".parse().unwrap(), storages.to_vec());
    (new.primary, new.assignments) = (Some("g1".parse().unwrap()), storages.to_vec());
    world.supervisor.repository_create(&new).await.unwrap();
    let factor = json!({ "do": "replication-factor", "repository": { "path": "a" }, "factor": 2 });
    assert_eq!(world.done("1", &factor).await["changes"], true);
    let explained = world.get("/api/v1/explain?path=a").await["data"].take();
    assert_eq!(explained["availability"]["wanted"], 2, "{explained}");
    assert_eq!(world.done("2", &factor).await["changes"], false);
}

#[actix_web::test]
async fn a_replication_factor_that_drops_the_only_nodes_with_the_last_write_says_so() {
    let world = World::with_role(Role::Operator).await;
    let storages = ["g1", "g9"].map(|name| name.parse().unwrap());
    let mut new = NewRepository::new("v".parse().unwrap(), "a".parse().unwrap(), storages.to_vec());
    (new.primary, new.assignments) = (Some("g1".parse().unwrap()), storages.to_vec());
    let id = world.supervisor.repository_create(&new).await.unwrap().repository;
    let fence = world.supervisor.primary(&Target::Id(id)).await.unwrap().fence();
    world.supervisor.generation_set(id, fence.as_ref(), &storages[1], Generation(1)).await.unwrap();
    let done =
        world.done("1", &json!({ "do": "replication-factor", "repository": { "path": "a" }, "factor": 1 })).await;
    assert!(done["text"].as_str().unwrap().contains("only on nodes that are not configured (g9)"), "{done}");
}

#[actix_web::test]
async fn a_drain_does_not_release_a_node_that_a_write_quorum_depends_on() {
    let (world, _) = World::with_majority().await;
    let first = world.done("1", &drain("g3")).await;
    assert!(first["next"].is_null() && first["text"].as_str().unwrap().contains("can be stopped"), "{first}");
    let second = world.done("2", &drain("g2")).await;
    assert!(
        second["text"]
            .as_str()
            .unwrap()
            .ends_with("do not stop g2 yet. Without it 1 repository would be readable only.")
    );
    assert_eq!(second["details"], json!(["g3 is draining, too, and counts as stopped"]));
    world.done("3", &json!({ "do": "undrain", "node": "g3" })).await;
    let plan = async || world.operate("", &json!({ "operation": drain("g2"), "dry_run": true })).await.1["data"].take();
    assert!(plan().await["next"].is_null());
    world.write("a", &["g1", "g2"]).await;
    assert!(plan().await["next"].is_string() && world.done("4", &drain("g2")).await["next"].is_string());
}

#[actix_web::test]
async fn the_demand_of_a_router_holds_for_all_supervisors_and_outlasts_a_restart() {
    let clock = ManualClock::new();
    let store = Arc::new(MemoryStore::new(clock.clock()));
    let (world, other) = (World::on(store.clone(), "s1").await, World::on(store.clone(), "s2").await);
    world.supervisor.demand_write_quorum(WriteQuorum::Majority);
    let is_majority = |status: &Value| status["write_quorum"]["quorums"] == json!(["majority"]);
    other.until("/api/v1/status", is_majority).await;
    world.supervisor.stop().await;
    assert_eq!(other.supervisor.write_demands().await.unwrap().in_force(), [WriteQuorum::Majority].into());
    other.supervisor.stop().await;
    clock.advance(DEMAND_TTL);
    assert!(store.write_demands().await.unwrap().routers.is_empty());
}

#[actix_web::test]
async fn the_demand_of_a_router_is_stored_again_after_a_backup_was_restored() {
    let world = World::new().await;
    let backup = world.store.backup();
    world.supervisor.demand_write_quorum(WriteQuorum::Majority);
    let is_stored = async || !world.store.write_demands().await.unwrap().routers.is_empty();
    wait::until_async("the demand is stored", LIMIT, is_stored).await;
    world.store.restore(&backup);
    world.supervisor.supervisor_remove(&"s1".parse().unwrap()).await.unwrap();
    wait::until_async("the new registration stores it again", LIMIT, is_stored).await;
}

#[actix_web::test]
async fn without_routers_a_setting_says_what_writers_demand() {
    let world = World::with_role(Role::Admin).await;
    world.create("a").await;
    world.dies("g3");
    let assumes = |quorum: &'static str, writable: u64| {
        move |status: &Value| {
            status["write_quorum"] == json!({ "quorums": [quorum], "routers": [] })
                && status["availability"]["writable"] == writable
        }
    };
    world.until("/api/v1/status", assumes("1", 1)).await;
    let set = |value: Value| json!({ "do": "settings", "set": { "write_quorum": value } });
    world.done("1", &set(json!(3))).await;
    world.until("/api/v1/status", assumes("3", 0)).await;
    world.done("2", &set(json!("majority"))).await;
    world.until("/api/v1/status", assumes("majority", 1)).await;
    let (status, refused) = world.operate("", &json!({ "operation": set(json!(0)), "dry_run": true })).await;
    let error = r#"write_quorum "0" is not allowed: it must be `majority`, or a number of copies of at least 1"#;
    assert_eq!((status, &refused["error"]), (StatusCode::BAD_REQUEST, &json!(error)));
}
