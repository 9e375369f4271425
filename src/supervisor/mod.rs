//! The supervisor's handle, and the only module that names concrete stores and transports.
//!
//! A supervisor runs inside an application's actix system. It uses no `SystemService`, registry, global, signal handler
//! or runtime of its own. All its actors run on the arbiter that started it, because waking another thread costs a
//! hundred times as much as a message on the same one. Several supervisors can run in one process.

mod acknowledgement;
mod availability;
mod cached_storages;
mod catalog;
mod election;
mod epoch;
mod health;
mod inspection;
mod lookups;
mod maintenance;
mod new_replicas;
mod open;
mod placement;
mod primaries;
#[cfg(feature = "grpc")]
pub(crate) mod recovery;
mod reload;
mod removal;
mod replication;
mod repositories;
mod retry;
mod settings;
mod sidecars;
mod stop;
mod streams;
mod trends;
mod weak;
mod wiring;
mod write_groups;
mod write_quorum;

pub use acknowledgement::Written;
pub use cached_storages::CachedStorages;
pub use catalog::read_repository_states;
pub use health::{HealthClients, HealthMonitorHandle};
pub use inspection::{ClusterStatus, NodeVote, SupervisorStatus};
#[cfg(feature = "grpc")]
pub use open::check_start;
pub use open::open_store;
pub use placement::{MoveProgress, MoveState, NodeUsage, PlacementError, PlacementReport, with_stored_nodes};
pub use primaries::MovedPrimaries;
pub use wiring::Ports;
pub use write_quorum::WriteTargets;

use crate::{
    actors::{
        BulkFailoverProgress, Guardian, NodeHandle, NodeList, Placement, PrimaryCache, Relay, ReplicaCache,
        SharedState, Sidecars,
    },
    config::{Config, ConfigError},
    error::Error,
    manager::ConsistentStorages,
    messages::{
        consensus::{ConsensusChanged, Subscribe},
        control::{GetRestarts, Leave, StopAll},
        election::{GetPrimary, GetShard},
        health::{HealthyNodes, Tick},
    },
    rules::{
        election::Primary,
        health::{Verdict, consensus::Consensus, recusal::RecusalReason},
        ids::{ClusterId, EpochLogId, NodeId, SupervisorName, Voter},
    },
    store::Store,
    telemetry::{self, Meter, MeteredStore},
    transport::Transport,
};
use actix::prelude::*;
use lookups::Gate;
use settings::{heartbeat_problem, load_or_seed_settings};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::{
    sync::{Mutex, Semaphore, watch},
    time::{Instant, timeout, timeout_at},
};
use weak::WeakSupervisor;

#[cfg(feature = "grpc")]
use crate::transport::grpc::GrpcTransport;
#[cfg(feature = "grpc")]
use futures_util::future::BoxFuture;
#[cfg(feature = "grpc")]
type DefaultConnection = <GrpcTransport as Transport>::Connection;
#[cfg(not(feature = "grpc"))]
type DefaultConnection = ();

