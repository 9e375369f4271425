//! The gRPC server around the engine, which supervisors, routers and other sidecars call.
//!
//! | file | job |
//! |---|---|
//! | `calls` | a router's call to the engine, and the result back |
//! | `control`, `bursts` | the supervisors' control streams; the batches of requests on them |
//! | `backup` | their calls for backups and restores |
//! | `seed` | their call with the files of a new repository |
//! | `peers` | streams to other sidecars |
//! | `membership` | which node of which cluster this is, and its epoch log |
//! | `identity`, `identity_files` | which process holds each node's name |
//! | `holdings` | what the node has at a path |
//! | `recovery` | the calls of `quorate recover` |
//! | `health`, `watchdog` | whether the node serves; whether its disk hangs |
//! | `probes` | answers probes ahead of calls |
//! | `usage` | how full the node is |
//! | `upstream`, `metadata_limit` | connections to a service in another process; how much metadata it takes |

mod backup;
mod bursts;
mod calls;
mod control;
#[cfg(test)]
mod control_tests;
mod health;
mod holdings;
mod identity;
mod identity_files;
#[cfg(test)]
mod identity_tests;
mod membership;
mod metadata_limit;
mod peers;
mod probes;
#[cfg(test)]
mod probes_tests;
mod recovery;
mod seed;
mod upstream;
mod usage;
mod watchdog;

pub use upstream::connect;

use crate::{
    engine::{
        Engine, Ports,
        front::{Front, Primary},
    },
    options::Options,
    payload::Body,
    peers::link::Stream,
    service::{
        self, Channel,
        snapshots::{Methods, Snapshots},
    },
};
use bytes::Bytes;
use control::Supervisors;
use futures_util::{FutureExt as _, future::BoxFuture};
use health::{Cause, Health};
use http::{Request, Response, header::AUTHORIZATION};
use hyper::{body::Incoming, server::conn::http2};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use membership::Membership;
use peers::Peers;
use probes::Runtimes;
use quorate::{
    config::Secret,
    fencing::{EpochStore, FenceLayer},
    node::require_token,
    rules::{
        ids::Storage,
        recovery::RecoveryCall,
        sidecar::{BackupCall, RESPONDER_KEY, Route, SeedCall, ToSidecar},
    },
    transport::{
        DialOptions,
        grpc::{Network, WriteCoalescer},
    },
};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    ops::ControlFlow,
    path::PathBuf,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    runtime::Handle,
    sync::{mpsc, watch},
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{Status, body::Body as GrpcBody, metadata::MetadataMap};
use tower::{BoxError, Layer as _, ServiceExt as _};

/// Maximum number of calls in progress on one connection. Routers open another one then.
const STREAMS_MAX: u32 = 1_024;
/// Maximum size of a call's metadata: twice what routers take from clients.
const METADATA_MAX: u32 = 2 << 20;
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Maximum number of requests that wait for a supervisor's stream.
const REQUESTS_MAX: usize = 16_384;
/// Maximum time of each step of a stop.
const STOP_STEP_MAX: Duration = Duration::from_secs(10);
/// The time without a call after which the routers are taken to have left.
const QUIET: Duration = Duration::from_millis(250);
const HEALTH: &str = "/grpc.health.v1.Health/";
/// The second request of each probe.
const FENCE_REPORT: &str = "/quorate.fence.v1.Fence/Report";
const REFLECTION: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// The settings of a [`Sidecar`].
#[derive(Clone)]
#[non_exhaustive]
pub struct Settings {
    /// The node's storage name in the supervisors' configuration.
    pub name: Storage,
    /// For the sidecar's own files. They belong to the service's data: who loses or restores one must do so with the other.
    pub directory: PathBuf,
    /// Calls must be signed with it, and those to other sidecars are. Default: none.
    pub token: Option<Secret>,
    /// The certificates for other sidecars.
    pub dial: DialOptions,
    /// The longest pause within the request of a write. Default: 30 seconds.
    pub upload_timeout: Duration,
    /// Those of the engine.
    pub options: Options,
    #[doc(hidden)]
    pub simulated: Option<Simulated>,
    #[doc(hidden)]
    pub front: Option<Arc<dyn Front>>,
    /// A runtime with timers that only answers probes. Default: they share that of the calls.
    #[doc(hidden)] // For the binary.
    pub probes: Option<Handle>,
}

