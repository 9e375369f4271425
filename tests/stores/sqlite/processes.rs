//! Other processes on the same file: this test binary starts itself as a helper.
//!
//! The helper is the test `helper_process`, which does nothing unless an environment variable selects its role. A
//! thread is not enough: SQLite's locks belong to processes, and only a process can be killed.

use super::support::{Database, create, facts, lan, options, repository, storage};
use diesel::{Connection, SqliteConnection, connection::SimpleConnection};
use quorate::{
    rules::{
        epoch::{Epoch, Era, FactsVersion},
        ids::{DecisionId, Incarnation, RepositoryId, SupervisorName, VirtualStorage, Voter},
        time::DatabaseTime,
    },
    store::{
        CasOutcome, ElectionStore, Expected, HealthStore, Proposal, StoreErrorKind,
        sqlite::{SqliteOptions, SqliteStore},
    },
    testing::wait::until,
};
use std::{os::unix::fs::PermissionsExt, process::Stdio, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::{Instant, timeout},
};

const PART: &str = "QUORATE_TEST_PART";
const PATH: &str = "QUORATE_TEST_PATH";
const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) struct Helper {
    pub(crate) child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Helper {
    pub(crate) fn start(part: &str, database: &Database, user: Option<u32>) -> Helper {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "sqlite::processes::helper_process", "--nocapture"]);
        command.env(PART, part).env(PATH, database.path());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        if let Some(user) = user {
            command.uid(user).gid(user).current_dir("/");
        }
        let mut child = command.spawn().unwrap();
        let (input, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        Helper { child, input, output: BufReader::new(output).lines() }
    }
    /// The helper's next message; skips the output of the test harness.
    pub(crate) async fn says(&mut self) -> String {
        let word = async {
            loop {
                let line = self.output.next_line().await.unwrap().expect("it still runs");
                if let Some((_, word)) = line.split_once("@@") {
                    return word.to_owned();
                }
            }
        };
        timeout(PATIENCE, word).await.expect("the helper answers")
    }
    pub(crate) async fn tell(&mut self, line: &str) {
        self.input.write_all(format!("{line}\n").as_bytes()).await.unwrap();
    }
    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        let id = i32::try_from(self.child.id().unwrap()).unwrap();
        rustix::process::kill_process(rustix::process::Pid::from_raw(id).unwrap(), signal).unwrap();
    }
}

fn listen() -> String {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).unwrap();
    line.trim().to_owned()
}

#[test]
fn helper_process() {
    let (Some(part), Some(path)) = (std::env::var_os(PART), std::env::var_os(PATH)) else { return };
    let path = path.into_string().unwrap();
    let url = format!("sqlite:{path}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    match part.to_str().unwrap() {
        "hold" => {
            let mut connection = SqliteConnection::establish(&path).unwrap();
            connection.batch_execute("BEGIN IMMEDIATE; INSERT INTO hello_world VALUES (1)").unwrap();
            println!("@@held");
            listen();
        }
        // Runs a supervisor that votes and is then frozen inside a write.
        "supervise" => actix::System::new().block_on(async {
            let _supervisor = super::supervisors::supervisor(&url, "s3", &Default::default()).await;
            println!("@@votes");
            let mut connection = SqliteConnection::establish(&path).unwrap();
            connection.batch_execute("PRAGMA busy_timeout = 10000").unwrap();
            let mut reported = BufReader::new(tokio::io::stdin()).lines();
            reported.next_line().await.unwrap();
            connection.batch_execute("BEGIN IMMEDIATE; INSERT INTO hello_world VALUES (1)").unwrap();
            println!("@@held");
            listen();
        }),
        "open" => {
            let opened = runtime.block_on(SqliteStore::open(&url, options()));
            println!("@@{:?}", opened.map_err(|error| error.kind().clone()));
        }
        // Writes to the file and keeps it open until told to close it, or killed.
        "visit" => {
            let store = runtime.block_on(SqliteStore::open(&url, options())).unwrap();
            let created = runtime.block_on(create(&store, &repository(&listen())));
            println!("@@{}", created.0);
            listen();
        }
        "race" => runtime.block_on(async {
            let store = SqliteStore::open(&url, options()).await.unwrap();
            println!("@@ready");
            let word = listen();
            let won = race(&store, &serde_json::from_str(&word).unwrap(), 50, "theirs").await;
            println!("@@{won}");
        }),
        other => panic!("unknown role: {other}"),
    }
}

/// The facts that both proposals rest on: repository, facts version, time, incarnation.
type Ground = (i64, i64, i64, i64);

