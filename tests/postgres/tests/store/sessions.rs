//! Connections shared by several runtimes, and by more requests than there are connections.

use super::*;
use std::{
    sync::{Arc, mpsc},
    thread,
};

/// Starts a thread with its own runtime, like a worker of an actix-web application.
fn worker<T: Send + 'static>(work: impl AsyncFnOnce() -> T + Send + 'static) -> thread::JoinHandle<T> {
    thread::spawn(move || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work()))
}

#[tokio::test]
async fn a_blocked_or_ended_worker_does_not_block_connections() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let target = Arc::new(Target::Id(id));
    let options = PostgresOptions { pool_size: 3, ..PostgresOptions::default() };
    let store = PostgresStore::connect(&fixture.url, options).await.unwrap();
    let lookups = |store: PostgresStore, target: Arc<Target>, many: usize| {
        worker(async move || {
            let all = (0..many).map(|_| store.incumbent(&target));
            futures_util::future::join_all(all).await.into_iter().all(|found| found.is_ok())
        })
    };
    // Lookups would share one statement, and leave connections unused.
    let use_all = async move |store: &PostgresStore| {
        futures_util::future::try_join_all((0..30).map(|_| store.primary_history(id, 1))).await.unwrap();
    };
    // One worker opens all connections and ends.
    let opening = {
        let store = store.clone();
        worker(async move || {
            let began = std::time::Instant::now();
            while !format!("{store:?}").contains("size: 3") {
                assert!(began.elapsed() < Duration::from_secs(60), "{store:?}");
                use_all(&store).await;
            }
        })
    };
    opening.join().unwrap();
    // Another one uses all of them and then blocks its runtime.
    let (blocked, wait_blocked) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let blocking = {
        let store = store.clone();
        worker(async move || {
            use_all(&store).await;
            blocked.send(()).unwrap();
            released.recv().unwrap();
        })
    };
    wait_blocked.recv().unwrap();
    let opened =
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'quorate'";
    let watcher = raw(&fixture.url).await;
    let before: i64 = watcher.query_one(opened, &[]).await.unwrap().get(0);
    let all: Vec<_> = (0..4).map(|_| lookups(store.clone(), Arc::clone(&target), 50)).collect();
    assert!(all.into_iter().all(|lookups| lookups.join().unwrap()), "a lookup failed");
    assert!(store.incumbent(&target).await.unwrap().is_some());
    let after: i64 = watcher.query_one(opened, &[]).await.unwrap().get(0);
    assert_eq!(after, before, "connections were opened again");
    release.send(()).unwrap();
    blocking.join().unwrap();
}

/// An election is reported even if its worker ends at once.
#[tokio::test]
async fn an_election_is_notified_even_if_its_worker_ends() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let listener = fixture.store.listen().await.unwrap();
    let mut listener = listener.unwrap();
    let proposal = fixture.proposal(&fixture.facts(id).await, "d", Some("g2"));
    let store = connect(&fixture.url).await;
    let elected = worker(async move || store.primary_cas(&proposal).await.unwrap()).join().unwrap();
    assert!(matches!(elected, CasOutcome::Won { .. }));
    let received =
        async { while !listener.next().await.unwrap().iter().any(|change| change.kind == ChangeKind::Primaries) {} };
    tokio::time::timeout(Duration::from_secs(20), received).await.expect("the election is reported without a check");
}

/// A proxy that passes on the first connections only; later ones are accepted but never answered.
async fn narrow(url: &str, many: usize) -> String {
    let mut url = url::Url::parse(url).unwrap();
    let server = (url.host_str().unwrap().to_owned(), url.port().unwrap());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    url.set_port(Some(listener.local_addr().unwrap().port())).unwrap();
    tokio::spawn(async move {
        let mut held = Vec::new();
        for number in 0.. {
            let Ok((mut client, _)) = listener.accept().await else { return };
            if number < many {
                let mut server = tokio::net::TcpStream::connect(server.clone()).await.unwrap();
                tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
            } else {
                held.push(client);
            }
        }
    });
    url.to_string()
}

