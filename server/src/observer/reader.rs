//! Reads the facts: from memory each time, from the database as often as they can change.

use super::departures::Departures;
use super::repeated::{OF_A_LONG_READ, OF_A_SHORT_READ, RepeatedRead, STALE};
use crate::facts::{CompleteUntil, DAY, Facts, NodeFacts, Timed, beside_database, outdated_servers, vacuum_blocker};
use crate::overview::programs;
use crate::overview::stalls;
use futures_util::future::join_all;
use quorate::{
    ClusterStatus, Supervisor, UnrecoveredSearch,
    actors::BulkFailoverProgress,
    config::{SUSPECT_TOKEN_LINES, UNUSABLE_CREDENTIALS},
    placement::PlacementReport,
    rules::{
        health::{Verdict, consensus::Consensus},
        ids::NodeId,
        inspection::{ChangeSummary, Stall, StateCount},
        sidecar::ProgramRun,
    },
    store::{Operation, OperationSearch, UnfinishedCopy, VacuumBlocker},
};
use quorate_router::Waiting;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{Mutex, Notify, watch},
    time::{Instant, timeout},
};

/// Maximum number of nodes whose probe results are read. With more, only those of unhealthy nodes are.
const PROBED_MAX: usize = 300;
/// Number of operations that are read.
const OPERATIONS: u32 = 100;
/// Number of unfinished copies that are read.
const UNFINISHED: u32 = 1_000;
/// How long a transaction has been open that was probably forgotten.
const FORGOTTEN: Duration = Duration::from_secs(600);
/// How long a read of the overview waits for its slow parts.
const QUICK: Duration = Duration::from_millis(50);

/// When something last changed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Changed {
    /// A verdict about a node.
    pub(super) verdict: Instant,
    /// Something that was changed through this API.
    pub(super) operation: Instant,
}

impl Changed {
    pub(super) fn last(self) -> Instant {
        self.verdict.max(self.operation)
    }
}

/// The calls that wait in the router beside the supervisor, if there is one.
pub(crate) type WatchedRouter = Arc<OnceLock<Arc<Waiting>>>;

#[derive(Clone)]
struct Changes {
    primaries: Vec<ChangeSummary>,
    operations: Vec<Operation>,
    vacuum_blocker: Option<VacuumBlocker>,
}

impl Changes {
    async fn read<C: Clone + Send + Sync + 'static>(of: &Supervisor<C>) -> Result<Changes, quorate::Error> {
        let (primaries, operations) = (of.recent_changes(DAY).await?, operations(of).await?);
        // Not worth an error: only `quorate check` shows it.
        let vacuum_blocker = of.vacuum_blocker(FORGOTTEN).await.unwrap_or_default();
        Ok(Changes { primaries, operations, vacuum_blocker })
    }
}

pub(super) struct Reader<C> {
    supervisor: Supervisor<C>,
    /// Notified at the end of each read of the database.
    finished: Arc<Notify>,
    cluster: RepeatedRead<(ClusterStatus, Duration)>,
    states: RepeatedRead<Arc<Vec<StateCount>>>,
    changes: RepeatedRead<Changes>,
    copies: RepeatedRead<Vec<UnfinishedCopy>>,
    stalls: RepeatedRead<Vec<Stall>>,
    unrecovered: RepeatedRead<Vec<String>>,
    /// As sidecars have last reported them.
    runs: Vec<ProgramRun>,
    unrecovered_search: Arc<Mutex<UnrecoveredSearch>>,
    placement: RepeatedRead<Option<Arc<PlacementReport>>>,
    /// The verdicts, and when they changed.
    verdicts: BTreeMap<NodeId, (Verdict, Option<Instant>)>,
    departures: Departures,
    /// When a verdict or something else last changed.
    changed: Arc<watch::Sender<Changed>>,
    router: WatchedRouter,
}

