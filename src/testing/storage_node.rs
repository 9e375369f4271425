//! A storage node in the test's process: a real gRPC server on a real port, with configurable health.
//!
//! It runs on its own thread and runtime, so a paused clock does not affect it. Freezing it stops all its work while
//! the kernel still accepts connections, like SIGSTOP. Killing it ends its connections like the kernel does for a
//! killed process. For tests without a network use [`ScriptedNode`](super::probe::ScriptedNode).
//!
//! ```
//! use quorate::{
//!     rules::health::{evidence::{Evidence, Hard, Soft}, prober::Via},
//!     testing::storage_node::{Health, StorageNode},
//!     transport::{DialOptions, Transport, grpc::GrpcTransport},
//! };
//! use std::time::Duration;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = StorageNode::start();
//! let link = GrpcTransport::new(DialOptions::default())?.open(&node.address(), None)?;
//! let probe = |limit| link.probe.check(Via::Fresh, Duration::from_millis(limit));
//! assert_eq!(probe(2_000).await, Evidence::Serving);
//!
//! node.reports(Health::NotServing);
//! assert_eq!(probe(2_000).await, Evidence::Hard(Hard::NotServing));
//!
//! node.reports(Health::Serving);
//! node.freeze();
//! assert_eq!(probe(100).await, Evidence::Soft(Soft::Timeout));
//! node.thaw();
//! assert_eq!(probe(2_000).await, Evidence::Serving);
//!
//! node.kill();
//! assert_eq!(probe(2_000).await, Evidence::Hard(Hard::Refused));
//! node.restart();
//! assert_eq!(probe(2_000).await, Evidence::Serving);
//! # Ok(())
//! # }
//! ```

use crate::{
    fencing::{FenceLayer, FenceServer},
    transport::NodeAddress,
};
use futures_util::stream::{self, BoxStream};
use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread::JoinHandle,
    time::Duration,
};
use tokio::{
    net::TcpSocket,
    runtime,
    sync::{oneshot, watch},
};
use tonic::{
    Request, Response, Status,
    service::Routes,
    transport::{Server, server::TcpIncoming},
};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_check_response::ServingStatus,
    health_server::{Health as HealthService, HealthServer},
};

/// Maximum time until the node's thread follows a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// The health that a node reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    /// SERVING.
    Serving,
    /// NOT_SERVING.
    NotServing,
    /// UNKNOWN.
    Unknown,
    /// No health service: the node answers UNIMPLEMENTED.
    NoService,
}

/// A storage node. It serves until changed, and ends when dropped.
pub struct StorageNode {
    address: SocketAddr,
    shared: Arc<Shared>,
    running: Mutex<Option<Running>>,
    /// Keeps the kernel from giving the port to another test while the node is killed. Only Linux lets the server bind beside it.
    _reservation: Option<TcpSocket>,
}

struct Running {
    kill: oneshot::Sender<()>,
    runtime: runtime::Handle,
    thread: JoinHandle<()>,
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    /// The status sent on health streams; `None` if the node offers none.
    watched: watch::Sender<Option<Health>>,
    services: Routes,
    layer: Option<FenceLayer>,
}

struct State {
    health: Health,
    latency: Duration,
    checks: u64,
    /// Whether the node should be frozen, and whether its thread is.
    freeze: bool,
    frozen: bool,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
    /// Changes the state and wakes all threads that wait for a change.
    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }
    /// Blocks the calling thread until the node is thawed.
    fn block_while_frozen(&self) {
        self.change(|state| state.frozen = true);
        drop(self.changed.wait_while(self.state(), |state| state.freeze).unwrap_or_else(PoisonError::into_inner));
        self.change(|state| state.frozen = false);
    }
    /// Waits until the node's thread is frozen or runs again.
    fn wait_frozen(&self, frozen: bool) {
        let waited = self.changed.wait_timeout_while(self.state(), COMMAND_TIMEOUT, |state| state.frozen != frozen);
        let timed_out = waited.unwrap_or_else(PoisonError::into_inner).1.timed_out();
        assert!(!timed_out, "the storage node did not follow a command within {COMMAND_TIMEOUT:?}");
    }
}

impl StorageNode {
    /// Starts a node on a free port of the loopback interface.
    #[must_use]
    pub fn start() -> Self {
        Self::with(Routes::default(), None)
    }

    /// Starts a node with a fence service from [`FenceLayer::server`](crate::fencing::FenceLayer::server). Calls do not
    /// pass through the fence's layer, so it reports only what its store already contains.
    #[must_use]
    pub fn fenced(fence: FenceServer) -> Self {
        Self::with(Routes::default().add_service(fence), None)
    }

    /// Starts a node behind a fence: all calls but health checks pass through it, as on a real node.
    #[must_use]
    pub fn behind(fence: &FenceLayer) -> Self {
        Self::serving(fence, Routes::default())
    }

    /// Like [`StorageNode::behind`], with services of your own: they are frozen, killed and restarted with the node.
    #[must_use]
    pub fn serving(fence: &FenceLayer, services: Routes) -> Self {
        Self::with(services.add_service(fence.server()), Some(fence.clone()))
    }

