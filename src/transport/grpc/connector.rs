//! Connects to a node: resolves its name each time, opens a TCP or Unix socket within one deadline, then handshakes.
//!
//! tonic's connector does not fit: it keeps the order of the resolver's first answer, does not report the address that
//! it reached, and supports proxies, which are not used in front of storage nodes.

use super::{
    advertised::Advertised,
    backoff::Backoff,
    handshake::Handshake,
    mismatch::Mismatch,
    network::Network,
    open_connections::{CountedConnection, OpenConnections},
    resolver::Resolver,
    socket::{Keepalive, Socket, Stream},
};
use crate::{
    support::tls::ClientCertificate,
    transport::{AddressParts, DialOptions},
};
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use std::{
    fmt, io,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    net::{TcpStream, UnixStream},
    sync::Semaphore,
    time::{Instant, timeout_at},
};

#[derive(Clone)]
pub(super) struct Connector {
    target: Target,
    timeout: Duration,
    keepalive: Keepalive,
    pin: Pin,
    handshake: Arc<Handshake>,
    network: Option<Arc<dyn Network>>,
    advertised: Arc<Advertised>,
    shared: Arc<Shared>,
}

#[derive(Clone)]
enum Target {
    Unix(PathBuf),
    Remote(String, u16),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Unix(path) => write!(f, "{}", path.display()),
            Target::Remote(host, port) if host.contains(':') => write!(f, "[{host}]:{port}"),
            Target::Remote(host, port) => write!(f, "{host}:{port}"),
        }
    }
}

/// How long a confirming probe waits for the name's current addresses. A slower resolver does not delay the result.
const NAME_CHECK: Duration = Duration::from_millis(50);

/// Which address to use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pin {
    Resolve,
    /// The kept connection's last address. Without one, or if the name no longer resolves to it, resolves the name.
    LastPeer,
}

struct Shared {
    last_peer: Mutex<Option<SocketAddr>>,
    mismatch: Mismatch,
    /// Whether the name was ever resolved.
    resolved: AtomicBool,
    /// Whether the node was reached at another address than the kept connection's.
    moved: AtomicBool,
    /// Allows one DNS query per node at a time. The system's resolver blocks a thread that cannot be stopped, so
    /// without this a name server that hangs would cost one more thread per probe.
    lookups: Arc<Semaphore>,
    resolver: Arc<dyn Resolver>,
    /// Limits how soon the kept connection is tried again.
    backoff: Backoff,
    open: OpenConnections,
}

