//! Several clusters, and another application, in one database.

use super::*;
use crate::{pooler::pooler, synced::Following};
use futures_util::future::join;
use std::sync::Arc;

/// Adds the schema to the URL.
fn within(url: &str, schema: &str) -> String {
    let mut url = url::Url::parse(url).unwrap();
    url.query_pairs_mut().clear().append_pair("schema", schema);
    url.to_string().replace('+', "%20")
}

/// A database in which another application has a table with one of our names.
async fn shared_database() -> String {
    let url = cluster().database(false).await;
    raw(&url).await.batch_execute("CREATE TABLE settings (colour text)").await.unwrap();
    url
}

#[actix::test]
async fn clusters_in_two_schemas_of_a_database_are_isolated() {
    let url = shared_database().await;
    let (one, two) = (within(&url, "The \"first\""), within(&url, "second"));
    let at = async |url: &str| Fixture::at(url.to_owned(), &patient()).await;
    let (first, second) = join(at(&one), at(&two)).await;

    // Repositories with the same name are separate.
    let (repository, _) = first.create("r", Some("g1")).await;
    assert!(second.store.election_facts(&Target::Id(repository)).await.unwrap().is_none());
    second.create("r", Some("g2")).await;
    let led = async |fixture: &Fixture| fixture.facts(repository).await.facts.primary;
    assert_eq!((led(&first).await, led(&second).await), (Some(storage("g1")), Some(storage("g2"))));

    // The clusters' notifications are separate, although rows of `changes` have the same numbers.
    let store = || async { Arc::new(connect(&two).await) };
    let following = Following::of(store().await);
    following.warm("r").await;
    for _ in 0..100 {
        first.vote(1, &[("g1", Opinion::Up)]).await;
        first.elect(repository, &uuid::Uuid::new_v4().to_string(), "g2").await;
        first.elect(repository, &uuid::Uuid::new_v4().to_string(), "g1").await;
    }
    assert_eq!(following.counts().evict, 0);
    second.store.replica_mark(repository, &storage("g3")).await.unwrap();
    let behind =
        "UPDATE storage_repositories SET generation = 1 WHERE storage = 'g1'; UPDATE repositories SET generation = 1";
    let beside = raw(&url).await;
    beside.batch_execute(&format!("SET search_path = second; {behind}")).await.unwrap();
    following.becomes("r", &["g1"]).await;

    // The other application's table is unchanged.
    let tables = "SELECT string_agg(tablename, ' ') FROM pg_tables WHERE schemaname = 'public'";
    assert_eq!(beside.query_one(tables, &[]).await.unwrap().get::<_, String>(0), "settings");
}

/// Elections and registrations take advisory locks. Locks of another cluster do not block them.
#[tokio::test]
async fn a_cluster_does_not_wait_for_the_locks_of_another() {
    let url = shared_database().await;
    let first = Fixture::at(within(&url, "first"), &patient()).await;
    let second = Fixture::at(within(&url, "second"), &patient()).await;
    let holder = raw(&url).await;
    let locks = "BEGIN; SET LOCAL search_path = first; SELECT pg_advisory_xact_lock(hashtextextended(quorate_scoped(what), 0)) \
                 FROM unnest(ARRAY['settles v', 'supervisor s1', 'era', 'shard v']) what";
    holder.batch_execute(locks).await.unwrap();
    let refused = first.store.supervisor_register(&registration("s1")).await.unwrap_err();
    assert_eq!(*refused.kind(), StoreErrorKind::Locked, "contrast: these are the locks");
    second.store.supervisor_register(&registration("s1")).await.unwrap();
}

#[tokio::test]
async fn the_schema_setting_works_behind_a_pooler_and_does_not_leak() {
    let url = shared_database().await;
    let pooler = pooler(&url, 1);
    let options = PostgresOptions { pool_size: 3, ..PostgresOptions::default() };
    let pooled = within(&pooler.url, "ours");
    let store = PostgresStore::connect_through(&pooled, &url, options).await.unwrap();
    store.settings_seed(&patient()).await.unwrap();
    let Outcome::Done(created) = store.repository_create(&new_repository("r", Some("g1"))).await.unwrap() else {
        panic!()
    };
    assert!(store.incumbent(&Target::Id(created.repository)).await.unwrap().is_some());
    store.repositories_count(&BTreeSet::from([node("g1")])).await.unwrap();
    let other = raw(&pooler.url).await;
    let path = other.query_typed("SELECT current_setting('search_path')", &[]).await.unwrap();
    assert_eq!(path[0].get::<_, String>(0), "\"$user\", public");
}

#[tokio::test]
async fn a_listener_through_a_session_pooler_finds_its_schema() {
    let url = shared_database().await;
    let pooler = crate::pooler::pooler_in("session", &url, "default_pool_size = 5");
    let fixture = Fixture::at(within(&url, "ours"), &patient()).await;
    let through = within(&pooler.url, "ours");
    let store = PostgresStore::connect_through(&fixture.url, &through, PostgresOptions::default()).await.unwrap();
    let mut listener = store.listen().await.unwrap().unwrap();
    fixture.create("r", Some("g1")).await;
    let reported = tokio::time::timeout(Duration::from_secs(60), listener.next()).await.unwrap().unwrap();
    assert!(!reported.is_empty());
    listener.check().await.unwrap();
}

#[tokio::test]
async fn an_unusable_schema_is_refused_with_a_remedy() {
    let url = shared_database().await;
    let unmigrated = PostgresOptions { migrate: false, ..PostgresOptions::default() };
    let error = PostgresStore::connect(&within(&url, "missing"), unmigrated).await.unwrap_err();
    assert!(matches!(error.kind(), StoreErrorKind::NotMigrated(_)), "{error:?}");
    let known = "SELECT count(*) FROM pg_namespace WHERE nspname = 'missing'";
    assert_eq!(raw(&url).await.query_one(known, &[]).await.unwrap().get::<_, i64>(0), 0, "the schema was not created");

    let (one, two) = (within(&url, "one"), within(&url, "two"));
    let error = PostgresStore::connect_through(&one, &two, PostgresOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("schema differs"), "{error}");
    for schema in ["pg_ours", &"x".repeat(64)] {
        let error = PostgresStore::connect(&within(&url, schema), PostgresOptions::default()).await.unwrap_err();
        assert!(error.to_string().contains("schema must be a name of at most 63 bytes"), "{error}");
    }
}

#[tokio::test]
async fn the_error_names_the_grant_for_creating_the_schema() {
    let url = shared_database().await;
    let (name, as_role) = rights::role(&url).await;
    let address = within(&as_role, "Ours");
    let refused = PostgresStore::connect(&address, PostgresOptions::default()).await.unwrap_err();
    rights::grant(&url, &refused).await;
    rights::works(&address).await;
    // Created by another role.
    let address = within(&as_role, "theirs");
    raw(&url).await.batch_execute("CREATE SCHEMA theirs").await.unwrap();
    let refused = PostgresStore::connect(&address, PostgresOptions::default()).await.unwrap_err();
    rights::grant(&url, &refused).await;
    rights::works(&address).await;
    raw(&url).await.batch_execute(&format!("REVOKE USAGE ON SCHEMA theirs FROM \"{name}\"")).await.unwrap();
    let refused = PostgresStore::connect(&address, PostgresOptions::default()).await.unwrap_err();
    rights::grant(&url, &refused).await;
    connect(&address).await;
}