async fn race(store: &SqliteStore, ground: &Ground, sessions: u32, whose: &str) -> usize {
    let (repository, facts_version, at, incarnation) = *ground;
    let session = |number: u32| {
        let proposal = Proposal {
            decision: DecisionId::new(format!("{whose}-{number}")).unwrap(),
            repository: RepositoryId(repository),
            virtual_storage: VirtualStorage::new("v").unwrap(),
            from: None,
            expected: Expected {
                epoch: None::<Epoch>,
                era: Era(1),
                facts_version: FactsVersion(facts_version),
                at: DatabaseTime(at),
            },
            to: Some(storage(["g1", "g2", "g3"][number as usize % 3])),
            proposer: Voter { name: SupervisorName::new("s1").unwrap(), incarnation: Incarnation(incarnation) },
            why: "race".into(),
            evidence: "{}".into(),
        };
        let store = store.clone();
        tokio::spawn(async move { store.primary_cas(&proposal).await.unwrap() })
    };
    let sessions: Vec<_> = (0..sessions).map(session).collect();
    let mut won = 0;
    for session in sessions {
        won += usize::from(matches!(session.await.unwrap(), CasOutcome::Won { .. }));
    }
    won
}

#[tokio::test]
async fn a_hundred_sessions_of_two_processes_cause_one_election() {
    let database = Database::new();
    let mut settings = lan();
    (settings.decision_ttl, settings.voter_ttl) = (Duration::from_secs(30), Duration::from_secs(60));
    let (store, s1) = database.started(&settings).await;
    for round in 0..3 {
        let id = create(&store, &repository(&format!("r{round}"))).await;
        let mut other = Helper::start("race", &database, None);
        assert_eq!(other.says().await, "ready");
        let seen = facts(&store, id).await.facts;
        let ground: Ground = (id.0, seen.facts_version.0, seen.at.0, s1.incarnation.0);
        other.tell(&serde_json::to_string(&ground).unwrap()).await;
        let ours = race(&store, &ground, 50, "ours").await;
        let theirs: usize = other.says().await.parse().unwrap();
        assert_eq!(ours + theirs, 1, "ours {ours}, theirs {theirs}");
        assert_eq!(store.primary_history(id, 10).await.unwrap().len(), 1);
    }
}

#[tokio::test]
async fn d22_a_writer_frozen_in_a_transaction_is_reported_and_tolerated() {
    let database = Database::new();
    let (_, s1) = database.started(&lan()).await;
    let impatient = SqliteOptions { busy_timeout: Duration::from_millis(150), ..SqliteOptions::default() };
    let store = SqliteStore::open(&database.url(), impatient).await.unwrap();
    let mut frozen = Helper::start("hold", &database, None);
    assert_eq!(frozen.says().await, "held");
    frozen.signal(rustix::process::Signal::STOP);

    let first = store.supervisor_heartbeat(&s1).await.unwrap_err();
    assert_eq!(*first.kind(), StoreErrorKind::Locked);
    assert!(first.is_transient());
    tokio::time::sleep(Duration::from_millis(400)).await;
    store.health_facts().await.expect("reads do not wait");
    let second = store.supervisor_heartbeat(&s1).await.unwrap_err();
    let (first, second) = (first.cause().unwrap().to_string(), second.cause().unwrap().to_string());
    assert!(first.starts_with("locked since 0.0 s ago"), "{first}");
    assert!(second.starts_with("locked since ") && !second.contains(" 0.0 s"), "{second}");
    #[cfg(target_os = "linux")]
    assert!(second.contains(&format!(", by process {}", frozen.child.id().unwrap())), "{second}");

    // Many callers share few connections; if each waited for the lock in turn, they would take minutes.
    let many: Vec<_> = (0..2_000)
        .map(|_| {
            let (store, s1) = (store.clone(), s1.clone());
            tokio::spawn(async move { store.supervisor_heartbeat(&s1).await })
        })
        .collect();
    // Reads have other connections.
    let read = Instant::now();
    for _ in 0..10 {
        store.health_facts().await.unwrap();
    }
    let read = read.elapsed();
    assert!(many.iter().any(|one| !one.is_finished()), "writes were blocked during ten reads: {read:?}");
    for one in timeout(PATIENCE, futures_util::future::join_all(many)).await.unwrap() {
        assert_eq!(*one.unwrap().unwrap_err().kind(), StoreErrorKind::Locked);
    }

    frozen.signal(rustix::process::Signal::KILL);
    timeout(PATIENCE, frozen.child.wait()).await.unwrap().unwrap();
    let mut hand = database.hand();
    hand.run("UPDATE supervisors SET heartbeat_at = CAST(unixepoch('subsec') * 1000 AS INTEGER)");
    store.supervisor_heartbeat(&s1).await.expect("its death frees the lock");
    assert_eq!(hand.ask("SELECT COUNT(*) FROM hello_world"), "0", "its uncommitted write is gone");

    // A later lock starts with a new duration.
    hand.run("BEGIN IMMEDIATE");
    let third = store.supervisor_heartbeat(&s1).await.unwrap_err();
    assert!(third.cause().unwrap().to_string().starts_with("locked since 0.0 s ago"), "{third:?}");
}