/// What a simulation replaces.
#[doc(hidden)]
#[derive(Clone)]
pub struct Simulated {
    pub epochs: Arc<dyn EpochStore>,
    pub network: Arc<dyn Network>,
}

impl Settings {
    /// The defaults.
    #[must_use]
    pub fn new(name: Storage, directory: PathBuf) -> Self {
        Self {
            name,
            directory,
            token: None,
            dial: DialOptions::default(),
            upload_timeout: Duration::from_secs(30),
            options: Options::default(),
            simulated: None,
            front: None,
            probes: None,
        }
    }
}

/// What all calls share.
struct Node {
    engine: Engine,
    service: Channel,
    front: Option<Arc<dyn Front>>,
    membership: Arc<Membership>,
    supervisors: Supervisors,
    seeds: seed::Reservations,
    health: Arc<Health>,
    meter: usage::Meter,
    fence: FenceLayer,
    upload_timeout: Duration,
    /// Each write in progress has a receiver.
    writes: Mutex<watch::Sender<()>>,
    was_called: AtomicBool,
    certificate_expiry: watch::Sender<BTreeMap<String, u64>>,
    is_closed: watch::Sender<bool>,
}

impl Node {
    fn primary(&self, path: &str, route: Route) -> Primary {
        Primary { parts: Arc::clone(&self.engine.parts), path: path.into(), route }
    }

    async fn closed(&self) {
        _ = self.is_closed.subscribe().wait_for(|is_closed| *is_closed).await;
    }
}

/// A storage node around a service. Dropping it ends its work as a crash would.
///
/// ```no_run
/// # async fn serve(routes: tonic::service::Routes) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_sidecar::{Settings, Sidecar};
///
/// // `routes` has the service, and `quorate.snapshot.v1.Snapshots`.
/// let sidecar = Sidecar::open(Settings::new("g1".parse()?, "/var/lib/notes/quorate".into()), routes, None)?;
/// let listener = tokio::net::TcpListener::bind("127.0.0.1:2305").await?;
/// loop {
///     let (socket, _) = listener.accept().await?;
///     socket.set_nodelay(true)?;
///     tokio::spawn(sidecar.serve(socket));
/// }
/// # }
/// ```
pub struct Sidecar {
    node: Arc<Node>,
    calls: Handle,
    probes: Option<Handle>,
    _tasks: JoinSet<()>,
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        self.node.is_closed.send_replace(true);
    }
}

