//! Errors on opening a database, and many processes that open it at once.

use super::support::{Database, create, elect, lan, options, repository};
use quorate::store::{
    ElectionStore, HealthStore, StoreErrorKind,
    sqlite::{SqliteOptions, SqliteStore},
};
use std::time::Duration;

async fn kind_of(url: &str, options: SqliteOptions) -> StoreErrorKind {
    SqliteStore::open(url, options).await.unwrap_err().kind().clone()
}

#[tokio::test]
async fn an_invalid_address_is_refused_with_the_reason() {
    for (url, reason) in [
        ("postgres://x", "sqlite:PATH"),
        ("sqlite:", "missing"),
        ("sqlite://", "missing"),
        ("sqlite::memory:", "in memory"),
        ("sqlite://:memory:", "in memory"),
        ("sqlite:file:x?mode=memory", "in memory"),
        ("sqlite:x.db?mode=ro", "parameters"),
    ] {
        match kind_of(url, options()).await {
            StoreErrorKind::InvalidUrl(why) => assert!(why.contains(reason), "{url}: {why}"),
            other => panic!("{url}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn all_forms_of_the_address_name_the_same_file() {
    let database = Database::new();
    let one = database.open().await;
    let stored = one.settings_seed(&lan()).await.unwrap();
    for form in ["sqlite://", "sqlite:///", "sqlite:////"] {
        let two = SqliteStore::open(&format!("{form}{}", database.path().display()), options()).await.unwrap();
        assert_eq!(two.settings_seed(&lan()).await.unwrap(), stored, "{form}");
    }
}

#[tokio::test]
async fn a_missing_folder_a_folder_and_a_foreign_file_have_different_errors() {
    let database = Database::new();
    let folder = database.path().parent().unwrap().to_owned();
    let missing = kind_of(&format!("sqlite:{}/no/such.db", folder.display()), options()).await;
    assert_eq!(missing, StoreErrorKind::DatabaseMissing);
    let is_folder = kind_of(&format!("sqlite:{}", folder.display()), options()).await;
    assert!(matches!(&is_folder, StoreErrorKind::InvalidUrl(why) if why.contains("folder")), "{is_folder:?}");
    for content in ["no database at all, whatever its name says", "short"] {
        std::fs::write(database.path(), content).unwrap();
        let foreign = kind_of(&database.url(), options()).await;
        assert!(matches!(&foreign, StoreErrorKind::InvalidUrl(why) if why.contains("not an SQLite")), "{foreign:?}");
        let error = SqliteStore::open(&database.url(), options()).await.unwrap_err().to_string();
        assert!(error.contains(database.path().to_str().unwrap()), "{error}");
        assert_eq!(std::fs::read_to_string(database.path()).unwrap(), content, "the file is unchanged");
    }
}

/// Data written before the ninth migration is shown in the current format.
#[tokio::test]
async fn reasons_stored_by_earlier_releases_are_renamed() {
    let database = Database::new();
    let (store, voter) = database.started(&lan()).await;
    let led = quorate::store::NewRepository { primary: Some(super::support::storage("g1")), ..repository("a") };
    let id = create(&store, &led).await;
    elect(&store, id, "g2", &voter, "elected").await;
    drop(store);
    let down = "migrations/sqlite/2026-12-18-000009_locks_and_decisions/down.sql";
    let down = std::fs::read_to_string(std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(down)).unwrap();
    let mut hand = database.hand();
    hand.run(&down);
    hand.run(
        "INSERT INTO decisions VALUES ('made', 0, NULL, NULL, 'creation', 'created', '{}');
         UPDATE primary_changes SET decision = 'made' WHERE decision IS NULL;
         DELETE FROM quorate_migrations WHERE version = '20261218000009'",
    );
    assert_eq!(
        hand.ask("SELECT group_concat(kind, ' ') FROM (SELECT kind FROM decisions ORDER BY 1)"),
        "creation election"
    );
    let store = database.open().await;
    assert_eq!(hand.ask("SELECT group_concat(kind, ' ') FROM decisions"), "elect");
    let history = store.primary_history(id, 10).await.unwrap();
    let why: Vec<_> = history.iter().map(|change| change.why.as_deref().is_some()).collect();
    assert_eq!(why, [true, false], "a creation has no reason");
}

#[tokio::test]
async fn without_migrate_the_error_names_missing_migrations() {
    let database = Database::new();
    let forbidden = SqliteOptions { migrate: false, ..options() };
    let StoreErrorKind::NotMigrated(names) = kind_of(&database.url(), forbidden).await else { panic!() };
    let folder = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/migrations/sqlite")).unwrap();
    let mut known: Vec<_> = folder.map(|one| one.unwrap().file_name().into_string().unwrap()).collect();
    known.sort();
    assert_eq!(names, known);
    assert_eq!(SqliteStore::pending_migrations(&database.url(), options()).await.unwrap(), names);
    drop(database.open().await);
    SqliteStore::open(&database.url(), forbidden).await.expect("no migration is pending");
    assert!(SqliteStore::pending_migrations(&database.url(), options()).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_newer_schema_stays_unchanged() {
    let database = Database::new();
    drop(database.open().await);
    database.hand().run("INSERT INTO quorate_migrations (version) VALUES ('29990101000000')");
    let found = kind_of(&database.url(), options()).await;
    assert_eq!(found, StoreErrorKind::NewerSchema(vec!["29990101000000".into()]));
}

#[tokio::test]
async fn the_first_release_can_be_admitted_and_the_database_upgraded_again() {
    let database = Database::new();
    let store = database.open().await;
    let applied = || database.hand().ask("SELECT max(version) || ' ' || count(*) FROM __diesel_schema_migrations");
    let whole = database.hand().ask("SELECT max(version) || ' ' || count(*) FROM quorate_migrations");
    store.operation_store().unwrap().admit_first_release().await.unwrap();
    assert_eq!(applied(), "20261125000008 8", "what the first release knows");
    drop(database.open().await);
    assert_eq!(applied(), whole);
}

#[tokio::test]
async fn another_applications_file_is_refused_and_stays_unchanged() {
    for (made, named) in [
        ("CREATE TABLE Settings (key TEXT)", "tables settings;"),
        ("CREATE TABLE repositories (id INTEGER); CREATE TABLE users (id INTEGER)", "tables repositories;"),
    ] {
        let database = Database::new();
        let mut hand = database.hand();
        hand.run(made);
        drop(hand);
        let before = std::fs::read(database.path()).unwrap();
        let refused = kind_of(&database.url(), options()).await;
        assert!(matches!(&refused, StoreErrorKind::InvalidUrl(why) if why.contains(named)), "{refused:?}");
        assert!(SqliteStore::pending_migrations(&database.url(), options()).await.is_err());
        assert!(std::fs::read(database.path()).unwrap() == before, "{named} the file was changed");
    }
    // Tables with other names are allowed.
    let database = Database::new();
    database.hand().run("CREATE TABLE users (id INTEGER)");
    database.open().await;
}

#[tokio::test]
async fn a_lock_that_blocks_the_first_migration_is_reported_as_locked() {
    let database = Database::new();
    let mut hand = database.hand();
    hand.run("PRAGMA journal_mode = WAL; BEGIN IMMEDIATE");
    let impatient = SqliteOptions { busy_timeout: Duration::from_millis(100), ..options() };
    let error = SqliteStore::open(&database.url(), impatient).await.unwrap_err();
    assert_eq!(*error.kind(), StoreErrorKind::Locked);
    assert!(error.is_transient());
    hand.run("ROLLBACK");
    SqliteStore::open(&database.url(), impatient).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn eight_openers_of_a_fresh_file_all_succeed() {
    for round in 0..8 {
        let database = Database::new();
        let url = database.url();
        let openers: Vec<_> = (0..8)
            .map(|_| {
                let url = url.clone();
                tokio::spawn(async move {
                    // On a busy machine a debug build migrates for longer than the default.
                    let options = SqliteOptions { busy_timeout: Duration::from_secs(20), ..SqliteOptions::default() };
                    let store = SqliteStore::open(&url, options).await?;
                    store.settings_seed(&lan()).await
                })
            })
            .collect();
        let mut clusters = std::collections::BTreeSet::new();
        for opener in openers {
            clusters.insert(opener.await.unwrap().unwrap_or_else(|e| panic!("round {round}: {e:?}")).cluster);
        }
        assert_eq!(clusters.len(), 1, "one cluster id for all");
    }
}

#[tokio::test]
async fn a_file_replaced_while_the_store_is_open_is_detected() {
    let (one, two) = (Database::new(), Database::new());
    let store = one.open().await;
    let before = store.settings_seed(&lan()).await.unwrap();
    let after = two.open().await.settings_seed(&lan()).await.unwrap();
    two.hand().run("PRAGMA wal_checkpoint(TRUNCATE)");

    let aside = one.path().with_extension("aside");
    std::fs::rename(one.path(), &aside).unwrap();
    let gone = store.settings_update(&lan()).await.unwrap_err();
    assert_eq!(*gone.kind(), StoreErrorKind::DatabaseMissing);
    assert!(!one.path().exists(), "no empty database is created instead");

    for log in ["quorate.db-wal", "quorate.db-shm"] {
        let _ = std::fs::remove_file(one.path().with_file_name(log));
    }
    std::fs::copy(two.path(), one.path()).unwrap();
    let found = store.settings_seed(&lan()).await.unwrap();
    assert_ne!(found.cluster, before.cluster, "the old file is no longer used");
    assert_eq!(found.cluster, after.cluster);
}

#[tokio::test]
async fn a_path_may_contain_characters_with_a_meaning_in_addresses() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["50%25 off.db", "a b&c=d.db", "naïve.db"] {
        let url = format!("sqlite:{}/{name}", folder.path().display());
        let store = SqliteStore::open(&url, options()).await.unwrap();
        store.settings_seed(&lan()).await.unwrap();
        assert!(folder.path().join(name).is_file(), "{name}");
    }
}