/// Number of locks that this process has on a file, from the system's list.
#[cfg(target_os = "linux")]
fn locks(path: &std::path::Path) -> usize {
    use std::os::unix::fs::MetadataExt;
    let (process, file) = (std::process::id().to_string(), format!(":{}", std::fs::metadata(path).unwrap().ino()));
    let locks = std::fs::read_to_string("/proc/locks").unwrap();
    // `1: POSIX  ADVISORY  READ 4711 fd:01:123456 1073741826 1073742335`
    let fields = locks.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    fields.filter(|fields| fields[4] == process && fields[5].ends_with(&file)).count()
}

/// Closing any descriptor of a file drops all locks that the process has on it, and SQLite does not take them again
/// while a connection is open. Another process that closes the file may then delete the log of the running store. Newer
/// SQLite versions avoid that, so the test counts locks instead.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_second_store_in_the_process_keeps_the_first_stores_lock() {
    let database = Database::new();
    let store = database.open().await;
    // Pools close their connections in the background.
    let is_locked = async |when: &str| until(when, PATIENCE, || locks(&database.path()) == 1).await;
    is_locked("an open store has one lock").await;
    drop(database.open().await);
    is_locked("after a second store").await;
    SqliteStore::pending_migrations(&database.url(), options()).await.unwrap();
    is_locked("after reading its migrations").await;
    drop(store);
}

#[tokio::test]
async fn a_backup_beside_the_leftover_log_of_a_killed_supervisor_is_refused() {
    let database = Database::new();
    let (store, _) = database.started(&lan()).await;
    drop(store);
    database.hand().run(
        "UPDATE supervisors SET heartbeat_at = heartbeat_at - 3600000; UPDATE changes SET at = at - 3600000; \
         PRAGMA wal_checkpoint(TRUNCATE)",
    );
    let backup = std::fs::read(database.path()).unwrap();
    let killed = async |path: &str| {
        let mut visitor = Helper::start("visit", &database, None);
        visitor.tell(path).await;
        visitor.says().await;
        visitor.signal(rustix::process::Signal::KILL);
        timeout(PATIENCE, visitor.child.wait()).await.unwrap().unwrap();
    };

    killed("kept").await;
    drop(database.open().await);
    assert_eq!(database.hand().ask("SELECT COUNT(*) FROM repositories"), "1", "a log of the file itself is replayed");

    killed("lost").await;
    std::fs::write(database.path(), &backup).unwrap();
    let refused = SqliteStore::open(&database.url(), options()).await.unwrap_err();
    let why = refused.cause().unwrap().to_string();
    assert!(why.contains("was replaced") && why.contains("quorate.db-wal"), "{why}");
    assert_eq!(std::fs::read(database.path()).unwrap(), backup, "the backup is unchanged");

    for left in ["db-wal", "db-shm"] {
        std::fs::remove_file(database.path().with_extension(left)).unwrap();
    }
    drop(database.open().await);
    assert_eq!(
        database.hand().ask("SELECT COUNT(*) FROM repositories"),
        "0",
        "the database contains only the backup's data"
    );
}

#[tokio::test]
async fn a_file_or_folder_without_write_permission_is_reported_as_read_only() {
    let mode = |path: &std::path::Path, bits| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(bits)).unwrap();
    };
    // Root may write everywhere, so the helper runs as another user.
    let root = rustix::process::geteuid().is_root();
    for (file, folder, kind) in [(0o644, 0o777, "ReadOnly"), (0o666, 0o755, "ReadOnly"), (0o666, 0o777, "Ok")] {
        let database = Database::new();
        drop(database.open().await);
        let parent = database.path().parent().unwrap().to_owned();
        // Without root the owner's permissions apply.
        let bits = |bits: u32| if root { bits } else { bits & !0o200 | (bits & 0o002) << 6 };
        mode(&database.path(), bits(file));
        mode(&parent, bits(folder));
        let said = Helper::start("open", &database, root.then_some(65_534)).says().await;
        assert!(said.contains(kind), "file {file:o}, folder {folder:o}: {said}");
        mode(&parent, 0o777);
    }
}
