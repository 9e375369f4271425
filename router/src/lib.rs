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
//! Each module uses only those in the rows below its own:
//!
//! | module | contents |
//! |---|---|
//! | `local` | a router over connections that it is given |
//! | `service`, `tcp` | takes a call, and refuses what clients must not reach; takes a TCP connection |
//! | `read`, `write`, `standard` | the retry loop of each kind of call, which picks a protocol for each attempt; health checks |
//! | `protocols`, `reflection`, `shed` | the state of both protocols; hides quorate's own services; refuses calls at their arrival |
//! | `sidecar`, `library`, `field` | an attempt at a sidecar; one at a node library; the path in a first message |
//! | `call` | what both protocols need: connections, buffers, backoff, deadlines, creation, metrics |
//! | `target`, `port`, `keys`, `waiting` | the repository of a call; the sockets; the table `[router]`; the router's status |
//! | `options`, `decision` | the settings; whether to retry, wait, acknowledge or fail, as pure functions |
//! | `metadata`, `guess`, `listener` | what nodes are told; which methods write, by their names; the settings and state of a TCP listener |
//! | `refusal`, `traffic` | errors with their reasons; the calls of the last minutes |

#![forbid(unsafe_code)]
#![deny(missing_docs, clippy::unwrap_used, clippy::expect_used, clippy::todo, clippy::dbg_macro)]

#[doc(hidden)] // Shared with the HTTP API.
pub mod background;
mod call;
#[doc(hidden)] // Shared with the HTTP API.
pub mod certificate;
mod decision;
mod field;
mod guess;
#[doc(hidden)] // For the daemon.
pub mod keys;
mod library;
mod listener;
mod local;
mod metadata;
mod options;
#[doc(hidden)] // Shared with the sidecar.
pub mod port;
mod protocols;
mod read;
mod reflection;
mod refusal;
mod service;
mod shed;
mod sidecar;
mod standard;
mod target;
mod tcp;
#[doc(hidden)] // For the page.
pub mod traffic;
mod waiting;
mod write;

pub use listener::{ListenerOptions, ListenerStatus};
pub use local::LocalRouter;
pub use options::{FieldPath, RouterOptions};
pub use port::RouterPort;
#[doc(hidden)]
pub use refusal::quoted;
#[doc(hidden)]
pub use sidecar::paths::{check_new_path, paths_reach_commands};
pub use waiting::RouterStatus;

#[doc(hidden)] // For `quorate status`.
pub use waiting::Waiting;

use background::Background;
use call::{Phase, context::Shared};
use futures_util::future::join;
use hyper_util::server::graceful::GracefulShutdown;
use protocols::ProtocolState;
use quorate::Supervisor;
use service::{Service, serve_calls};
use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    thread::{self, available_parallelism},
    time::Duration,
};
use tokio::{
    net::TcpListener,
    runtime::Builder,
    sync::{mpsc, watch},
    task::JoinSet,
    time::timeout,
};

/// The phases of a stop, each with the time for which calls go on in it.
const STOP: [(Phase, Duration); 3] = [
    (Phase::Stops, Duration::from_secs(5)),
    (Phase::EndsReads, Duration::from_secs(15)),
    (Phase::EndsWrites, Duration::from_secs(1)),
];

/// A running router. Stops when it is dropped, without waiting for calls in progress.
pub struct Router {
    address: SocketAddr,
    waiting: Arc<Waiting>,
    traffic: Arc<traffic::RecentTraffic>,
    phase: watch::Sender<Phase>,
    /// Closed when all threads have ended.
    ended: mpsc::Receiver<()>,
}

impl Router {
    /// Starts to route calls that arrive at this port.
    ///
    /// Fails if the threads cannot be started, and for a supervisor whose elector gives no epochs: without them no write can be
    /// acknowledged safely.
    pub fn start(supervisor: Supervisor, port: RouterPort) -> io::Result<Router> {
        options::supported(&supervisor).map_err(io::Error::other)?;
        let listeners = port.listeners(&supervisor)?;
        let options = port.options.clone();
        supervisor.demand_write_quorum(options.copies.into());
        let address = port.listener.local_addr()?;
        let threads = options.threads.or_else(|| available_parallelism().ok().map(usize::from)).unwrap_or(1);
        let (phase, phases) = watch::channel(Phase::Runs);
        let (running, ended) = mpsc::channel(1);
        let shared = Shared::new(supervisor, options, listeners, phases, Background::start("quorate-acks", 0)?);
        let state = ProtocolState::default();
        for thread in 0..threads {
            // All that belongs to a connection stays on one thread, because waking another one costs more than the work of a call.
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let port = port.try_clone()?;
            let shared = shared.clone();
            let state = state.clone();
            let running = running.clone();
            thread::Builder::new().name("quorate-router".to_owned()).spawn(move || {
                if let Err(error) = runtime.block_on(serve(port, shared, state, thread == 0)) {
                    tracing::error!(%error, "a thread of the router has ended");
                }
                drop(running);
            })?;
        }
        tracing::info!(%address, threads, "the router is served");
        Ok(Router { address, waiting: shared.waiting, traffic: shared.traffic, phase, ended })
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

    #[doc(hidden)]
    #[must_use]
    pub fn traffic(&self) -> Arc<traffic::RecentTraffic> {
        Arc::clone(&self.traffic)
    }

    /// Accepts no more calls, and returns when those in progress have ended. Ends reads after 5 seconds, and writes after 20 with
    /// `OUTCOME_UNKNOWN`. Stop it before the supervisor.
    pub async fn stop(mut self) {
        self.waiting.close();
        for (phase, lasting) in STOP {
            if phase == Phase::EndsWrites {
                tracing::warn!("writes have outlasted the router's stop, and end with an unknown outcome");
            }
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

/// Serves the connections that one thread accepts.
async fn serve(
    RouterPort { listener, tls, tcp, .. }: RouterPort,
    shared: Shared,
    state: ProtocolState,
    is_first: bool,
) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let mut phases = shared.phases.clone();
    let service = Arc::new(Service::new(shared, state));
    let connections = GracefulShutdown::new();
    if is_first {
        service.protocols.library_writes.spawn_reconciler();
        tokio::spawn(Arc::clone(&service.protocols.sidecar_routes).prefetch());
    }

    let mut forwarders = JoinSet::new();
    for (socket, listener) in tcp.into_iter().zip(&service.protocols.calls.waiting.listeners) {
        let forwarder = tcp::Forwarder {
            protocols: Arc::clone(&service.protocols),
            listener: Arc::clone(listener),
            tls: tls.clone().filter(|_| listener.options.tls),
        };
        forwarders.spawn(Arc::new(forwarder).serve(TcpListener::from_std(socket)?));
    }

    loop {
        let socket = tokio::select! {
            socket = port::accept(&listener) => socket,
            _ = phases.changed() => break,
        };
        // Nagle's algorithm would delay small answers.
        let _ = socket.set_nodelay(true);
        let (service, tls, watcher) = (Arc::clone(&service), tls.clone(), connections.watcher());
        tokio::spawn(async move {
            let socket = port::secured(socket, tls.map(|tls| tls.settled())).await?;
            // A client that breaks its connection is no error here.
            let _ = watcher.watch(serve_calls(socket, service)).await;
            Ok::<_, io::Error>(())
        });
    }
    drop(listener);
    let dropped = async { drop(phases.wait_for(|phase| *phase == Phase::Ended).await) };
    tokio::select! {
        _ = join(connections.shutdown(), forwarders.join_all()) => {}
        () = dropped => {}
    }
    Ok(())
}
