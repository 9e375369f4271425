//! The listener reports changes from other connections and other processes.

use super::{
    support::{Database, Hand, create, options, repository, set, storage},
    synced::{Following, Led},
};
use quorate::{
    actors::FeedStatus,
    rules::{
        cache::lookup::{Freshness, Source},
        election::Target,
        epoch::Generation,
        health::consensus::Opinion,
        ids::{Incarnation, NodeId, RepositoryId, Voter},
        settings::{Profile, Settings},
    },
    store::{
        Change, ChangeFeed, ChangeKind, ElectionStore, HealthStore, Listener, NewRepository, Outcome, RepositoryStore,
        StoreError, StoreErrorKind, StoreOp, VoteBatch, sqlite::SqliteStore,
    },
    testing::wait,
};
use std::{sync::Arc, time::Duration};

const LIMIT: Duration = Duration::from_secs(30);

/// A new repository with `g1` as primary.
fn led(at: &str) -> NewRepository {
    NewRepository { primary: Some(storage("g1")), ..repository(at) }
}

/// The next changes from the listener.
async fn next(listener: &mut Box<dyn Listener>) -> Result<Vec<Change>, StoreError> {
    tokio::time::timeout(LIMIT, listener.next()).await.expect("a change is received")
}

/// Reads until a change of this kind is reported.
async fn receives(listener: &mut Box<dyn Listener>, kind: ChangeKind) {
    while !next(listener).await.unwrap().iter().any(|change| change.kind == kind) {}
}

/// The error that ends the listener.
async fn ends(listener: &mut Box<dyn Listener>) -> StoreErrorKind {
    loop {
        if let Err(error) = next(listener).await {
            return error.kind().clone();
        }
    }
}

#[actix::test]
async fn changes_by_another_process_are_notified_and_the_status_is_listening() {
    let database = Database::new();
    let mut settings = Settings::of(Profile::Praefect);
    settings.voter_ttl *= 10;
    let (other, _) = database.started(&settings).await;
    let Outcome::Done(created) = other.repository_create(&repository("r")).await.unwrap() else { panic!() };
    let id: RepositoryId = created.repository;
    let following = Following::of(Arc::new(SqliteStore::open(&database.url(), options()).await.unwrap()));
    following.warm("r").await;
    assert_eq!(following.table.status(), FeedStatus::Listening);
    assert_eq!(following.up_to_date("r").await, ["g1", "g2", "g3"]);
    let written = other.generation_increment(id, None, &set(&["g1"])).await.unwrap();
    assert!(matches!(written, Outcome::Done(_)), "{written:?}");
    following.becomes("r", &["g1"]).await;
    following.warm("r").await;
    let caught_up = other.generation_set(id, None, &storage("g3"), Generation(1)).await.unwrap();
    assert!(matches!(caught_up, Outcome::Done(())), "{caught_up:?}");
    following.becomes("r", &["g1", "g3"]).await;
}

#[actix::test]
async fn d15_a_primary_changed_by_another_process_is_notified_and_readable_at_once() {
    let database = Database::new();
    let (other, _) = database.started(&Settings::of(Profile::Default)).await;
    let Outcome::Done(created) = other.repository_create(&repository("r")).await.unwrap() else { panic!() };
    let id: RepositoryId = created.repository;
    let operator = Voter { name: "operator".parse().unwrap(), incarnation: Incarnation(1) };
    let authoritative = async |name: &str| {
        let facts = other.election_facts(&Target::Id(id)).await.unwrap().unwrap().facts;
        let done = other.authoritative_set(id, &storage(name), facts.facts_version, &operator).await.unwrap();
        assert!(matches!(done, Outcome::Done(_)), "{done:?}");
    };
    authoritative("g1").await;
    let led = Led::of(Arc::new(SqliteStore::open(&database.url(), options()).await.unwrap()));
    led.remembers("r", "g1").await;
    authoritative("g2").await;
    let latest = led.ask("r", Freshness::Latest).await.unwrap();
    assert_eq!((latest.storage.as_str(), latest.source), ("g2", Source::Fresh));
    led.remembers("r", "g2").await;
}

