//! Connections that have ended without notice, and servers that accept no further ones. Reads of the history fill the pool,
//! because lookups would share a statement.

use super::*;
use crate::server::Server;
use futures_util::future::join_all;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};
use tokio::{
    io::{AsyncReadExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// A new database that belongs to a role without special rights. Returns the URLs of the role and of the administrator.
async fn owned_database(role: &str) -> (String, String) {
    let admin = cluster().database(false).await;
    let client = raw(&admin).await;
    client.batch_execute(&format!("CREATE ROLE {role} LOGIN")).await.unwrap();
    let name: String = client.query_one("SELECT current_database()::text", &[]).await.unwrap().get(0);
    client.batch_execute(&format!("ALTER DATABASE {name} OWNER TO {role}")).await.unwrap();
    let mut url = url::Url::parse(&admin).unwrap();
    url.set_username(role).unwrap();
    (url.to_string(), admin)
}

#[tokio::test]
async fn requests_share_the_open_connections_while_the_server_accepts_no_further_ones() {
    let (url, admin) = owned_database("crowded").await;
    let fixture = Fixture::at(url, &patient()).await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let (target, admin) = (Target::Id(id), raw(&admin).await);
    let store = PostgresStore::connect(&fixture.url, PostgresOptions::default()).await.unwrap();
    store.incumbent(&target).await.unwrap();
    let lookups = async || join_all((0..60).map(|_| store.primary_history(id, 1))).await;

    admin.batch_execute("ALTER ROLE crowded CONNECTION LIMIT 1").await.unwrap();
    for found in lookups().await {
        found.expect("a connection is open");
    }

    admin.batch_execute("ALTER ROLE crowded CONNECTION LIMIT -1").await.unwrap();
    let before = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'crowded'";
    let open: i64 = admin.query_one(before, &[]).await.unwrap().get(0);
    quorate::testing::wait::until_async("further connections are opened", Duration::from_secs(60), async || {
        assert!(lookups().await.iter().all(Result::is_ok));
        admin.query_one(before, &[]).await.unwrap().get::<_, i64>(0) > open
    })
    .await;

    admin.batch_execute("ALTER ROLE crowded CONNECTION LIMIT 0").await.unwrap();
    let end = "SELECT count(pg_terminate_backend(pid, 20000)) FROM pg_stat_activity WHERE usename = 'crowded'";
    admin.query_one(end, &[]).await.unwrap();
    for found in lookups().await {
        assert_eq!(*found.expect_err("no connection is open").kind(), StoreErrorKind::Unreachable);
    }
}

#[tokio::test]
async fn the_first_requests_after_a_crash_of_the_server_succeed() {
    let mut server = Server::new();
    server.control("start");
    let fixture = Fixture::at(server.url(), &patient()).await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    for round in 0..3 {
        assert!(join_all((0..30).map(|_| fixture.store.primary_history(id, 1))).await.iter().all(Result::is_ok));
        server.control("stop -m immediate");
        server.control("start");
        for number in 0..9 {
            let new = new_repository(&format!("{round}/{number}"), Some("g1"));
            let written = fixture.store.repository_create(&new).await;
            assert!(matches!(written, Ok(Outcome::Done(_))), "write {number}: {written:?}");
        }
    }
}

/// A proxy whose connections can be cut without notice, as when the server's machine fails: they look open until data is
/// sent. Later connections work.
struct Unplugged {
    url: String,
    cut: watch::Sender<()>,
    /// Number of cut connections on which a statement was sent.
    tried: Arc<AtomicUsize>,
}

impl Unplugged {
    async fn new(url: &str) -> Unplugged {
        let mut url = url::Url::parse(url).unwrap();
        let server = (url.host_str().unwrap().to_owned(), url.port().unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        url.set_port(Some(listener.local_addr().unwrap().port())).unwrap();
        let (cut, cuts) = watch::channel(());
        let tried = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&tried);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let (server, counter, mut cuts) = (server.clone(), Arc::clone(&counter), cuts.clone());
                cuts.mark_unchanged();
                tokio::spawn(async move {
                    let mut server = TcpStream::connect(server).await.unwrap();
                    tokio::select! {
                        biased;
                        _ = cuts.changed() => {}
                        _ = copy_bidirectional(&mut client, &mut server) => return,
                    }
                    // `X` ends a session.
                    if client.read_u8().await.is_ok_and(|kind| kind != b'X') {
                        counter.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
        });
        Unplugged { url: url.to_string(), cut, tried }
    }

    /// Cuts all connections. Returns the number of cut connections that were tried before.
    fn cut(&self) -> usize {
        self.cut.send_replace(());
        self.tried.load(Ordering::Relaxed)
    }
}

#[tokio::test]
async fn a_read_on_a_dead_connection_is_repeated_and_the_other_connections_are_not_tried_in_turn() {
    let fixture = Fixture::new().await;
    let (id, _) = fixture.create("r", Some("g1")).await;
    let proxy = Unplugged::new(&fixture.url).await;
    let options = PostgresOptions { pool_size: 5, ..PostgresOptions::default() };
    let store = PostgresStore::connect_through(&proxy.url, &fixture.url, options).await.unwrap();
    // A connection that is cut while it opens would count as tried.
    quorate::testing::wait::until_async("the pool is full", Duration::from_secs(60), async || {
        assert!(join_all((0..60).map(|_| store.primary_history(id, 1))).await.iter().all(Result::is_ok));
        format!("{store:?}").contains("available: 5")
    })
    .await;
    let tried = proxy.cut();
    store.primary_history(id, 1).await.expect("the read is repeated");
    let written = store.repository_create(&new_repository("s", Some("g1"))).await;
    assert!(matches!(written.expect("no dead connection is left"), Outcome::Done(_)));
    assert_eq!(proxy.tried.load(Ordering::Relaxed) - tried, 2, "one by the read, and one by a check");
}

#[tokio::test]
async fn a_write_on_a_dead_connection_is_not_repeated() {
    let fixture = Fixture::new().await;
    let (id, epoch) = fixture.create("r", Some("g1")).await;
    let fence = Fence { epoch: epoch.unwrap(), primary: storage("g1") };
    let proxy = Unplugged::new(&fixture.url).await;
    let options = PostgresOptions { pool_size: 1, ..PostgresOptions::default() };
    let store = PostgresStore::connect_through(&proxy.url, &fixture.url, options).await.unwrap();
    let write = async || store.generation_increment(id, Some(&fence), &set(&["g1"])).await;
    assert_eq!(write().await.unwrap(), Outcome::Done(Generation(1)));
    // Waits for the only connection, which still sends the notifications of the write.
    store.incumbent(&Target::Id(id)).await.unwrap();
    let tried = proxy.cut();
    assert_eq!(*write().await.unwrap_err().kind(), StoreErrorKind::ConnectionLost);
    assert_eq!(proxy.tried.load(Ordering::Relaxed) - tried, 1);
    assert_eq!(write().await.unwrap(), Outcome::Done(Generation(2)));
}
