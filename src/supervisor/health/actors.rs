//! The health actors: one actor per node, and the HealthManager that receives their reports. Used by a supervisor, and
//! without one by [`HealthMonitorHandle`](crate::supervisor::HealthMonitorHandle).

use crate::{
    actors::{
        CallTerminator, CallTerminatorConfig, Change, ChildKey, ChildSpec, FeedStatus, Guardian, HealthManager,
        HealthManagerConfig, NodeActor, NodeSpec, NodeState, Probes, Reconfigure, Relay, SharedState,
        StaleDatabaseDetector, StaleDatabaseDetectorConfig, WatchedNode, works_in_rounds,
    },
    config::{Config, ElectionStrategy},
    error::Error,
    messages::{
        control::Leave,
        health::{CheckHealth, GetNodeHealth, NodeReport, RoundReport, Suspected, Tick, VotesChanged},
    },
    rules::{
        health::pace::Pace,
        ids::{NodeId, SupervisorName},
    },
    store::{HealthStore, StoredSettings},
    telemetry::{HEALTH_MANAGER, Meter, ProbeRecorder},
    transport::{EpochLogs, Fences, HealthProbe, LatencyRecorder, TrafficErrors},
};
use actix::prelude::*;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::timeout};

/// How long a reload waits for each actor. An actor that takes longer is being rebuilt, with the new configuration.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);

/// What the health actors are built from.
pub(crate) struct HealthActorsConfig<'a> {
    pub(crate) config: &'a Config,
    pub(crate) name: SupervisorName,
    /// The cluster's settings, and its id, which the nodes' fences must have.
    pub(crate) stored: &'a StoredSettings,
    pub(crate) shared: &'a Arc<SharedState>,
    pub(crate) store: Arc<dyn HealthStore>,
    /// Receives the duration of each probe.
    pub(crate) latency: Arc<dyn LatencyRecorder>,
    pub(crate) meter: Meter,
    /// The state of the change feed, if there is one.
    pub(crate) feed: Option<watch::Receiver<FeedStatus>>,
}

/// A node to monitor: its health probe, and the counter of its failed calls.
pub(crate) struct NodeSource {
    pub(crate) node: NodeId,
    pub(crate) probe: Arc<dyn HealthProbe>,
    pub(crate) traffic: TrafficErrors,
}

/// The relays for a node's health state and for a requested probe.
pub(crate) type NodeQueries = (Relay<GetNodeHealth>, Relay<CheckHealth>);

/// The health actors with their relays and specifications.
pub(crate) struct HealthActors {
    nodes: BTreeMap<NodeId, MonitoredNode>,
    parts: SharedParts,
    /// The nodes' probes, through which their calls are ended.
    probes: watch::Sender<Probes>,
    /// The HealthManager's specification, used each time it is built.
    manager: watch::Sender<HealthManagerConfig>,
    reconfigure: Relay<Reconfigure<HealthManagerConfig>>,
    pub(crate) tick: Relay<Tick>,
    pub(crate) leave: Relay<Leave>,
    /// Requests that all votes are read again.
    pub(crate) votes: Relay<VotesChanged>,
    /// Requests probes of nodes that another supervisor suspects.
    pub(crate) suspicions: Relay<Suspected>,
}

/// What all node actors share.
struct SharedParts {
    reports: Relay<NodeReport>,
    rounds: Relay<RoundReport>,
    /// Profile `praefect`: probes are started by rounds, not by the node actors.
    in_rounds: bool,
    /// Queried with each probe. `None` in profile `praefect`, which sends only Praefect's own health check.
    fences: Option<(Fences, EpochLogs)>,
    latency: Arc<dyn LatencyRecorder>,
    meter: Meter,
    /// Provides the clock that all nodes share.
    node_state: NodeState,
}

/// One node's actor.
struct MonitoredNode {
    reached: WatchedNode,
    queries: NodeQueries,
    child: ChildKey,
    /// The actor's specification, used each time it is built.
    spec: watch::Sender<NodeSpec>,
    reconfigure: Relay<Reconfigure<NodeSpec>>,
}

