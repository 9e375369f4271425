//! Health monitoring without a supervisor, from a set of probes and a store.

pub(super) mod actors;
pub(super) mod nodes;

use super::{heartbeat_problem, load_or_seed_settings};
use crate::{
    actors::{ElectorConfig, Guardian, Relay, SharedState},
    config::{Config, ConfigError, Problem},
    error::Error,
    messages::{
        control::{Leave, StopAll},
        health::{HealthyNodes, Tick},
    },
    rules::{
        epoch::{
            log::FenceState,
            reports::{FenceReport, StaleDatabase},
        },
        health::{consensus::Consensus, evidence::Evidence, prober::Via, voter::SettingsInForce},
        ids::{NodeId, SupervisorName, Voter},
        sidecar::Responder,
    },
    store::{ElectionStore, HealthStore},
    telemetry::Meter,
    transport::{HealthProbe, HealthStream, TrafficErrors},
};
use actix::prelude::*;
use actors::{HealthActors, HealthActorsConfig, NodeSource};
use futures_util::future::BoxFuture;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};

/// The time until a new node that does not answer has its verdict.
pub(super) fn detection_time(config: &Config) -> Duration {
    config.health.timeout.saturating_mul(config.health.thresholds.fall) + Duration::from_millis(500)
}

/// Health probes by node. Enough to monitor nodes, vote on them and elect primaries without a [`Supervisor`].
///
/// ```no_run
/// # use quorate::{Config, HealthClients, actors::PerRepositoryElector, rules::{election::Target, ids::NodeId, settings::Profile}};
/// # use quorate::{messages::election::GetPrimary, store::memory::MemoryStore, transport::HealthProbe};
/// # use actix::Actor;
/// # use std::sync::Arc;
/// # async fn alone(probe: Arc<dyn HealthProbe>) -> Result<(), Box<dyn std::error::Error>> {
/// let clients = HealthClients::from_iter([(NodeId::new("default".parse()?, "g1".parse()?), probe)]);
/// let store = Arc::new(MemoryStore::default());
/// let mut config = Config::new(Profile::Default, "");
/// config.name = Some("watcher".parse()?);
/// let health = clients.start(&config, store.clone()).await?;
/// let elector = PerRepositoryElector::new(health.elector(store)).start();
/// let primary = elector.send(GetPrimary::of(Target::Path("default".parse()?, "group/project.git".parse()?))).await?;
/// # Ok(())
/// # }
/// ```
///
/// [`Supervisor`]: crate::Supervisor
#[derive(Clone, Default)]
pub struct HealthClients {
    clients: BTreeMap<NodeId, Client>,
    meter: Meter,
}

/// A probe that can be replaced while it is used.
#[derive(Clone)]
struct Client(Arc<watch::Sender<Arc<dyn HealthProbe>>>);

impl Client {
    fn new(probe: Arc<dyn HealthProbe>) -> Self {
        Self(Arc::new(watch::Sender::new(probe)))
    }
    fn source(&self, node: &NodeId) -> NodeSource {
        NodeSource { node: node.clone(), probe: Arc::new(self.clone()), traffic: TrafficErrors::default() }
    }
}

impl HealthProbe for Client {
    fn check(&self, via: Via, timeout: Duration) -> BoxFuture<'static, Evidence> {
        self.0.borrow().check(via, timeout)
    }
    fn reconnect(&self) {
        self.0.borrow().reconnect();
    }
    fn end_calls(&self) {
        self.0.borrow().end_calls();
    }
    fn host(&self) -> Option<String> {
        self.0.borrow().host()
    }
    fn cause(&self, evidence: Evidence) -> Option<String> {
        self.0.borrow().cause(evidence)
    }
    fn reason(&self, evidence: Evidence) -> &'static str {
        self.0.borrow().reason(evidence)
    }
    fn name_resolves(&self, limit: Duration) -> BoxFuture<'static, bool> {
        self.0.borrow().name_resolves(limit)
    }
    fn report(&self, limit: Duration) -> BoxFuture<'static, Option<FenceReport>> {
        self.0.borrow().report(limit)
    }
    fn fence_state(&self, via: Via, limit: Duration) -> BoxFuture<'static, Option<FenceState>> {
        self.0.borrow().fence_state(via, limit)
    }
    fn identify(&self, via: Via, limit: Duration) -> BoxFuture<'static, Option<(FenceState, Option<Responder>)>> {
        self.0.borrow().identify(via, limit)
    }
    fn watch(&self) -> HealthStream {
        let mut client = self.0.subscribe();
        let words = client.borrow_and_update().watch();
        // The replacement has its own health stream.
        words.until(async move { drop(client.changed().await) })
    }
}

