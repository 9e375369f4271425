//! Small and full disks. Each test runs again in a mount namespace of its own, where it mounts a tmpfs for each node.

#[allow(dead_code, reason = "the engine's tests use the rest")]
#[path = "../engine/cluster.rs"]
mod cluster;
#[path = "../engine/node.rs"]
mod node;

use cluster::{Cluster, LIMIT, request, text, until, upload};
use node::{reports, stop};
use quorate::{
    fencing::{Claim, EpochStore as _, FileEpochStore},
    rules::{
        epoch::{Generation, RecordsQuery},
        ids::RepositoryId,
    },
};
use quorate_sidecar::{
    Body, Error,
    protocol::{Refusal, Retry},
};
use std::{env, fs, io, path::Path, process, sync::Arc, time::Duration};

const IS_INSIDE: &str = "QUORATE_TEST_IN_MOUNT_NAMESPACE";
const MIB: u64 = 1 << 20;

fn in_mount_namespace(test: impl Future<Output = ()>) {
    if env::var_os(IS_INSIDE).is_some() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        return runtime.unwrap().block_on(test);
    }

    let directory = tempfile::tempdir().unwrap();
    let mut inner = process::Command::new("unshare");
    inner.args(["--map-root-user", "--mount"]);
    inner.arg(env::current_exe().unwrap()).args(["--exact", std::thread::current().name().unwrap()]);
    let output = inner.env(IS_INSIDE, "1").env("TMPDIR", directory.path()).output().expect("this test needs unshare");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains("ok. 1 passed"), "{said}{}", String::from_utf8_lossy(&output.stderr));
}

fn mount(disk: &Path, mebibytes: u64) {
    let size = format!("size={mebibytes}m");
    let status = process::Command::new("mount").args(["-t", "tmpfs", "-o", &size, "none"]).arg(disk).status();
    assert!(status.unwrap().success());
}

fn free(disk: &Path) -> u64 {
    let space = rustix::fs::statvfs(disk).unwrap();
    space.f_bavail * space.f_frsize
}

/// Leaves so many bytes free until the result is dropped.
fn fill(disk: &Path, leave: u64) -> fs::File {
    let mut ballast = tempfile::tempfile_in(disk).unwrap();
    let written = io::copy(&mut io::repeat(0), &mut ballast);
    assert_eq!(written.unwrap_err().kind(), io::ErrorKind::StorageFull);
    ballast.set_len(ballast.metadata().unwrap().len() - leave).unwrap();
    ballast
}

async fn cluster_on(mebibytes: u64) -> Arc<Cluster> {
    let cluster = Cluster::start(|_| {}).await;
    for node in 0..3 {
        stop(&cluster, node).await;
        mount(cluster.nodes[node].directory.path(), mebibytes);
        cluster.restart(node).await;
    }
    cluster.append("a", "first").await;
    cluster.settle("a").await;
    cluster
}

async fn push(cluster: &Cluster, body: Body) -> Result<(), Error> {
    cluster.attempt(fastrand::u128(..), None, request("Push", "a", body)).await.map(drop)
}

#[test]
fn writes_of_three_times_the_disk_all_succeed() {
    in_mount_namespace(async {
        let cluster = cluster_on(8).await;
        for _ in 0..24 {
            push(&cluster, upload(1)).await.unwrap();
        }
        cluster.settle("a").await;
        assert_eq!(cluster.nodes[2].service.list("a").len(), 25);
        until("the log leaves room", async || free(cluster.nodes[0].directory.path()) > 5 * MIB).await;
    });
}

#[test]
fn a_disk_that_the_journal_can_fill_is_reported_until_it_is_enlarged() {
    in_mount_namespace(async {
        let cluster = cluster_on(127).await;
        let text = "too small: it has 127 MiB, and the log can fill any below 128 MiB";
        until("it is reported", async || reports(&cluster, 0, text)).await;
        let disk = cluster.nodes[0].directory.path();
        assert!(
            process::Command::new("mount")
                .args(["-o", "remount,size=128m", "none"])
                .arg(disk)
                .status()
                .unwrap()
                .success()
        );
        until("the report ends", async || !reports(&cluster, 0, "too small")).await;
    });
}

#[test]
fn small_entries_give_their_space_back_when_the_service_needs_it() {
    in_mount_namespace(async {
        let cluster = cluster_on(32).await;
        cluster.kill(2);
        let disk = cluster.nodes[0].directory.path();
        for _ in 0..150 {
            push(&cluster, text(&"x".repeat(60_000))).await.unwrap();
        }
        // The flush runs on the real clock.
        let began = std::time::Instant::now();
        while free(disk) > 16 * MIB {
            assert!(began.elapsed() < LIMIT, "the memtable is not flushed");
            std::thread::yield_now();
        }
        let _data = fill(disk, 5 * MIB);
        until("the tables are compacted", async || free(disk) > 9 * MIB).await;
        push(&cluster, text("last")).await.unwrap();
    });
}

