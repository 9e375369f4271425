//! What is left on the disk when a store is closed.

use super::support::{Database, options, register};
use quorate::{
    rules::settings::{Profile, Settings},
    store::{ChangeFeed, HealthStore, StoreErrorKind, sqlite::SqliteStore},
};
use std::{fs, path::PathBuf};

fn log(database: &Database) -> PathBuf {
    PathBuf::from(format!("{}-wal", database.path().display()))
}

/// The number of supervisors in a plain copy of the database's file.
async fn copied(database: &Database) -> usize {
    let copy = Database::new();
    fs::copy(database.path(), copy.path()).unwrap();
    let store = copy.open().await;
    let supervisors = store.health_facts().await.unwrap().facts.supervisors.len();
    store.close().await.unwrap();
    supervisors
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_database_is_one_whole_file_whatever_was_going_on() {
    for _ in 0..10 {
        let database = Database::new();
        let (store, voter) = database.started(&Settings::of(Profile::Default)).await;
        let listener = store.listen().await.unwrap();
        let beats = (0..8).map(|_| {
            let (store, voter) = (store.clone(), voter.clone());
            tokio::spawn(async move { while store.supervisor_heartbeat(&voter).await.is_ok() {} })
        });
        let beats: Vec<_> = beats.collect();
        store.supervisor_heartbeat(&voter).await.unwrap();
        let (one, two) = tokio::join!(store.close(), store.close());
        one.and(two).unwrap();
        assert!(!log(&database).exists());
        let late = store.supervisor_heartbeat(&voter).await.unwrap_err();
        assert_eq!(late.kind(), &StoreErrorKind::ConnectionLost);
        for beat in beats {
            beat.await.unwrap();
        }
        drop(listener);
        assert_eq!(copied(&database).await, 1);
    }
}

#[tokio::test]
async fn a_database_that_others_use_contains_everything_too() {
    let database = Database::new();
    let (store, _) = database.started(&Settings::of(Profile::Default)).await;
    let other = SqliteStore::open(&database.url(), options()).await.unwrap();
    register(&store, "s2").await;
    store.close().await.unwrap();
    assert!(log(&database).exists(), "the other store uses it");
    assert_eq!(copied(&database).await, 2);
    other.close().await.unwrap();
    assert!(!log(&database).exists());
}
