//! One temporary PostgreSQL server per test binary, and one new database per test.
//!
//! The server belongs to a shell that waits on a pipe held by this process. When the process ends for any reason,
//! the pipe closes, and the shell stops the server and removes its files. If `DATABASE_URL` is set, that server is used
//! instead; its role must be able to create databases and roles. Without a server the tests fail; they are never
//! skipped.

pub mod pooler;
pub mod server;

use quorate::store::postgres::{PostgresOptions, PostgresStore};
use std::{
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio_postgres::{Client, NoTls};

/// The schema of a database of Praefect 16.7.
pub const PRAEFECT_SCHEMA: &str = include_str!("praefect_16_7.sql");
const TEMPLATE: &str = "quorate_template";
/// A role that needs a password.
pub const GUARDED: &str = "guarded";
/// Its password.
pub const PASSWORD: &str = "open-sesame";

pub struct Cluster {
    admin: String,
    /// Ends the server when this process ends.
    _shell: Option<Child>,
}

static CLUSTER: OnceLock<Cluster> = OnceLock::new();
static NEXT: AtomicU32 = AtomicU32::new(0);

/// The server of this test binary, started and migrated once.
pub fn cluster() -> &'static Cluster {
    started(false)
}

/// The same with `fsync`, for benchmarks. A process uses one of the two.
pub fn durable_cluster() -> &'static Cluster {
    started(true)
}

fn started(fsync: bool) -> &'static Cluster {
    CLUSTER.get_or_init(|| std::thread::spawn(move || Cluster::start(fsync)).join().expect("the test server starts"))
}

impl Cluster {
    fn start(fsync: bool) -> Cluster {
        let (admin, shell) = match std::env::var_os("DATABASE_URL") {
            Some(url) => (url.into_string().expect("DATABASE_URL is text"), None),
            None => launch(fsync),
        };
        let cluster = Cluster { admin, _shell: shell };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let admin = cluster.admin().await;
            let sql = format!(
                "DROP DATABASE IF EXISTS {TEMPLATE}; CREATE DATABASE {TEMPLATE}; DROP ROLE IF EXISTS {GUARDED}; \
                 CREATE ROLE {GUARDED} LOGIN PASSWORD '{PASSWORD}'"
            );
            for statement in sql.split(';') {
                admin.batch_execute(statement).await.unwrap();
            }
            let store = PostgresStore::open(&cluster.url(TEMPLATE), PostgresOptions::default()).await;
            store.expect("the template is migrated").disconnect();
        });
        cluster
    }

    /// A session in the server's default database.
    pub async fn admin(&self) -> Client {
        raw(&self.admin).await
    }

    /// The URL of one of its databases.
    pub fn url(&self, database: &str) -> String {
        let mut url = url::Url::parse(&self.admin).unwrap();
        url.set_path(database);
        url.to_string()
    }

    /// The same URL with a role that needs a password.
    pub fn guarded_url(&self, database: &str, password: Option<&str>) -> String {
        let mut url = url::Url::parse(&self.url(database)).unwrap();
        url.set_username(GUARDED).unwrap();
        url.set_password(password).unwrap();
        url.to_string()
    }

    /// Creates a new database, migrated or empty.
    pub async fn database(&self, migrated: bool) -> String {
        let name = format!("t{}_{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let template = if migrated { TEMPLATE } else { "template1" };
        let admin = self.admin().await;
        for attempt in 0.. {
            // Refused while another session uses the template, including another copy of it.
            match admin.batch_execute(&format!("CREATE DATABASE {name} TEMPLATE {template}")).await {
                Ok(()) => break,
                Err(error) => assert!(attempt < 400, "{error:?}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.url(&name)
    }
}

/// A separate session.
pub async fn raw(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Loads what `pg_dump` wrote into a new database, without the lines for psql and the one setting that PostgreSQL 14 to 16 do not have.
pub async fn restored(dump: &Path) -> String {
    let url = cluster().database(false).await;
    let sql = std::fs::read_to_string(dump).unwrap();
    let skipped = |line: &str| line.starts_with('\\') || line.starts_with("SET transaction_timeout");
    let sql: Vec<&str> = sql.lines().filter(|line| !skipped(line)).collect();
    raw(&url).await.batch_execute(&sql.join("\n")).await.unwrap();
    url
}

/// The folder of the server's programs: `POSTGRES_BIN`, or that of the newest installed version.
fn binaries() -> PathBuf {
    let complete = |folder: &PathBuf| folder.join("initdb").exists() && folder.join("postgres").exists();
    if let Some(named) = std::env::var_os("POSTGRES_BIN") {
        // An absolute path, because the programs are started in other folders.
        let folder = std::path::absolute(&named).unwrap_or_default();
        assert!(complete(&folder), "POSTGRES_BIN: there is no PostgreSQL server (initdb, postgres) in {named:?}");
        return folder;
    }
    let mut found: Vec<PathBuf> = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.path().join("bin")))
        .chain(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()))
        .filter(complete)
        .collect();
    found.sort();
    found.pop().expect(
        "no PostgreSQL server (initdb, postgres) in /usr/lib/postgresql/*/bin or PATH: install one, name the folder of \
         its programs in POSTGRES_BIN, or set DATABASE_URL",
    )
}

/// A command for a program that refuses to run as root, such as the server's.
pub fn as_postgres(program: &Path) -> Command {
    if !rustix::process::geteuid().is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid", "postgres", "--regid", "postgres", "--clear-groups", "--"]).arg(program);
    command
}

/// Makes the user of [`as_postgres`] the owner of a folder and its files.
pub fn chown_to_postgres(folder: &Path) {
    if rustix::process::geteuid().is_root() {
        assert!(Command::new("chown").args(["-R", "postgres"]).arg(folder).status().unwrap().success());
    }
}

/// A client program from `POSTGRES_BIN` if it is there, for `pg_dump` refuses a server newer than itself; else from PATH.
pub fn client_program(name: &str) -> Command {
    let chosen = std::env::var_os("POSTGRES_BIN").map(|_| binaries().join(name)).filter(|program| program.exists());
    Command::new(chosen.unwrap_or_else(|| name.into()))
}

/// One of the server's programs, as the user that may run it.
pub fn server_program(name: &str) -> Command {
    as_postgres(&binaries().join(name))
}

/// Starts a server on the loopback interface. Returns its administrator's URL and the shell that ends it.
pub fn launch(fsync: bool) -> (String, Option<Child>) {
    let mut server = server::Server::for_many_clients(fsync);
    server.control("start");
    (server.url(), server.into_shell())
}

/// The words of a command, quoted for a shell.
fn shell_words(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| format!("'{}'", word.to_str().unwrap().replace('\'', r"'\''"))).collect::<Vec<_>>().join(" ")
}
