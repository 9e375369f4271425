//! The history is filtered before it is limited.

use super::World;
use quorate::{
    rules::{
        election::Target,
        ids::{Incarnation, NodeId, RepositoryId, Voter},
        settings::{Profile, Settings},
    },
    store::{
        ElectionStore, HealthStore, NewOperation, NewRepository, OperationStore, RepositoryStore,
        memory::{ManualClock, MemoryStore},
    },
};
use serde_json::{Value, json};
use std::{ops::Range, sync::Arc, time::Duration};

const HOUR: Duration = Duration::from_secs(3_600);
/// Leaves out the last half hour.
const EARLIER: &str = "until_ms=1800000";

fn store() -> (Arc<MemoryStore>, ManualClock) {
    let clock = ManualClock::new();
    (Arc::new(MemoryStore::new(clock.clock())), clock)
}

async fn listed(world: &World, filter: &str) -> Vec<Value> {
    world.get(&format!("/api/v1/history?{filter}")).await["data"].as_array().unwrap().clone()
}

async fn operate(store: &MemoryStore, ids: Range<u32>, request: &str) {
    for id in ids {
        let (actor, supervisor) = ("alice".to_owned(), "s1".parse().unwrap());
        let new =
            NewOperation { id: id.to_string(), actor, supervisor, request: request.to_owned(), reason: String::new() };
        store.operation_begin(&new).await.unwrap();
    }
}

fn priority(node: &str) -> String {
    format!(r#"{{"operation":{{"do":"priority","node":"{node}","priority":1}}}}"#)
}

#[actix_web::test]
async fn an_operation_is_found_behind_thousands_of_later_ones() {
    let (store, clock) = store();
    operate(&store, 0..1, "repo copied a --node g2").await;
    operate(&store, 1..2, &priority("g2")).await;
    clock.advance(HOUR);
    operate(&store, 2..2_100, &priority("g20")).await;
    let world = World::on(store, "s1").await;
    for (filter, command) in [
        (format!("type=operation&{EARLIER}"), "priority g2 1"),
        ("type=operation&node=g2".to_owned(), "priority g2 1"),
        ("type=repository".to_owned(), "repo copied a --node g2"),
    ] {
        let found = listed(&world, &filter).await;
        let commands: Vec<&Value> = found.iter().map(|one| &one["operation"]["command"]).collect();
        assert_eq!(commands, [command], "{filter}");
    }
    assert_eq!(listed(&world, "type=operation").await.len(), 1_000);
}

#[actix_web::test]
async fn records_of_repositories_are_filtered_before_they_are_summed_up() {
    let (store, _) = store();
    operate(&store, 0..1_200, "repo copied a --node g2").await;
    operate(&store, 1_200..1_300, "repo copied a --node g3").await;
    let world = World::on(store, "s1").await;
    let found = listed(&world, "type=repository&node=g2").await;
    assert_eq!(json!(found)[0]["operation"]["command"], "repo copied (1,200 repositories)");
}

#[actix_web::test]
async fn operations_that_have_failed_are_not_summed_up_as_done() {
    let (store, clock) = store();
    for (id, status) in (0..).zip([504, 504, 409, 409]) {
        operate(&store, id..id + 1, "repo restore a").await;
        store.operation_end(&id.to_string(), &json!({ "refused": [status, "why"] }).to_string()).await.unwrap();
        clock.advance(HOUR);
    }
    let found = listed(&World::on(store, "s1").await, "type=repository").await;
    let results: Vec<&Value> = found.iter().map(|one| &one["operation"]["result"]).collect();
    assert_eq!(results, ["refused", "outcome unknown"]);
}

#[actix_web::test]
async fn a_verdict_is_found_behind_thousands_of_later_ones() {
    let (store, clock) = store();
    let node = |name: &str| NodeId::new("w".parse().unwrap(), name.parse().unwrap());
    store.verdict_record(&node("g2"), false).await.unwrap();
    clock.advance(HOUR);
    for number in 0..2_100 {
        store.verdict_record(&node("g1"), number % 2 == 1).await.unwrap();
    }
    let world = World::on(store, "s1").await;
    for filter in [EARLIER, "node=g2"] {
        let found = listed(&world, &format!("type=node&{filter}")).await;
        assert_eq!(found.iter().filter(|one| one["virtual_storage"] == "w" && one["node"] == "g2").count(), 1);
    }
}

#[actix_web::test]
async fn a_change_of_a_primary_is_found_behind_thousands_of_later_ones() {
    let (store, clock) = store();
    store.settings_seed(&Settings::of(Profile::Lan)).await.unwrap();
    let replicas = ["g1", "g2", "g3"].map(|name| name.parse().unwrap());
    let mut new = NewRepository::new("v".parse().unwrap(), "a".parse().unwrap(), replicas.into());
    new.primary = Some("g3".parse().unwrap());
    store.repository_create(&new).await.unwrap();
    let (id, operator) = (RepositoryId(1), Voter { name: "s0".parse().unwrap(), incarnation: Incarnation(1) });
    for number in 0..1_100 {
        let seen = store.election_facts(&Target::Id(id)).await.unwrap().unwrap().facts.facts_version;
        store.authoritative_set(id, &["g1", "g2"][number % 2].parse().unwrap(), seen, &operator).await.unwrap();
        clock.advance(Duration::from_secs(if number == 0 { 3_600 } else { 11 }));
    }
    let world = World::on(store, "s1").await;
    let before_the_others = format!("until_ms={}", (1_100 * 11 + 1_800) * 1_000);
    for filter in ["type=failover&node=g3", &before_the_others, &format!("path=a&{before_the_others}")] {
        assert_eq!(json!(listed(&world, filter).await)[0]["from"], "g3", "{filter}");
    }
    assert_eq!(listed(&world, "path=a&since_ms=60000").await.len(), 5);
}
