//! How full the node is, for placement: the sizes of its repositories, as the service tells them, and its disk.

use super::{Node, holdings::SizedPaths};
use crate::{payload::disk::space, reports::findings::Kind, service::snapshots::Snapshots};
use futures_util::{TryStreamExt as _, future::join};
use quorate::rules::{ids::RepositoryId, sidecar::Usage};
use std::{io, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

/// The pause between two measurements, unless they would take more than a hundredth of the time.
const INTERVAL: Duration = Duration::from_secs(10);
/// The same for the disk, by which moves start.
const DISK_INTERVAL: Duration = Duration::from_secs(1);
const MEASUREMENT_MAX: Duration = Duration::from_secs(60);
/// The number of sizes in one message.
const PART: usize = 10_000;

pub(super) struct Meter {
    pub(super) snapshots: Arc<dyn Snapshots>,
    /// `None` in a simulation.
    pub(super) directory: Option<PathBuf>,
    pub(super) last: watch::Sender<Usage>,
    pub(super) sized: SizedPaths,
}

impl Meter {
    async fn measure_disk(&self) {
        let Some(directory) = self.directory.clone() else { return };
        let space = quorate::elsewhere(move || space(&directory)).await.ok().flatten();
        self.last.send_modify(|usage| usage.space = space);
    }
}

/// Keeps the totals of the reports up to date.
pub(super) async fn watch(node: Arc<Node>) {
    let meter = &node.meter;
    let disk = async {
        while meter.directory.is_some() {
            meter.measure_disk().await;
            sleep(DISK_INTERVAL).await;
        }
    };
    let repositories = async {
        loop {
            let began = Instant::now();
            let sum = meter.sized.list(&*meter.snapshots);
            let listed = timeout(MEASUREMENT_MAX, sum).await.map_err(io::Error::from).flatten();
            let parts = &node.engine.parts;
            match &listed {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    parts.findings.note("", &parts.name, Kind::Sizes, error.to_string());
                }
                // Other errors are usual while the service starts.
                _ => parts.findings.clear("", &parts.name, Kind::Sizes),
            }
            let bytes = listed.ok();
            meter.last.send_modify(|usage| usage.bytes = bytes);
            sleep(INTERVAL.max(began.elapsed().min(6 * INTERVAL / 10) * 100)).await;
        }
    };
    join(disk, repositories).await;
}

/// Passes the sizes of the repositories that this node has served to `send`, in at least one part; in none if the service knows no sizes.
pub(super) async fn measure(node: &Node, mut send: impl FnMut(Vec<(RepositoryId, u64)>)) -> io::Result<()> {
    node.meter.measure_disk().await;
    let (mut parts, mut sum) = (node.meter.snapshots.sizes().try_chunks(PART), 0_u64);
    loop {
        match parts.try_next().await.map_err(|failed| failed.1) {
            Ok(Some(part)) => {
                sum = part.iter().fold(sum, |sum, (_, bytes)| sum.saturating_add(*bytes));
                send(node.engine.by_repository(part).await?);
            }
            Ok(None) => break send(Vec::new()),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(()),
            Err(error) => return Err(error),
        }
    }
    node.meter.last.send_modify(|usage| usage.bytes = Some(sum));
    Ok(())
}
