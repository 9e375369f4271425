//! Reports the node as down while its disk hangs, so that its primaries are replaced.
//!
//! It times only accesses whose size is fixed. A large write, an export or a long queue takes as long as it needs.

use super::{Node, health::Cause};
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The timeout passes in so many steps. A pause of the whole process, as on an overloaded machine, uses up only one.
const STEPS: u32 = 20;
/// Longer than the pause between two stamps.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

pub(super) async fn watch_disk(node: Arc<Node>) {
    let parts = &node.engine.parts;
    let limit = parts.options.disk_timeout.max(TIMEOUT_MIN);
    let report = || {
        let why = format!("its disk hangs: a write to --data has not ended within {limit:?}");
        node.health.set(Cause::Disk, Some(why));
    };
    let mut stamps = node.membership.identity.stamps();
    _ = stamps.wait_for(Option::is_some).await;
    loop {
        // Each stamp is one sector and an fsync, also on an idle node.
        _ = reporting_delay(limit, stamps.changed(), report).await;
        // An empty job waits for the log's commits before it.
        _ = reporting_delay(limit, parts.logs.batches.run(|_| Ok(())), report).await;
        node.health.set(Cause::Disk, None);
    }
}

async fn reporting_delay<T>(limit: Duration, access: impl Future<Output = T>, report: impl FnOnce()) -> T {
    let mut access = pin!(access);
    for _ in 0..STEPS {
        if let Ok(done) = timeout(limit / STEPS, &mut access).await {
            return done;
        }
    }
    report();
    access.await
}

#[cfg(test)]
mod tests {
    use super::{
        super::control_tests::{Supervisor, hello},
        *,
    };
    use crate::{Settings, Sidecar};
    use quorate::rules::sidecar::ToSidecar;
    use std::{convert::Infallible, fs, process::Command};
    use tokio::time::{advance, sleep};

    const LIMIT: Duration = Duration::from_secs(20);

    #[tokio::test(start_paused = true)]
    async fn neither_a_slow_disk_nor_a_paused_process_counts_as_a_hang() {
        reporting_delay(LIMIT, sleep(LIMIT * 9 / 10), || panic!("a slow disk")).await;
        let paused = async {
            advance(LIMIT * 10).await;
            sleep(LIMIT / 2).await;
        };
        reporting_delay(LIMIT, paused, || panic!("a paused process")).await;
    }

    #[tokio::test]
    async fn a_node_is_down_while_its_files_or_its_log_hang() {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = Settings::new("g1".parse().unwrap(), directory.path().into());
        settings.options.disk_timeout = TIMEOUT_MIN;
        let service = tower::service_fn(async |_| Ok::<_, Infallible>(http::Response::new(tonic::body::Body::empty())));
        let sidecar = Sidecar::open(settings, service, None).unwrap();
        Supervisor::connect(&sidecar, ToSidecar::Hello(hello(&[]))).await.heartbeat(true).await;
        let node = &sidecar.node;
        let until_hangs = async |expected| {
            let waiting = async {
                while node.health.problem().is_some_and(|why| why.contains("its disk hangs")) != expected {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            timeout(LIMIT, waiting).await
        };

        // Opening a pipe blocks until it has a reader.
        let pipe = directory.path().join("cluster.new");
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        node.membership.identity.note_highest("1.1".parse().ok());
        let noticed = until_hangs(true).await;
        fs::read(&pipe).unwrap();
        fs::remove_file(&pipe).unwrap();
        noticed.unwrap();
        until_hangs(false).await.unwrap();

        let (release, released) = std::sync::mpsc::channel::<()>();
        let commit = node.engine.parts.logs.batches.run(move |_| Ok(released.recv()));
        _ = tokio::join!(commit, async {
            until_hangs(true).await.unwrap();
            drop(release);
        });
        until_hangs(false).await.unwrap();
    }
}
