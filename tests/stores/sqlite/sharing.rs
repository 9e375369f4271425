//! An application with diesel migrations of its own in the same file.

use super::support::{Database, create, facts, lan, options, repository, v};
use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};
use quorate::store::{
    HealthStore, OperationStore, Outcome,
    sqlite::{SqliteOptions, SqliteStore},
};
use quorate_test_support::{ROOT, STORED, sqlite::raw};
use std::{fs, path::Path};

/// Older than all of ours, which diesel would have to revert first.
const APPLICATION: EmbeddedMigrations = embed_migrations!("examples/embedded/migrations");

fn of_release(directory: &Path) -> Database {
    let database = Database::new();
    fs::copy(directory.join("quorate.db"), database.path()).unwrap();
    database
}

#[tokio::test]
async fn an_application_runs_and_reverts_its_migrations_whichever_came_first() {
    for is_quorate_first in [true, false] {
        let database = Database::new();
        if is_quorate_first {
            database.open().await;
        }
        let mut application = raw(&database.path());
        application.run_pending_migrations(APPLICATION).unwrap();
        let id = create(&database.started(&lan()).await.0, &repository("a")).await;
        assert_eq!(application.revert_all_migrations(APPLICATION).unwrap().len(), 1);
        assert_eq!(facts(&database.open().await, id).await.facts.repository, id);
    }
}

#[tokio::test]
async fn a_file_of_each_release_opens_beside_an_application_and_leaves_its_table_on_request() {
    let ours = fs::read_dir(Path::new(ROOT).join("migrations/sqlite")).unwrap().count();
    for release in fs::read_dir(STORED).unwrap() {
        let database = of_release(&release.unwrap().path());
        let mut application = raw(&database.path());
        application.run_pending_migrations(APPLICATION).unwrap();
        let store = database.open().await;
        assert_eq!(
            application.applied_migrations().unwrap().len(),
            ours + 1,
            "the last release looks for its rows there"
        );

        store.leave_diesel_table().await.unwrap();
        store.leave_diesel_table().await.unwrap();
        assert_eq!(application.revert_all_migrations(APPLICATION).unwrap().len(), 1);
        SqliteStore::open(&database.url(), SqliteOptions { migrate: false, ..options() }).await.unwrap();
    }
}

#[tokio::test]
async fn an_upgrade_that_needs_a_name_of_the_application_is_refused() {
    let database = of_release(&Path::new(STORED).join("9d2547b"));
    database.hand().run("CREATE TABLE moves (piece TEXT)");
    let refused = SqliteStore::open(&database.url(), options()).await.unwrap_err().to_string();
    assert!(refused.contains("tables moves;") && refused.contains("rename"), "{refused}");
}

#[tokio::test]
async fn a_heartbeat_does_not_wait_for_the_end_of_a_slow_import() {
    let database = Database::new();
    let (store, voter) = database.started(&lan()).await;
    // Slows the import down on any machine, and records how far it was at the heartbeat.
    database.hand().run(
        "CREATE TABLE seen (repositories INTEGER);
         CREATE TRIGGER see AFTER UPDATE ON supervisors BEGIN INSERT INTO seen SELECT count(*) FROM repositories; END;
         CREATE TRIGGER slow AFTER INSERT ON repositories WHEN NOT EXISTS (SELECT 1 FROM seen)
         BEGIN SELECT count(*) FROM sqlite_master a, sqlite_master b, sqlite_master c; END",
    );
    let new: Vec<_> = (0..200).map(|number| repository(&format!("r{number}"))).collect();
    let virtual_storage = v();
    let (added, heartbeat) =
        tokio::join!(store.repositories_add(&virtual_storage, &new), store.supervisor_heartbeat(&voter));

    heartbeat.unwrap();
    assert!(matches!(added, Ok(Some(Outcome::Done(added))) if added.len() == 200));
    assert_eq!(
        database.hand().ask("SELECT iif(min(repositories) BETWEEN 1 AND 199, 'during', 'apart') FROM seen"),
        "during"
    );
}
