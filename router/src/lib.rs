//! The router: clients send their calls here, and it passes each on to the node that can answer it.
//!
//! While a primary is replaced, calls wait instead of failing. With sidecars all calls go to the primary, which confirms them. With the node
//! libraries reads go to an up-to-date replica, and a write succeeds only after the database has acknowledged it.
//!
//! ```no_run
//! # async fn route(supervisor: quorate::Supervisor) -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_router::{Router, RouterOptions};
//!
//! let mut options = RouterOptions::default();
//! options.repeatable = vec!["/my.Blobs/Put".to_owned()];
//! let router = Router::start(supervisor, options.open()?)?;
//! println!("clients connect to {}", router.address());
//! router.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! It has threads of its own, and so have its connections to nodes, so a loaded router delays no vote and no failover.
//!
//! | file | contents |
//! |---|---|
//! | `service` | takes a call, and refuses what clients must not reach |
//! | `options`, `guess`, `target`, `field`, `metadata` | which calls write, which repository a call is for, and what nodes are told |
//! | `keys` | the table `[router]` of the configuration file |
//! | `read`, `write` | the way of each kind of call |
//! | `call` | one attempt, and the wait before the next |
//! | `sidecar`, `routes` | an attempt at a sidecar, and the last known route to it |
//! | `decision` | whether to retry, wait, acknowledge or fail: pure functions |
//! | `replay`, `response` | requests that can be sent again, and responses whose status waits for an acknowledgement |
//! | `acknowledge` | makes a write count |
//! | `read_quorum` | confirms a cached primary without the database |
//! | `create` | repositories that their first write creates |
//! | `failing` | evidence against a primary that cannot write |
//! | `reconcile` | makes replicas equal after a write that was not acknowledged |
//! | `standard`, `reflection` | health checks and reflection |
//! | `local` | a router over connections that it is given |
//! | `nodes` | connections to nodes |
//! | `refusal` | errors with their reasons |
//! | `record`, `waiting` | metrics and spans, and the calls that wait, for `quorate status` and the page |

#![forbid(unsafe_code)]
#![deny(missing_docs, clippy::unwrap_used, clippy::expect_used, clippy::todo, clippy::dbg_macro)]

mod acknowledge;
#[doc(hidden)] // Shared with the HTTP API.
pub mod background;
mod call;
#[doc(hidden)] // Shared with the HTTP API.
pub mod certificate;
mod create;
mod decision;
mod failing;
mod field;
mod guess;
#[doc(hidden)] // For the daemon.
pub mod keys;
mod local;
mod metadata;
mod nodes;
mod options;
#[doc(hidden)] // Shared with the sidecar.
pub mod port;
mod read;
mod read_quorum;
mod reconcile;
mod record;
mod reflection;
mod refusal;
mod replay;
mod response;
mod routes;
mod service;
mod sidecar;
mod standard;
mod target;
mod waiting;
mod write;

pub use local::LocalRouter;
pub use options::{FieldPath, RouterOptions};
pub use port::RouterPort;
#[doc(hidden)]
pub use refusal::quoted;
pub use waiting::RouterStatus;

#[doc(hidden)] // For `quorate status`.
pub use waiting::Waiting;

use crate::background::Background;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::graceful::{GracefulConnection, GracefulShutdown},
};
use quorate::{Supervisor, transport::grpc::WriteCoalescer};
use reconcile::Reconciler;
use service::{Calls, Shared};
use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    sync::Arc,
    thread::{self, available_parallelism},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    runtime::Builder,
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tonic::body::Body;

/// Maximum number of calls in progress on one connection of a client. Further ones wait at the client.
const STREAMS_MAX: u32 = 4_096;
/// Maximum number of bytes of all calls of a connection that the router takes before nodes do: all that HTTP/2 allows.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// The same for one call, 512 KiB. So calls that their nodes do not read never hold up another one.
const STREAM_WINDOW: u32 = CONNECTION_WINDOW / STREAMS_MAX;
/// Maximum number of calls of one connection that are cancelled before the router has seen them. Then it closes the connection.
const CANCELLED_MAX: usize = 4 * STREAMS_MAX as usize;
/// An idle client is pinged after this time.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// The phases of a stop, each with the time for which calls go on in it.
const STOP: [(Phase, Duration); 3] = [
    (Phase::Stops, Duration::from_secs(5)),
    (Phase::EndsReads, Duration::from_secs(15)),
    (Phase::EndsWrites, Duration::from_secs(1)),
];
/// Pause after a connection could not be accepted, as without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A running router. Stops when it is dropped, without waiting for calls in progress.
pub struct Router {
    address: SocketAddr,
    waiting: Arc<Waiting>,
    phase: watch::Sender<Phase>,
    /// Closed when all threads have ended.
    ended: mpsc::Receiver<()>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Runs,
    /// No new calls are accepted.
    Stops,
    /// Reads end with a status.
    EndsReads,
    /// Writes end with a status, too.
    EndsWrites,
    /// The connections are closed.
    Ended,
}