    fn with(services: Routes, layer: Option<FenceLayer>) -> Self {
        let state = State { health: Health::Serving, latency: Duration::ZERO, checks: 0, freeze: false, frozen: false };
        let watched = watch::Sender::new(Some(Health::Serving));
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new(), watched, services, layer });
        let (socket, address) = reserve_port().unwrap_or_else(|error| panic!("a storage node gets no port: {error}"));
        let reservation = cfg!(target_os = "linux").then_some(socket);
        let running = serve(address, &shared);
        Self { address, shared, running: Mutex::new(Some(running)), _reservation: reservation }
    }

    /// The node's address, which a restart does not change.
    #[must_use]
    pub fn address(&self) -> NodeAddress {
        match NodeAddress::new(format!("tcp://{}", self.address)) {
            Ok(address) => address,
            Err(error) => panic!("a bound socket has no address that is allowed: {error}"),
        }
    }

    /// Sets the reported health.
    pub fn reports(&self, health: Health) {
        self.shared.change(|state| state.health = health);
        self.shared.watched.send_modify(|watched| *watched = watched.and(Some(health)));
    }

    /// Sets whether the node offers `Watch` or answers UNIMPLEMENTED. Default: it does. Turning it off ends open
    /// streams.
    pub fn offers_watch(&self, offers: bool) {
        let health = self.shared.state().health;
        self.shared.watched.send_replace(offers.then_some(health));
    }

    /// Number of open health streams.
    #[must_use]
    pub fn watchers(&self) -> usize {
        self.shared.watched.receiver_count()
    }

    /// Sets the response time. Default: none.
    pub fn takes(&self, latency: Duration) {
        self.shared.change(|state| state.latency = latency);
    }

    /// Number of health checks received so far.
    #[must_use]
    pub fn checks(&self) -> u64 {
        self.shared.state().checks
    }

    /// Stops all work of the node. The kernel still accepts connections, but nothing answers on them. No effect on a
    /// node that was killed or is already frozen.
    pub fn freeze(&self) {
        let running = self.running();
        let Some(running) = running.as_ref().filter(|_| !self.shared.state().freeze) else { return };
        self.shared.change(|state| state.freeze = true);
        let shared = Arc::clone(&self.shared);
        // A blocking task occupies the runtime's only thread.
        drop(running.runtime.spawn(async move { shared.block_while_frozen() }));
        self.shared.wait_frozen(true);
    }

    /// Continues a frozen node, which then answers the requests received meanwhile.
    pub fn thaw(&self) {
        self.shared.change(|state| state.freeze = false);
        self.shared.wait_frozen(false);
    }

    /// Kills the node: its connections break, and new ones are refused.
    pub fn kill(&self) {
        let Some(Running { kill, runtime, thread }) = self.running().take() else { return };
        // The listener is closed only when the thread has ended.
        let _ = kill.send(());
        drop(runtime);
        self.thaw();
        assert!(thread.join().is_ok(), "the storage node's thread panicked");
    }

    /// Starts the node again on the same port, with the same health and response time. Kills it first if it runs.
    pub fn restart(&self) {
        self.kill();
        *self.running() = Some(serve(self.address, &self.shared));
    }

    fn running(&self) -> MutexGuard<'_, Option<Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for StorageNode {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Binds a free loopback port without listening on it.
fn reserve_port() -> std::io::Result<(TcpSocket, SocketAddr)> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let address = socket.local_addr()?;
    Ok((socket, address))
}

/// Starts a server on its own thread. Returns after the port is bound, so that no later connection is refused.
fn serve(address: SocketAddr, shared: &Arc<Shared>) -> Running {
    let begin = || {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let (kill, killed) = oneshot::channel();
        let (handle, service) = (runtime.handle().clone(), HealthServer::new(NodeHealthService(Arc::clone(shared))));
        let (services, layer) = (shared.services.clone(), tower::util::option_layer(shared.layer.clone()));
        let thread = std::thread::Builder::new().name(format!("storage node {address}")).spawn(move || {
            // The runtime and all connections are dropped with the thread.
            runtime.block_on(async move {
                let incoming = match tokio::net::TcpListener::from_std(listener) {
                    Ok(listener) => TcpIncoming::from(listener),
                    Err(error) => panic!("the storage node's port is lost: {error}"),
                };
                tokio::select! {
                    biased;
                    _ = killed => {}
                    end = Server::builder().layer(layer).add_routes(services.add_service(service))
                        .serve_with_incoming(incoming) => {
                        panic!("the storage node ended by itself: {end:?}");
                    }
                }
            });
        })?;
        std::io::Result::Ok(Running { kill, runtime: handle, thread })
    };
    match begin() {
        Ok(running) => running,
        Err(error) => panic!("a storage node cannot be started on {address}: {error}"),
    }
}

/// The status sent in responses; `None` for a node without a health service.
fn serving_status(health: Health) -> Option<ServingStatus> {
    match health {
        Health::Serving => Some(ServingStatus::Serving),
        Health::NotServing => Some(ServingStatus::NotServing),
        Health::Unknown => Some(ServingStatus::Unknown),
        Health::NoService => None,
    }
}

struct NodeHealthService(Arc<Shared>);

#[tonic::async_trait]
impl HealthService for NodeHealthService {
    async fn check(&self, _: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let latency = {
            let mut state = self.0.state();
            state.checks = state.checks.saturating_add(1);
            state.latency
        };
        tokio::time::sleep(latency).await;
        // The status at the time of the answer, not of the request.
        let health = self.0.state().health;
        let status = serving_status(health).ok_or_else(|| Status::unimplemented("this node has no health service"))?;
        Ok(Response::new(HealthCheckResponse { status: status.into() }))
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(&self, _: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let mut watched = self.0.watched.subscribe();
        if watched.borrow().and_then(serving_status).is_none() {
            return Err(Status::unimplemented("this node answers Check only"));
        }
        watched.mark_changed();
        let words = stream::unfold(watched, async |mut watched| {
            watched.changed().await.ok()?;
            let status = watched.borrow_and_update().and_then(serving_status)?;
            Some((Ok(HealthCheckResponse { status: status.into() }), watched))
        });
        Ok(Response::new(Box::pin(words)))
    }
}

impl fmt::Debug for StorageNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StorageNode").field("address", &self.address).finish_non_exhaustive()
    }
}
