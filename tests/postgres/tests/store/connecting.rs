//! Each problem with a database has its own error kind.

use super::*;
use crate::postgres::launch;
use quorate::testing::wait;
use quorate_test_support::ports;

async fn kind(url: &str, options: PostgresOptions) -> StoreErrorKind {
    let error = PostgresStore::connect(url, options).await.expect_err("must fail");
    let reported = format!("{error} {error:?}");
    assert!(!reported.contains("hunter2"), "{reported}");
    error.kind().clone()
}

#[tokio::test]
async fn every_connection_error_has_its_kind() {
    let options = PostgresOptions::default;
    let good = cluster().database(true).await;
    let closed = format!("postgres://u:hunter2@{}/d", ports::address());
    assert_eq!(kind(&closed, options()).await, StoreErrorKind::Unreachable);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = format!("postgres://u:hunter2@127.0.0.1:{}/d", silent.local_addr().unwrap().port());
    let hasty = PostgresOptions { connect_timeout: Duration::from_millis(200), ..options() };
    assert_eq!(kind(&silent, hasty).await, StoreErrorKind::Unreachable);
    let wrong = cluster().guarded_url("postgres", Some("hunter2"));
    assert_eq!(kind(&wrong, options()).await, StoreErrorKind::Authentication);
    let none = cluster().guarded_url("postgres", None);
    assert_eq!(kind(&none, options()).await, StoreErrorKind::Authentication);
    let missing = cluster().url("no_such_database");
    assert_eq!(kind(&missing, options()).await, StoreErrorKind::DatabaseMissing);
    assert!(matches!(kind("postgres://u:hunter2@h/d?sslmode=always", options()).await, StoreErrorKind::InvalidUrl(_)));

    // The first host does not answer, so the second one is used.
    let several = good.replace("127.0.0.1:", "127.0.0.1:1,127.0.0.1:");
    assert!(PostgresStore::connect(&several, options()).await.is_ok());

    let guarded = cluster().guarded_url("postgres", Some(PASSWORD));
    let store = PostgresStore::connect(&guarded, PostgresOptions { migrate: false, ..options() }).await;
    assert!(matches!(store.unwrap_err().kind(), StoreErrorKind::NotMigrated(_)), "{GUARDED} can connect");
}

/// Hosts share the time limit.
#[tokio::test]
async fn a_silent_host_leaves_time_for_the_others() {
    let good = cluster().database(true).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let several = good.replace("127.0.0.1:", &format!("127.0.0.1:{},127.0.0.1:", silent.local_addr().unwrap().port()));
    let limit = Duration::from_secs(20);
    let options = PostgresOptions { connect_timeout: limit, ..PostgresOptions::default() };
    let connected = async { PostgresStore::connect(&several, options).await.unwrap().changes_since(None).await };
    wait::within("the second host is used", limit, connected).await.unwrap();
}

/// A caller that prints an error sees which server failed, and why.
#[tokio::test]
async fn the_text_of_a_connection_error_contains_server_and_cause() {
    let text = async |url: &str| {
        let error = PostgresStore::connect(url, PostgresOptions::default()).await.expect_err("must fail");
        quorate::Error::from(error).to_string()
    };
    let port = ports::address().port();
    let closed = text(&format!("postgres://u:hunter2@127.0.0.1:{port}/d")).await;
    let server = format!("the store is unavailable: connect: the database cannot be reached: 127.0.0.1:{port}: ");
    assert!(closed.starts_with(&server) && closed.contains("Connection refused"), "{closed}");
    let refused = text(&cluster().guarded_url("postgres", Some("hunter2"))).await;
    assert!(refused.contains(&format!("password authentication failed for user \"{GUARDED}\"")), "{refused}");
    let missing = text(&cluster().url("no_such_database")).await;
    assert!(missing.contains("database \"no_such_database\" does not exist"), "{missing}");
}

#[tokio::test]
async fn a_read_only_server_is_reported_as_read_only() {
    let url = cluster().database(true).await;
    let store = connect(&url).await;
    let client = raw(&url).await;
    let name: String = client.query_one("SELECT current_database()::text", &[]).await.unwrap().get(0);
    client.batch_execute(&format!("ALTER DATABASE {name} SET default_transaction_read_only = on")).await.unwrap();
    assert_eq!(kind(&url, PostgresOptions::default()).await, StoreErrorKind::ReadOnly);
    let error = store.settings_seed(&patient()).await.unwrap_err();
    assert_eq!((error.kind(), error.op()), (&StoreErrorKind::ReadOnly, StoreOp::SettingsSeed));
}

/// Of two servers, as around a promotion, the writable one is used in either order.
#[tokio::test]
async fn a_server_that_became_read_only_is_replaced_by_a_writable_one() {
    let name = cluster().database(true).await.rsplit('/').next().unwrap().to_owned();
    let (other, _shell) = launch(false);
    raw(&other).await.batch_execute(&format!("CREATE DATABASE {name}")).await.unwrap();
    let mut second = url::Url::parse(&other).unwrap();
    second.set_path(&name);
    let servers = [cluster().url(&name), second.to_string()];
    connect(&servers[1]).await.disconnect();
    let port = |url: &str| url.rsplit(':').next().unwrap().split('/').next().unwrap().to_owned();
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", port(&servers[0]), port(&servers[1]));
    let several = format!("postgres://postgres@{hosts}/{name}?target_session_attrs=read-write");
    let takes_writes = async |number: usize, writes: bool| {
        let setting = if writes { "off" } else { "on" };
        let alter = format!("ALTER DATABASE {name} SET default_transaction_read_only = {setting}");
        // Not from this database, which may refuse connections.
        let admin = servers[number].replace(&format!("/{name}"), "/postgres");
        raw(&admin).await.batch_execute(&alter).await.unwrap();
    };
    takes_writes(0, false).await;
    let store = connect(&several).await;
    store.settings_seed(&patient()).await.unwrap();
    let seeded = "SELECT count(*) FROM settings";
    assert_eq!(
        raw(&servers[1]).await.query_one(seeded, &[]).await.unwrap().get::<_, i64>(0),
        1,
        "the second host was used"
    );

    takes_writes(0, true).await;
    takes_writes(1, false).await;
    let sessions = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
                    WHERE datname = current_database() AND pid <> pg_backend_pid()";
    raw(&servers[1]).await.query_one(sessions, &[]).await.unwrap();
    wait::until_async("the first takes it now", Duration::from_secs(30), async || {
        store.settings_seed(&patient()).await.is_ok()
    })
    .await;
    assert_eq!(raw(&servers[0]).await.query_one(seeded, &[]).await.unwrap().get::<_, i64>(0), 1);
}

