//! An application with diesel migrations of its own in the same database.

use super::{
    migrations::{ours, schema, stored},
    *,
};
use diesel_async::{AsyncConnection, AsyncPgConnection, async_connection_wrapper::AsyncConnectionWrapper};
use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};

/// Older than all of ours, which diesel would have to revert first.
const APPLICATION: EmbeddedMigrations = embed_migrations!("../../examples/embedded/migrations");

type Harness = AsyncConnectionWrapper<AsyncPgConnection>;

async fn application<T: Send + 'static>(url: &str, work: fn(&mut Harness) -> T) -> T {
    let mut harness = Harness::from(AsyncPgConnection::establish(url).await.unwrap());
    tokio::task::spawn_blocking(move || work(&mut harness)).await.unwrap()
}

/// Returns the number of migrations that ran.
async fn run(url: &str) -> usize {
    application(url, |harness| harness.run_pending_migrations(APPLICATION).unwrap().len()).await
}

async fn revert(url: &str) {
    assert_eq!(application(url, |harness| harness.revert_all_migrations(APPLICATION).unwrap().len()).await, 1);
}

async fn refusal(url: &str) -> String {
    let refused = PostgresStore::open(url, PostgresOptions::default()).await.unwrap_err();
    assert!(matches!(refused.kind(), StoreErrorKind::InvalidUrl(_)), "{refused}");
    refused.to_string()
}

#[tokio::test]
async fn an_application_runs_and_reverts_its_migrations_whichever_came_first() {
    for is_quorate_first in [true, false] {
        let url = cluster().database(is_quorate_first).await;
        assert_eq!(run(&url).await, 1);
        let (repository, _) = Fixture::at(url.clone(), &patient()).await.create("r", None).await;
        assert_eq!(run(&url).await, 0);
        revert(&url).await;
        assert!(connect(&url).await.election_facts(&Target::Id(repository)).await.unwrap().is_some());
    }
}

#[tokio::test]
async fn a_database_of_each_release_opens_beside_an_application_and_leaves_its_table_on_request() {
    for (release, url) in stored().await {
        run(&url).await;
        let store = connect(&url).await;
        let rows = application(&url, |harness| harness.applied_migrations().unwrap().len()).await;
        assert_eq!(rows, ours().len() + 1, "{release}: the last release looks for its rows there");
        assert!(store.admit_first_release().await.unwrap_err().to_string().contains("20260501120000"));

        store.leave_diesel_table().await.unwrap();
        store.leave_diesel_table().await.unwrap();
        revert(&url).await;
        PostgresStore::open(&url, PostgresOptions { migrate: false, ..PostgresOptions::default() }).await.unwrap();
    }
}

#[tokio::test]
async fn the_applications_tables_may_belong_to_another_role() {
    let url = cluster().database(false).await;
    run(&url).await;
    raw(&url).await.batch_execute(&format!("GRANT ALL ON SCHEMA public TO {GUARDED}")).await.unwrap();
    let guarded = cluster().guarded_url(url.rsplit('/').next().unwrap(), Some(PASSWORD));
    connect(&guarded).await;
    connect(&guarded).await.leave_diesel_table().await.unwrap();
    revert(&url).await;
}

#[tokio::test]
async fn restoring_a_praefects_database_keeps_the_applications_migrations() {
    let url = adoption::left_by_a_praefect().await;
    let store = connect(&url).await;
    run(&url).await;
    store.praefect_restore().await.unwrap();
    revert(&url).await;
}

#[tokio::test]
async fn a_schema_that_would_hide_the_applications_tables_is_refused() {
    let url = cluster().database(false).await;
    run(&url).await;
    let role: String = raw(&url).await.query_one("SELECT current_user::text", &[]).await.unwrap().get(0);
    let refused = refusal(&format!("{url}?schema={role}")).await;
    assert!(refused.contains("search_path") && refused.contains(&format!("{role}_cluster")), "{refused}");
    connect(&format!("{url}?schema={role}_cluster")).await;
    assert_eq!(run(&url).await, 0, "the application no longer finds its tables");
}

#[tokio::test]
async fn another_applications_names_are_refused_with_the_remedy_and_nothing_is_changed() {
    let tables = "SELECT array_agg(relname::text ORDER BY relname) FROM pg_class WHERE relkind IN ('r', 'S', 'v')
        AND relnamespace = 'public'::regnamespace AND relname !~ '^quorate_|_id_seq$'";
    let tables: Vec<String> = raw(&cluster().database(true).await).await.query_one(tables, &[]).await.unwrap().get(0);
    let others = [
        ("TYPE", "replication_job_state", "AS ENUM ('new')"),
        ("SEQUENCE", "verification_queue", ""),
        ("TABLE", "changes_at", "()"),
        ("FUNCTION", "notify_on_change", "() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'"),
    ];

    let url = cluster().database(false).await;
    let client = raw(&url).await;
    for (kind, name, definition) in tables.iter().map(|name| ("TABLE", name.as_str(), "(key text)")).chain(others) {
        client.batch_execute(&format!("CREATE {kind} {name} {definition}")).await.unwrap();
        let before = schema(&client).await;
        let refused = refusal(&url).await;
        assert!(refused.contains(name) && refused.contains("database.schema"), "{name}: {refused}");
        assert_eq!(schema(&client).await, before, "{name}");
        client.batch_execute(&format!("DROP {kind} {name}")).await.unwrap();
    }
}

#[tokio::test]
async fn the_owner_keeps_its_rights_after_an_administrator_has_created_the_ledger() {
    let url = cluster().database(false).await;
    let client = raw(&url).await;
    client.batch_execute(&format!("GRANT ALL ON SCHEMA public TO {GUARDED}")).await.unwrap();
    let owner = cluster().guarded_url(url.rsplit('/').next().unwrap(), Some(PASSWORD));
    connect(&owner).await;
    client.batch_execute("ALTER TABLE quorate_migrations RENAME TO __diesel_schema_migrations").await.unwrap();

    connect(&url).await.leave_diesel_table().await.unwrap();
    client.batch_execute("DROP FUNCTION quorate_functions_version").await.unwrap();
    connect(&owner).await;
}