/// Why no connection was made.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum ConnectFailure {
    #[error("the name cannot be resolved")]
    Resolve(#[source] Option<Arc<io::Error>>),
    #[error("no connection within {0:?}")]
    TimedOut(Duration),
    #[error("no connection: {0}")]
    Socket(#[source] Arc<io::Error>),
    #[error("the last connection broke before the node answered; the next attempt comes soon")]
    Paused,
}

impl Connector {
    pub(super) fn new(handshake: Handshake, options: &DialOptions, resolver: Arc<dyn Resolver>) -> Self {
        let target = match handshake.address.place() {
            AddressParts::Unix { path } => Target::Unix(path.clone()),
            AddressParts::Tcp { host, port } | AddressParts::Tls { host, port } | AddressParts::Dns { host, port } => {
                Target::Remote(host.clone(), *port)
            }
        };
        let mismatch = Mismatch::new(&target.to_string());
        let shared = Shared::new(mismatch, Arc::new(Semaphore::new(1)), resolver, options);
        let (timeout, handshake) = (options.connect_timeout, Arc::new(handshake));
        let keepalive = Keepalive::of(options);
        let (advertised, shared) = (Arc::default(), Arc::new(shared));
        Self { target, timeout, keepalive, pin: Pin::Resolve, handshake, network: None, advertised, shared }
    }

    /// Records there what the node's connections say about it.
    pub(super) fn reporting_to(self, advertised: Arc<Advertised>) -> Self {
        Self { advertised, ..self }
    }

    /// Connects over this network instead of TCP, if one is given.
    pub(super) fn over(self, network: Option<Arc<dyn Network>>) -> Self {
        Self { network, ..self }
    }

    /// A connector for one of the machines of the name, with its own pauses.
    pub(super) fn for_target(&self, peer: SocketAddr, options: &DialOptions) -> Self {
        let Shared { mismatch, lookups, resolver, .. } = &*self.shared;
        let mismatch = mismatch.at(&peer.to_string());
        let shared = Shared::new(mismatch, Arc::clone(lookups), Arc::clone(resolver), options);
        let target = Target::Remote(peer.ip().to_string(), peer.port());
        Self { target, pin: Pin::Resolve, shared: Arc::new(shared), ..self.clone() }
    }

    pub(super) fn backoff(&self) -> &Backoff {
        &self.shared.backoff
    }

    /// The kept connections of this connector.
    pub(super) fn open(&self) -> &OpenConnections {
        &self.shared.open
    }

    pub(super) fn pinned(&self, pin: Pin) -> Self {
        Self { pin, ..self.clone() }
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    fn alert(&self) -> Option<Mismatch> {
        self.handshake.tls.is_none().then(|| self.shared.mismatch.clone())
    }

    /// Host and port, or the socket's path.
    pub(super) fn address(&self) -> String {
        self.target.to_string()
    }

    /// Why communication with the peer fails, as found by the last attempts.
    pub(super) fn mismatch(&self) -> Option<String> {
        self.shared.mismatch.cause()
    }

    /// What the node has against the client certificate, if communication fails for that.
    pub(super) fn client_certificate(&self) -> Option<ClientCertificate> {
        self.shared.mismatch.client_certificate()
    }

    /// Whether a peer sent a TLS alert, in answer to plain text or after the handshake. Resets the flag.
    pub(super) fn take_alert(&self) -> bool {
        self.shared.mismatch.take_alert()
    }

    /// Whether a timed-out probe was waiting for the resolver: the name was never resolved, and a query is in progress.
    pub(super) fn awaits_resolver(&self) -> bool {
        !self.shared.resolved.load(Ordering::Acquire) && self.shared.lookups.available_permits() == 0
    }

    /// Whether the name can be resolved now; `false` for an address without a name.
    pub(super) async fn name_resolves(&self) -> bool {
        match &self.target {
            Target::Remote(host, _) if host.parse::<std::net::IpAddr>().is_err() && host != "localhost" => {
                self.resolve().await.is_ok()
            }
            Target::Remote(..) | Target::Unix(_) => false,
        }
    }

    /// Whether a fresh connection found the node at another address than the kept one. Resets the flag.
    pub(super) fn take_moved(&self) -> bool {
        self.shared.moved.swap(false, Ordering::AcqRel)
    }

    async fn connect(self) -> Result<TokioIo<CountedConnection>, ConnectFailure> {
        let socket = self.socket().await?;
        let mismatch = &self.shared.mismatch;
        let performed = self.handshake.perform(Box::new(socket), self.timeout).await;
        let raw = performed.inspect_err(|failure| {
            if let ConnectFailure::Socket(error) = failure {
                let _ = mismatch.record_error(&**error);
            }
        })?;
        // Only kept connections have calls to move.
        let open = if self.pin == Pin::Resolve { self.shared.open.clone() } else { OpenConnections::default() };
        Ok(TokioIo::new(CountedConnection::new(raw, open, mismatch.clone(), Arc::clone(&self.advertised))))
    }

    async fn socket(&self) -> Result<Socket, ConnectFailure> {
        let deadline = Instant::now() + self.timeout;
        match &self.target {
            Target::Unix(path) => match timeout_at(deadline, UnixStream::connect(path)).await {
                Ok(Ok(stream)) => Ok(Socket::new(Stream::Unix(stream), self.alert())),
                Ok(Err(error)) => Err(ConnectFailure::Socket(Arc::new(error))),
                Err(_) => Err(ConnectFailure::TimedOut(self.timeout)),
            },
            Target::Remote(host, port) => {
                let (peer, stream) = match (self.pin, self.shared.peer()) {
                    (Pin::LastPeer, Some(peer)) => self.connect_last_peer(peer, host, *port, deadline).await?,
                    (Pin::LastPeer, None) | (Pin::Resolve, _) => {
                        let addresses = self.shared.resolve(host, *port, deadline).await?;
                        self.connect_any(&addresses, deadline).await?
                    }
                };
                if self.pin == Pin::Resolve {
                    self.shared.set_peer(Some(peer));
                }
                Ok(Socket::new(stream, self.alert()))
            }
        }
    }

    /// Connects to the address that was reached last, because only that machine is being judged. If the name no longer
    /// resolves to it, connects to the new addresses: a recreated container has another address.
    async fn connect_last_peer(
        &self,
        peer: SocketAddr,
        host: &str,
        port: u16,
        deadline: Instant,
    ) -> Result<(SocketAddr, Stream), ConnectFailure> {
        let named = tokio::time::timeout(NAME_CHECK, self.shared.resolve(host, port, deadline)).await;
        match named {
            Ok(Ok(addresses)) if !addresses.iter().any(|one| (one.ip(), one.port()) == (peer.ip(), peer.port())) => {
                let stream = self.connect_any(&addresses, deadline).await?;
                self.shared.moved.store(true, Ordering::Release);
                Ok(stream)
            }
            // Name resolution failed: a refused connection is still conclusive, but a successful one is not, because
            // the address may now belong to another container.
            Ok(Err(unresolved)) => self.connect_any(&[peer], deadline).await.and(Err(unresolved)),
            Ok(Ok(_)) | Err(_) => self.connect_any(&[peer], deadline).await,
        }
    }

    /// The IP address that was reached last, or the socket's path.
    pub(super) fn host(&self) -> Option<String> {
        match &self.target {
            Target::Unix(path) => Some(path.display().to_string()),
            Target::Remote(host, _) => match self.shared.peer() {
                Some(peer) => Some(peer.ip().to_string()),
                None => host.parse::<std::net::IpAddr>().ok().map(|ip| ip.to_string()),
            },
        }
    }

    /// All addresses of the name.
    pub(super) async fn resolve(&self) -> Result<Vec<SocketAddr>, ConnectFailure> {
        match &self.target {
            Target::Unix(_) => Err(ConnectFailure::Resolve(None)),
            Target::Remote(host, port) => self.shared.resolve(host, *port, Instant::now() + self.timeout).await,
        }
    }

    /// Tries the addresses in turn, each with its share of the remaining time, so that a silent one does not use it
    /// all. If all fail, returns the failure that proves least, because a silent address may still be the node.
    async fn connect_any(
        &self,
        addresses: &[SocketAddr],
        deadline: Instant,
    ) -> Result<(SocketAddr, Stream), ConnectFailure> {
        let mut least_certain: Option<ConnectFailure> = None;
        for (tried, address) in addresses.iter().enumerate() {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let shares = u32::try_from(addresses.len() - tried).unwrap_or(u32::MAX);
            let failure = match tokio::time::timeout(remaining / shares, self.open_stream(*address)).await {
                Ok(Ok(stream)) => return Ok((*address, stream)),
                Ok(Err(error)) => ConnectFailure::Socket(Arc::new(error)),
                Err(_) => ConnectFailure::TimedOut(self.timeout),
            };
            least_certain = Some(match least_certain {
                Some(earlier) if earlier.uncertainty() >= failure.uncertainty() => earlier,
                Some(_) | None => failure,
            });
        }
        Err(least_certain.unwrap_or(ConnectFailure::Resolve(None)))
    }

    async fn open_stream(&self, address: SocketAddr) -> io::Result<Stream> {
        if let Some(network) = &self.network {
            return Ok(Stream::Other(network.connect(address).await?));
        }
        let stream = TcpStream::connect(address).await?;
        // Best effort. Without `TCP_NODELAY` a probe may wait for the peer's delayed acknowledgement.
        let _ = stream.set_nodelay(true);
        let _ = self.keepalive.set(&stream);
        Ok(Stream::Tcp(stream))
    }
}

impl ConnectFailure {
    /// How uncertain the node's death is after this failure. A local problem, such as no route for an address family,
    /// ranks lowest, because another address says more.
    pub(super) fn uncertainty(&self) -> u8 {
        match self {
            ConnectFailure::TimedOut(_) | ConnectFailure::Paused => 2,
            ConnectFailure::Socket(error) => match super::classify::socket(error) {
                Some(crate::rules::health::evidence::Evidence::Ours(_)) => 0,
                Some(crate::rules::health::evidence::Evidence::Hard(_)) => 1,
                Some(_) | None => 2,
            },
            ConnectFailure::Resolve(_) => 0,
        }
    }
}

impl Shared {
    fn new(mismatch: Mismatch, lookups: Arc<Semaphore>, resolver: Arc<dyn Resolver>, options: &DialOptions) -> Self {
        Self {
            last_peer: Mutex::new(None),
            mismatch,
            resolved: AtomicBool::new(false),
            moved: AtomicBool::new(false),
            lookups,
            resolver,
            backoff: Backoff::new(options.reconnect_pause_max),
            open: OpenConnections::default(),
        }
    }

    fn peer(&self) -> Option<SocketAddr> {
        *self.last_peer.lock().unwrap_or_else(PoisonError::into_inner)
    }
    fn set_peer(&self, peer: Option<SocketAddr>) {
        *self.last_peer.lock().unwrap_or_else(PoisonError::into_inner) = peer;
    }

    async fn resolve(&self, host: &str, port: u16, deadline: Instant) -> Result<Vec<SocketAddr>, ConnectFailure> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let permit = match timeout_at(deadline, Arc::clone(&self.lookups).acquire_owned()).await {
            Ok(Ok(permit)) => permit,
            Ok(Err(_)) | Err(_) => return Err(ConnectFailure::Resolve(None)),
        };
        let looking_up = self.resolver.resolve(host, port);
        // A separate task keeps the permit as long as the resolver's thread is busy, even if the caller stops waiting.
        let lookup = tokio::spawn(async move {
            let found = looking_up.await;
            drop(permit);
            found
        });
        match timeout_at(deadline, lookup).await {
            Ok(Ok(Ok(addresses))) if addresses.is_empty() => Err(ConnectFailure::Resolve(None)),
            Ok(Ok(Ok(addresses))) => {
                self.resolved.store(true, Ordering::Release);
                Ok(addresses)
            }
            Ok(Ok(Err(error))) => Err(ConnectFailure::Resolve(Some(Arc::new(error)))),
            Ok(Err(_)) | Err(_) => Err(ConnectFailure::Resolve(None)),
        }
    }
}

impl tower::Service<http::Uri> for Connector {
    type Response = TokioIo<CountedConnection>;
    type Error = ConnectFailure;
    type Future = BoxFuture<'static, Result<TokioIo<CountedConnection>, ConnectFailure>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectFailure>> {
        Poll::Ready(Ok(()))
    }
    fn call(&mut self, _: http::Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let shared = Arc::clone(&connector.shared);
            // Fresh connections are not paced, because probes are limited by their interval.
            if connector.pin == Pin::LastPeer {
                return connector.connect().await;
            }
            shared.backoff.begin(Instant::now())?;
            let connected = connector.connect().await;
            if let Err(failure) = &connected {
                shared.backoff.failed(failure);
            }
            connected
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::grpc::resolver::SystemResolver;

    #[tokio::test]
    async fn tcp_keepalive_is_on_for_every_connection() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = server.local_addr().unwrap();
        let seconds = Duration::from_secs;
        for (keepalive, timeout, idle, interval) in
            [(None, 20, 20, 5), (Some(Duration::ZERO), 20, 20, 5), (Some(seconds(10)), 20, 10, 5), (None, 1, 20, 1)]
        {
            let keepalive_timeout = seconds(timeout);
            let options = DialOptions { keepalive, keepalive_timeout, ..DialOptions::default() };
            let address = format!("tcp://{peer}").parse().unwrap();
            let handshake = Handshake { address, tls: None, handshaker: None };
            let connector = Connector::new(handshake, &options, Arc::new(SystemResolver));
            for connector in [connector.clone(), connector.for_target(peer, &options)] {
                let connected = connector.connect_any(&[peer], Instant::now() + options.connect_timeout).await;
                let Ok((_, Stream::Tcp(stream))) = connected else { panic!("no TCP connection") };
                let socket = socket2::SockRef::from(&stream);
                assert!(socket.keepalive().unwrap());
                let times = (socket.tcp_keepalive_time().unwrap(), socket.tcp_keepalive_interval().unwrap());
                assert_eq!(times, (seconds(idle), seconds(interval)));
                assert_eq!(socket.tcp_keepalive_retries().unwrap(), 4);
                #[cfg(target_os = "linux")]
                assert_eq!(socket.tcp_user_timeout().unwrap(), Some(seconds(idle + timeout)));
            }
        }
    }
}