/// The messages that tell running actors about another configuration.
pub(crate) struct PendingUpdate {
    manager: (Relay<Reconfigure<HealthManagerConfig>>, Reconfigure<HealthManagerConfig>),
    nodes: Vec<(Relay<Reconfigure<NodeSpec>>, Reconfigure<NodeSpec>)>,
    change: Change,
    removed: Vec<NodeId>,
    meter: Meter,
}

impl HealthActorsConfig<'_> {
    /// Creates the actors for these nodes, in this order, and the HealthManager last. A guardian must start them.
    pub(crate) fn of(self, found: Vec<NodeSource>) -> (HealthActors, Vec<ChildSpec>) {
        let HealthActorsConfig { config, name, stored, shared, store, latency, meter, feed } = self;
        let StoredSettings { settings, cluster, .. } = stored;
        let in_rounds = works_in_rounds(settings.profile);
        let config = &with_minimum_interval(config, found.len(), in_rounds);
        let (reports, rounds) = (Relay::vacant(), Relay::vacant());
        let fences = (!in_rounds).then(|| {
            let fences = Fences { cluster: cluster.clone(), highest: shared.reported.clone() };
            (fences, shared.epoch_logs.clone())
        });
        let has_common_primaries = config.failover.election_strategy != ElectionStrategy::PerRepository;
        let detector = StaleDatabaseDetectorConfig {
            store: Arc::clone(&store),
            cells: Arc::clone(shared),
            timeout: config.request_timeout,
            meter: meter.clone(),
        };
        let latency = Arc::new(ProbeRecorder { application: latency, meter: meter.clone() });
        let parts =
            SharedParts { reports, rounds, in_rounds, fences, latency, meter, node_state: NodeState::within(shared) };
        let order: Vec<NodeId> = found.iter().map(|found| found.node.clone()).collect();
        let (nodes, mut children): (BTreeMap<_, _>, Vec<_>) = found
            .into_iter()
            .map(|found| {
                let (node, (watched, child)) = (found.node.clone(), MonitoredNode::new(found, config, &parts));
                ((node, watched), child)
            })
            .unzip();
        let manager = watch::Sender::new(HealthManagerConfig {
            name,
            address: config.listen.clone(),
            heartbeat: None,
            // One call that hangs must not make the registration expire.
            store_timeout: config.request_timeout.min(settings.voter_ttl / 2),
            round_timeout: config.health.timeout,
            store,
            cells: Arc::clone(shared),
            nodes: Vec::new(),
            recusal: config.health.recusal(),
        });
        let (tick, leave, reconfigure) = (Relay::vacant(), Relay::vacant(), Relay::vacant());
        let (votes, suspicions) = (Relay::vacant(), Relay::vacant());
        let probes = watch::Sender::new(Probes::default());
        let ending = CallTerminatorConfig {
            shared: Arc::clone(shared),
            probes: probes.subscribe(),
            is_local: config.failover.election_strategy == ElectionStrategy::Local,
        };
        let health_actors = HealthActors { nodes, parts, probes, manager, reconfigure, tick, leave, votes, suspicions };
        health_actors.manager.send_replace(health_actors.manager_spec(config, &order));
        health_actors.publish_probes();
        let detector = move || {
            let detector = StaleDatabaseDetector::new(detector.clone()).with_common_primaries(has_common_primaries);
            detector.with_feed(feed.clone())
        };
        children.push(ChildSpec::new("stale database detector", detector, |_| {}));
        children.push(ChildSpec::new("call terminator", move || CallTerminator(ending.clone()), |_| {}));
        children.push(health_actors.manager_child());
        (health_actors, children)
    }
}

impl HealthActors {
    /// The relays of a node's actor; without recipients if the node is not monitored.
    pub(crate) fn queries(&self, node: &NodeId) -> NodeQueries {
        self.nodes.get(node).map(|watched| watched.queries.clone()).unwrap_or_default()
    }

