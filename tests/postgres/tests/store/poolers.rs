//! Behaviour that must not depend on the database's defaults, also behind a transaction pooler.

use super::*;
use crate::pooler::pooler;

/// Records the settings in force in each transaction that changes a storage's attributes.
const WITNESS: &str = "\
CREATE TABLE seen (settings text);
CREATE FUNCTION witness() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO seen SELECT string_agg(current_setting(name), ' ' ORDER BY place) FROM unnest(ARRAY['transaction_isolation',
        'statement_timeout', 'lock_timeout', 'idle_in_transaction_session_timeout', 'synchronous_commit', 'random_page_cost',
        'jit']) WITH ORDINALITY AS names (name, place);
    RETURN NULL;
END $$;
CREATE TRIGGER witness AFTER INSERT OR UPDATE ON storages FOR EACH STATEMENT EXECUTE FUNCTION witness()";

/// A database with defaults as different from ours as an operator may set them.
async fn contrary(url: &str) {
    let client = raw(url).await;
    let name: String = client.query_one("SELECT current_database()::text", &[]).await.unwrap().get(0);
    for setting in ["default_transaction_isolation = 'serializable'", "synchronous_commit = off", "jit = on"] {
        client.batch_execute(&format!("ALTER DATABASE {name} SET {setting}")).await.unwrap();
    }
}

/// Opens a store; `pooled` is the pooler's URL, if there is one.
async fn store(url: &str, pooled: Option<&str>, options: PostgresOptions) -> PostgresStore {
    PostgresStore::connect_through(pooled.unwrap_or(url), url, options).await.unwrap()
}

#[tokio::test]
async fn settings_apply_in_every_transaction_and_do_not_leak() {
    for behind in [false, true] {
        let fixture = Fixture::new().await;
        let client = raw(&fixture.url).await;
        client.batch_execute(WITNESS).await.unwrap();
        contrary(&fixture.url).await;
        let pooler = behind.then(|| pooler(&fixture.url, 3));
        let pooled = pooler.as_ref().map(|pooler| pooler.url.as_str());
        let store = store(&fixture.url, pooled, PostgresOptions::default()).await;
        let node = node("g1");
        let changes = (0..20)
            .map(|priority| store.storage_update(&node, StorageChange { priority: Some(priority), draining: None }));
        for changed in futures_util::future::join_all(changes).await {
            changed.unwrap();
        }
        let seen = client.query("SELECT DISTINCT settings FROM seen", &[]).await.unwrap();
        let seen: Vec<String> = seen.iter().map(|row| row.get(0)).collect();
        assert_eq!(seen, ["read committed 2s 1s 1s on 1.1 off"], "behind a pooler: {behind}");

        // Another application without settings, on each of the pooler's server connections.
        let Some(pooled) = pooled else { continue };
        let asked = (0..3).map(|_| async {
            let settings = "SELECT current_setting('statement_timeout') || ' ' || current_setting('lock_timeout') || ' ' || \
                            current_setting('transaction_isolation') || ' ' || current_setting('jit') || pg_sleep(0.3)";
            raw(pooled).await.query_typed(settings, &[]).await.unwrap()[0].get::<_, String>(0)
        });
        for settings in futures_util::future::join_all(asked).await {
            assert_eq!(settings, "0 0 serializable on");
        }
    }
}

#[tokio::test]
async fn increments_work_with_any_default_isolation_level() {
    let fixture = Fixture::new().await;
    let (id, epoch) = fixture.create("r", Some("g1")).await;
    contrary(&fixture.url).await;
    let fence = Fence { epoch: epoch.unwrap(), primary: storage("g1") };
    let pooler = pooler(&fixture.url, 4);
    for pooled in [None, Some(pooler.url.as_str())] {
        let store = store(&fixture.url, pooled, PostgresOptions::default()).await;
        let acknowledged = set(&["g1", "g2"]);
        let increments = (0..40).map(|_| store.generation_increment(id, Some(&fence), &acknowledged));
        for done in futures_util::future::join_all(increments).await {
            assert!(matches!(done.unwrap(), Outcome::Done(_)));
        }
    }
    assert_eq!(fixture.facts(id).await.facts.generation, Some(Generation(80)));
}