impl Sidecar {
    /// Opens or creates the sidecar's files. Without `snapshots` it calls the service's [methods](crate::proto). Blocks, and must be
    /// called inside a tokio runtime.
    pub fn open<S, B>(settings: Settings, service: S, snapshots: Option<Arc<dyn Snapshots>>) -> io::Result<Self>
    where
        S: tower::Service<Request<Body>, Response = Response<B>, Error: Into<BoxError>, Future: Send>
            + Clone
            + Send
            + Sync
            + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Self::open_boxed(settings, service::boxed(service), snapshots)
    }

    fn open_boxed(
        settings: Settings,
        plain: service::Calls,
        snapshots: Option<Arc<dyn Snapshots>>,
    ) -> io::Result<Self> {
        let Settings { name, directory, token, dial, upload_timeout, options, simulated, front, probes } = settings;
        let disk = simulated.is_none().then(|| directory.clone());
        let (epochs, network) = simulated.map(|of| (of.epochs, of.network)).unzip();
        let health = Arc::new(Health::new());
        let own_options = Arc::new(options.clone());
        let own = service::boxed(plain.clone().map_request(move |mut request: Request<Body>| {
            request.headers_mut().extend(own_options.authorization().map(|credential| (AUTHORIZATION, credential)));
            request
        }));
        let snapshots = snapshots.unwrap_or_else(|| Arc::new(Methods::new(own.clone())));
        let membership =
            Arc::new(Membership::open(name.clone(), &directory, front.is_some(), epochs, Arc::clone(&health))?);
        let fence = FenceLayer::new(name.clone(), membership.store());
        let fence = [ToSidecar::METHOD, BackupCall::METHOD, SeedCall::METHOD, RecoveryCall::METHOD, peers::METHOD]
            .into_iter()
            .fold(fence, FenceLayer::exempt);
        let fence = token.iter().fold(fence, require_token);
        let fence = front.iter().cloned().fold(fence, |fence, front| {
            fence.prepare_changes(Arc::new(move |repository, epoch, within| {
                front.prepare_change(repository, epoch, within)
            }))
        });
        let ((supervisors, requests), suspicious) = (mpsc::channel(REQUESTS_MAX), Arc::clone(&health));
        let service = service::Calls::new(plain.clone().map_err(move |error| {
            suspicious.check_now();
            error
        }));
        let network = Arc::new(Peers::new(Arc::clone(&membership), dial, token, network)?);
        let ports =
            Ports { service, snapshots: Arc::clone(&snapshots), network, epochs: membership.clone(), supervisors };
        let (supervisors, writes, was_called, is_closed) = Default::default();
        let node = Arc::new(Node {
            engine: Engine::open(name, &directory, options, ports)?,
            service: service::channel(plain),
            front,
            membership,
            supervisors,
            health,
            meter: usage::Meter {
                snapshots: Arc::clone(&snapshots),
                directory: disk,
                last: watch::Sender::default(),
                sized: holdings::SizedPaths::default(),
            },
            fence,
            seeds: seed::Reservations::default(),
            upload_timeout,
            writes,
            was_called,
            certificate_expiry: watch::Sender::default(),
            is_closed,
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(control::forward(Arc::clone(&node), requests));
        tasks.spawn(Arc::clone(&node.membership.identity).keep());
        tasks.spawn(usage::watch(Arc::clone(&node)));
        tasks.spawn(watchdog::watch_disk(Arc::clone(&node)));
        tasks.spawn(health::publish(Arc::clone(&node)));
        tasks.spawn(health::watch_service(Arc::clone(&node), service::channel(own), snapshots));
        Ok(Self { node, calls: Handle::current(), probes, _tasks: tasks })
    }

    /// Serves one connection, after its TLS handshake if it has one.
    pub fn serve<C>(&self, connection: C) -> impl Future<Output = ()> + Send + use<C>
    where
        C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        self.serve_boxed(Box::new(connection))
    }

    /// Not generic, so that the path of a call is compiled once, with this package's optimizations.
    fn serve_boxed(&self, connection: Box<dyn Stream>) -> BoxFuture<'static, ()> {
        let (node, open) = (Arc::clone(&self.node), Arc::clone(&self.node));
        let runtimes = Arc::new(Runtimes::new(self.calls.clone(), self.probes.clone()));
        let of_requests = Arc::clone(&runtimes);
        let service = self.node.fence.layer(tower::service_fn(move |request: Request<Incoming>| {
            respond(Arc::clone(&node), Arc::clone(&of_requests), request.map(GrpcBody::new)).map(Ok::<_, Infallible>)
        }));
        let serving = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            // All that HTTP/2 allows, so that calls which wait never hold up another one.
            .initial_connection_window_size((1 << 31) - 1)
            .max_header_list_size(METADATA_MAX)
            .max_pending_accept_reset_streams(4 * STREAMS_MAX as usize)
            .max_local_error_reset_streams(None)
            .auto_date_header(false)
            .keep_alive_interval(KEEPALIVE)
            .serve_connection(TokioIo::new(WriteCoalescer::new(connection)), TowerToHyperService::new(service));
        let displaced = open.membership.identity.until_displaced();
        let connection = Box::pin(async move {
            tokio::select! {
                _ = serving => {}
                () = open.closed() => {}
                () = displaced => {}
            }
        });
        Box::pin(async move { runtimes.drive(connection).await })
    }

    /// Leaves the cluster so that no call fails, and so that the next start needs no snapshot. Takes a second or two, and at most 30
    /// beside the time that programs get to finish.
    /// Keep serving new connections meanwhile, and stop the service afterwards.
    pub async fn stop(&self) {
        let node = &self.node;
        // Routers end their calls to a node that is down, and cannot repeat a large upload.
        let running = std::mem::take(&mut *node.writes.lock().unwrap_or_else(PoisonError::into_inner));
        _ = timeout(STOP_STEP_MAX, running.closed()).await;
        if let Some(front) = &node.front {
            front.prepare_stop().await;
        }
        node.health.set(Cause::Stop, Some("it stops".to_owned()));
        // The new primaries take the end of the logs from here.
        let quiet = async {
            sleep(QUIET).await;
            while node.was_called.swap(false, Ordering::Relaxed) {
                sleep(QUIET).await;
            }
        };
        _ = timeout(STOP_STEP_MAX, quiet).await;
        if let Some(front) = &node.front {
            _ = timeout(STOP_STEP_MAX, front.stop()).await;
        }
        node.is_closed.send_replace(true);
        _ = timeout(STOP_STEP_MAX, node.engine.until_at_rest()).await;
    }

    /// Returns the cause when the service [hangs](Engine::until_overdue). The node is down until it responds, so restart it if you can.
    pub async fn until_overdue(&self) -> String {
        self.node.engine.until_overdue().await
    }

    /// With [`ServiceLife::Managed`](crate::ServiceLife::Managed): returns when the service has closed a connection during a write, and
    /// runs on. Only its end proves that the handler has ended. So stop it, call [`Sidecar::service_has_ended`], and start it again.
    pub async fn until_restart_is_needed(&self) {
        _ = self.node.engine.parts.service.handlers.needs_restart.subscribe().wait_for(|is_needed| *is_needed).await;
    }

    /// All processes of the service have ended.
    pub fn service_has_ended(&self) {
        self.node.engine.parts.service.handlers.service_ended();
        self.node.engine.parts.service.positions.service_ended();
    }

    /// Sets what supervisors export about the certificates of this process: Unix seconds, by setting.
    #[doc(hidden)] // For the binary.
    pub fn set_certificate_expiry(&self, expiry: BTreeMap<String, u64>) {
        self.node.certificate_expiry.send_replace(expiry);
    }

    /// Reports the node as down at once, because its service has ended.
    pub fn fail(&self, why: String) {
        self.node.health.set(Cause::Stop, Some(why));
    }
}