/// The handle of a running supervisor. Cheap to clone and usable from any thread. `C` is the connection for real
/// traffic to a node.
///
/// Dropping the last clone ends the actors without deregistering: the votes expire after `voter_ttl`.
/// [`Supervisor::stop`] removes the supervisor's row and votes at once.
///
/// # Find the primary
///
/// **Take [`route`](Self::route).** It returns the primary with its epoch and a connection, from the cache if possible, and holds an election
/// that is due. An actor sends [`GetPrimary`] to [`elector`](Self::elector) instead. The others are for special cases:
///
/// | when | take |
/// |---|---|
/// | a write was refused for its epoch, so the cache may be behind | [`route_latest`](Self::route_latest) |
/// | you would rather wait for a failover than retry | [`await_primary`](Self::await_primary) |
/// | you need no connection | [`primary`](Self::primary) |
/// | you need to know how old the result is | [`lookup`](Self::lookup) |
/// | you cannot await, and a cache miss is acceptable | [`primary_now`](Self::primary_now) |
///
/// # Other tasks
///
/// | task | take |
/// |---|---|
/// | start and stop | `start`, or [`assemble`](Self::assemble) with your own store; [`reload`](Self::reload), [`stop`](Self::stop) |
/// | write | [`write_quorum`](Self::write_quorum) names the replicas, and **[`acknowledge_quorum`](Self::acknowledge_quorum)** commits |
/// | read from a replica | [`synced_node`](Self::synced_node) |
/// | follow changes | [`subscribe`](Self::subscribe) for health, [`primary_changes`](Self::primary_changes) for primaries |
/// | manage repositories | [`repository_create`](Self::repository_create), [`repositories`](Self::repositories), [`repository_erase`](Self::repository_erase) |
/// | catch up and move replicas | [`start_replication`](Self::start_replication), then [`start_mover`](Self::start_mover) |
/// | maintain nodes | [`drain`](Self::drain), [`switchover`](Self::switchover), [`add_node`](Self::add_node), [`decommission`](Self::decommission) |
/// | inspect | [`cluster_status`](Self::cluster_status), [`repository`](Self::repository), [`what_if`](Self::what_if), [`placement_report`](Self::placement_report) |
/// | recover | [`stale_database`](Self::stale_database), [`repair`](Self::repair), [`backup`](Self::backup), [`restore`](Self::restore) |
pub struct Supervisor<C = DefaultConnection> {
    inner: Arc<Inner<C>>,
    storages: Arc<dyn ConsistentStorages>,
    random: lookups::RandomSource,
}

struct Inner<C> {
    name: SupervisorName,
    request_timeout: Duration,
    store: Arc<dyn Store>,
    /// Whether the store is closed with this supervisor, because it was opened for it.
    owns_store: AtomicBool,
    transport: Arc<dyn Transport<Connection = C>>,
    handover: Arc<primaries::Handover<C>>,
    shared: Arc<SharedState>,
    /// The current configuration.
    config: watch::Sender<Arc<Config>>,
    nodes: watch::Sender<NodeList<C>>,
    /// Locked during a whole reload.
    reloadable: Mutex<reload::Reloadable<C>>,
    guardian: Addr<Guardian>,
    gate: Gate,
    /// Whether `stop` has ended all actors.
    stopped: watch::Sender<bool>,
    tick: Relay<Tick>,
    leave: Relay<Leave>,
    elector: Relay<GetPrimary>,
    /// The elector's address for applications.
    front: Recipient<GetPrimary>,
    shards: Relay<GetShard>,
    subscribe: Relay<Subscribe>,
    meter: Meter,
    /// Allows one count of repositories at a time.
    counting: Semaphore,
    catalog: catalog::Catalog,
    synced: Arc<ReplicaCache>,
    primaries: Arc<PrimaryCache>,
    /// Limits the callers that wait for a primary.
    waiting: Semaphore,
    cluster: ClusterId,
    replications: replication::Replications<C>,
    write_groups: write_groups::WriteGroups,
    write_quorums: write_quorum::WriteQuorums,
    sidecars: Arc<Sidecars>,
    check_permits: sidecars::CheckPermits,
    placement: Arc<Placement>,
    has_mover: AtomicBool,
    /// That of the actors. The connections to a node end with the runtime that opens them.
    runtime: tokio::runtime::Handle,
}

impl<C> Drop for Inner<C> {
    /// Ends all actors with the last handle.
    fn drop(&mut self) {
        #[expect(clippy::disallowed_methods, reason = "the last message ever: a full mailbox must not keep it out")]
        self.guardian.do_send(StopAll);
    }
}

