//! Transactions that keep the server from removing old versions of rows.

use super::*;
use crate::server::Server;

/// Uses up as many transaction ids as some hours of heartbeats.
const HOURS: &str = "CREATE TEMP TABLE used (n int);
DO $$ BEGIN FOR n IN 1..10001 LOOP BEGIN INSERT INTO used VALUES (n); EXCEPTION WHEN division_by_zero THEN END; END LOOP; END $$";

#[tokio::test]
async fn what_holds_back_vacuum_is_named_with_its_age() {
    let mut server = Server::new();
    server.control("start");
    let admin = raw(&server.url()).await;
    for setting in ["max_prepared_transactions = 2", "wal_level = logical"] {
        admin.batch_execute(&format!("ALTER SYSTEM SET {setting}")).await.unwrap();
    }
    server.control("restart");
    let fixture = Fixture::at(server.url(), &patient()).await;
    let blocker = async |open_for| fixture.store.inspection_store().unwrap().vacuum_blocker(open_for).await.unwrap();
    let (long, any) = (Duration::from_secs(3_600), Duration::ZERO);
    assert_eq!(blocker(long).await, None);

    let admin = raw(&server.url()).await;
    admin.batch_execute("CREATE ROLE shop SUPERUSER LOGIN").await.unwrap();
    let shop = raw(&server.url().replace("postgres@", "shop@")).await;
    let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT";
    shop.batch_execute(begin).await.unwrap();
    let process: i32 = shop.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
    admin.batch_execute(HOURS).await.unwrap();
    let found = blocker(any).await.unwrap();
    assert_eq!(found.description, format!("a transaction of user shop (process {process})"));
    assert!(found.open_for.unwrap() > Duration::ZERO && found.transactions > 10_000, "{found:?}");
    assert_eq!(blocker(long).await, None, "it is too young");

    // An ordinary role does not see how long it has been open.
    for statement in ["CREATE ROLE plain LOGIN", "CREATE DATABASE own OWNER plain"] {
        admin.batch_execute(statement).await.unwrap();
    }
    let url = format!("postgres://plain@127.0.0.1:{}/own", server.port());
    let own = connect(&url).await;
    let other = raw(&url.replace("plain@", "postgres@")).await;
    other.batch_execute(begin).await.unwrap();
    admin.batch_execute("DROP TABLE used").await.unwrap();
    admin.batch_execute(HOURS).await.unwrap();
    let found = own.inspection_store().unwrap().vacuum_blocker(long).await.unwrap().unwrap();
    assert!(found.description.starts_with("a transaction of user postgres"), "{found:?}");
    assert!(found.open_for.is_none() && found.transactions > 10_000, "{found:?}");

    shop.batch_execute("COMMIT; BEGIN; CREATE TABLE t (); PREPARE TRANSACTION 'two phases'").await.unwrap();
    admin.batch_execute("DROP TABLE used").await.unwrap();
    admin.batch_execute(HOURS).await.unwrap();
    let found = blocker(any).await.unwrap();
    assert_eq!(found.description, "the prepared transaction 'two phases' of user shop");
    assert!(found.open_for.is_some());

    shop.batch_execute("ROLLBACK PREPARED 'two phases'").await.unwrap();
    let create = "SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')::text";
    shop.batch_execute(create).await.unwrap();
    admin.batch_execute("DROP TABLE used").await.unwrap();
    admin.batch_execute(HOURS).await.unwrap();
    assert_eq!(blocker(any).await.unwrap().description, "the replication slot forgotten");
}

/// Heartbeats of two hours, without the time between them.
const HEARTBEATS: &str = "DO $$ BEGIN FOR n IN 1..7200 LOOP
    UPDATE supervisors SET heartbeat_at = clock_timestamp(), heartbeat_minute = n / 60; COMMIT; END LOOP; END $$";
const PAGES: &str = "EXPLAIN (ANALYZE, BUFFERS) SELECT * FROM quorate_supervisors()";

#[tokio::test]
async fn lookups_read_few_rows_after_hours_of_a_forgotten_transaction() {
    let fixture = Fixture::new().await;
    for name in ["s2", "s3"] {
        fixture.store.supervisor_register(&registration(name)).await.unwrap();
    }
    let (repository, _) = fixture.create("a", Some("g1")).await;
    let names = async || {
        let facts = fixture.facts(repository).await.facts;
        facts.supervisors.iter().map(|row| row.name.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(names().await, ["s1", "s2", "s3"]);

    let (forgotten, admin) = (raw(&fixture.url).await, raw(&fixture.url).await);
    forgotten.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM supervisors").await.unwrap();
    admin.batch_execute(HEARTBEATS).await.unwrap();
    admin.batch_execute(PAGES).await.unwrap(); // The first call reads the catalog, too.
    let plan = admin.query(PAGES, &[]).await.unwrap().iter().map(|row| row.get(0)).collect::<Vec<String>>().join("\n");
    let pages = plan.split("hit=").nth(1).unwrap().split_whitespace().next().unwrap();
    assert!((1..100).contains(&pages.parse().unwrap()), "{plan}");

    // Supervisors read the health facts about once a second, and learn from them how to read.
    fixture.store.health_facts().await.unwrap();
    assert_eq!(names().await, ["s1", "s2", "s3"]);
    let marked = "CREATE OR REPLACE FUNCTION quorate_supervisors() RETURNS SETOF supervisors LANGUAGE sql STABLE
        AS $$ SELECT * FROM supervisors WHERE name = 's2' $$";
    admin.batch_execute(marked).await.unwrap();
    assert_eq!(names().await, ["s2"], "lookups read the whole table");
}