impl FromIterator<(NodeId, Arc<dyn HealthProbe>)> for HealthClients {
    fn from_iter<I: IntoIterator<Item = (NodeId, Arc<dyn HealthProbe>)>>(clients: I) -> Self {
        clients.into_iter().fold(Self::default(), |all, (node, probe)| all.with(node, probe))
    }
}

impl HealthClients {
    /// Sets the receiver of metrics. Default: none.
    #[must_use]
    pub fn metered(self, meter: Meter) -> Self {
        Self { meter, ..self }
    }

    /// Adds a node's probe, or replaces it. Running monitors take it over with [`HealthMonitorHandle::reload`].
    #[must_use]
    pub fn with(mut self, node: NodeId, probe: Arc<dyn HealthProbe>) -> Self {
        self.clients.insert(node, Client::new(probe));
        self
    }

    /// Removes a node. Running monitors take it over with [`HealthMonitorHandle::reload`].
    #[must_use]
    pub fn without(mut self, node: &NodeId) -> Self {
        self.clients.remove(node);
        self
    }

    /// Replaces the probe of a node everywhere these clients are used, beginning with the next probe. Returns `false`,
    /// and changes nothing, for an unknown node.
    pub fn replace(&self, node: &NodeId, probe: Arc<dyn HealthProbe>) -> bool {
        let client = self.clients.get(node);
        client.is_some_and(|client| {
            client.0.send_replace(probe);
            true
        })
    }

    /// Starts an actor for each node and a HealthManager, which registers and votes. Uses `name`, `listen`, `health`,
    /// `heartbeat`, `start_timeout`, `request_timeout` and `settings` of the configuration, but not its nodes.
    ///
    /// Must be called inside an actix system. Errors: [`Error::NoActixSystem`], [`Error::Config`],
    /// [`Error::StoreUnavailable`], [`Error::NotReady`] if the store does not answer within `start_timeout`.
    pub async fn start(&self, config: &Config, store: Arc<dyn HealthStore>) -> Result<HealthMonitorHandle, Error> {
        super::wiring::needs_actors()?;
        let problems = problems(config);
        if !problems.is_empty() {
            return Err(ConfigError { problems }.into());
        }
        let name = super::wiring::supervisor_name(config)?;
        let stored = load_or_seed_settings(config, store.as_ref()).await?;
        if let Some(problem) = heartbeat_problem(config.heartbeat, &stored.settings) {
            return Err(ConfigError { problems: vec![problem] }.into());
        }
        let shared = SharedState::new(SettingsInForce { revision: stored.revision, settings: stored.settings.clone() });
        let watching = HealthActorsConfig {
            config,
            name: name.clone(),
            stored: &stored,
            shared: &shared,
            store,
            latency: Arc::new(()),
            meter: self.meter.clone(),
            feed: None,
        };
        let found = self.clients.iter().map(|(node, client)| client.source(node));
        let (health_actors, children) = watching.of(found.collect());
        let (tick, leave) = (health_actors.tick.clone(), health_actors.leave.clone());
        let running = Running { clients: self.clients.clone(), config: relevant_config(config), health_actors };
        let guardian = Guardian::new(children).metered(self.meter.clone()).start();
        let running = Arc::new(Mutex::new(running));
        Ok(HealthMonitorHandle { name, limit: config.request_timeout, shared, guardian, tick, leave, running })
    }
}

/// The parts of a configuration that are used here; the others have their defaults.
fn relevant_config(config: &Config) -> Config {
    let defaults = Config::new(config.settings.profile, "");
    Config {
        name: config.name.clone(),
        listen: config.listen.clone(),
        health: config.health.clone(),
        sidecars: config.sidecars,
        heartbeat: config.heartbeat,
        start_timeout: config.start_timeout,
        request_timeout: config.request_timeout,
        settings: config.settings.clone(),
        ..defaults
    }
}

/// The problems of the parts that are used here.
fn problems(config: &Config) -> Vec<Problem> {
    let mut problems = relevant_config(config).validate().err().map(|error| error.problems).unwrap_or_default();
    // The nodes come from the clients.
    problems.retain(|problem| problem.key != "virtual_storage");
    problems
}

/// A running health monitor. Dropping it ends its actors without deregistering: its votes expire.
pub struct HealthMonitorHandle {
    name: SupervisorName,
    limit: Duration,
    shared: Arc<SharedState>,
    guardian: Addr<Guardian>,
    tick: Relay<Tick>,
    leave: Relay<Leave>,
    /// Locked during a whole reload.
    running: Arc<Mutex<Running>>,
}

