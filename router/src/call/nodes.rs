//! The router's own connections to nodes.
//!
//! A node limits the streams of each connection, and the router's calls are those of many clients. So it opens another connection when
//! one is full: otherwise open watches would keep all other calls waiting.

use quorate::{
    Supervisor,
    actors::NodeHandle,
    config::Secret,
    rules::{health::Verdict, ids::NodeId},
    transport::{
        ByName, Link, NodeAddress, TrafficErrors,
        grpc::{Connection, NodeChannel, TrackErrors, Tracked},
    },
};
use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::watch, time::Instant};
use tonic::Status;
use tower::Layer as _;

/// Number of connections over which long calls to one node are spread before they share one.
const FOR_LONG_CALLS: usize = 4;
/// Maximum number of connections of one lane to one node.
const CONNECTIONS_MAX: usize = 1_024;
/// Time without a call after which a connection beyond the first of its lane is closed.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Pause between two attempts to connect to a node for calls that wait for it. Other calls leave longer pauses.
const HURRY: Duration = Duration::from_millis(10);

/// Calls of different lanes never share a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Short reads. A node may close a connection on which many calls are cancelled, which must not end writes.
    Reads,
    /// Short writes.
    Writes,
    /// Requests that are long, or do not end at once. Many servers let all calls of a connection wait if one reads its messages slowly.
    Long,
    /// Calls with much metadata, each on a connection of its own: beyond their limit some servers close the connection.
    Alone,
    /// TCP connections. Both ends take each message at once, so they can share a connection, where their messages share packets.
    Tunnels,
}

/// Size of metadata that all common servers either accept, or refuse without harm to other calls.
pub(crate) const SHARED_METADATA_MAX: usize = 16 * 1_024;

/// One of the streams that a connection may have, until it is dropped.
pub(crate) struct Slot {
    _taken: Arc<()>,
}

/// The open connections. Clones share them.
#[derive(Clone)]
pub(crate) struct Nodes {
    supervisor: Supervisor,
    /// The nodes that pass this supervisor's own health checks.
    reached: watch::Receiver<Arc<BTreeSet<NodeId>>>,
    open: Arc<Mutex<HashMap<NodeId, Node>>>,
}

struct Node {
    address: NodeAddress,
    token: Option<Secret>,
    lanes: [Vec<Pooled>; 5],
    /// When a retried call was last allowed to connect at once.
    hurried: Instant,
    /// Counts failed calls for the supervisor, which may vote the node down.
    errors: TrackErrors,
}

struct Pooled {
    link: Link<NodeChannel>,
    /// Each call in progress has a clone.
    slots: Arc<()>,
    used: Instant,
}

impl Pooled {
    fn calls(&self) -> usize {
        Arc::strong_count(&self.slots) - 1
    }

    fn has_room(&self) -> bool {
        self.calls() < self.link.connection.borrow().get_ref().max_concurrent_streams().max(1) as usize
    }
}

/// The connection of a lane that takes the next call. `None`: it needs a new one.
fn choose(pool: &[Pooled], lane: Lane) -> Option<usize> {
    if lane == Lane::Alone {
        return pool.iter().position(|pooled| pooled.calls() == 0);
    }
    let mut with_room = pool.iter().enumerate().filter(|(_, pooled)| pooled.has_room());
    if lane != Lane::Long {
        return with_room.next().map(|(place, _)| place);
    }
    let (place, pooled) = with_room.min_by_key(|(_, pooled)| pooled.calls())?;
    (pooled.calls() == 0 || pool.len() >= FOR_LONG_CALLS).then_some(place)
}

impl Nodes {
    pub(crate) fn new(supervisor: Supervisor) -> Self {
        let nodes = Self { reached: supervisor.watch_healthy_nodes(), supervisor, open: Arc::default() };
        tokio::spawn(nodes.clone().end_calls());
        nodes
    }

    fn open(&self) -> MutexGuard<'_, HashMap<NodeId, Node>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A connection to a node with room for one more call. Opens new ones after a reload with another address or token. `is_retried`: the
    /// call waits for the node, which may just have returned.
    pub(crate) fn connection(
        &self,
        node: &NodeHandle<NodeChannel>,
        lane: Lane,
        is_retried: bool,
    ) -> Result<(Tracked<Connection>, Slot), Status> {
        let (address, token, now) = (node.address(), node.token(), Instant::now());
        let mut open = self.open();
        if open.get(node.node()).is_some_and(|known| known.address != address || known.token != token) {
            open.remove(node.node());
        }
        let known = open.entry(node.node().clone()).or_insert_with(|| {
            // A program's errors, and long polls that reach their deadlines, say nothing about its node.
            let runs_programs = self.supervisor.replicates_files(&node.node().virtual_storage);
            let counter = if runs_programs { TrafficErrors::default() } else { node.traffic() };
            let errors = TrackErrors::new(counter, Arc::new(ByName));
            Node { address, token, lanes: Default::default(), hurried: now, errors }
        });
        let pool = &mut known.lanes[lane as usize];
        while pool.len() > 1 && pool.pop_if(|last| last.calls() == 0 && now - last.used > IDLE_MAX).is_some() {}
        let place = choose(pool, lane).unwrap_or(pool.len());
        if place == CONNECTIONS_MAX {
            return Err(Status::unavailable(format!("{CONNECTIONS_MAX} connections to {} are full", node.storage())));
        }
        if place == pool.len() {
            let link = self.supervisor.open_link(node).map_err(|error| Status::unavailable(error.to_string()))?;
            pool.push(Pooled { link, slots: Arc::default(), used: now });
        }
        let pooled = &mut pool[place];
        pooled.used = now;
        let connection = pooled.link.connection.borrow().get_ref().clone();
        if is_retried && now - known.hurried >= HURRY {
            known.hurried = now;
            connection.end_pause();
        }
        Ok((known.errors.layer(connection), Slot { _taken: Arc::clone(&pooled.slots) }))
    }

    /// Further calls get new connections, because one has led to another node.
    pub(crate) fn reconnect(&self, node: &NodeId) {
        for pooled in self.open().get(node).into_iter().flat_map(|known| known.lanes.iter().flatten()) {
            pooled.link.probe.reconnect();
        }
    }

    /// Whether the quorum considers the node down, or this supervisor does not reach it.
    pub(crate) fn is_down(&self, node: &NodeId) -> bool {
        !self.reached.borrow().contains(node)
            || self.supervisor.health_consensus().is_some_and(|consensus| consensus.verdict(node) == Verdict::Unhealthy)
    }

    /// Ends the calls to each node that is down: a frozen or cut-off one never responds. Returns when the supervisor has ended.
    async fn end_calls(self) {
        let (mut consensus, mut reached) = (self.supervisor.consensus(), self.reached.clone());
        let mut ended = std::pin::pin!(self.supervisor.until_ended());
        loop {
            tokio::select! {
                biased;
                _ = &mut ended => return,
                Ok(()) = consensus.changed() => {}
                Ok(()) = reached.changed() => {}
                else => return,
            }
            self.open().retain(|node, known| {
                let is_down = self.is_down(node);
                // TCP would take its time to recover these connections. New ones are opened when the node is back.
                for Pooled { link, .. } in known.lanes.iter().flatten().filter(|_| is_down) {
                    link.probe.end_calls();
                }
                !is_down && self.supervisor.node(node).is_some()
            });
        }
    }
}
