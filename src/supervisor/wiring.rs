//! Creates the actors from a configuration and its ports, and connects them.

use super::{
    Inner, Supervisor,
    catalog::Catalog,
    election::{self, ElectorParts},
    health::{
        actors::HealthActorsConfig,
        nodes::{self, NodeEntry, OpenedNode},
    },
    lookups::{Gate, WAITING_MAX},
    primaries::Handover,
    reload::Reloadable,
    replication::Replications,
    sidecars::CheckPermits,
    write_groups::WriteGroups,
    write_quorum::WriteQuorums,
};
use crate::{
    actors::{
        CacheConditions, Change, ChangeFeedListener, ChangeFeedListenerConfig, ChildSpec, ConfiguredNodes,
        ElectorFront, Guardian, Journal, Notifier, Placement, PrimaryCache, Relay, ReplicaCache, SharedState,
        Subscribers, works_in_rounds,
    },
    config::{Config, ConfigError, Problem},
    error::Error,
    messages::election::GetPrimary,
    rules::{
        cache::lookup::CacheTtls,
        health::voter::SettingsInForce,
        ids::{NodeId, SupervisorName},
    },
    store::{Store, StoredSettings, placement::PlacementRecords},
    telemetry::Meter,
    transport::Transport,
};
use actix::prelude::*;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
};
use tokio::sync::{Mutex, Semaphore, watch};

/// The external dependencies of a supervisor.
pub struct Ports<T> {
    /// The database.
    pub store: Arc<dyn Store>,
    /// The connection to the nodes.
    pub transport: T,
    /// Receives the metrics. Default: none.
    pub meter: Meter,
}

debug_fields!(Ports<T> {});

impl<T> Ports<T> {
    /// Creates ports without a receiver of metrics.
    pub fn new(store: Arc<dyn Store>, transport: T) -> Self {
        Self { store, transport, meter: Meter::default() }
    }

    /// Sets the receiver of metrics.
    #[must_use]
    pub fn metered(self, meter: Meter) -> Self {
        Self { meter, ..self }
    }
}

