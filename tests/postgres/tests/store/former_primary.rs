//! Two servers that accept writes: a standby was promoted, and the former primary runs again.

use super::*;
use crate::{pooler::pooler, server::Server};
use quorate::testing::wait;
use std::sync::OnceLock;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// For a busy machine.
const LIMIT: Duration = Duration::from_secs(60);
/// One database for each test. The last one hides its timeline.
const DATABASES: [&str; 5] = ["compared", "returned", "promoted", "pooled", "hidden"];

struct Pair {
    former: Server,
    promoted: Server,
}

/// Starts both servers once. Each database has the repository `r`.
fn pair() -> &'static Pair {
    static PAIR: OnceLock<Pair> = OnceLock::new();
    let start = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let mut former = Server::new();
        former.control("start");
        runtime.block_on(async {
            for name in DATABASES {
                let url = former.url();
                raw(&url).await.batch_execute(&format!("CREATE DATABASE {name}")).await.unwrap();
                if name == "hidden" {
                    rights::hide_timeline(&raw(&at(&[former.port()], name)).await).await;
                }
                let fixture = Fixture::at(at(&[former.port()], name), &patient()).await;
                fixture.create("r", Some("g1")).await;
                fixture.store.disconnect();
            }
        });
        former.control("stop -m fast");
        let mut promoted = former.copy();
        promoted.recover();
        promoted.control("promote");
        former.control("start");
        Pair { former, promoted }
    };
    PAIR.get_or_init(|| std::thread::spawn(start).join().expect("the servers start"))
}

fn at(ports: &[u16], database: &str) -> String {
    let hosts: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("postgres://postgres@{}/{database}", hosts.join(","))
}

/// An address that leads to one server at a time.
struct Route {
    port: u16,
    target: watch::Sender<Option<u16>>,
}

impl Route {
    /// `None`: connections are closed at once.
    async fn to(target: Option<u16>) -> Route {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (sender, targets) = watch::channel(target);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut targets = targets.clone();
                tokio::spawn(async move {
                    let Some(target) = *targets.borrow_and_update() else { return };
                    let mut server = TcpStream::connect(("127.0.0.1", target)).await.unwrap();
                    tokio::select! {
                        _ = copy_bidirectional(&mut client, &mut server) => {}
                        _ = targets.changed() => {}
                    }
                });
            }
        });
        Route { port, target: sender }
    }

    fn lead_to(&self, target: u16) {
        self.target.send_replace(Some(target));
    }
}

/// Creates a repository. Repeats that after lost connections, and when a new era began first.
async fn create(store: &PostgresStore, path: &str) {
    wait::until_async("the database accepts a write", LIMIT, async || {
        matches!(store.repository_create(&new_repository(path, Some("g1"))).await, Ok(Outcome::Done(_)))
    })
    .await;
}

/// Whether the server has the repository.
async fn has(server: &Server, database: &str, path: &str) -> bool {
    let client = raw(&at(&[server.port()], database)).await;
    client.query_opt("SELECT FROM repositories WHERE relative_path = $1", &[&path]).await.unwrap().is_some()
}

/// Waits until the store refuses its server, and checks that it writes nothing there.
async fn refuses_the_former_primary(store: &PostgresStore, database: &str) {
    let write = async || store.repository_create(&new_repository("lost", Some("g1"))).await;
    wait::until_async("the former primary is noticed", LIMIT, async || {
        let error = write().await.expect_err("the former primary must not be written to").to_string();
        error.contains("127.0.0.1:") && error.contains("it is still on timeline 1, but the database is on timeline 2")
    })
    .await;
    assert!(store.health_facts().await.is_err() && write().await.is_err());
    assert!(!has(&pair().former, database, "lost").await);
}

#[tokio::test]
async fn of_two_servers_that_accept_writes_a_start_uses_the_promoted_one_and_names_the_other() {
    let Pair { former, promoted } = pair();
    // Without a timeline, epochs tell which server the database has used last.
    connect(&at(&[promoted.port()], "hidden")).await.repository_create(&new_repository("s", Some("g1"))).await.unwrap();
    for (database, reason) in [("compared", "it is still on timeline 1"), ("hidden", "it has issued no epoch above 1.")]
    {
        let store = connect(&at(&[former.port(), promoted.port()], database)).await;
        create(&store, "new").await;
        let written = [has(former, database, "new").await, has(promoted, database, "new").await];
        assert_eq!(written, [false, true], "{database}");
        wait::until_async("the former primary is named", LIMIT, async || {
            store.health_facts().await.unwrap();
            let outdated = store.outdated_servers();
            outdated.get(&format!("127.0.0.1:{}", former.port())).is_some_and(|why| why.contains(reason))
        })
        .await;
        assert_eq!(store.outdated_servers().len(), 1);
    }
}

#[tokio::test]
async fn a_running_store_does_not_follow_an_address_back_to_the_former_primary() {
    let Pair { former, promoted } = pair();
    let route = Route::to(Some(promoted.port())).await;
    let store = connect(&at(&[route.port], "returned")).await;
    create(&store, "first").await;
    route.lead_to(former.port());
    refuses_the_former_primary(&store, "returned").await;
    route.lead_to(promoted.port());
    create(&store, "second").await;
    assert!(has(promoted, "returned", "second").await);
}

#[tokio::test]
async fn a_running_store_leaves_a_primary_that_goes_on_after_a_promotion() {
    let Pair { former, promoted } = pair();
    let route = Route::to(None).await;
    let store = connect(&at(&[former.port(), route.port], "promoted")).await;
    assert!(store.incumbent(&Target::Id(RepositoryId(1))).await.unwrap().is_some());
    let mut listener = store.listen().await.unwrap().unwrap();
    route.lead_to(promoted.port());
    // The promoted server begins a new era with its first write.
    wait::until_async("the promoted server is used", LIMIT, async || {
        store.epochs_given().await.is_ok_and(|given| given.era > Era(1))
    })
    .await;
    assert!(listener.check().await.is_err(), "notifications of the promoted server are missing");
    create(&store, "new").await;
    assert!(has(promoted, "promoted", "new").await && !has(former, "promoted", "new").await);
}

#[tokio::test]
async fn a_pooler_that_moves_to_the_former_primary_is_noticed_before_the_next_statement() {
    let Pair { former, promoted } = pair();
    let route = Route::to(Some(promoted.port())).await;
    let pooler = pooler(&at(&[route.port], "pooled"), 3);
    let direct = at(&[promoted.port()], "pooled");
    let store = PostgresStore::connect_through(&pooler.url, &direct, PostgresOptions::default()).await.unwrap();
    create(&store, "first").await;
    route.lead_to(former.port());
    refuses_the_former_primary(&store, "pooled").await;
    route.lead_to(promoted.port());
    create(&store, "second").await;
    assert!(has(promoted, "pooled", "second").await);
}
