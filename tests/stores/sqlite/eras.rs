//! Restored backups of a file.

use super::{
    restored::{Which, a_backup_without_the_last_writes_is_restored, an_older_backup_is_restored},
    support::{Database, options},
};
use quorate::store::{Store, sqlite::SqliteStore};
use std::sync::Arc;

async fn open(original: &Database, backup: &Database, which: Which) -> Arc<dyn Store> {
    let database = if which == Which::Original { original } else { backup };
    Arc::new(SqliteStore::open(&database.url(), options()).await.unwrap())
}

#[actix::test]
async fn d13_an_older_backup_elects_and_acknowledges_nothing_until_it_is_repaired() {
    let (original, backup) = (Database::new(), Database::new());
    let open = async |which: Which| open(&original, &backup, which).await;
    let copy = format!("VACUUM INTO '{}'", backup.path().display());
    let era = an_older_backup_is_restored(open, async || original.hand().run(&copy)).await;
    let mut hand = backup.hand();
    assert_eq!(hand.ask("SELECT max(era) FROM eras"), era.to_string());
    assert_eq!(hand.ask("SELECT count(*) FROM eras"), "2");
    let why = hand.ask("SELECT reason FROM eras ORDER BY era DESC LIMIT 1");
    assert_eq!(why, "repair by s1: an older backup was restored");
    let minutes = "unixepoch() / 60 - unixepoch('2026-01-01') / 60";
    assert_eq!(
        hand.ask(&format!("SELECT {minutes} - max(era) BETWEEN 0 AND 2 FROM eras")),
        "1",
        "the minutes since 2026-01-01"
    );
}

#[actix::test]
async fn a_replica_that_lacks_writes_the_backup_forgot_is_outdated() {
    let (original, backup) = (Database::new(), Database::new());
    let open = async |which: Which| open(&original, &backup, which).await;
    let copy = format!("VACUUM INTO '{}'", backup.path().display());
    a_backup_without_the_last_writes_is_restored(open, async || original.hand().run(&copy)).await;
}
