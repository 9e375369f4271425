//! Roles with few rights, and servers that hide some information.

use super::*;

/// Amazon Aurora refuses the function with this error; other servers refuse it to ordinary roles.
pub(super) async fn hide_timeline(client: &tokio_postgres::Client) {
    let hide = "CREATE FUNCTION public.pg_current_wal_insert_lsn() RETURNS pg_lsn LANGUAGE plpgsql AS $$ BEGIN
                    RAISE 'not supported on this server' USING ERRCODE = '55000';
                END $$";
    client.batch_execute(hide).await.unwrap();
    let first = "DO $$ BEGIN
                     EXECUTE format('ALTER DATABASE %I SET search_path = public, pg_catalog', current_database());
                 END $$";
    client.batch_execute(first).await.unwrap();
}

#[tokio::test]
async fn a_server_that_hides_its_timeline_can_be_used() {
    let url = cluster().database(false).await;
    let client = raw(&url).await;
    hide_timeline(&client).await;
    let fixture = Fixture::at(url.clone(), &patient()).await;
    let (repository, _) = fixture.create("r", Some("g1")).await;
    fixture.elect(repository, "elected", "g2").await;
    let hidden = fixture.store.epochs_given().await.unwrap().era;
    // The first role that may call it starts an era, once; the others stay in that era.
    client.batch_execute("DROP FUNCTION public.pg_current_wal_insert_lsn()").await.unwrap();
    let reported = connect(&url).await.epochs_given().await.unwrap().era;
    assert!(reported > hidden);
    hide_timeline(&client).await;
    assert_eq!(connect(&url).await.epochs_given().await.unwrap().era, reported);
}

/// Creates a role that may only log in; returns its name and the URL with it.
pub(super) async fn role(url: &str) -> (String, String) {
    let name = format!("Role {}", uuid::Uuid::new_v4().simple());
    let client = raw(url).await;
    client.batch_execute(&format!("CREATE ROLE \"{name}\" LOGIN PASSWORD '{PASSWORD}'")).await.unwrap();
    // The default from PostgreSQL 15 on.
    client.batch_execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC").await.unwrap();
    let mut as_role = url::Url::parse(url).unwrap();
    as_role.set_username(&name).unwrap();
    as_role.set_password(Some(PASSWORD)).unwrap();
    (name, as_role.to_string())
}

/// Runs the statements that the error names.
pub(super) async fn grant(url: &str, error: &StoreError) {
    let said = std::error::Error::source(error).unwrap().to_string();
    let (_, statements) = said.split_once("grant them: ").unwrap_or_else(|| panic!("{said}"));
    let reasons = ["permission denied", "must be owner", "no schema has been selected"];
    assert!(reasons.iter().any(|reason| said.contains(reason)), "{said}");
    raw(url).await.batch_execute(statements).await.unwrap();
}

/// Runs a cluster's statements, and creates a repository with a chosen id.
pub(super) async fn works(url: &str) {
    let fixture = plans::supervisor(url, "s1").await;
    plans::exercise(&fixture, "r").await;
    let chosen = NewRepository { id: Some(RepositoryId(77_777)), ..new_repository("chosen", Some("g1")) };
    assert!(matches!(fixture.store.repository_create(&chosen).await.unwrap(), Outcome::Done(_)));
}

#[tokio::test]
async fn a_role_that_owns_its_database_needs_nothing_else() {
    let url = cluster().database(false).await;
    let (name, as_role) = role(&url).await;
    let database = url.rsplit('/').next().unwrap();
    let client = raw(&url).await;
    client.batch_execute(&format!("ALTER DATABASE {database} OWNER TO \"{name}\"")).await.unwrap();
    // Before PostgreSQL 15 the schema belongs to the administrator and is open to all.
    client.batch_execute(&format!("ALTER SCHEMA public OWNER TO \"{name}\"")).await.unwrap();
    works(&as_role).await;
}

#[tokio::test]
async fn the_error_names_the_grants_for_migrations() {
    let url = cluster().database(false).await;
    let (_, as_role) = role(&url).await;
    let refused = PostgresStore::connect(&as_role, PostgresOptions::default()).await.unwrap_err();
    grant(&url, &refused).await;
    works(&as_role).await;
}

#[tokio::test]
async fn the_error_names_all_missing_rights_on_data() {
    let url = cluster().database(true).await;
    let (name, as_role) = role(&url).await;
    let refused = PostgresStore::connect(&as_role, PostgresOptions::default()).await.unwrap_err();
    grant(&url, &refused).await;
    let fixture = plans::supervisor(&as_role, "s1").await;
    plans::exercise(&fixture, "r").await;
    // As after a migration by another role.
    raw(&url).await.batch_execute(&format!("REVOKE ALL ON settings, storages FROM \"{name}\"")).await.unwrap();
    let refused = fixture.store.settings_seed(&patient()).await.unwrap_err();
    grant(&url, &refused).await;
    fixture.store.settings_seed(&patient()).await.unwrap();
    let chosen = NewRepository { id: Some(RepositoryId(77_777)), ..new_repository("chosen", Some("g1")) };
    let refused = fixture.store.repository_create(&chosen).await.unwrap_err();
    grant(&url, &refused).await;
    assert!(matches!(fixture.store.repository_create(&chosen).await.unwrap(), Outcome::Done(_)));
}
