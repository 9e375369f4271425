//! Checks that this version can open and use the data of every release: both databases and a node's epoch log, from
//! `tests/stored`.
//!
//! `STORE_RELEASE=1.2.0 scripts/test --test postgres --test grpc stored` adds the data of this version.

use super::{postgres, runtime, sqlite, support};
use quorate::{
    fencing::{Claim, EpochStore, FileEpochStore},
    rules::{
        election::{ElectionFacts, Fence, Target},
        epoch::Generation,
        ids::{NodeId, RelativePath, RepositoryId, Storage, SupervisorName, VirtualStorage, Voter},
        settings::{Profile, Settings},
    },
    store::{
        CasOutcome, ElectionSnapshot, Expected, NewRepository, Outcome, Proposal, Registered, Registration,
        StorageChange, Store,
    },
};
use quorate_test_support::STORED;
use std::{
    fmt::Write,
    fs,
    path::{Path, PathBuf},
};

/// Number of repositories created; one of them is deleted.
const REPOSITORIES: i64 = 6;

fn storage(name: &str) -> Storage {
    name.parse().unwrap()
}

async fn facts(store: &dyn Store, id: i64) -> Option<ElectionSnapshot> {
    store.election_facts(&Target::Id(RepositoryId(id))).await.unwrap()
}

fn fence(facts: &ElectionFacts) -> Fence {
    Fence { epoch: facts.epoch.unwrap(), primary: facts.primary.clone().unwrap() }
}

/// Acknowledges a write on all replicas that are up to date.
async fn write(store: &dyn Store, id: i64) -> bool {
    for _ in 0..2 {
        let facts = facts(store, id).await.unwrap().facts;
        let fence = fence(&facts);
        let current = facts.replicas.iter().filter(|replica| Some(replica.generation) == facts.generation);
        let current = current.map(|replica| replica.storage.clone()).collect();
        match store.generation_increment(facts.repository, Some(&fence), &current).await.unwrap() {
            // The dump is restored on another server than the one it came from.
            Outcome::EraChanged => {}
            outcome => return matches!(outcome, Outcome::Done(_)),
        }
    }
    false
}

/// Reads everything, then continues to write; returns what it read.
async fn lives_on(store: &dyn Store, log: &FileEpochStore) -> String {
    let mut text = String::new();
    for id in 1..=REPOSITORIES {
        let Some(ElectionSnapshot { facts, .. }) = facts(store, id).await else {
            writeln!(text, "{id} gone").unwrap();
            continue;
        };
        let generation = facts.generation.map(|generation| generation.0);
        let primary = facts.primary.as_ref().map(Storage::as_str);
        write!(text, "{id} {:?} generation {generation:?} primary {primary:?}", facts.relative_path.as_str()).unwrap();
        write!(text, " epoch {} replicas", facts.epoch.unwrap()).unwrap();
        for replica in &facts.replicas {
            let marked = if replica.marked { "-marked" } else { "" };
            let assigned = if replica.assigned { "-assigned" } else { "" };
            write!(text, " {}@{}{marked}{assigned}", replica.storage, replica.generation.0).unwrap();
        }
        let assigned: Vec<&str> = facts.assignments.iter().map(Storage::as_str).collect();
        let history = store.primary_history(facts.repository, 10).await.unwrap().len();
        let accepted = log.record(facts.repository).map(|record| record.epoch.to_string());
        writeln!(text, " assigned {assigned:?} history {history} log {accepted:?}").unwrap();
        if id == 1 {
            writeln!(text, "  write {}", write(store, id).await).unwrap();
        }
    }
    let created = store.repository_create(&repository("group/since.git")).await.unwrap();
    writeln!(text, "create {}", matches!(created, Outcome::Done(_))).unwrap();
    text
}

fn repository(path: &str) -> NewRepository {
    NewRepository::new("default".parse().unwrap(), path.parse().unwrap(), ["g1", "g2", "g3"].map(storage).to_vec())
}