    /// Takes over another configuration with exactly these nodes, in this order. `fresh` are the nodes that are new or
    /// have another probe. Actors that are rebuilt from now on use it; the result notifies running actors.
    pub(crate) fn update_config(&mut self, config: &Config, order: &[NodeId], fresh: Vec<NodeSource>) -> PendingUpdate {
        let HealthActors { nodes, parts, .. } = self;
        let config = &with_minimum_interval(config, order.len(), parts.in_rounds);
        let wanted: BTreeSet<&NodeId> = order.iter().collect();
        let mut change = Change { add: Vec::new(), remove: Vec::new() };
        let (mut moved, mut added) = (BTreeMap::new(), Vec::new());
        for found in fresh {
            if nodes.contains_key(&found.node) {
                moved.insert(found.node.clone(), found);
            } else {
                added.push(found);
            }
        }
        let removed: Vec<NodeId> = nodes
            .extract_if(.., |node, _| !wanted.contains(node))
            .map(|(node, watched)| {
                change.remove.push(watched.child);
                node
            })
            .collect();
        let specs = nodes.iter_mut().map(|(node, watched)| watched.change(config, parts, moved.remove(node)));
        let specs = specs.collect();
        for found in added {
            let (node, (watched, child)) = (found.node.clone(), MonitoredNode::new(found, config, parts));
            nodes.insert(node, watched);
            change.add.push(child);
        }
        let meter = parts.meter.clone();
        self.publish_probes();
        let manager = self.manager_spec(config, order);
        self.manager.send_replace(manager.clone());
        PendingUpdate {
            manager: (self.reconfigure.clone(), Reconfigure(manager)),
            nodes: specs,
            change,
            removed,
            meter,
        }
    }

    fn publish_probes(&self) {
        let probes = self.nodes.iter().map(|(node, watched)| (node.clone(), Arc::clone(&watched.spec.borrow().probe)));
        self.probes.send_replace(Arc::new(probes.collect()));
    }

    /// The HealthManager's specification for a configuration: its timing, and the nodes in configured order.
    fn manager_spec(&self, config: &Config, order: &[NodeId]) -> HealthManagerConfig {
        let mut manager = self.manager.borrow().clone();
        manager.heartbeat = Some(if self.parts.in_rounds { config.health.interval } else { config.heartbeat });
        manager.round_timeout = config.health.timeout;
        manager.recusal = config.health.recusal();
        let watched = order.iter().filter_map(|node| self.nodes.get(node));
        manager.nodes = watched.map(|watched| watched.reached.clone()).collect();
        manager
    }

    fn manager_child(&self) -> ChildSpec {
        let (current_spec, meter) = (self.manager.subscribe(), self.parts.meter.clone());
        let SharedParts { reports, rounds, .. } = &self.parts;
        let (tick, leave, reconfigure) = (self.tick.clone(), self.leave.clone(), self.reconfigure.clone());
        let (reports, rounds) = (reports.clone(), rounds.clone());
        let (votes, suspicions) = (self.votes.clone(), self.suspicions.clone());
        ChildSpec::new(
            HEALTH_MANAGER,
            move || HealthManager::new(current_spec.borrow().clone()).metered(meter.clone()),
            move |address: &Addr<HealthManager>| {
                tick.set(address.clone().recipient());
                leave.set(address.clone().recipient());
                reports.set(address.clone().recipient());
                rounds.set(address.clone().recipient());
                reconfigure.set(address.clone().recipient());
                votes.set(address.clone().recipient());
                suspicions.set(address.clone().recipient());
            },
        )
    }
}

impl SharedParts {
    /// Wraps a node's probe with the fence query.
    fn wrap(&self, probe: Arc<dyn HealthProbe>, node: &NodeId) -> Arc<dyn HealthProbe> {
        match &self.fences {
            Some((fences, logs)) => fences.wrap(probe, node, logs),
            None => probe,
        }
    }
}