#[tokio::test]
async fn a_request_takes_a_connection_that_becomes_free_before_the_one_it_has_opened() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let options = PostgresOptions { connect_timeout: Duration::from_secs(30), ..PostgresOptions::default() };
    let narrow = narrow(&fixture.url, 1).await;
    let store = PostgresStore::connect_through(&narrow, &fixture.url, options).await.unwrap();
    let target = Target::Id(id);
    let all = (0..50).map(|_| store.incumbent(&target));
    let found = tokio::time::timeout(Duration::from_secs(20), futures_util::future::join_all(all)).await;
    assert!(found.expect("one connection is enough for all of them").into_iter().all(|found| found.unwrap().is_some()));
}

#[tokio::test]
async fn a_store_has_no_more_connections_than_it_is_allowed() {
    for (pool_size, most) in [(1, 3), (3, 3), (6, 6)] {
        let fixture = Fixture::new().await;
        let (id, _) = fixture.create("r", Some("g1")).await;
        let named = format!("{}?application_name=counted", fixture.url);
        let store = PostgresStore::connect(&named, PostgresOptions { pool_size, ..PostgresOptions::default() }).await;
        let (store, target, watcher) = (store.unwrap(), Target::Id(id), raw(&fixture.url).await);
        let counted = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'counted' \
                       AND datname = current_database()";
        // Reads use all connections before the first heartbeat.
        let mut listener = None;
        for round in 0..30 {
            let lookups = futures_util::future::join_all((0..20).map(|_| store.incumbent(&target)));
            let reads = futures_util::future::try_join_all((0..20).map(|_| store.primary_history(id, 1)));
            let voting = futures_util::future::join_all((0..5).map(|_| async {
                if round > 3 {
                    store.supervisor_heartbeat(&fixture.voter).await.unwrap();
                    store.health_facts().await.unwrap();
                }
            }));
            let (read, found, _) = tokio::join!(reads, lookups, voting);
            read.unwrap();
            assert!(found.into_iter().all(|found| found.unwrap().is_some()));
            // The server may still be closing a connection.
            until(&watcher, &format!("SELECT (({counted}) <= {most})::int::bigint"), 1).await;
            if round == 6 {
                listener = store.listen().await.unwrap();
            }
        }
        assert!(listener.is_some());
        let held: i64 = watcher.query_one(counted, &[]).await.unwrap().get(0);
        assert!((3..=most).contains(&held), "pool_size = {pool_size}: {held}");
    }
}

/// A frozen process; continues when this is dropped.
struct Frozen(i32);

impl Frozen {
    fn new(process: i32) -> Frozen {
        signal("-STOP", process);
        Frozen(process)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        signal("-CONT", self.0);
    }
}

fn signal(which: &str, process: i32) {
    // It may have ended.
    let _ = std::process::Command::new("kill").args([which, &process.to_string()]).status();
}

/// Freezes a server process that holds NOTIFY's lock, but no lock that other commits need.
async fn frozen_notifier(url: &str) -> Frozen {
    const HOLDER: &str = "SELECT pid FROM pg_locks WHERE locktype = 'object' AND classid = 'pg_database'::regclass \
                          AND mode = 'AccessExclusiveLock' AND granted";
    let watcher = raw(url).await;
    watcher.batch_execute("CREATE TABLE noise AS SELECT n, 0 AS times FROM generate_series(0, 4) n").await.unwrap();
    for writer in 1..=4 {
        let client = raw(url).await;
        let write = format!("BEGIN; UPDATE noise SET times = times + 1 WHERE n = {writer}; NOTIFY noise; COMMIT");
        tokio::spawn(async move { while client.batch_execute(&write).await.is_ok() {} });
    }
    for _ in 0..1_000 {
        let Some(holder) = watcher.query_opt(HOLDER, &[]).await.unwrap() else { continue };
        let frozen = Frozen::new(holder.get(0));
        // The frozen process may hold an internal lock that would block these queries, or a login, for ever.
        let harmless = async {
            let still = watcher.query_opt(HOLDER, &[]).await.unwrap().map(|row| row.get(0)) == Some(frozen.0);
            raw(url).await.batch_execute("UPDATE noise SET times = times + 1 WHERE n = 0").await.unwrap();
            still
        };
        if tokio::time::timeout(Duration::from_millis(500), harmless).await == Ok(true) {
            return frozen;
        }
    }
    panic!("no notifier was frozen between its lock and its disk")
}

