//! Lookups while a server is stopped and started.

use super::*;
use crate::{
    server::Server,
    synced::{Following, Led},
};
use quorate::rules::cache::{lookup::Freshness, replicas::Scope};
use std::sync::Arc;

/// Number of restarts; alternates between the ways of stopping.
const TRIALS: usize = 4;

#[actix::test]
async fn lookups_use_the_last_known_primary_while_the_server_is_stopped() {
    let mut server = Server::new();
    server.control("start");
    let url = server.url();
    let store = PostgresStore::connect(&url, PostgresOptions::default()).await.unwrap();
    store.settings_seed(&patient()).await.unwrap();
    store.repository_create(&new_repository("r", Some("g1"))).await.unwrap();
    let mut stores = Vec::new();
    for _ in 0..2 {
        stores.push(Arc::new(PostgresStore::connect(&url, PostgresOptions::default()).await.unwrap()));
    }
    let (led, following) = (Led::of(stores[0].clone()), Following::of(stores[1].clone()));
    for trial in 0..TRIALS {
        led.remembers("r", "g1").await;
        following.warm("r").await;
        let how = ["stop -m fast", "stop -m immediate"][trial % 2];
        let stopping = tokio::task::spawn_blocking(move || {
            server.control(how);
            server
        });
        let mut after = 0;
        while after < 50 {
            let answer = led.ask("r", Freshness::Cached).await;
            let answer =
                answer.unwrap_or_else(|error| panic!("trial {trial}, {how}, {after} answers after it: {error:?}"));
            assert_eq!(answer.storage, storage("g1"));
            assert_eq!(following.up_to_date("r").await, ["g1", "g2", "g3"]);
            after += usize::from(stopping.is_finished());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        server = stopping.await.unwrap();
        let restarts = [&led.replicas, &following.table].map(|cache| cache.changes());
        server = tokio::task::spawn_blocking(move || {
            server.control("start");
            server
        })
        .await
        .unwrap();
        // The first answer of a restarted server empties the caches. Without this wait, that could be the last one, too.
        for mut changes in restarts {
            while changes.recv().await.unwrap().scope != Scope::Everything {}
        }
    }
}

mod starts {
    use super::*;
    use quorate::{
        Config, Error, Supervisor,
        rules::cache::lookup::Source,
        testing::{storage_node::StorageNode, wait},
    };

    fn config(server: &Server, node: &StorageNode, more: &str) -> Config {
        config_of(&server.url(), node, more)
    }

    fn config_of(url: &str, node: &StorageNode, more: &str) -> Config {
        let text = format!(
            "name = \"s1\"\n{more}\ndatabase.url = \"{url}\"\n[[virtual_storage]]\nname = \"v\"\n\
             node = [{{ storage = \"g1\", address = \"{}\" }}]",
            node.address()
        );
        Config::from_toml(&text).unwrap()
    }

    /// A start that is given up after a second, and what its error says.
    async fn given_up(url: &str, node: &StorageNode, causes: [&str; 2]) {
        let began = std::time::Instant::now();
        let error = Supervisor::start(config_of(url, node, "start_timeout = \"1s\"")).await.unwrap_err();
        assert!(
            matches!(error, Error::StoreUnavailable(_)) && began.elapsed() > Duration::from_millis(300),
            "{error:?}"
        );
        assert!(causes.iter().all(|cause| error.to_string().contains(cause)), "{error}");
    }

    /// Another start goes on meanwhile, and succeeds once the cause is gone.
    async fn waited_for(url: &str, node: &StorageNode, causes: [&str; 2], mend: impl Future<Output = ()>) {
        let patient = Supervisor::start(config_of(url, node, "start_timeout = \"120s\""));
        let (started, ()) = tokio::join!(patient, async {
            given_up(url, node, causes).await;
            mend.await;
        });
        started.unwrap().stop().await;
    }

    #[actix::test]
    async fn a_start_waits_for_a_server_that_recovers() {
        let (mut server, node) = (Server::new(), StorageNode::start());
        server.recover();
        let url = server.url();
        let promoted = async { server.control("promote") };
        waited_for(&url, &node, ["127.0.0.1:", "is not accepting connections"], promoted).await;
    }

    #[actix::test]
    async fn a_start_waits_for_a_connection_to_be_free() {
        let (url, node) = (cluster().database(false).await, StorageNode::start());
        let (admin, name) = (raw(&url).await, url.rsplit('/').next().unwrap());
        let limited = format!("CREATE ROLE {name} LOGIN CONNECTION LIMIT 0; ALTER DATABASE {name} OWNER TO {name}");
        admin.batch_execute(&limited).await.unwrap();
        let free = async { admin.batch_execute(&format!("ALTER ROLE {name} CONNECTION LIMIT -1")).await.unwrap() };
        let url = url.replace("postgres@", &format!("{name}@"));
        waited_for(&url, &node, ["127.0.0.1:", "too many connections"], free).await;
    }

    #[actix::test]
    async fn a_start_whose_databases_name_does_not_resolve_names_it() {
        let node = StorageNode::start();
        // Too long for a name server to be asked.
        let host = format!("{}.invalid", "x".repeat(64));
        given_up(&format!("postgres://u@{host}/d"), &node, [&host, "failed to lookup address"]).await;
    }

    #[actix::test]
    async fn a_supervisor_may_start_before_its_database_does() {
        let (mut server, node) = (Server::new(), StorageNode::start());
        let config = config(&server, &node, "start_timeout = \"120s\"");
        let late = tokio::task::spawn_blocking(move || {
            // Long enough for at least one refused connection.
            std::thread::sleep(Duration::from_secs(1));
            server.control("start");
            server
        });
        Supervisor::start(config).await.unwrap().stop().await;
        drop(late.await);
    }

    #[actix::test]
    async fn a_failed_start_names_the_database_server() {
        let (server, node) = (Server::new(), StorageNode::start());
        let began = std::time::Instant::now();
        let error = Supervisor::start(config(&server, &node, "start_timeout = \"1s\"")).await.unwrap_err();
        assert!(matches!(error, Error::StoreUnavailable(_)) && began.elapsed() < Duration::from_secs(60), "{error:?}");
        let place = url::Url::parse(&server.url()).unwrap();
        let place = format!("127.0.0.1:{}", place.port().unwrap());
        assert!(error.to_string().contains(&place) && error.to_string().contains("refused"), "{error}");
    }

    #[actix::test]
    async fn a_password_that_was_changed_is_read_again_and_lookups_go_on_meanwhile() {
        // The passwords `first` and `second` with one iteration. In a debug build the usual 4,096 stall the supervisor's probes.
        const FIRST: &str = "SCRAM-SHA-256$1:c2FsdA==$b6blYIadMDWG7OHeycu2fM2fzcepSqCnWWcZQLZa1Ws=:8rFMvdTpC1IBSuIoEjXZONv51WECKAhffkKWGIIlQ8A=";
        const SECOND: &str = "SCRAM-SHA-256$1:c2FsdA==$kYR31404pO5gfdxTgu3sFpjQFyhGGbk6aldruYqmVEc=:d7l6qKFIj23048hVzZLLxAccKYPFxa3jsno+20bnBUA=";

        let (mut server, node) = (Server::new(), StorageNode::start());
        server.control("start");
        let admin = raw(&server.url()).await;
        admin.batch_execute(&format!("CREATE ROLE guarded SUPERUSER LOGIN PASSWORD '{FIRST}'")).await.unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "first\n").unwrap();
        let read = || {
            let more = format!("database.password_file = {:?}\nstart_timeout = \"60s\"", file.path());
            let url = server.url().replace("postgres@", "guarded@");
            let text = format!(
                "name = \"s1\"\n{more}\ndatabase.url = \"{url}\"\n[[virtual_storage]]\nname = \"v\"\n\
                 node = [{{ storage = \"g1\", address = \"{}\" }}]",
                node.address()
            );
            Config::from_toml(&text).unwrap()
        };
        let supervisor = Supervisor::start(read()).await.unwrap();
        let mut repository = new_repository("r", Some("g1"));
        (repository.replicas, repository.assignments) = (storages(&["g1"]), Vec::new());
        supervisor.repository_create(&repository).await.unwrap();
        let target = Target::Path("v".parse().unwrap(), "r".parse().unwrap());
        let ask = async |freshness| supervisor.lookup(&target, freshness).await;
        // The report of the creation would remove the entry again.
        let created = std::time::Instant::now();
        let is_reported = || supervisor.feed_lag().is_some_and(|lag| lag < created.elapsed());
        wait::until("the change feed has caught up", Duration::from_secs(60), is_reported).await;
        let is_cached = async || ask(Freshness::Cached).await.is_ok_and(|answer| answer.source == Source::Memory);
        wait::until_async("it is cached", Duration::from_secs(60), is_cached).await;

        // Without the database, only a primary that this supervisor reaches is served from memory.
        wait::until("the node is probed", Duration::from_secs(60), || !supervisor.quorum_healthy().is_empty()).await;

        // Two transactions, or a session could return with the old password before the commit.
        admin.batch_execute(&format!("ALTER ROLE guarded PASSWORD '{SECOND}'")).await.unwrap();
        admin
            .batch_execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'guarded'")
            .await
            .unwrap();
        for _ in 0..50 {
            assert_eq!(ask(Freshness::Cached).await.unwrap().storage, storage("g1"));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(ask(Freshness::Latest).await.is_err(), "the old password is refused");
        std::fs::write(file.path(), "second\n").unwrap();
        let answered = async || ask(Freshness::Latest).await.is_ok();
        wait::until_async("the new one is used", Duration::from_secs(60), answered).await;
        supervisor.reload(read()).await.unwrap();
        supervisor.stop().await;
    }
}
