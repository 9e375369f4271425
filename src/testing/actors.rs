//! Single actors, ready for the messages of a test. They need an actix system, and neither a database nor a network.
//!
//! ```
//! use quorate::{messages::election::GetPrimary, rules::health::Opinion, testing::actors::TestBed};
//!
//! # actix::System::new().block_on(async {
//! let bed = TestBed::start(&["g1", "g2"]).await;
//! let repository = bed.repository("tenant-7", "g1").await;
//! bed.vote("g1", Opinion::Down).await;
//! let primary = bed.elector().send(GetPrimary::of(repository)).await.unwrap().unwrap();
//! assert_eq!(primary.storage.as_str(), "g2");
//! # });
//! ```

use super::{
    cluster::name,
    inbox::{Inbox, Received},
    probe::ScriptedNode,
};
use crate::{
    actors::{
        ElectorConfig, HealthManager, HealthManagerConfig, NodeActor, NodeSpec, NodeState, Notifier,
        PerRepositoryElector, Relay, SharedState, Subscribers, WatchedNode,
    },
    messages::{
        consensus::{ConsensusChanged, Subscribe},
        health::NodeReport,
    },
    rules::{
        election::Target,
        epoch::Revision,
        health::{Evidence, Hard, Opinion, Thresholds, Verdict, recusal::Limits, voter::SettingsInForce},
        ids::{NodeId, Storage},
        settings::{Profile, Settings},
    },
    store::{NewRepository, Outcome, RepositoryStore as _, memory::MemoryStore},
    transport::TrafficErrors,
};
use actix::prelude::*;
use std::{sync::Arc, time::Duration};

const SUPERVISOR: &str = "s1";
const VIRTUAL_STORAGE: &str = "default";
const TIMEOUT: Duration = Duration::from_secs(10);

/// The node with this name in the virtual storage `default`.
#[must_use]
pub fn node(storage: &str) -> NodeId {
    NodeId::new(name(VIRTUAL_STORAGE), name(storage))
}

/// Starts the actor of a node, and returns it with the reports that a HealthManager would get. It has no timer: send it `ProbeNow`. Three
/// probes that take over 300 ms mark the node as down, and three good ones as up again.
#[must_use]
pub fn node_actor(storage: &str, script: &ScriptedNode) -> (Addr<NodeActor>, Received<NodeReport>) {
    let (inbox, reports) = Inbox::start();
    let spec = NodeSpec {
        node: node(storage),
        probe: Arc::new(script.clone()),
        thresholds: Thresholds { fall: 3, rise: 3, first: 1, window: 10 },
        patience: Duration::from_millis(300).into(),
        interval: None,
        bootstrap_interval: Duration::from_millis(100),
        watch: false,
        reports: Relay::to(&inbox),
        rounds: Relay::vacant(),
        errors: None,
        traffic: TrafficErrors::default(),
        latency: Arc::new(()),
        cell: NodeState::default(),
    };
    (NodeActor::new(spec).start(), reports)
}

/// A HealthManager that is the only voter in a memory store. The test stands in for its node actors.
pub struct TestBed {
    /// Takes [`NodeReport`]s.
    pub health_manager: Addr<HealthManager>,
    /// What a subscriber has received.
    pub changes: Received<ConsensusChanged>,
    /// The database, which can be told to fail.
    pub store: Arc<MemoryStore>,
    pub(crate) shared: Arc<SharedState>,
    notifier: Addr<Notifier>,
    storages: Vec<Storage>,
}

debug_fields!(TestBed { storages });

impl TestBed {
    /// Returns when these nodes are healthy.
    pub async fn start(storages: &[&str]) -> Self {
        let store = Arc::new(MemoryStore::default());
        let shared =
            SharedState::new(SettingsInForce { revision: Revision(1), settings: Settings::of(Profile::Default) });
        let watched =
            |storage: &&str| WatchedNode { node: node(storage), probe: Relay::vacant(), round: Relay::vacant() };
        let config = HealthManagerConfig {
            name: name(SUPERVISOR),
            address: None,
            heartbeat: Some(Duration::from_secs(1)),
            store_timeout: TIMEOUT,
            round_timeout: TIMEOUT,
            store: store.clone(),
            cells: Arc::clone(&shared),
            nodes: storages.iter().map(watched).collect(),
            recusal: Limits::default(),
        };
        let health_manager = HealthManager::new(config).start();

        let (inbox, changes) = Inbox::start();
        let notifier = Notifier::new(Arc::clone(&shared), Subscribers::default()).start();

        let bed = Self {
            health_manager,
            changes,
            store,
            shared,
            notifier,
            storages: storages.iter().copied().map(name).collect(),
        };
        bed.subscribe(inbox).await;
        for storage in storages {
            bed.vote(storage, Opinion::Up).await;
        }
        bed
    }

    /// Subscribes your own actor, as [`Supervisor::subscribe`](crate::Supervisor::subscribe) does. The consensus is in its mailbox when
    /// this returns, and each change when [`TestBed::vote`] returns.
    pub async fn subscribe(&self, actor: impl Into<Recipient<ConsensusChanged>>) {
        assert_eq!(self.notifier.send(Subscribe(actor.into())).await, Ok(true));
    }

    /// Reports a node as [`Opinion::Up`] or [`Opinion::Down`], and waits for that verdict.
    pub async fn vote(&self, storage: &str, opinion: Opinion) {
        let (evidence, verdict) = if opinion == Opinion::Up {
            (Evidence::Serving, Verdict::Healthy)
        } else {
            (Evidence::Hard(Hard::Refused), Verdict::Unhealthy)
        };
        let report = NodeReport { node: node(storage), opinion, evidence, host: None };
        assert_eq!(self.health_manager.send(report).await, Ok(()));
        self.changes.until(|ConsensusChanged(consensus)| consensus.verdict(&node(storage)) == verdict).await;
    }

    /// Creates a repository with a replica on each node.
    pub async fn repository(&self, path: &str, primary: &str) -> Target {
        let mut new = NewRepository::new(name(VIRTUAL_STORAGE), name(path), self.storages.clone());
        new.primary = Some(name(primary));
        let created = self.store.repository_create(&new).await;
        assert!(matches!(created, Ok(Outcome::Done(_))), "{path} was not created: {created:?}");
        Target::Path(name(VIRTUAL_STORAGE), name(path))
    }

    /// Starts an elector without a cache, which goes by the HealthManager's votes.
    #[must_use]
    pub fn elector(&self) -> Addr<PerRepositoryElector> {
        let config = ElectorConfig {
            store: self.store.clone(),
            name: name(SUPERVISOR),
            voter: self.shared.voter.subscribe(),
            behind: self.shared.behind.subscribe(),
            virtual_storages: None,
            memory: None,
            timeout: TIMEOUT,
            lot: ElectorConfig::random_number,
        };
        PerRepositoryElector::new(config).start()
    }
}