/// Starts all actors. Starts nothing if an address or the name is invalid.
pub(super) fn start_actors<T: Transport>(
    file: Config,
    records: PlacementRecords,
    ports: Ports<T>,
    stored: StoredSettings,
) -> Result<Supervisor<T::Connection>, Error> {
    let stored_nodes = records.nodes.clone();
    let config = file.with_nodes(&stored_nodes);
    let problems = file.excessive_factors(&config);
    if !problems.is_empty() {
        return Err(ConfigError { problems }.into());
    }
    let file = Arc::new(file);
    let opened = nodes::open(&ports.transport, config.nodes())?;
    let meter = ports.meter;
    let name = supervisor_name(&config)?;
    let shared = SharedState::new(SettingsInForce { revision: stored.revision, settings: stored.settings.clone() });
    // Fences are not asked in rounds, so there is nothing to compare.
    if !works_in_rounds(stored.settings.profile) {
        shared.unprobed.send_replace(config.nodes().map(|(node, _)| node).collect());
        shared.is_starting.send_replace(true);
    }
    let (subscribe, elector, shards) = (Relay::vacant(), Relay::vacant(), Relay::vacant());
    let feed = &config.feed;
    let trust = CacheTtls { ttl: feed.ttl, failsafe_ttl: feed.failsafe_ttl };
    let synced = ReplicaCache::new(feed.entries as usize, trust, meter.clone());
    let watching = HealthActorsConfig {
        config: &config,
        name: name.clone(),
        stored: &stored,
        shared: &shared,
        store: ports.store.clone(),
        latency: ports.transport.latency(),
        meter: meter.clone(),
        feed: Some(synced.watch_status()),
    };
    let (health_actors, mut children) = watching.of(opened.iter().map(OpenedNode::source).collect());
    let order: Vec<NodeId> = config.nodes().map(|(node, _)| node).collect();
    let entry = |opened: OpenedNode<_>| (opened.node.clone(), NodeEntry::new(opened, &config, &shared, &health_actors));
    let running: BTreeMap<NodeId, NodeEntry<_>> = opened.into_iter().map(entry).collect();
    let (tick, leave) = (health_actors.tick.clone(), health_actors.leave.clone());
    let (votes, suspicions) = (health_actors.votes.clone(), health_actors.suspicions.clone());
    let (subscribers, notifier_state, notifier_relay) =
        (Subscribers::default(), Arc::clone(&shared), subscribe.clone());
    let notifier_meter = meter.clone();
    children.push(ChildSpec::new(
        "notifier",
        move || Notifier::new(Arc::clone(&notifier_state), subscribers.clone()).metered(notifier_meter.clone()),
        move |address: &Addr<Notifier>| notifier_relay.set(address.clone().recipient()),
    ));
    let journal = Journal { store: ports.store.clone(), shared: Arc::clone(&shared), limit: config.request_timeout };
    children.push(ChildSpec::new("journal", move || journal.clone(), |_| {}));
    let conditions = CacheConditions::of(&shared);
    let primaries = PrimaryCache::new(feed.entries as usize, trust, conditions);
    let names = watch::Sender::new(election::nodes_by_virtual_storage(&config));
    let transport: Arc<dyn Transport<Connection = T::Connection>> = Arc::new(ports.transport);
    let node_list = watch::Sender::new(nodes::list(&order, &running));
    let sidecars = Arc::default();
    let handover = Arc::new(Handover::new(Arc::clone(&transport), node_list.subscribe(), Arc::clone(&sidecars)));
    let electing = ElectorParts {
        config: &config,
        store: &ports.store,
        cluster: &stored.cluster,
        name: name.clone(),
        shared: &shared,
        meter: &meter,
        nodes: ConfiguredNodes::following(names.subscribe()).with_labels(shared.labels.subscribe()),
        primaries: &primaries,
        writes: handover.clone(),
    };
    children.extend(electing.bulk_failover(stored.settings.profile));
    children.push(electing.child((elector.clone(), shards.clone())));
    if feed.entries > 0 {
        let listener = ChangeFeedListenerConfig {
            feed: ports.store.clone(),
            table: Arc::clone(&synced),
            primaries: Some(Arc::clone(&primaries)),
            ttl: feed.ttl,
            check: feed.check,
            poll: feed.poll,
            connect: config.request_timeout,
            votes,
            suspicions,
        };
        children.push(ChildSpec::new("change feed", move || ChangeFeedListener::new(listener.clone()), |_| {}));
    }

    let front = Context::<ElectorFront>::new();
    let supervisor = Supervisor::around(Arc::new(Inner {
        placement: Placement::new(Arc::clone(&shared), ports.store.clone(), config.request_timeout, records),
        front: front.address().recipient(),
        name,
        request_timeout: config.request_timeout,
        store: ports.store,
        owns_store: AtomicBool::new(false),
        transport,
        handover,
        shared,
        nodes: node_list,
        reloadable: Mutex::new(Reloadable { nodes: running, names, health_actors, file, stored_nodes }),
        config: watch::Sender::new(Arc::new(config)),
        guardian: Guardian::new(children).metered(meter.clone()).start(),
        gate: Gate::new(),
        stopped: watch::Sender::new(false),
        meter,
        counting: Semaphore::new(1),
        catalog: Catalog::default(),
        tick,
        leave,
        elector,
        shards,
        subscribe,
        synced,
        primaries,
        waiting: Semaphore::new(WAITING_MAX),
        cluster: stored.cluster,
        replications: Replications::default(),
        write_groups: WriteGroups::default(),
        write_quorums: WriteQuorums::default(),
        sidecars,
        check_permits: CheckPermits::default(),
        has_mover: AtomicBool::new(false),
        runtime: tokio::runtime::Handle::current(),
    }));

    // These actors call the supervisor's operations, so they come after it.
    let lookup =
        supervisor.operation(async |this, GetPrimary { target, freshness }| this.lookup(&target, freshness).await);
    front.run(ElectorFront(lookup));
    supervisor.start_children(
        supervisor
            .stored_nodes()
            .into_iter()
            .chain([supervisor.sidecar_watcher(), supervisor.program_waker()])
            .collect(),
    );
    Ok(supervisor)
}

impl<C> Supervisor<C> {
    pub(super) fn start_children(&self, add: Vec<ChildSpec>) {
        Change { add, remove: Vec::new() }.send_to(&self.inner.guardian.clone().recipient());
    }
}

/// The configured name, or `host:listen` as in Praefect.
pub(super) fn supervisor_name(config: &Config) -> Result<SupervisorName, ConfigError> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    SupervisorName::generate(config.name.as_ref(), &host, config.listen.as_deref())
        .map_err(|error| ConfigError { problems: vec![Problem::new("name", error.to_string())] })
}

/// Fails where no actor can be started: an attempt would panic during the start and abort the process.
pub(super) fn needs_actors() -> Result<(), Error> {
    // `spawn_local` needs an actix system or a tokio `LocalSet`; the latter can only be detected by trying.
    let can_spawn_local =
        || std::panic::catch_unwind(|| drop(tokio::task::spawn_local(std::future::ready(())))).is_ok();
    if System::try_current().is_some() || can_spawn_local() { Ok(()) } else { Err(Error::NoActixSystem) }
}