#[cfg(feature = "grpc")]
impl Supervisor {
    /// Starts a supervisor with gRPC on the configured database. Returns when every node was probed.
    ///
    /// Must be called inside an actix system, otherwise [`Error::NoActixSystem`]. A silent node delays the start only
    /// until it counts as down. An unreachable database is retried for `start_timeout`. Errors: [`Error::Config`] (all problems at
    /// once, including malformed addresses), [`Error::StoreUnavailable`] with the database's last error,
    /// [`Error::NameInUse`], [`Error::NotReady`] after `start_timeout`. After an error nothing keeps running.
    pub async fn start(config: Config) -> Result<Supervisor, Error> {
        Self::start_with(config, Meter::default(), |transport| transport).await
    }

    /// Like [`Supervisor::start`], with metrics, and with a transport that `customise` can change beyond the
    /// configuration: the classifier of writes (`GrpcTransport::with_classifier`), a receiver of probe durations
    /// (`GrpcTransport::with_latency`), or a handshake (`GrpcTransport::with_handshaker`).
    pub async fn start_with(
        config: Config,
        meter: Meter,
        customise: impl FnOnce(GrpcTransport) -> GrpcTransport,
    ) -> Result<Supervisor, Error> {
        Self::start_until(std::future::pending(), config, meter, customise).await
    }

    /// Like [`Supervisor::start_with`], but gives up with [`Error::Stopped`] when `cancelled` resolves, as after a signal.
    /// Dropping the start instead may leave an SQLite database open until the process ends.
    #[doc(hidden)]
    pub async fn start_until(
        cancelled: impl Future<Output = ()> + Send,
        config: Config,
        meter: Meter,
        customise: impl FnOnce(GrpcTransport) -> GrpcTransport,
    ) -> Result<Supervisor, Error> {
        wiring::needs_actors()?;
        let checked = move || config.validate().and_then(|()| health::nodes::check_addresses(&config)).map(|()| config);
        let config = reload::on_another_thread(checked).await??;
        let transport = customise(open::transport(&config)?);
        Self::open_and_launch(config, transport, meter, Box::pin(cancelled)).await
    }

    /// Neither generic nor `async`, so that the actors are compiled in this crate, with its optimization level, and not in each caller's.
    fn open_and_launch(
        config: Config,
        transport: GrpcTransport,
        meter: Meter,
        mut cancelled: BoxFuture<'_, ()>,
    ) -> BoxFuture<'_, Result<Supervisor, Error>> {
        Box::pin(async move {
            let store = tokio::select! {
                biased;
                () = &mut cancelled => return Err(Error::Stopped),
                store = retry::retry_while_unavailable(config.start_timeout, "open", || open::open_store(&config)) => store?,
            };
            let ports = Ports { store: Arc::clone(&store), transport, meter };
            let started = Self::launch(config.clone(), ports, cancelled).await;
            match started {
                Ok(supervisor) => {
                    supervisor.inner.owns_store.store(true, std::sync::atomic::Ordering::Release);
                    Ok(supervisor)
                }
                Err(error) => {
                    stop::close(store.as_ref()).await;
                    Err(error)
                }
            }
        })
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Starts a supervisor with your own store and transport. See `start`.
    ///
    /// The store stays open: call its [`close`](crate::store::HealthStore::close) after [`Supervisor::stop`].
    pub async fn assemble<T: Transport<Connection = C>>(config: Config, ports: Ports<T>) -> Result<Self, Error> {
        Self::launch(config, ports, std::future::pending()).await
    }