#[test]
fn large_responses_make_room_and_their_writes_are_not_executed_again() {
    in_mount_namespace(async {
        let cluster = cluster_on(16).await;
        let write = async |id| cluster.attempt(id, None, request("Large", "a", text("once"))).await.map(drop);
        for id in 0..40 {
            until("the write is accepted", async || write(id).await.is_ok()).await;
        }
        assert!(matches!(write(0).await, Err(Error::Refused(Refusal::OutcomeUnknown))));
        write(39).await.unwrap();
        assert_eq!(cluster.nodes[0].service.list("a").len(), 41);
    });
}

#[test]
fn a_shrinking_disk_refuses_uploads_then_writes_and_still_serves_reads() {
    in_mount_namespace(async {
        let cluster = cluster_on(8).await;
        let disk = cluster.nodes[0].directory.path();
        assert!(matches!(push(&cluster, upload(9)).await, Err(Error::DiskFull(_))));
        push(&cluster, text("second")).await.unwrap();
        until("the upload is deleted", async || !reports(&cluster, 0, "nearly full")).await;

        let data = fill(disk, 400_000);
        until("it is reported", async || reports(&cluster, 0, "nearly full")).await;
        assert!(matches!(push(&cluster, text("refused")).await, Err(Error::DiskFull(_))));
        assert_eq!(cluster.read("a").await, "first,second");
        assert_eq!(cluster.engine(0).failure(), None);

        drop(data);
        until("the report ends", async || !reports(&cluster, 0, "nearly full")).await;
        push(&cluster, text("third")).await.unwrap();
    });
}

#[test]
fn a_node_whose_log_has_met_a_full_disk_recovers_without_a_restart() {
    in_mount_namespace(async {
        for node in [0, 1] {
            let cluster = cluster_on(8).await;
            let write = async |retry| cluster.attempt(1, retry, request("Push", "a", text(&"x".repeat(60_000)))).await;
            let data = fill(cluster.nodes[node].directory.path(), 0);
            assert_eq!(matches!(write(None).await, Err(Error::Log(_))), node == 0);
            until("the node is down", async || cluster.engine(node).failure().is_some()).await;

            drop(data);
            until("the node is up", async || cluster.engine(node).failure().is_none()).await;
            cluster.settle("a").await;
            write(Some(Retry { age: Duration::from_millis(100), crashes: 0 })).await.unwrap();
            cluster.settle("a").await;
            assert_eq!(cluster.nodes[node].service.list("a"), ["first", "xxxxxxxx/60000"]);
            assert!(!reports(&cluster, node, "set aside"));
        }
    });
}

#[test]
fn a_node_starts_on_a_disk_that_its_log_has_filled() {
    in_mount_namespace(async {
        let cluster = cluster_on(16).await;
        push(&cluster, upload(3)).await.unwrap();
        stop(&cluster, 0).await;
        let _data = fill(cluster.nodes[0].directory.path(), 0);
        cluster.restart(0).await;
        push(&cluster, text(&"x".repeat(60_000))).await.unwrap();
        assert_eq!(cluster.read("a").await, "first,uuuuuuuu/3000000,xxxxxxxx/60000");
    });
}

#[test]
fn the_epoch_log_goes_on_after_a_full_disk_and_keeps_each_later_record() {
    in_mount_namespace(async {
        let disk = env::temp_dir();
        mount(&disk, 1);
        let epoch = "1.1".parse().unwrap();
        let claim = |id| Claim {
            cluster: "c".parse().unwrap(),
            repository: RepositoryId(id),
            epoch,
            primary: "g1".parse().unwrap(),
        };
        let store = FileEpochStore::open(disk.join("epochs")).unwrap();
        let mut data = None;
        // The second round repeats what has failed in the first.
        for is_full in [true, false] {
            let mut failures = 0;
            for id in 1..=400 {
                failures += u32::from(store.observe(&claim(id)).await.is_err());
                failures += u32::from(store.record_write(RepositoryId(id), Generation(1), epoch).await.is_err());
                if is_full && id == 1 {
                    data = Some(fill(&disk, 0));
                }
            }
            assert_eq!(failures > 0, is_full);
            data.take();
        }

        drop(store);
        let mut all = RecordsQuery::default();
        all.limit = usize::MAX;
        let store = FileEpochStore::open(disk.join("epochs")).unwrap();
        assert!((1..=400).all(|id| store.record(RepositoryId(id)).is_some()));
        assert_eq!(store.latest_records(&all).unwrap().writes.len(), 400);
    });
}