impl MonitoredNode {
    fn new(found: NodeSource, config: &Config, parts: &SharedParts) -> (Self, ChildSpec) {
        let NodeSource { node, probe: probes, traffic } = found;
        let spec = NodeSpec {
            node: node.clone(),
            probe: parts.wrap(probes, &node),
            thresholds: config.health.thresholds,
            patience: config.health.probe_timeouts(),
            interval: None,
            bootstrap_interval: config.health.bootstrap_interval,
            watch: false,
            reports: parts.reports.clone(),
            rounds: parts.rounds.clone(),
            errors: config.health.errors,
            traffic,
            latency: Arc::clone(&parts.latency),
            cell: parts.node_state.another(),
        };
        let spec = watch::Sender::new(with_timing(spec, config, parts.in_rounds));
        let (probe, round, reconfigure) = (Relay::vacant(), Relay::vacant(), Relay::vacant());
        let queries = NodeQueries::default();
        let current_spec = spec.subscribe();
        let relays = (probe.clone(), round.clone(), queries.clone(), reconfigure.clone());
        let child = ChildSpec::new(
            format!("node {node}"),
            move || NodeActor::new(current_spec.borrow().clone()),
            move |address: &Addr<NodeActor>| {
                let (probe, round, (health, check), reconfigure) = &relays;
                probe.set(address.clone().recipient());
                round.set(address.clone().recipient());
                health.set(address.clone().recipient());
                check.set(address.clone().recipient());
                reconfigure.set(address.clone().recipient());
            },
        );
        let reached = WatchedNode { node, probe, round };
        (Self { reached, queries, child: child.key(), spec, reconfigure }, child)
    }

    /// Applies new timing and any new probe. Returns the message for the running actor; a rebuilt one needs none.
    fn change(
        &mut self,
        config: &Config,
        parts: &SharedParts,
        moved: Option<NodeSource>,
    ) -> (Relay<Reconfigure<NodeSpec>>, Reconfigure<NodeSpec>) {
        let mut spec = with_timing(self.spec.borrow().clone(), config, parts.in_rounds);
        if moved.is_some() || spec.errors != self.spec.borrow().errors {
            spec.cell.forget();
        }
        if let Some(NodeSource { node, probe, traffic }) = moved {
            (spec.probe, spec.traffic) = (parts.wrap(probe, &node), traffic);
        }
        self.spec.send_replace(spec.clone());
        (self.reconfigure.clone(), Reconfigure(spec))
    }
}

impl PendingUpdate {
    /// Notifies all actors. Errors: [`Error::Stopped`] if the guardian has ended.
    pub(crate) async fn send(self, guardian: &Addr<Guardian>) -> Result<(), Error> {
        // The HealthManager first: it ignores reports about nodes that it does not know yet.
        let (manager, config) = self.manager;
        let _ = timeout(NOTIFY_TIMEOUT, manager.send(config)).await;
        for (actor, Reconfigure(spec)) in self.nodes {
            // An answer takes a turn of the event loop, which is long with thousands of nodes.
            if !actor.try_send(Reconfigure(spec.clone())) {
                let _ = timeout(NOTIFY_TIMEOUT, actor.send(Reconfigure(spec))).await;
            }
        }
        guardian.send(self.change).await.map_err(|_| Error::Stopped)?;
        // Only now, because the ended actors would set the metrics again.
        self.removed.iter().for_each(|node| self.meter.node_removed_from_config(node));
        Ok(())
    }
}

/// Raises the probe interval for a large number of nodes. Rounds have no such limit.
fn with_minimum_interval(config: &Config, nodes: usize, in_rounds: bool) -> Config {
    let mut config = config.clone();
    if !in_rounds {
        config.health = config.health.for_nodes(nodes);
    }
    config
}

fn with_timing(mut spec: NodeSpec, config: &Config, in_rounds: bool) -> NodeSpec {
    let health = &config.health;
    (spec.thresholds, spec.patience) = (health.thresholds, health.probe_timeouts());
    spec.interval = (!in_rounds).then_some(health.interval);
    spec.bootstrap_interval = health.bootstrap_interval;
    spec.errors = health.errors;
    spec.watch = health.watch && !in_rounds;
    let pace = Pace { interval: health.interval, thresholds: spec.thresholds, timeouts: spec.patience };
    let nodes = config.virtual_storages.iter().map(|cluster| cluster.nodes.len()).sum();
    spec.cell.sidecar_pace = pace.of_sidecar(config.sidecars.timeout, nodes).filter(|_| !in_rounds);
    spec
}
