//! Sends metrics to the application's recorder.

use super::{
    failover::Failing,
    metrics::{self, Metric},
};
use crate::{
    rules::{
        cache::{lookup::Source, replicas::Counts},
        election::penalty::Penalties,
        health::{
            QuorumPolicy, Verdict,
            consensus::{Consensus, NodeConsensus},
            evidence::Evidence,
            recusal::RecusalReason,
        },
        ids::{NodeId, Storage, VirtualStorage},
        inspection::AccessCounts,
    },
    store::{RepositoriesCount, StoreErrorKind, StoreOp},
    transport::LatencyRecorder,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

/// Receives every metric. Implement it for your own exporter.
///
/// Called often, from the supervisor's arbiter: must not block. `labels` are the values of [`Metric::labels`], in
/// order.
///
/// ```
/// use quorate::telemetry::{Meter, Recorder, metrics::Metric};
/// use std::time::Duration;
///
/// struct Printing;
///
/// impl Recorder for Printing {
///     fn count(&self, metric: &'static Metric, labels: &[&str], by: u64) {
///         println!("{}{labels:?} += {by}", metric.name);
///     }
///     fn set(&self, metric: &'static Metric, labels: &[&str], value: f64) {
///         println!("{}{labels:?} = {value}", metric.name);
///     }
///     fn forget(&self, metric: &'static Metric, labels: &[&str]) {
///         println!("{}{labels:?} is gone", metric.name);
///     }
///     fn observe(&self, metric: &'static Metric, labels: &[&str], took: Duration) {
///         println!("{}{labels:?}: {took:?}", metric.name);
///     }
/// }
///
/// let meter = Meter::new(Printing);
/// # let _ = meter;
/// ```
pub trait Recorder: Send + Sync {
    /// Adds to a counter.
    fn count(&self, metric: &'static Metric, labels: &[&str], by: u64);
    /// Sets a gauge.
    fn set(&self, metric: &'static Metric, labels: &[&str], value: f64);
    /// Removes a gauge, because its subject no longer exists.
    fn forget(&self, metric: &'static Metric, labels: &[&str]);
    /// Adds a duration to a histogram.
    fn observe(&self, metric: &'static Metric, labels: &[&str], took: Duration);
}

/// Sends the metrics of one supervisor to a [`Recorder`]. Cheap to clone. Default: no recorder, which costs nothing.
#[derive(Clone, Default)]
pub struct Meter(Option<Arc<Output>>);

struct Output {
    recorder: Box<dyn Recorder>,
    failing: Failing,
}

impl Meter {
    /// Sends all metrics to this recorder.
    #[must_use]
    pub fn new(recorder: impl Recorder + 'static) -> Self {
        Self(Some(Arc::new(Output { recorder: Box::new(recorder), failing: Failing::default() })))
    }

    /// The recorder, for metrics that the supervisor does not record itself. `None`: there is none.
    #[must_use]
    pub fn recorder(&self) -> Option<&dyn Recorder> {
        self.0.as_deref().map(|output| &*output.recorder)
    }

    /// Whether there is a recorder.
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn probed(&self, node: &NodeId, evidence: Evidence, took: Duration) {
        let Some(Output { recorder: to, failing }) = self.0.as_deref() else { return };
        failing.probed(node, evidence);
        let names = names(node);
        to.observe(&metrics::NODE_LATENCY, &names, took);
        to.count(&metrics::PROBES, &[names[0], names[1], evidence.as_str()], 1);
        if !matches!(evidence, Evidence::Ours(_)) {
            to.set(&metrics::NODE_LAST_HEALTHCHECK_UP, &names, flag(evidence == Evidence::Serving));
        }
    }

    /// Updates the gauges of nodes with a changed consensus, and removes those of nodes without votes.
    pub(crate) fn consensus(&self, before: Option<&Consensus>, now: &Consensus, policy: QuorumPolicy) {
        let Some(to) = self.recorder() else { return };
        // Exact up to 2⁵³, which no revision reaches.
        to.set(&metrics::CONSENSUS_REVISION, &[], now.revision.0 as f64);
        for (node, known) in &now.nodes {
            if before.and_then(|before| before.nodes.get(node)) != Some(known) {
                node_gauges(node, known, policy, |metric, labels, value| to.set(metric, labels, value));
            }
        }
        for (node, known) in before.iter().flat_map(|before| &before.nodes) {
            if !now.nodes.contains_key(node) {
                node_gauges(node, known, policy, |metric, labels, _| to.forget(metric, labels));
            }
        }
    }

    pub(crate) fn recused(&self, now: Option<RecusalReason>) {
        let Some(to) = self.recorder() else { return };
        for reason in RecusalReason::ALL {
            to.set(&metrics::RECUSED, &[reason.as_str()], flag(now == Some(reason)));
        }
    }

    pub(crate) fn stale_database(&self, now: bool) {
        let Some(to) = self.recorder() else { return };
        to.set(&metrics::STALE_DATABASE, &[], flag(now));
    }

    pub(crate) fn replicas_lost(&self, node: &NodeId, replicas: u64) {
        let Some(to) = self.recorder() else { return };
        to.count(&metrics::REPLICAS_LOST, &[node.virtual_storage.as_str(), node.storage.as_str()], replicas);
    }

    pub(crate) fn penalties(&self, read: &Penalties) {
        let Some(to) = self.recorder() else { return };
        let left = read.left();
        for node in read.last.keys() {
            let lasting = left.get(node).map_or(0.0, Duration::as_secs_f64);
            to.set(&metrics::NODE_PENALTY, &names(node), lasting);
        }
    }

    pub(crate) fn failover_pause(&self, left: Option<Duration>) {
        let Some(to) = self.recorder() else { return };
        to.set(&metrics::FAILOVER_PAUSE, &[], left.map_or(0.0, |left| left.as_secs_f64()));
    }

    pub(crate) fn round(&self, took: Duration) {
        let Some(to) = self.recorder() else { return };
        to.observe(&metrics::ROUND, &[], took);
    }

    pub(crate) fn lookup(&self, outcome: &'static str, took: Duration) {
        let Some(to) = self.recorder() else { return };
        to.observe(&metrics::LOOKUP, &[outcome], took);
    }

    pub(crate) fn answered(&self, from: Source) {
        let Some(to) = self.recorder() else { return };
        to.count(&metrics::ANSWERS, &[from.as_str()], 1);
    }

    pub(crate) fn election(&self, virtual_storage: &VirtualStorage, outcome: &'static str, why: &str) {
        self.elections(virtual_storage, outcome, why, 1);
    }

    pub(crate) fn elections(&self, of: &VirtualStorage, outcome: &'static str, why: &str, how_many: usize) {
        let Some(to) = self.recorder().filter(|_| how_many > 0) else { return };
        to.count(&metrics::ELECTIONS, &[of.as_str(), outcome, why], u64::try_from(how_many).unwrap_or(u64::MAX));
    }

    /// Counts repositories failed over in one batch.
    pub(crate) fn bulk_failed_over(&self, of: &VirtualStorage, how_many: usize) {
        let Some(to) = self.recorder() else { return };
        to.count(&metrics::BULK_FAILOVERS, &[of.as_str()], u64::try_from(how_many).unwrap_or(u64::MAX));
    }

    pub(crate) fn bulk_failover_batch(&self, took: Duration) {
        let Some(to) = self.recorder() else { return };
        to.observe(&metrics::BULK_FAILOVER_BATCH, &[], took);
    }

    /// Updates the number of replicas that need data of all these nodes. `known` contains the last reported numbers.
    pub(crate) fn replications_queued(
        &self,
        nodes: impl Iterator<Item = NodeId>,
        queued: &BTreeMap<NodeId, u64>,
        known: &mut BTreeMap<NodeId, u64>,
    ) {
        let Some(to) = self.recorder() else { return };
        let now: BTreeMap<NodeId, u64> =
            nodes.map(|node| (node.clone(), queued.get(&node).copied().unwrap_or(0))).collect();
        for (node, count) in now.iter().filter(|(node, count)| known.get(node) != Some(count)) {
            // Exact up to 2⁵³.
            to.set(&metrics::REPLICATIONS_QUEUED, &names(node), *count as f64);
        }
        *known = now;
    }

    /// Counts a transfer to this node.
    pub(crate) fn replicated(&self, node: &NodeId, outcome: &'static str, took: Duration) {
        let Some(to) = self.recorder() else { return };
        let [virtual_storage, storage] = names(node);
        to.count(&metrics::REPLICATIONS, &[virtual_storage, storage, outcome], 1);
        to.observe(&metrics::REPLICATION, &[virtual_storage, outcome], took);
    }

    /// Updates the number of dead nodes with a bulk failover in progress. `known` contains the last reported numbers.
    pub(crate) fn bulk_failovers(
        &self,
        nodes: impl Iterator<Item = VirtualStorage>,
        known: &mut BTreeMap<VirtualStorage, u32>,
    ) {
        let mut now: BTreeMap<VirtualStorage, u32> = known.keys().map(|of| (of.clone(), 0)).collect();
        for of in nodes {
            let count = now.entry(of).or_default();
            *count = count.saturating_add(1);
        }
        for (of, count) in now.iter().filter(|(of, count)| known.get(of) != Some(count)) {
            if let Some(to) = self.recorder() {
                to.set(&metrics::BULK_FAILOVER_NODES, &[of.as_str()], f64::from(*count));
            }
        }
        *known = now;
    }

    /// Records the duration of a failover after an unhealthy node lost a repository.
    pub(crate) fn failed_over(&self, from: &NodeId) {
        let Some(Output { recorder: to, failing }) = self.0.as_deref() else { return };
        if let Some(took) = failing.succeeded(from) {
            to.observe(&metrics::FAILOVER, &[from.virtual_storage.as_str()], took);
        }
    }

    /// Updates the primary of a virtual storage. Removes the gauges of nodes that are no longer configured.
    pub(crate) fn shard_primary<'a>(
        &self,
        of: &VirtualStorage,
        nodes: &[Storage],
        gone: impl Iterator<Item = &'a Storage>,
        primary: Option<&Storage>,
    ) {
        let Some(to) = self.recorder() else { return };
        gone.for_each(|node| to.forget(&metrics::PRIMARIES, &[of.as_str(), node.as_str()]));
        for node in nodes {
            to.set(&metrics::PRIMARIES, &[of.as_str(), node.as_str()], flag(primary == Some(node)));
        }
    }

    /// Removes the metrics of a node that is no longer monitored. The quorum's metrics are removed with the last vote.
    pub(crate) fn node_removed_from_config(&self, node: &NodeId) {
        let Some(Output { recorder: to, failing }) = self.0.as_deref() else { return };
        failing.forget(node);
        to.forget(&metrics::NODE_LAST_HEALTHCHECK_UP, &names(node));
        to.forget(&metrics::PRIMARIES, &names(node));
        to.forget(&metrics::REPLICATIONS_QUEUED, &names(node));
    }

    pub(crate) fn read_routed(&self, node: &NodeId) {
        let Some(to) = self.recorder() else { return };
        to.count(&metrics::READ_DISTRIBUTION, &names(node), 1);
    }

    /// Updates the counts of repositories for all configured nodes; without counts the old numbers are removed. The
    /// number of primaries is reported only if each repository has its own; otherwise [`Meter::shard_primary`] sets it.
    pub(crate) fn repositories<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a NodeId>,
        counts: Option<&[RepositoriesCount]>,
        each_has_a_primary: bool,
    ) {
        let Some(to) = self.recorder() else { return };
        // Exact up to 2⁵³.
        let update = |metric: &'static Metric, labels: &[&str], number: u64| match counts {
            Some(_) => to.set(metric, labels, number as f64),
            None => to.forget(metric, labels),
        };
        let (mut led, mut unavailable) = (BTreeMap::new(), BTreeMap::<&str, u64>::new());
        for count in counts.unwrap_or_default() {
            let virtual_storage = count.virtual_storage.as_str();
            *unavailable.entry(virtual_storage).or_default() += count.unavailable;
            if let Some(primary) = &count.primary {
                led.insert([virtual_storage, primary.as_str()], count.repositories);
            }
        }
        let mut virtual_storages = BTreeSet::new();
        for names in nodes.into_iter().map(names) {
            if each_has_a_primary {
                update(&metrics::PRIMARIES, &names, led.get(&names).copied().unwrap_or(0));
            }
            virtual_storages.insert(names[0]);
        }
        for named in virtual_storages {
            update(&metrics::UNAVAILABLE_REPOSITORIES, &[named], unavailable.get(named).copied().unwrap_or(0));
        }
    }

    /// Updates the counts of repositories by access; without counts the old numbers are removed.
    pub(crate) fn access(&self, virtual_storage: &VirtualStorage, counts: Option<&AccessCounts>) {
        let Some(to) = self.recorder() else { return };
        let update = |metric, labels: &[&str], number: fn(&AccessCounts) -> u64| match counts {
            Some(counts) => to.set(metric, labels, number(counts) as f64),
            None => to.forget(metric, labels),
        };
        let of = virtual_storage.as_str();
        update(&metrics::REPOSITORIES, &[of, "writable"], |counts| counts.writable);
        update(&metrics::REPOSITORIES, &[of, "readable_only"], |counts| counts.readable_only);
        update(&metrics::REPOSITORIES, &[of, "unavailable"], |counts| counts.unavailable);
        update(&metrics::UNDER_REPLICATED, &[of], |counts| counts.under_replicated);
    }

    /// Counts cache accesses of lookups of up-to-date storages.
    pub(crate) fn synced_accesses(&self, virtual_storage: &VirtualStorage, more: Counts) {
        let Some(to) = self.recorder() else { return };
        let Counts { hit, miss, populate, evict } = more;
        for (kind, by) in [("hit", hit), ("miss", miss), ("populate", populate), ("evict", evict)] {
            if by > 0 {
                to.count(&metrics::SYNCED_ACCESS, &[virtual_storage.as_str(), kind], by);
            }
        }
    }

    /// Counts a change of the notification connection: `connected` or `disconnected`.
    pub(crate) fn listener(&self, state: &'static str) {
        let Some(to) = self.recorder() else { return };
        to.count(&metrics::LISTENER_RECONNECTS, &[state], 1);
    }

    pub(crate) fn store_answered(&self, op: StoreOp, took: Duration, error: Option<&StoreErrorKind>) {
        let Some(to) = self.recorder() else { return };
        to.observe(&metrics::STORE_OPERATION, &[op.as_str()], took);
        if let Some(kind) = error {
            to.count(&metrics::STORE_ERRORS, &[op.as_str(), kind.as_str()], 1);
        }
    }

    pub(crate) fn actor_restarted(&self, actor: &str) {
        let Some(to) = self.recorder() else { return };
        to.count(&metrics::ACTOR_RESTARTS, &[actor], 1);
    }

    pub(crate) fn revisions_skipped(&self, skipped: u64) {
        let Some(to) = self.recorder() else { return };
        to.count(&metrics::SKIPPED_REVISIONS, &[], skipped);
    }
}

pub(super) fn names(node: &NodeId) -> [&str; 2] {
    [node.virtual_storage.as_str(), node.storage.as_str()]
}

/// Calls `each` for every gauge of one node, so that the same gauges are set and removed.
fn node_gauges(
    node: &NodeId,
    known: &NodeConsensus,
    policy: QuorumPolicy,
    mut each: impl FnMut(&'static Metric, &[&str], f64),
) {
    let [virtual_storage, storage] = names(node);
    for verdict in [Verdict::Healthy, Verdict::Unhealthy, Verdict::Undecided] {
        let value = flag(known.verdict == verdict);
        each(&metrics::NODE_VERDICT, &[virtual_storage, storage, verdict.as_str()], value);
    }
    let tally = known.tally;
    let voted = tally.up.saturating_add(tally.down).saturating_add(tally.misconfigured);
    let votes = [
        ("up", tally.up),
        ("down", tally.down),
        ("misconfigured", tally.misconfigured),
        ("none", tally.electorate.saturating_sub(voted)),
    ];
    for (vote, count) in votes {
        each(&metrics::NODE_VOTES, &[virtual_storage, storage, vote], f64::from(count));
    }
    each(&metrics::QUORUM_SIZE, &[virtual_storage, storage], f64::from(policy.votes_needed(tally.electorate)));
}

fn flag(set: bool) -> f64 {
    if set { 1.0 } else { 0.0 }
}

impl fmt::Debug for Meter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Meter").field(&self.is_on()).finish()
    }
}

/// Records each probe in the metrics, and passes it on to the application.
pub(crate) struct ProbeRecorder {
    pub(crate) application: Arc<dyn LatencyRecorder>,
    pub(crate) meter: Meter,
}

impl LatencyRecorder for ProbeRecorder {
    fn record(&self, node: &NodeId, took: Duration, outcome: Evidence) {
        self.meter.probed(node, outcome, took);
        self.application.record(node, took, outcome);
    }
}