impl<C: Clone + Send + Sync + 'static> Reader<C> {
    pub(super) fn new(supervisor: Supervisor<C>, changed: Arc<watch::Sender<Changed>>, router: WatchedRouter) -> Self {
        let verdicts = BTreeMap::new();
        let (states, changes) = (RepeatedRead::new(OF_A_LONG_READ), RepeatedRead::new(OF_A_LONG_READ));
        let (cluster, copies) = (RepeatedRead::new(OF_A_SHORT_READ), RepeatedRead::new(OF_A_LONG_READ));
        let placement = RepeatedRead::new(OF_A_LONG_READ);
        Self {
            supervisor,
            finished: Arc::default(),
            cluster,
            states,
            changes,
            copies,
            stalls: RepeatedRead::new(OF_A_SHORT_READ),
            unrecovered: RepeatedRead::new(OF_A_SHORT_READ),
            unrecovered_search: Arc::default(),
            runs: Vec::new(),
            placement,
            verdicts,
            departures: Departures::default(),
            changed,
            router,
        }
    }

    pub(super) fn consensus(&self) -> watch::Receiver<Option<Arc<Consensus>>> {
        self.supervisor.consensus()
    }

    pub(super) fn bulk_failover(&self) -> watch::Receiver<BulkFailoverProgress> {
        self.supervisor.bulk_failover()
    }

    /// Reads everything that may have changed.
    pub(super) async fn read(&mut self) -> Facts {
        let supervisor = self.supervisor.clone();
        let read = async move {
            let began = Instant::now();
            Ok((supervisor.cluster_status().await?, began.elapsed()))
        };
        self.cluster.start(&self.finished, read);
        let supervisor = self.supervisor.clone();
        self.stalls.expire();
        self.stalls.start(&self.finished, async move { Ok(supervisor.stalls().await) });
        self.take_stalls(QUICK).await;
        // Without an answer to the short read the long ones would only wait.
        if self.supervisor.database_error().is_none() {
            let supervisor = self.supervisor.clone();
            self.changes.start(&self.finished, async move { Changes::read(&supervisor).await });
            let runs = programs::runs(&self.supervisor.sidecar_details()).map(|(_, run)| run.clone()).collect();
            if std::mem::replace(&mut self.runs, runs) != self.runs {
                self.states.expire();
            }
            self.states.expire_if(|states| states.iter().any(|(state, _)| state.has_unserved_calls()));
            let supervisor = self.supervisor.clone();
            self.states.start(&self.finished, async move { supervisor.repository_states().await.map(Arc::new) });
            let supervisor = self.supervisor.clone();
            self.copies.start(&self.finished, async move { supervisor.unfinished_copies(UNFINISHED).await });
            self.search_unrecovered();
            self.placement.expire_if(|report| report.as_ref().is_some_and(|report| !report.counts.is_empty()));
            let supervisor = self.supervisor.clone();
            self.placement.start(&self.finished, async move {
                match supervisor.placement_report().await {
                    Err(quorate::Error::Unsupported(_)) => Ok(None),
                    read => read.map(|report| Some(Arc::new(report))),
                }
            });
        }
        self.collect(QUICK).await
    }

    fn search_unrecovered(&mut self) {
        let supervisor = self.supervisor.clone();
        let search = Arc::clone(&self.unrecovered_search);
        let last = self.unrecovered.timed().map(|read| read.value).unwrap_or_default();
        self.unrecovered.start(&self.finished, async move {
            match supervisor.unrecovered(&mut *search.lock().await).await {
                // A broken control stream is a problem of its own.
                Err(quorate::Error::Sidecar { .. }) => Ok(last),
                found => found.map(Vec::from_iter),
            }
        });
    }

    async fn take_stalls(&mut self, patience: Duration) {
        let stalled =
            |read: &RepeatedRead<Vec<Stall>>| stalls::repositories(read.value.as_ref().map_or(&[], |(_, all)| all));
        let before = stalled(&self.stalls);
        self.stalls.take(patience).await;
        if stalled(&self.stalls) != before {
            self.states.expire();
        }
    }

    /// Reads everything again as soon as possible, because something has changed.
    pub(super) fn expire(&mut self) {
        self.cluster.expire();
        self.expire_counts();
    }

    /// The same for what depends on primaries.
    pub(super) fn expire_counts(&mut self) {
        self.changes.expire();
        self.states.expire();
        self.placement.expire();
    }

    /// Waits for the end of a read that was slow.
    pub(super) fn finished(&self) -> Arc<Notify> {
        Arc::clone(&self.finished)
    }

    /// Takes the results of all reads that end within this time, and starts none.
    pub(super) async fn collect(&mut self, patience: Duration) -> Facts {
        self.cluster.take(patience).await;
        self.changes.take(patience).await;
        self.states.take(patience).await;
        self.copies.take(patience).await;
        self.unrecovered.take(patience).await;
        // Nothing else waits for it: its end causes another collection.
        self.placement.take(Duration::ZERO).await;
        self.take_stalls(Duration::ZERO).await;
        self.refresh().await
    }

    /// Reads memory only.
    pub(super) async fn refresh(&mut self) -> Facts {
        let (config, nodes) = (self.supervisor.config(), self.nodes().await);
        let began = self.cluster.began().zip(self.changes.began());
        let (cluster, database_error) = (self.cluster.timed(), self.supervisor.database_error());
        let changes = self.changes.timed();
        let latency = cluster.as_ref().map(|cluster| cluster.value.1);
        let database_latency = latency.filter(|_| database_error.is_none());
        Facts {
            name: config.name.as_ref().map(ToString::to_string).unwrap_or_default(),
            nodes,
            complete_until: began.filter(|_| database_error.is_none()).map(|(votes, changes)| CompleteUntil {
                votes,
                all: votes.min(changes).min(self.placement.began().unwrap_or(votes)),
            }),
            departed: cluster.as_ref().map(|read| self.departures.observe(&read.value.0)).unwrap_or_default(),
            cluster: cluster.map(|Timed { value: (value, _), age }| Timed { value, age }),
            settings: Some(self.supervisor.settings()),
            states: self.states.timed(),
            states_outdated: self.states.is_outdated(),
            operations: changes.as_ref().map(|read| read.value.operations.clone()).unwrap_or_default(),
            vacuum_blocker: changes.as_ref().and_then(|read| read.value.vacuum_blocker.as_ref()).map(vacuum_blocker),
            changes: changes.map(|Timed { value, age }| Timed { value: value.primaries, age }),
            database_error,
            beside_database: beside_database(&config),
            outdated_servers: outdated_servers(self.supervisor.outdated_database_servers()),
            database_latency,
            stale: self.supervisor.stale_database().map(|stale| stale.to_string()),
            comparison: self.supervisor.database_comparison(),
            replication: self.supervisor.replication_progress(),
            unfinished_copies: self.copies.timed(),
            failover: config.failover.enabled,
            ended: self.supervisor.ended().map(|error| error.to_string()),
            router: self.router.get().map(|waiting| waiting.status()),
            labels: self.supervisor.labels(),
            sidecars: self.supervisor.sidecar_reports(),
            sidecar_details: self.supervisor.sidecar_details(),
            unusable_credentials: UNUSABLE_CREDENTIALS.list(),
            suspect_token_lines: SUSPECT_TOKEN_LINES.list(),
            unrecovered: self.unrecovered.timed().map(|read| read.value).unwrap_or_default(),
            placement: self.placement.timed().and_then(|read| read.value),
            placement_age: self.placement.age(),
            stalls_age: self.stalls.age(),
            stalls: self.stalls.timed().map(|read| read.value).unwrap_or_default(),
            superseded_age: self.states.superseded_age().max(self.placement.superseded_age()),
            unread: self.unread(),
        }
    }

    fn unread(&self) -> Vec<&'static str> {
        // Counts promise that writes succeed, so old ones do not stand in for a slow read either.
        let is_uncounted =
            self.cluster.is_unknown() || self.states.is_unknown() || self.states.superseded_age() > STALE;
        let parts = [
            ("repositories", is_uncounted),
            ("history", self.changes.is_unknown()),
            ("placement", self.placement.is_unknown()),
            ("recovery", self.unrecovered.is_unknown()),
        ];
        parts.into_iter().filter(|(_, is_unknown)| *is_unknown).map(|(name, _)| name).collect()
    }

    async fn nodes(&mut self) -> Vec<NodeFacts> {
        let (nodes, penalties) = (self.supervisor.nodes(), self.supervisor.penalties());
        let consensus = self.supervisor.health_consensus();
        let verdict_of = |node: &NodeId| consensus.as_ref().map_or(Verdict::Undecided, |known| known.verdict(node));
        let reads_all = nodes.len() <= PROBED_MAX;
        let health = join_all(
            nodes
                .iter()
                .map(|node| async move { if reads_all || !node.is_healthy() { node.health().await } else { None } }),
        );
        // Without an answer the probe results are left out. The supervisor is busy with a failover.
        let health = timeout(QUICK, health).await.unwrap_or_else(|_| vec![None; nodes.len()]);
        self.verdicts.retain(|known, _| nodes.iter().any(|node| node.node() == known));
        let mut facts = Vec::with_capacity(nodes.len());
        for (handle, local) in nodes.iter().zip(health) {
            let (node, verdict) = (handle.node().clone(), verdict_of(handle.node()));
            let known = self.verdicts.entry(node.clone()).or_insert((verdict, None));
            if known.0 != verdict {
                *known = (verdict, Some(Instant::now()));
                self.changed.send_modify(|changed| changed.verdict = Instant::now());
            }
            let since = known.1.map(|at| at.elapsed());
            let penalty = penalties.get(&node).copied().unwrap_or_default();
            facts.push(NodeFacts { node, address: handle.address().to_string(), verdict, since, local, penalty });
        }
        facts
    }
}

/// The last operations; none if the store does not record them.
async fn operations<C: Clone + Send + Sync + 'static>(of: &Supervisor<C>) -> Result<Vec<Operation>, quorate::Error> {
    match of.operations_search(&OperationSearch::new(DAY, OPERATIONS).without_records()).await {
        Err(quorate::Error::Unsupported(_)) => Ok(Vec::new()),
        read => read,
    }
}