impl Router {
    /// Starts to route calls that arrive at this port.
    ///
    /// Fails if the threads cannot be started, and for a supervisor whose elector gives no epochs: without them no write can be
    /// acknowledged safely.
    pub fn start(supervisor: Supervisor, port: RouterPort) -> io::Result<Router> {
        options::supported(&supervisor).map_err(io::Error::other)?;
        let RouterPort { listener, tls, options } = port;
        supervisor.demand_write_quorum(options.copies.into());
        let address = listener.local_addr()?;
        let threads = options.threads.or_else(|| available_parallelism().ok().map(usize::from)).unwrap_or(1);
        let (phase, phases) = watch::channel(Phase::Runs);
        let (running, ended) = mpsc::channel(1);
        let shared = Shared::new(supervisor, options, phases, Background::start("quorate-acks", 0)?);
        for thread in 0..threads {
            // All that belongs to a connection stays on one thread, because waking another one costs more than the work of a call.
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let (listener, tls, shared) = (listener.try_clone()?, tls.clone(), shared.clone());
            let running = running.clone();
            thread::Builder::new().name("quorate-router".to_owned()).spawn(move || {
                if let Err(error) = runtime.block_on(serve(listener, tls, shared, thread == 0)) {
                    tracing::error!(%error, "a thread of the router has ended");
                }
                drop(running);
            })?;
        }
        tracing::info!(%address, threads, "the router is served");
        Ok(Router { address, waiting: shared.waiting, phase, ended })
    }

    /// Where clients connect.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// What waits now, and which methods were guessed.
    #[must_use]
    pub fn status(&self) -> RouterStatus {
        self.waiting.status()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn waiting(&self) -> Arc<Waiting> {
        Arc::clone(&self.waiting)
    }

    /// Accepts no more calls, and returns when those in progress have ended. Ends reads after 5 seconds, and writes after 20 with
    /// `OUTCOME_UNKNOWN`. Stop it before the supervisor.
    pub async fn stop(mut self) {
        self.waiting.close();
        for (phase, lasting) in STOP {
            self.phase.send_replace(phase);
            if timeout(lasting, self.ended.recv()).await.is_ok() {
                return;
            }
        }
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.phase.send_replace(Phase::Ended);
    }
}

/// Answers the calls of one connection.
fn serve_calls(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    calls: Arc<Calls>,
) -> impl GracefulConnection<Error = hyper::Error> + Send {
    let service = service_fn(move |request: http::Request<Incoming>| {
        let calls = Arc::clone(&calls);
        // The future is large, and would be copied several times on its way into a task.
        Box::pin(async move { Ok::<_, Infallible>(calls.respond(request.map(Body::new)).await) })
    });
    http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // More than the limit, so that a call beyond it gets a status that names it.
        .max_header_list_size(4 * metadata::METADATA_MAX as u32)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        // The default is a total for the connection's life, after which all its calls fail.
        .max_local_error_reset_streams(None)
        .auto_date_header(false)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .serve_connection(TokioIo::new(WriteCoalescer::new(socket)), service)
}

/// Serves the connections that one thread accepts.
async fn serve(
    listener: std::net::TcpListener,
    tls: Option<TlsAcceptor>,
    shared: Shared,
    reconciles: bool,
) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let mut phases = shared.phases.clone();
    let (calls, connections) = (Arc::new(Calls::new(shared)), GracefulShutdown::new());
    if reconciles {
        tokio::spawn(Reconciler::run(Arc::clone(&calls)));
    }
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = phases.changed() => break,
        };
        let socket = match accepted {
            Ok((socket, _)) => socket,
            Err(error) => {
                tracing::warn!(%error, "the router could not accept a connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // Nagle's algorithm would delay small answers.
        let _ = socket.set_nodelay(true);
        let (calls, tls, watcher) = (Arc::clone(&calls), tls.clone(), connections.watcher());
        tokio::spawn(async move {
            let socket = port::secured(socket, tls).await?;
            // A client that breaks its connection is no error here.
            let _ = watcher.watch(serve_calls(socket, calls)).await;
            Ok::<_, io::Error>(())
        });
    }
    drop(listener);
    let dropped = async { drop(phases.wait_for(|phase| *phase == Phase::Ended).await) };
    tokio::select! {
        () = connections.shutdown() => {}
        () = dropped => {}
    }
    Ok(())
}