debug_fields!(HealthMonitorHandle { name });

/// The current state of a monitor.
struct Running {
    clients: BTreeMap<NodeId, Client>,
    config: Config,
    health_actors: HealthActors,
}

impl HealthMonitorHandle {
    /// Applies other clients and another configuration, like [`Supervisor::reload`](crate::Supervisor::reload): an
    /// added node is probed at once, a removed one loses its votes, and one with the same client keeps its probe
    /// results and votes. Clients are compared by identity, so derive the new ones from those in use:
    /// `clients.clone().with(...)`. The first clients' metrics receiver stays in use.
    ///
    /// After [`Error::Config`], which contains all problems, nothing was changed. Other errors: [`Error::Stopped`],
    /// [`Error::Superseded`]. Waits for a reload in progress.
    pub async fn reload(&self, clients: &HealthClients, config: &Config) -> Result<(), Error> {
        let mut running = Arc::clone(&self.running).lock_owned().await;
        if let Some(end) = *self.shared.ended.borrow() {
            return Err(super::stop::ended_error(end));
        }
        let config = relevant_config(config);
        let mut problems = problems(&config);
        problems.extend(running.config.not_live(&config));
        problems.extend(heartbeat_problem(config.heartbeat, &self.shared.settings.borrow().settings));
        if !problems.is_empty() {
            return Err(ConfigError { problems }.into());
        }
        let is_new = |node: &NodeId, client: &Client| {
            running.clients.get(node).is_none_or(|known| !Arc::ptr_eq(&known.0, &client.0))
        };
        let changed = clients.clients.iter().filter(|(node, client)| is_new(node, client));
        let changed: Vec<NodeSource> = changed.map(|(node, client)| client.source(node)).collect();
        let order: Vec<NodeId> = clients.clients.keys().cloned().collect();
        let update = running.health_actors.update_config(&config, &order, changed);
        (running.clients, running.config) = (clients.clients.clone(), config);
        let guardian = self.guardian.clone();
        // In its own task, so that a caller that stops waiting does not interrupt it.
        let applying = tokio::spawn(async move {
            let applied = update.send(&guardian).await;
            drop(running);
            applied
        });
        applying.await.map_err(|_| Error::Stopped)?
    }

    /// The healthy nodes from this monitor's own view. Virtual storages without healthy nodes are omitted.
    #[must_use]
    pub fn healthy_nodes(&self) -> HealthyNodes {
        self.shared.healthy_nodes()
    }
    /// The last published consensus; `None` before the first.
    #[must_use]
    pub fn health_consensus(&self) -> Option<Arc<Consensus>> {
        self.shared.consensus.borrow().clone()
    }
    /// The last published consensus as a watch channel, which also signals the first one.
    #[must_use]
    pub fn updated(&self) -> watch::Receiver<Option<Arc<Consensus>>> {
        self.shared.consensus.subscribe()
    }
    /// The registration under which it votes; `None` while it has none.
    #[must_use]
    pub fn voter(&self) -> Option<Voter> {
        self.shared.voter.borrow().clone()
    }
    /// What the nodes know and the database does not, if the database is stale. See
    /// [`Supervisor::stale_database`](crate::Supervisor::stale_database).
    #[must_use]
    pub fn stale_database(&self) -> Option<StaleDatabase> {
        self.shared.behind.borrow().clone()
    }
    /// Sends a heartbeat now (in profile `praefect`: starts a round), independent of the interval.
    pub fn tick(&self) {
        self.tick.try_send(Tick);
    }
    /// The configuration of an elector that uses this monitor's registration.
    #[must_use]
    pub fn elector(&self, store: Arc<dyn ElectionStore>) -> ElectorConfig {
        ElectorConfig {
            store,
            name: self.name.clone(),
            voter: self.shared.voter.subscribe(),
            behind: self.shared.behind.subscribe(),
            virtual_storages: None,
            memory: None,
            timeout: self.limit,
            lot: ElectorConfig::random_number,
        }
    }
    /// Stops gracefully: removes the row and the votes, and ends all actors.
    pub async fn stop(self) {
        let _ = timeout(self.limit, self.leave.send(Leave)).await;
        let _ = timeout(self.limit, self.guardian.send(StopAll)).await;
    }
}

impl Drop for HealthMonitorHandle {
    fn drop(&mut self) {
        #[expect(clippy::disallowed_methods, reason = "the last message ever: a full mailbox must not keep it out")]
        self.guardian.do_send(StopAll);
    }
}

impl std::fmt::Debug for HealthClients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.clients.keys()).finish()
    }
}