#[tokio::test]
async fn errors_name_missing_and_unknown_migrations() {
    let url = cluster().database(false).await;
    let strict = PostgresOptions { migrate: false, ..PostgresOptions::default() };
    let StoreErrorKind::NotMigrated(mut names) = kind(&url, strict.clone()).await else { panic!() };
    assert!(names.pop().unwrap().starts_with("functions_"));
    let tables = super::migrations::ours();
    assert_eq!(names, tables.iter().map(|folder| folder.file_name().unwrap().to_string_lossy()).collect::<Vec<_>>());
    let client = raw(&url).await;
    let tables = "SELECT count(*) FROM pg_class WHERE relnamespace = 'public'::regnamespace";
    assert_eq!(client.query_one(tables, &[]).await.unwrap().get::<_, i64>(0), 0, "no table was created");
    connect(&url).await;
    assert!(PostgresStore::connect(&url, strict.clone()).await.is_ok());
    client.batch_execute("INSERT INTO quorate_migrations VALUES ('20990101000000')").await.unwrap();
    for options in [strict, PostgresOptions::default()] {
        assert_eq!(kind(&url, options).await, StoreErrorKind::NewerSchema(vec!["20990101000000".into()]));
    }
}

/// Does not migrate through a transaction pooler.
#[tokio::test]
async fn migrations_use_the_address_that_keeps_a_session() {
    let url = cluster().database(false).await;
    let nowhere = format!("postgres://u:hunter2@{}/d", ports::address());
    let error = PostgresStore::connect_through(&url, &nowhere, PostgresOptions::default()).await.unwrap_err();
    assert_eq!(*error.kind(), StoreErrorKind::Unreachable);
    let client = raw(&url).await;
    let tables = "SELECT count(*) FROM pg_class WHERE relnamespace = 'public'::regnamespace";
    assert_eq!(
        client.query_one(tables, &[]).await.unwrap().get::<_, i64>(0),
        0,
        "nothing was migrated through the pooler"
    );
    let named = |application: &str| format!("{url}?application_name={application}");
    let store = PostgresStore::connect_through(&named("pooled"), &named("session"), PostgresOptions::default()).await;
    store.unwrap().settings_seed(&patient()).await.unwrap();
}

#[tokio::test]
async fn eight_supervisors_may_migrate_at_once() {
    let url = cluster().database(false).await;
    let all = (0..8).map(|_| PostgresStore::connect(&url, PostgresOptions::default()));
    for store in futures_util::future::join_all(all).await {
        store.unwrap();
    }
    let client = raw(&url).await;
    let applied = client.query_one("SELECT count(*) FROM quorate_migrations", &[]).await.unwrap();
    assert_eq!(applied.get::<_, i64>(0), super::migrations::ours().len() as i64);
}

#[tokio::test]
async fn locks_timeouts_and_lost_connections_are_told_apart_by_their_codes() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let holder = raw(&fixture.url).await;
    holder.batch_execute("BEGIN; SELECT 1 FROM repositories FOR UPDATE").await.unwrap();
    let mark = |store: PostgresStore| async move { store.replica_mark(id, &storage("g2")).await.unwrap_err() };
    let quick = PostgresOptions { lock_timeout: Duration::from_millis(100), ..PostgresOptions::default() };
    let locked = mark(PostgresStore::connect(&fixture.url, quick).await.unwrap()).await;
    assert_eq!(*locked.kind(), StoreErrorKind::Locked);
    let slow = PostgresOptions {
        statement_timeout: Duration::from_millis(200),
        lock_timeout: Duration::from_secs(9),
        ..PostgresOptions::default()
    };
    let late = mark(PostgresStore::connect(&fixture.url, slow).await.unwrap()).await;
    assert_eq!(*late.kind(), StoreErrorKind::Timeout);

    let killer = raw(&fixture.url).await;
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
                   AND application_name = 'quorate' AND wait_event_type = 'Lock'";
    let kill = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() \
                AND application_name = 'quorate'";
    let g2 = storage("g2");
    let (lost, ()) = tokio::join!(fixture.store.replica_mark(id, &g2), async {
        until(&killer, waiting, 1).await;
        killer.batch_execute(kill).await.unwrap();
    });
    assert_eq!(*lost.unwrap_err().kind(), StoreErrorKind::ConnectionLost);
    // Killed connections are not used again.
    for _ in 0..10 {
        fixture.facts(id).await;
    }
    // An idle connection may fail once, but not twice.
    let idle = fixture.store.health_facts().await;
    assert!(idle.is_ok() || fixture.store.health_facts().await.is_ok());
    assert!(!format!("{:?}", fixture.store).contains("127.0.0.1"));
}
