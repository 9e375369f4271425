//! Storage nodes with scripted answers, without a network.

use crate::{
    config::Secret,
    rules::{
        election::Primary,
        epoch::{
            log::{EpochLog, FenceState},
            reports::FenceReport,
        },
        health::{
            error_tracker::Traffic,
            evidence::{Evidence, Misconfigured, Soft},
            prober::Via,
            stream::HealthStreamEvent,
        },
        ids::ClusterId,
    },
    transport::{DialError, HealthProbe, HealthStream, LatencyRecorder, Link, NodeAddress, TrafficErrors, Transport},
};
use futures_util::{future::BoxFuture, stream};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::sync::{mpsc, watch};

/// Maximum number of unread events in a scripted health stream. More indicate a test that sends without end.
const EVENTS_MAX: usize = 16_384;

/// The current behaviour of a scripted node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Behaviour {
    kept: Evidence,
    fresh: Evidence,
    delay: Duration,
    panics: bool,
    watchable: bool,
    reason: Option<&'static str>,
}

/// A scripted node. Clones are the same node. It serves until changed.
#[derive(Debug, Clone)]
pub struct ScriptedNode {
    behaviour: Arc<watch::Sender<Behaviour>>,
    probes: Arc<watch::Sender<Vec<Via>>>,
    connection: Arc<watch::Sender<u64>>,
    words: Arc<Mutex<Listeners>>,
    fence: Arc<watch::Sender<Option<FenceState>>>,
    traffic: TrafficErrors,
}

#[derive(Debug, Default)]
struct Listeners {
    opened: usize,
    streams: Vec<mpsc::Sender<HealthStreamEvent>>,
}

impl Default for ScriptedNode {
    fn default() -> Self {
        let serving = Behaviour {
            kept: Evidence::Serving,
            fresh: Evidence::Serving,
            delay: Duration::ZERO,
            panics: false,
            watchable: true,
            reason: None,
        };
        Self {
            behaviour: Arc::new(watch::Sender::new(serving)),
            probes: Arc::new(watch::Sender::new(Vec::new())),
            connection: Arc::new(watch::Sender::new(0)),
            words: Arc::default(),
            fence: Arc::new(watch::Sender::new(None)),
            traffic: TrafficErrors::default(),
        }
    }
}

impl ScriptedNode {
    /// Sets the result of probes over every connection.
    pub fn answers(&self, evidence: Evidence) {
        self.behaviour.send_modify(|now| (now.kept, now.fresh) = (evidence, evidence));
    }
    /// Sets the result of probes over the kept connection only.
    pub fn answers_on_kept(&self, evidence: Evidence) {
        self.behaviour.send_modify(|now| now.kept = evidence);
    }
    /// Sets the reason of later votes against the node. `None`, the default: the name of the evidence.
    pub fn gives_reason(&self, reason: Option<&'static str>) {
        self.behaviour.send_modify(|now| now.reason = reason);
    }
    /// Sets the response time. If it exceeds the probe's timeout, the probe times out.
    pub fn takes(&self, delay: Duration) {
        self.behaviour.send_modify(|now| now.delay = delay);
    }
    /// Makes the next probes panic inside the actor that polls them.
    pub fn panics(&self, panics: bool) {
        self.behaviour.send_modify(|now| now.panics = panics);
    }
    /// Records failed calls of real traffic.
    pub fn fails_traffic(&self, kind: Traffic, calls: u32) {
        (0..calls).for_each(|_| self.traffic.record(kind));
    }
    /// Sets whether the node offers a health stream. Default: yes, without events.
    pub fn offers_watch(&self, offers: bool) {
        self.behaviour.send_modify(|now| now.watchable = offers);
    }
    /// Sends an event to all open health streams. [`HealthStreamEvent::Ended`] ends them.
    ///
    /// # Panics
    /// If more than 16,384 events are unread.
    pub fn says(&self, word: HealthStreamEvent) {
        let mut words = self.words.lock().unwrap_or_else(PoisonError::into_inner);
        words.streams.retain(|stream| match stream.try_send(word) {
            Ok(()) => matches!(word, HealthStreamEvent::Says(_)),
            Err(mpsc::error::TrySendError::Closed(_)) => false,
            Err(mpsc::error::TrySendError::Full(_)) => {
                panic!("more than {EVENTS_MAX} events of a scripted node are unread")
            }
        });
    }
    /// Sets the report of the node's fence; `None` for a node without a fence, the default.
    pub fn fence(&self, report: Option<FenceReport>) {
        self.fence.send_replace(report.map(FenceState::from));
    }
    /// Sets the node's epoch log and a fence of the given cluster that reports it. Default: none.
    pub fn epoch_log(&self, cluster: Option<ClusterId>, log: EpochLog) {
        let report = FenceReport { cluster, highest: log.highest };
        self.fence.send_replace(Some(FenceState { report, log: Some(log) }));
    }
    /// Number of open health streams.
    #[must_use]
    pub fn listeners(&self) -> usize {
        let words = self.words.lock().unwrap_or_else(PoisonError::into_inner);
        words.streams.iter().filter(|stream| !stream.is_closed()).count()
    }
    /// Number of attempts to open a health stream, whether offered or not.
    #[must_use]
    pub fn watches(&self) -> usize {
        self.words.lock().unwrap_or_else(PoisonError::into_inner).opened
    }
    /// The connections used by all probes so far, in order.
    #[must_use]
    pub fn probes(&self) -> Vec<Via> {
        self.probes.borrow().clone()
    }
    /// How often the connection was replaced.
    #[must_use]
    pub fn reconnects(&self) -> u64 {
        *self.connection.borrow()
    }
    /// A link to the node, as a transport would open it.
    #[must_use]
    pub fn link(&self) -> Link<u64> {
        Link { probe: Arc::new(self.clone()), connection: self.connection.subscribe(), traffic: self.traffic.clone() }
    }
}