#[tokio::test]
async fn a_pooler_without_prepared_statements_works() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let pooler = pooler(&fixture.url, 3);
    // Other applications leave prepared statements with the names that drivers use.
    for _ in 0..6 {
        let other = raw(&pooler.url).await;
        for number in 0..40 {
            let _ = other.batch_execute(&format!("PREPARE s{number} AS SELECT {number}")).await;
        }
    }
    let mut stores = Vec::new();
    for _ in 0..3 {
        stores.push(store(&fixture.url, Some(&pooler.url), PostgresOptions::default()).await);
    }
    let (target, g2) = (Target::Id(id), storage("g2"));
    for _ in 0..20 {
        let all = stores.iter().map(|store| async {
            assert!(store.incumbent(&target).await.unwrap().is_some());
            assert!(store.election_facts(&target).await.unwrap().is_some());
            assert!(matches!(store.replica_mark(id, &g2).await.unwrap(), Outcome::Done(())));
            store.health_facts().await.unwrap();
            // A query and an upsert of the DSL.
            assert_eq!(store.primary_history(id, 9).await.unwrap().len(), 1);
            assert!(store.placement_store().unwrap().mover_lease(&fixture.voter.name).await.unwrap());
            store.repositories_count(&BTreeSet::from([node("g1")])).await.unwrap();
        });
        futures_util::future::join_all(all).await;
    }
    // The server's time limits apply there, too.
    let holder = raw(&fixture.url).await;
    holder.batch_execute("BEGIN; SELECT 1 FROM repositories FOR UPDATE").await.unwrap();
    let quick = PostgresOptions { lock_timeout: Duration::from_millis(100), ..PostgresOptions::default() };
    let locked = store(&fixture.url, Some(&pooler.url), quick).await.replica_mark(id, &g2).await.unwrap_err();
    assert_eq!(*locked.kind(), StoreErrorKind::Locked);
}

/// diesel prepares statements about migrations, so these need a session. Without one they fail without damage and say
/// why.
#[tokio::test]
async fn migrations_through_a_pooler_work_or_name_the_setting() {
    let url = cluster().database(false).await;
    let pooler = pooler(&url, 3);
    let all = (0..3).map(|_| PostgresStore::connect(&pooler.url, PostgresOptions::default()));
    for store in futures_util::future::join_all(all).await {
        let Err(error) = store else { continue };
        let cause = std::error::Error::source(&error).unwrap().to_string();
        assert!(cause.contains("database.session_pooled"), "{error}: {cause}");
    }
    let locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' \
                 AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";
    assert_eq!(raw(&url).await.query_one(locks, &[]).await.unwrap().get::<_, i64>(0), 0, "a lock was not released");
    let all = (0..3).map(|_| store(&url, Some(&pooler.url), PostgresOptions::default()));
    futures_util::future::join_all(all).await;
    // After the migrations no session is needed.
    connect(&pooler.url).await.settings_seed(&patient()).await.unwrap();
}

/// Why the store has a connection of its own. If this fails with a later diesel-async, consider using theirs.
#[tokio::test]
async fn the_connection_of_diesel_async_needs_a_session() {
    use diesel_async::{AsyncConnection, AsyncPgConnection, RunQueryDsl};
    let fixture = Fixture::new().await;
    let url =
        format!("{}{}options=-cTimeZone%3DAsia/Tokyo", fixture.url, if fixture.url.contains('?') { '&' } else { '?' });
    let mut connection = AsyncPgConnection::establish(&url).await.unwrap();
    connection.set_prepared_statement_cache_size(diesel::connection::CacheSize::Disabled);
    let state =
        "current_setting('TimeZone'), EXISTS (SELECT FROM pg_prepared_statements WHERE statement = current_query())";
    let state = diesel::select(diesel::dsl::sql::<(diesel::sql_types::Text, diesel::sql_types::Bool)>(state));
    let (zone, is_named): (String, bool) = state.get_result(&mut connection).await.unwrap();
    assert_eq!(zone, "UTC", "it changes the session");
    assert!(is_named, "it prepares by name, even without its cache");
}