/// Transactions that notify are blocked. Elections notify after their commit, and must not use up all connections for
/// that.
#[tokio::test]
async fn a_frozen_notifier_blocks_neither_elections_nor_lookups() {
    let (admin, _shell) = crate::postgres::launch(true);
    let fixture = Fixture::at(admin, &patient()).await;
    let mut repositories = Vec::new();
    for number in 0..8 {
        repositories.push(fixture.create(&format!("r{number}"), Some("g1")).await.0);
    }
    let options = PostgresOptions {
        pool_size: 4,
        statement_timeout: Duration::from_secs(60),
        lock_timeout: Duration::from_secs(60),
        ..PostgresOptions::default()
    };
    let store = PostgresStore::connect(&fixture.url, options).await.unwrap();
    let frozen = frozen_notifier(&fixture.url).await;
    let work = async {
        for id in repositories {
            let proposal = fixture.proposal(&fixture.facts(id).await, &format!("d{}", id.0), Some("g2"));
            assert!(matches!(store.primary_cas(&proposal).await.unwrap(), CasOutcome::Won { .. }));
            assert!(store.incumbent(&Target::Id(id)).await.unwrap().is_some());
        }
        assert!(matches!(store.supervisor_heartbeat(&fixture.voter).await.unwrap(), Heartbeat::Alive { .. }));
    };
    tokio::time::timeout(Duration::from_secs(30), work).await.expect("nothing waits for the frozen process");
    drop(frozen);
}

/// Writes notify after their commit, too. The listener's check finds changes whose notification is blocked.
#[tokio::test]
async fn a_frozen_notifier_blocks_no_write() {
    let (admin, _shell) = crate::postgres::launch(true);
    let fixture = Fixture::at(admin, &patient()).await;
    let (id, epoch) = fixture.create("r", Some("g1")).await;
    let fence = Fence { epoch: epoch.unwrap(), primary: storage("g1") };
    let (fence, g3) = (Some(&fence), storage("g3"));
    let options = PostgresOptions {
        pool_size: 4,
        statement_timeout: Duration::from_secs(60),
        lock_timeout: Duration::from_secs(60),
        ..PostgresOptions::default()
    };
    let store = PostgresStore::connect(&fixture.url, options).await.unwrap();
    let mut listener = fixture.store.listen().await.unwrap().unwrap();
    let frozen = frozen_notifier(&fixture.url).await;
    let work = async {
        let written = store.generation_increment(id, fence, &set(&["g1", "g2"])).await.unwrap();
        let Outcome::Done(generation) = written else { panic!("{written:?}") };
        let scope = Scope::Repository("v".parse().unwrap(), "r".parse().unwrap());
        assert_eq!(listener.check().await.unwrap(), [Change { kind: ChangeKind::Replicas, scope }]);
        assert_eq!(store.generation_set(id, fence, &g3, generation).await.unwrap(), Outcome::Done(()));
        assert_eq!(store.repository_rename(id, fence, &"s".parse().unwrap()).await.unwrap(), Outcome::Done(()));
        let node = NodeId::new("v".parse().unwrap(), g3.clone());
        store.storage_update(&node, StorageChange { draining: Some(true), priority: None }).await.unwrap();
        assert!(matches!(store.repository_delete(id, fence).await.unwrap(), Outcome::Done(_)));
        listener.check().await.unwrap();
        let (up, voter) = ([(node.clone(), Opinion::Up)].into(), &fixture.voter);
        let votes = VoteBatch { number: 1, votes: up };
        assert_eq!(store.votes_write(voter, &votes).await.unwrap(), VotesWritten::Written { changed: 1 });
        assert_eq!(listener.check().await.unwrap(), [Change::everything(ChangeKind::Votes)]);
        assert!(store.supervisor_recuse(voter, None).await.unwrap());
        assert!(store.nodes_watch(voter, &[node]).await.unwrap());
        store.settings_update(&patient()).await.unwrap();
        assert!(matches!(store.supervisor_heartbeat(voter).await.unwrap(), Heartbeat::Alive { .. }));
    };
    tokio::time::timeout(Duration::from_secs(30), work).await.expect("nothing waits for the frozen process");
    drop(frozen);
}
