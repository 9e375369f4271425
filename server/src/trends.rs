//! Observes what a single read cannot tell, or only slowly. Requests are answered from memory.

use crate::{
    model::{Activity, RebuildProgress, RepositorySize, TrafficSample},
    words::millis,
};
use quorate::{
    Supervisor,
    placement::PlacementReport,
    rules::{ids::NodeId, placement::RebuildHalt},
};
use quorate_router::{
    background::Background,
    traffic::{self, RecentTraffic},
};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};

const REBUILD_INTERVAL: Duration = Duration::from_secs(5);
const REBUILD_INTERVAL_MAX: Duration = Duration::from_secs(20);
const SIZE_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a read, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 20;
const LARGEST_MAX: usize = 10;

/// A node that is down or leaving. The database forgets finished moves, so only an observer knows how many there were.
struct Vacated {
    total: u64,
    left: u64,
    changed: Instant,
    is_leaving: bool,
    /// Whether its replicas are due to move.
    has_begun: bool,
}

#[derive(Default)]
pub(crate) struct Trends {
    pub(crate) traffic: OnceLock<Arc<RecentTraffic>>,
    vacated: watch::Sender<BTreeMap<NodeId, Vacated>>,
    largest: watch::Sender<Vec<RepositorySize>>,
    /// Nodes measure their repositories only while a client looks at them.
    sizes_wanted: Notify,
}

impl Trends {
    pub(crate) fn start<C: Clone + Send + Sync + 'static>(
        supervisor: &Supervisor<C>,
        thread: &Background,
    ) -> Arc<Self> {
        let trends = Arc::new(Self::default());
        thread.spawn(Arc::clone(&trends).watch_rebuilds(supervisor.clone()));
        thread.spawn(Arc::clone(&trends).watch_sizes(supervisor.clone()));
        trends
    }

    pub(crate) fn activity(&self) -> Activity {
        self.sizes_wanted.notify_one();
        let sample = |traffic::Sample { age, calls, errors, p99 }| TrafficSample {
            age_ms: millis(age),
            calls,
            errors,
            p99_us: p99.and_then(|p99| p99.as_micros().try_into().ok()),
        };
        let progress = |(node, vacated): (&NodeId, &Vacated)| RebuildProgress {
            virtual_storage: node.virtual_storage.to_string(),
            storage: node.storage.to_string(),
            leaving: vacated.is_leaving,
            total: vacated.total,
            left: vacated.left,
            unchanged_ms: millis(vacated.changed.elapsed()),
        };
        Activity {
            interval_ms: millis(traffic::INTERVAL),
            traffic: self.traffic.get().map(|traffic| traffic.samples().into_iter().map(sample).collect()),
            rebuilds: self
                .vacated
                .borrow()
                .iter()
                .filter(|(_, node)| node.has_begun && node.total > 0)
                .map(progress)
                .collect(),
            largest: self.largest.borrow().clone(),
        }
    }

    async fn watch_rebuilds<C: Clone + Send + Sync + 'static>(self: Arc<Self>, supervisor: Supervisor<C>) {
        let mut pause = REBUILD_INTERVAL;
        while !supervisor.is_stopping() {
            sleep(pause).await;
            let began = Instant::now();
            pause = REBUILD_INTERVAL;
            if !supervisor.has_nodes_down_or_leaving() {
                self.vacated.send_modify(BTreeMap::clear);
            } else if let Ok(report) = supervisor.placement_report().await {
                self.vacated.send_modify(|known| *known = vacated(known, &report));
                pause = (began.elapsed() * PAUSE_FACTOR).clamp(REBUILD_INTERVAL, REBUILD_INTERVAL_MAX);
            }
        }
    }

    async fn watch_sizes<C: Clone + Send + Sync + 'static>(self: Arc<Self>, supervisor: Supervisor<C>) {
        while !supervisor.is_stopping() {
            self.sizes_wanted.notified().await;
            let began = Instant::now();
            let mut largest = Vec::new();
            for config in &supervisor.config().virtual_storages {
                // No sizes are better than old ones.
                for (path, bytes) in supervisor.largest_repositories(&config.name).await.unwrap_or_default() {
                    largest.push(RepositorySize {
                        virtual_storage: config.name.to_string(),
                        path: path.to_string(),
                        bytes,
                    });
                }
            }
            largest.sort_by_key(|repository| Reverse(repository.bytes));
            largest.truncate(LARGEST_MAX);
            self.largest.send_replace(largest);
            sleep(SIZE_INTERVAL.max(began.elapsed() * PAUSE_FACTOR)).await;
        }
    }
}

fn vacated(known: &BTreeMap<NodeId, Vacated>, report: &PlacementReport) -> BTreeMap<NodeId, Vacated> {
    let mut vacated = BTreeMap::new();
    for usage in report.nodes.iter().filter(|usage| !usage.condition.is_up || usage.condition.is_leaving) {
        let before = known.get(&usage.node);
        let unchanged = before.filter(|before| before.has_begun && before.left <= usage.replicas);
        let rebuilds = report.halts.get(&usage.node.virtual_storage) != Some(&RebuildHalt::Off);
        let node = Vacated {
            total: before.map_or(0, |before| before.total).max(usage.replicas),
            left: usage.replicas,
            changed: unchanged.map_or_else(Instant::now, |before| before.changed),
            is_leaving: usage.condition.is_leaving,
            has_begun: usage.condition.is_leaving || (usage.condition.is_dead && rebuilds),
        };
        vacated.insert(usage.node.clone(), node);
    }
    vacated
}