/// Creates data in every table, as a small cluster does.
async fn live(store: &dyn Store, log: &FileEpochStore) {
    store.settings_seed(&Settings::of(Profile::Default)).await.unwrap();
    let virtual_storage: VirtualStorage = "default".parse().unwrap();
    let nodes = ["g1", "g2", "g3"].map(|name| NodeId::new(virtual_storage.clone(), storage(name)));
    let name: SupervisorName = "s1".parse().unwrap();
    let registration = Registration {
        name: name.clone(),
        previous: None,
        process: uuid::Uuid::new_v4().to_string().parse().unwrap(),
        attempt: 1,
        address: Some("127.0.0.1:1".to_owned()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        nodes: nodes.to_vec(),
    };
    let Registered::Registered { incarnation, .. } = store.supervisor_register(&registration).await.unwrap() else {
        panic!("no other writer exists")
    };
    let voter = Voter { name, incarnation };
    let elect = async |id: i64, to: &str| {
        let ElectionSnapshot { facts, .. } = facts(store, id).await.unwrap();
        let proposal = Proposal {
            decision: uuid::Uuid::new_v4().to_string().parse().unwrap(),
            repository: facts.repository,
            virtual_storage: facts.virtual_storage,
            from: facts.primary,
            expected: Expected { epoch: facts.epoch, era: facts.era, facts_version: facts.facts_version, at: facts.at },
            to: Some(storage(to)),
            proposer: voter.clone(),
            why: "none_recorded".to_owned(),
            evidence: "{}".to_owned(),
        };
        let CasOutcome::Won { epoch } = store.primary_cas(&proposal).await.unwrap() else {
            panic!("no other supervisor elects")
        };
        let claim = Claim { cluster: facts.cluster, repository: facts.repository, epoch, primary: storage(to) };
        log.observe(&claim).await.unwrap();
    };
    let paths = ["project", "Ünïcode name", "behind", "marked", "gone", "renamed"];
    for (id, path) in (1..=REPOSITORIES).zip(paths) {
        let mut new = repository(&format!("group/{path}.git"));
        if id == 1 {
            new.assignments = vec![storage("g1"), storage("g2")];
        }
        store.repository_create(&new).await.unwrap();
        elect(id, ["g1", "g2"][id as usize % 2]).await;
        for _ in 0..id {
            assert!(write(store, id).await);
        }
    }
    elect(2, "g3").await;
    let (outdated, marked, gone, renamed) = (RepositoryId(3), RepositoryId(4), RepositoryId(5), RepositoryId(6));
    let fence = async |id: RepositoryId| fence(&facts(store, id.0).await.unwrap().facts);
    store.generation_set(outdated, Some(&fence(outdated).await), &storage("g3"), Generation(1)).await.unwrap();
    store.replica_mark(marked, &storage("g3")).await.unwrap();
    store.repository_delete(gone, Some(&fence(gone).await)).await.unwrap();
    let to: RelativePath = "group/new name.git".parse().unwrap();
    store.repository_rename(renamed, Some(&fence(renamed).await), &to).await.unwrap();
    let [g1, _, g3] = nodes;
    store.storage_update(&g1, StorageChange { priority: Some(50), draining: None }).await.unwrap();
    store.penalty_raise(&g3, None, std::time::Duration::from_secs(10)).await.unwrap();
}

fn dump(url: &str, to: &Path) {
    let dumped = support::client_program("pg_dump")
        .args(["--inserts", "--no-owner", "--no-privileges", "-d", url])
        .output()
        .unwrap();
    assert!(dumped.status.success(), "pg_dump: {}", String::from_utf8_lossy(&dumped.stderr));
    fs::write(to, dumped.stdout).unwrap();
}

/// Reads copies of a release's data, first SQLite, then PostgreSQL.
async fn found<T>(release: &Path, read: impl AsyncFn(&dyn Store, &FileEpochStore) -> T) -> [T; 2] {
    let folder = tempfile::tempdir().unwrap();
    // The subdirectories have the files of the node libraries.
    for file in fs::read_dir(release).unwrap().map(|file| file.unwrap()).filter(|file| file.path().is_file()) {
        fs::copy(file.path(), folder.path().join(file.file_name())).unwrap();
    }
    let log = FileEpochStore::open(folder.path().join("g1.epochs")).unwrap();
    let on_sqlite = read(&*sqlite::open(&folder.path().join("quorate.db")).await, &log).await;
    let url = support::restored(&release.join("quorate.sql")).await;
    [on_sqlite, read(&*postgres::open(&url).await, &log).await]
}

const EXPECTED: [&str; 2] = ["expected-sqlite.txt", "expected-postgres.txt"];

#[test]
fn data_of_every_release_opens_and_accepts_writes() {
    runtime().block_on(async {
        let mut releases: Vec<PathBuf> = fs::read_dir(STORED).unwrap().map(|entry| entry.unwrap().path()).collect();
        releases.sort();
        assert!(!releases.is_empty());
        for release in releases {
            for (found, expected) in found(&release, lives_on).await.into_iter().zip(EXPECTED) {
                let expected = fs::read_to_string(release.join(expected)).unwrap();
                assert_eq!(found, expected, "{}", release.display());
            }
        }
    });
}

#[test]
fn an_upgrade_alone_moves_and_deletes_nothing() {
    let read =
        async |store: &dyn Store, _: &FileEpochStore| store.placement_store().unwrap().placement().await.unwrap();
    for records in runtime().block_on(found(&Path::new(STORED).join("1211aaa7"), read)) {
        assert!(!records.settings.rebuild && !records.settings.rebalance, "{records:?}");
        assert!(records.moves.is_empty() && records.deletions.is_empty(), "{records:?}");
    }
}

#[test]
fn data_of_this_version_can_be_saved_for_later_versions() {
    runtime().block_on(async {
        let scratch = tempfile::tempdir().unwrap();
        let release = std::env::var_os("STORE_RELEASE");
        let folder = release.map_or(scratch.path().to_owned(), |release| Path::new(STORED).join(release));
        fs::create_dir_all(&folder).unwrap();
        let (log, database) = (folder.join("g1.epochs"), folder.join("quorate.db"));
        {
            let log = FileEpochStore::open(&log).unwrap();
            live(&*sqlite::open(&database).await, &log).await;
        }
        sqlite::close(&database);
        let url = support::cluster().database(true).await;
        let other = FileEpochStore::open(scratch.path().join("other.epochs")).unwrap();
        live(&*postgres::open(&url).await, &other).await;
        dump(&url, &folder.join("quorate.sql"));
        fs::remove_file(folder.join("g1.epochs.lock")).unwrap_or_default();
        let reported = found(&folder, lives_on).await;
        for (reported, name) in reported.into_iter().zip(EXPECTED) {
            assert!(reported.contains("write true") && reported.ends_with("create true\n"), "{reported}");
            assert!(
                reported.contains("5 gone") && reported.contains("-marked") && reported.contains("new name"),
                "{reported}"
            );
            fs::write(folder.join(name), reported).unwrap();
        }
    });
}