/// The fence has let the request pass.
async fn respond(node: Arc<Node>, runtimes: Arc<Runtimes>, mut request: Request<GrpcBody>) -> Response<GrpcBody> {
    if request.uri().path().starts_with(HEALTH) {
        // Routers pass other methods on, over the connections of their calls.
        let is_check = request.uri().path().strip_prefix(HEALTH) == Some("Check");
        request = match Box::pin(health::respond_for_node(&node, request)).await {
            ControlFlow::Break(response) => {
                if is_check {
                    runtimes.record_probe();
                }
                return response;
            }
            ControlFlow::Continue(for_service) => for_service,
        };
    }
    if runtimes.has_moved() && request.uri().path() != FENCE_REPORT {
        runtimes.respond_among_calls(Box::pin(dispatch(node, request))).await
    } else {
        dispatch(node, request).await
    }
}

/// Rare calls are boxed, so that the future of a client's call stays small.
async fn dispatch(node: Arc<Node>, request: Request<GrpcBody>) -> Response<GrpcBody> {
    let method = request.uri().path();
    if let Some(method) = method.strip_prefix("/quorate.fence.v1.Fence/") {
        if method == "ReportLatest" {
            node.engine.before_comparison().await;
        }
        let Ok(mut response) = node.fence.server().oneshot(request).await;
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(RESPONDER_KEY, peers::json(&node.membership.identity.responder));
        response.headers_mut().extend(metadata.into_headers());
        response
    } else if method == ToSidecar::METHOD {
        Box::pin(control::accept(node, request)).await
    } else if method == BackupCall::METHOD {
        Box::pin(backup::accept(node, request)).await
    } else if method == SeedCall::METHOD {
        Box::pin(seed::accept(node, request)).await
    } else if method == RecoveryCall::METHOD {
        Box::pin(recovery::accept(node, request)).await
    } else if method == peers::METHOD {
        Box::pin(peers::accept(node, request)).await
    } else if method.starts_with(HEALTH) {
        Box::pin(health::respond_for_service(&node, request)).await
    } else if REFLECTION.contains(&method) {
        node.service.clone().oneshot(request).await.unwrap_or_else(Status::into_http)
    } else {
        calls::respond(&node, request).await
    }
}