/// Reports changes from the store's own pool, from another store on the file, and from a plain SQLite connection.
#[actix::test]
async fn votes_settings_and_primaries_are_notified_from_every_process() {
    let database = Database::new();
    let (store, voter) = database.started(&Settings::of(Profile::Default)).await;
    let other = database.open().await;
    let mut listener = store.listen().await.unwrap().expect("the listener is ready");
    for (number, writer) in [(1, &store), (2, &other)] {
        let opinion = if number == 1 { Opinion::Up } else { Opinion::Down };
        let votes = vec![(NodeId::new("v".parse().unwrap(), storage("g1")), opinion)];
        writer.votes_write(&voter, &VoteBatch { number, votes }).await.unwrap();
        receives(&mut listener, ChangeKind::Votes).await;
        writer.settings_update(&Settings::of(Profile::Lan)).await.unwrap();
        receives(&mut listener, ChangeKind::Votes).await;
        create(writer, &led(&format!("r{number}"))).await;
        receives(&mut listener, ChangeKind::Primaries).await;
    }
    database.hand().run("UPDATE repositories SET \"primary\" = 'g3'");
    receives(&mut listener, ChangeKind::Primaries).await;
}

/// A check first reports earlier commits, and is answered even while another process holds the lock.
#[actix::test]
async fn a_check_is_answered_at_once_even_while_the_database_is_locked() {
    let database = Database::new();
    let (store, _) = database.started(&Settings::of(Profile::Default)).await;
    let other = database.open().await;
    let mut listener = store.listen().await.unwrap().expect("the listener is ready");
    for number in 0..20 {
        create(&other, &led(&format!("r{number}"))).await;
        let reported = listener.check().await.unwrap();
        assert!(reported.iter().any(|change| change.kind == ChangeKind::Primaries), "{number}: {reported:?}");
    }
    let mut hand: Hand = database.hand();
    hand.run("BEGIN IMMEDIATE");
    assert_eq!(listener.check().await.unwrap(), []);
    hand.run("COMMIT");
}

/// SQLite would continue to read the deleted file, so the listener must end.
#[actix::test]
async fn d16_a_replaced_database_file_ends_the_listener() {
    for replaced in [true, false] {
        let database = Database::new();
        let (store, _) = database.started(&Settings::of(Profile::Default)).await;
        create(&store, &led("r")).await;
        let following = Following::of(Arc::new(database.open().await));
        following.warm("r").await;
        let mut listener = store.listen().await.unwrap().expect("the listener is ready");
        let elsewhere = Database::new();
        let _another = elsewhere.started(&Settings::of(Profile::Default)).await;
        if replaced {
            std::fs::rename(elsewhere.path(), database.path()).unwrap();
        } else {
            std::fs::remove_file(database.path()).unwrap();
        }
        let expected = if replaced { StoreErrorKind::ConnectionLost } else { StoreErrorKind::DatabaseMissing };
        assert_eq!(ends(&mut listener).await, expected);
        assert!(listener.check().await.is_err(), "it does not start again");
        let doubted = || !following.table.is_live() || following.counts().evict == 1;
        wait::until("the cached answer is no longer served", LIMIT, doubted).await;
    }
}

/// A failed statement ends the listener, too, because changes may be missed.
#[actix::test]
async fn changes_that_cannot_be_read_end_the_listener() {
    let database = Database::new();
    let (store, _) = database.started(&Settings::of(Profile::Default)).await;
    let mut listener = store.listen().await.unwrap().expect("the listener is ready");
    database.hand().run("ALTER TABLE changes RENAME TO gone");
    let error = loop {
        if let Err(error) = next(&mut listener).await {
            break error;
        }
    };
    assert_eq!(error.op(), StoreOp::ChangesListen, "{error}");
}

/// The listener's thread and connection end when it is dropped.
#[cfg(target_os = "linux")]
#[actix::test]
async fn a_reader_ends_with_its_listener() {
    let database = Database::new();
    let (store, _) = database.started(&Settings::of(Profile::Default)).await;
    let listener = store.listen().await.unwrap().expect("the listener is ready");
    drop(store);
    assert!(is_open(&database.path()), "the reader's own connection");
    drop(listener);
    wait::until("its connection is closed", LIMIT, || !is_open(&database.path())).await;
}

#[cfg(target_os = "linux")]
fn is_open(path: &std::path::Path) -> bool {
    let mut open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    open.any(|entry| std::fs::read_link(entry.path()).is_ok_and(|to| to == path))
}