impl HealthProbe for ScriptedNode {
    fn check(&self, via: Via, timeout: Duration) -> BoxFuture<'static, Evidence> {
        self.probes.send_modify(|probes| probes.push(via));
        let behaviour = *self.behaviour.borrow();
        Box::pin(async move {
            assert!(!behaviour.panics, "this probe is scripted to panic");
            tokio::time::sleep(behaviour.delay.min(timeout)).await;
            match via {
                _ if behaviour.delay >= timeout => Evidence::Soft(Soft::Timeout),
                Via::Kept => behaviour.kept,
                Via::Fresh => behaviour.fresh,
            }
        })
    }
    fn reconnect(&self) {
        self.connection.send_modify(|number| *number = number.saturating_add(1));
    }
    fn cause(&self, evidence: Evidence) -> Option<String> {
        let is_tls = evidence == Evidence::Misconfigured(Misconfigured::Tls);
        is_tls.then(|| "a scripted node has no certificate".to_owned())
    }
    fn reason(&self, evidence: Evidence) -> &'static str {
        self.behaviour.borrow().reason.unwrap_or(evidence.as_str())
    }
    fn report(&self, _: Duration) -> BoxFuture<'static, Option<FenceReport>> {
        let report = self.fence.borrow().clone().map(|state| state.report);
        Box::pin(std::future::ready(report))
    }
    fn fence_state(&self, _: Via, _: Duration) -> BoxFuture<'static, Option<FenceState>> {
        let state = self.fence.borrow().clone();
        Box::pin(std::future::ready(state))
    }
    fn watch(&self) -> HealthStream {
        let mut words = self.words.lock().unwrap_or_else(PoisonError::into_inner);
        words.opened = words.opened.saturating_add(1);
        if !self.behaviour.borrow().watchable {
            return HealthStream::unsupported();
        }
        let (sender, receiver) = mpsc::channel(EVENTS_MAX);
        words.streams.push(sender);
        HealthStream::new(stream::unfold(receiver, async |mut words| Some((words.recv().await?, words))))
    }
}

/// A transport to scripted nodes, by address. A connection is the number of times it was replaced.
#[derive(Clone)]
pub struct ScriptedTransport {
    nodes: Arc<Mutex<BTreeMap<String, ScriptedNode>>>,
    latency: Arc<dyn LatencyRecorder>,
    opened: Arc<watch::Sender<u64>>,
    idle: Arc<watch::Sender<Option<Duration>>>,
}

impl Default for ScriptedTransport {
    fn default() -> Self {
        Self { nodes: Arc::default(), latency: Arc::new(()), opened: Arc::default(), idle: Arc::default() }
    }
}

impl std::fmt::Debug for ScriptedTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ScriptedTransport").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}

impl ScriptedTransport {
    /// Sets the receiver of probe durations.
    #[must_use]
    pub fn with_latency(mut self, latency: Arc<dyn LatencyRecorder>) -> Self {
        self.latency = latency;
        self
    }
    /// The node at this address. It serves until changed.
    #[must_use]
    pub fn node(&self, address: &str) -> ScriptedNode {
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.entry(address.to_owned()).or_default().clone()
    }
    /// Sets the answer of all nodes to [`Transport::drain_writes`]: zero for a write that runs. Default: `None`.
    pub fn last_write(&self, idle: Option<Duration>) {
        self.idle.send_replace(idle);
    }
    /// Number of links opened so far.
    #[must_use]
    pub fn opened(&self) -> u64 {
        *self.opened.borrow()
    }
}

impl Transport for ScriptedTransport {
    type Connection = u64;
    fn open(&self, address: &NodeAddress, _: Option<&Secret>) -> Result<Link<u64>, DialError> {
        self.opened.send_modify(|opened| *opened = opened.saturating_add(1));
        Ok(self.node(&address.to_string()).link())
    }
    fn latency(&self) -> Arc<dyn LatencyRecorder> {
        Arc::clone(&self.latency)
    }
    fn drain_writes<'a>(&'a self, _: &'a u64, _: &'a Primary, _: Duration) -> BoxFuture<'a, Option<Duration>> {
        Box::pin(std::future::ready(*self.idle.borrow()))
    }
}