    async fn launch<T: Transport<Connection = C>>(
        config: Config,
        ports: Ports<T>,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Self, Error> {
        wiring::needs_actors()?;
        let (config, warnings) = reload::checked(config).await?;
        telemetry::config_warnings(warnings);
        let began = Instant::now();
        let ports = Ports { store: MeteredStore::around(ports.store, &ports.meter), ..ports };
        let stored = load_or_seed_settings(&config, ports.store.as_ref()).await?;
        if let Some(problem) = heartbeat_problem(config.heartbeat, &stored.settings) {
            return Err(ConfigError { problems: vec![problem] }.into());
        }
        let read = || async { Ok(Self::stored_placement(ports.store.as_ref()).await?) };
        let records = retry::retry_while_unavailable(config.start_timeout, "answer", read).await?;
        let supervisor = wiring::start_actors(config, records, ports, stored)?;
        let config = supervisor.config();
        let ready = tokio::select! {
            biased;
            () = cancelled => Err(Error::Stopped),
            ready = supervisor.ready(began + config.start_timeout, &config) => ready,
        };
        if let Err(error) = ready {
            supervisor.stop().await;
            return Err(supervisor.ended().unwrap_or(error));
        }
        Ok(supervisor)
    }

    /// Waits for the first consensus. Then waits for a verdict and an own opinion on every node, and for the comparison of the
    /// database with the reported epochs, but not longer than it takes to detect a node that does not answer.
    async fn ready(&self, deadline: Instant, config: &Config) -> Result<(), Error> {
        let shared = &self.inner.shared;
        let (mut consensus, mut ended) = (shared.consensus.subscribe(), shared.ended.subscribe());
        let first = async {
            tokio::select! {
                biased;
                _ = ended.wait_for(Option::is_some) => {}
                _ = consensus.wait_for(Option::is_some) => {}
            }
        };
        let in_time = timeout_at(deadline, first).await.is_ok();
        if let Some(end) = self.ended() {
            return Err(end);
        }
        if !in_time {
            let complaint = shared.complaint.borrow().clone();
            let reason = complaint.unwrap_or_else(|| "there was no first consensus".to_owned());
            return Err(Error::NotReady { waited: config.start_timeout, reason });
        }
        let silence = health::detection_time(config);
        let nodes: Vec<NodeId> = config.nodes().map(|(node, _)| node).collect();
        let probed_by = deadline.min(Instant::now() + silence);
        let _ = timeout_at(probed_by, self.until_decided(&nodes)).await;
        // A verdict may rest on the votes of others, but only this supervisor's own probes bring the nodes' epochs.
        let _ = timeout_at(probed_by, shared.unprobed.subscribe().wait_for(|nodes| nodes.is_empty())).await;
        shared.unprobed.send_modify(|nodes| nodes.clear());
        let _ = timeout_at(deadline.min(Instant::now() + silence), self.epochs_compared()).await;
        shared.is_starting.send_replace(false);
        Ok(())
    }

    /// Waits until each of these nodes has a verdict.
    async fn until_decided(&self, nodes: &[NodeId]) {
        let is_decided = |known: &Consensus| nodes.iter().all(|node| known.verdict(node) != Verdict::Undecided);
        _ = self.consensus().wait_for(|known| known.as_deref().is_some_and(is_decided)).await;
    }

    /// The healthy nodes from this supervisor's own view, which routing uses. Every configured virtual storage is a
    /// key, with its healthy storages in the order of the configuration, possibly none. The HealthManager's own answer
    /// ([`GetHealthyNodes`]) omits virtual storages without healthy nodes.
    ///
    /// [`GetHealthyNodes`]: crate::messages::health::GetHealthyNodes
    #[must_use]
    pub fn healthy_nodes(&self) -> HealthyNodes {
        let up = Arc::clone(&self.inner.shared.local.borrow());
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for node in self.nodes().iter() {
            let here = all.entry(node.node().virtual_storage.clone()).or_default();
            here.extend(up.contains(node.node()).then(|| node.storage().clone()));
        }
        HealthyNodes(all)
    }

    /// The last published consensus. Elections use the same rules on data read from the database at that moment.
    #[must_use]
    pub fn health_consensus(&self) -> Option<Arc<Consensus>> {
        self.inner.shared.consensus.borrow().clone()
    }

    /// The last published consensus as a watch channel, for callers that need the state and not every event.
    #[must_use]
    pub fn consensus(&self) -> watch::Receiver<Option<Arc<Consensus>>> {
        self.inner.shared.consensus.subscribe()
    }

    /// Progress of this supervisor's bulk failover, by dead node, as a watch channel. A node is present only while the
    /// quorum considers it unhealthy. Always empty without bulk failover (`failover.settle_batch = 0`, other
    /// strategies, profile `praefect`). The work of other supervisors is visible only in the database.
    #[doc(hidden)]
    #[must_use]
    pub fn bulk_failover(&self) -> watch::Receiver<BulkFailoverProgress> {
        self.inner.shared.settling.subscribe()
    }

    /// All configured nodes, in the order of the configuration. A reload can change them.
    #[must_use]
    pub fn nodes(&self) -> Arc<[NodeHandle<C>]> {
        Arc::clone(self.inner.nodes.borrow().all())
    }

    /// One node; `None` if it is not configured.
    #[must_use]
    pub fn node(&self, node: &NodeId) -> Option<NodeHandle<C>> {
        self.inner.nodes.borrow().node(node).cloned()
    }

    /// The identity of the primary's epoch log that calls must name, as the database has it. A node with another log has lost its data,
    /// and refuses them. So for ten seconds after a loss was recorded it is still the former one, unless the primary was elected after the
    /// loss. `None`: the node has no fence, or its log is not recorded yet.
    #[doc(hidden)]
    #[must_use]
    pub fn epoch_log(&self, primary: &Primary) -> Option<EpochLogId> {
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        self.inner.shared.epoch_logs.for_calls(&node, primary.epoch?)
    }

    /// The current configuration: that of the start or of the last reload, with the nodes that operators have added and removed.
    #[must_use]
    pub fn config(&self) -> Arc<Config> {
        Arc::clone(&self.inner.config.borrow())
    }

    /// The registration under which this supervisor votes; `None` while it has none.
    #[doc(hidden)]
    #[must_use]
    pub fn voter(&self) -> Option<Voter> {
        self.inner.shared.voter.borrow().clone()
    }

    /// Why this supervisor currently abstains, because it cannot trust its own view. Meanwhile its votes do not count
    /// and it elects no primary. `None`: it takes part.
    #[must_use]
    pub fn recused(&self) -> Option<RecusalReason> {
        *self.inner.shared.recused.borrow()
    }

    /// The address at which an actor asks for primaries. The reply is that of [`Supervisor::lookup`]. It stays valid if the elector is
    /// rebuilt after a panic, and does not keep the supervisor running: afterwards the reply is [`Error::Stopped`].
    #[must_use]
    pub fn elector(&self) -> Recipient<GetPrimary> {
        self.inner.front.clone()
    }

    /// Sends every change of the consensus to `recipient`, beginning with the current one. Errors: [`Error::Busy`] with
    /// too many subscribers, [`Error::Stopped`].
    pub async fn subscribe(&self, recipient: Recipient<ConsensusChanged>) -> Result<(), Error> {
        match timeout(self.inner.request_timeout, self.inner.subscribe.send(Subscribe(recipient))).await {
            Ok(Some(true)) => Ok(()),
            Ok(Some(false)) => Err(Error::Busy),
            Ok(None) | Err(_) => Err(Error::Stopped),
        }
    }

    /// The cluster's identity, which the fences of its nodes know.
    #[must_use]
    pub fn cluster(&self) -> &ClusterId {
        &self.inner.cluster
    }

    /// Where its metrics go.
    #[doc(hidden)]
    #[must_use]
    pub fn meter(&self) -> &Meter {
        &self.inner.meter
    }

    /// Sends a heartbeat now (in profile `praefect`: starts a round), independent of the interval.
    #[doc(hidden)]
    pub fn tick(&self) {
        self.inner.tick.try_send(Tick);
    }

    /// How often each actor was rebuilt after a failure.
    pub async fn restarts(&self) -> BTreeMap<String, u64> {
        timeout(self.inner.request_timeout, self.inner.guardian.send(GetRestarts))
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or_default()
    }
}

impl<C> Clone for Supervisor<C> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner), storages: Arc::clone(&self.storages), random: Arc::clone(&self.random) }
    }
}

impl<C> std::fmt::Debug for Supervisor<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").field("voter", &*self.inner.shared.voter.borrow()).finish_non_exhaustive()
    }
}
