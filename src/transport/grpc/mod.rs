//! The gRPC transport: lazy tonic channels, and probes with `grpc.health.v1`.
//!
//! A tonic channel connects on first use, and again at once after each loss. Here real traffic is paced with growing
//! pauses, so that a busy caller does not overload a dead node. Probes are limited by their interval and end the pause,
//! so a node that returns is found by the next probe. A tonic channel keeps a connection to a silent peer as long as
//! the kernel does; `reconnect` replaces it.
//!
//! A [`Connection`] adds to tonic's channel: it signs each call with the node's token ([`auth`]), adds a correlation
//! id, calls the application's hooks ([`CallHook`]), and distributes calls over the machines of a `dns:` name. A proxy
//! forwards calls with [`relay`], and messages of unknown types with the [`BytesCodec`].
//!
//! Each link has one kept channel for real traffic, regular probes and the node's `Watch` stream. So a probe tests the
//! connection as well as the node, and the loss of that connection reveals the death of the node's process. Probes are
//! not counted as traffic: calls are counted in a layer around the channel ([`TrackErrors`]), which probes bypass. When
//! the node is voted down its calls end, but not its probes. A probe over a fresh connection goes to the address that the kept one last reached, because a name may stand for
//! several machines. If the name no longer resolves to that address, the node has moved: it is probed at the new
//! address, and once it serves there the kept connection is replaced.

mod abandoned;
mod advertised;
pub mod auth;
#[cfg(feature = "backchannel")]
pub mod backchannel;
mod backoff;
mod calls_in_progress;
mod classify;
mod codec;
mod connection;
mod connector;
mod control;
mod credentials;
mod direct;
mod fence;
#[cfg(feature = "backchannel")]
mod forward;
mod frames;
mod handshake;
mod health;
mod hook;
#[doc(hidden)] // For the router and the sidecar.
pub mod metadata_budget;
mod mismatch;
mod network;
mod open_connections;
pub mod ping;
mod relay;
mod resolver;
mod round_robin;
mod single_target;
mod socket;
#[cfg(feature = "spans")]
#[doc(hidden)] // For the router and the sidecar.
pub mod span;
mod timeout;
mod tls;
mod tracking;
#[doc(hidden)] // For the router and the sidecar.
pub mod tunnel;
mod write_coalescer;

pub(crate) use abandoned::Abandoned;
pub(crate) use calls_in_progress::CallsInProgress;
#[doc(hidden)] // For the router and the sidecar.
pub use classify::never_arrived;
#[doc(hidden)] // For the router and the sidecar.
pub use codec::{BytesCodec, BytesDecoder, BytesEncoder};
pub use connection::Connection;
#[doc(hidden)] // For the sidecar.
pub use direct::{DirectBody, DirectConnection};
pub use handshake::{Handshaker, RawConnection, RawIo};
pub use hook::{CORRELATION_ID_KEY, Call, CallHook, Propagate, TraceParent};
pub use network::Network;
pub use relay::{RelayOptions, RelayedStream, relay, relay_with};
pub use resolver::{Resolver, SystemResolver};
#[doc(hidden)] // For the router and the sidecar.
pub use timeout::{grpc_timeout, set_grpc_timeout};
pub use tracking::{TrackErrors, Tracked, TrackedBody};
#[doc(hidden)] // For the router and the sidecar.
pub use write_coalescer::WriteCoalescer;

use super::{
    AddressParts, ByName, DialError, DialOptions, LatencyRecorder, Link, MethodClassifier, NodeAddress, TrafficErrors,
    Transport,
};
use crate::{
    config::Secret,
    fencing,
    rules::{
        election::Primary,
        epoch::Generation,
        sidecar::{BackupCall, FromSidecar, SeedCall, SidecarMessage, SupervisorMessage, ToSidecar},
    },
};
use advertised::AdvertisedByAddress;
use auth::{Signer, WallClock};
use connection::{Route, Shared};
use connector::{Connector, Pin};
use futures_util::{future::BoxFuture, stream::BoxStream};
use handshake::Handshake;
use health::GrpcProbe;
use round_robin::RoundRobin;
use single_target::Single;
use std::{net::IpAddr, sync::Arc, time::Duration};
use tls::Tls;
use tokio::sync::watch;
use tonic::transport::Endpoint;
use tower::Layer;

/// How much of all answers of a connection may be unread: the maximum, because each answer has a limit of its own. With a common
/// limit a few slow readers would stop all other calls.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// Maximum size of the metadata of a response, and of its trailers, in bytes.
const METADATA_MAX: u32 = 1_024 * 1_024;
/// Number of cancelled calls of a connection whose late frames are expected. Frames of forgotten ones count as errors.
const CANCELLED_MAX: usize = 4_096;

/// The channel for real traffic to a node. Works with any generated client and counts errors.
pub type NodeChannel = Tracked<Connection>;

/// Opens links over gRPC.
#[derive(Clone)]
pub struct GrpcTransport {
    options: DialOptions,
    tls: Tls,
    resolver: Arc<dyn Resolver>,
    hooks: Vec<Arc<dyn CallHook>>,
    handshaker: Option<Arc<dyn Handshaker>>,
    network: Option<Arc<dyn Network>>,
    clock: WallClock,
    classifier: Arc<dyn MethodClassifier>,
    latency: Arc<dyn LatencyRecorder>,
    advertised: AdvertisedByAddress,
}

debug_fields!(GrpcTransport { options });

/// Creates a lazy connection to one node, without a supervisor. Must be called within a tokio runtime. For several
/// nodes, or with hooks, [`open`](Transport::open) links of one [`GrpcTransport`], which reads certificates only once.
pub fn dial(address: &NodeAddress, token: Option<&Secret>, options: DialOptions) -> Result<Connection, DialError> {
    GrpcTransport::new(options)?.connection(address, token)
}

impl GrpcTransport {
    /// Creates a transport. Reads the certificates and keys that the options name, to report a wrong path at once.
    pub fn new(options: DialOptions) -> Result<Self, DialError> {
        let tls = Tls::read(&options)?;
        let (resolver, clock) = (Arc::new(SystemResolver), auth::system_clock());
        Ok(Self {
            options,
            tls,
            resolver,
            hooks: Vec::new(),
            handshaker: None,
            network: None,
            clock,
            classifier: Arc::new(ByName),
            latency: Arc::new(()),
            advertised: AdvertisedByAddress::default(),
        })
    }

    /// Replaces the classifier of reads and writes. Default [`ByName`].
    #[must_use]
    pub fn with_classifier(mut self, classifier: Arc<dyn MethodClassifier>) -> Self {
        self.classifier = classifier;
        self
    }

    /// Sets the receiver of probe durations. Default: none.
    #[must_use]
    pub fn with_latency(mut self, latency: Arc<dyn LatencyRecorder>) -> Self {
        self.latency = latency;
        self
    }

    /// Adds a hook. Hooks see each call in the order in which they were added.
    #[must_use]
    pub fn hook(mut self, hook: Arc<dyn CallHook>) -> Self {
        self.hooks.push(hook);
        self
    }

    /// Sets a handshaker, which prepares every connection before HTTP/2 begins. Default: none.
    #[must_use]
    pub fn with_handshaker(mut self, handshaker: Arc<dyn Handshaker>) -> Self {
        self.handshaker = Some(handshaker);
        self
    }

    /// Replaces TCP. Default: none.
    #[must_use]
    pub fn with_network(mut self, network: Arc<dyn Network>) -> Self {
        self.network = Some(network);
        self
    }

    /// Replaces the name resolver. Default: the system's.
    #[must_use]
    pub fn resolver(mut self, resolver: Arc<dyn Resolver>) -> Self {
        self.resolver = resolver;
        self
    }

    /// Replaces the clock for signatures. Default: the system's.
    #[must_use]
    pub fn wall_clock(mut self, clock: WallClock) -> Self {
        self.clock = clock;
        self
    }

    /// A lazy connection to one node.
    #[doc(hidden)]
    pub fn connection(&self, address: &NodeAddress, token: Option<&Secret>) -> Result<Connection, DialError> {
        Ok(self.dialer(address, token)?.kept())
    }

    fn endpoint(&self, address: &NodeAddress) -> Result<Endpoint, DialError> {
        let settings = |source| DialError::Settings { address: address.clone(), source };
        // The connector makes the TLS session. The origin tells tonic the scheme without starting TLS a second time.
        let origin = origin(address)?;
        let authority = origin.authority().map_or("", http::uri::Authority::as_str);
        let mut endpoint = Endpoint::from_shared(format!("http://{authority}"))
            .map_err(|error| settings(Box::new(error)))?
            .origin(origin)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .http2_max_header_list_size(METADATA_MAX)
            .http2_max_concurrent_reset_streams(CANCELLED_MAX)
            // The default is a total for the connection's life, after which all its calls fail.
            .http2_max_local_error_reset_streams(None)
            .keep_alive_timeout(self.options.keepalive_timeout)
            .keep_alive_while_idle(true);
        if let Some(interval) = self.options.keepalive.filter(|interval| !interval.is_zero()) {
            endpoint = endpoint.http2_keep_alive_interval(interval);
        }
        Ok(endpoint)
    }

    fn handshake(&self, address: &NodeAddress) -> Result<Handshake, DialError> {
        let tls = match address.place() {
            AddressParts::Tls { host, .. } => {
                let refused = |source| DialError::Settings { address: address.clone(), source };
                Some(self.tls.for_target(host).map_err(refused)?)
            }
            AddressParts::Unix { .. } | AddressParts::Tcp { .. } | AddressParts::Dns { .. } => None,
        };
        Ok(Handshake { address: address.clone(), tls, handshaker: self.handshaker.clone() })
    }

    fn dialer(&self, address: &NodeAddress, token: Option<&Secret>) -> Result<Dialer, DialError> {
        let advertised = self.advertised.of(address);
        Ok(Dialer {
            endpoint: self.endpoint(address)?,
            connector: Connector::new(self.handshake(address)?, &self.options, Arc::clone(&self.resolver))
                .over(self.network.clone())
                .reporting_to(Arc::clone(&advertised)),
            options: self.options.clone(),
            shared: Arc::new(Shared {
                address: address.clone(),
                signer: token.and_then(|token| Signer::new(token, Arc::clone(&self.clock))),
                hooks: self.hooks.as_slice().into(),
                advertised,
            }),
        })
    }
}

struct Dialer {
    endpoint: Endpoint,
    connector: Connector,
    options: DialOptions,
    shared: Arc<Shared>,
}

impl Dialer {
    /// The kept connection: lazy, paced, over all machines of a `dns:` name.
    fn kept(&self) -> Connection {
        let (endpoint, connector) = (self.endpoint.clone(), self.connector.clone());
        let route = if self.shared.address.is_balanced() {
            Route::Many(RoundRobin::new(endpoint, connector, self.options.clone()))
        } else {
            Route::One(Single::lazy(endpoint, connector))
        };
        Connection::new(route, Arc::clone(&self.shared))
    }

    /// A connection for one request, without pacing. A single machine is reached at the kept connection's last address.
    fn fresh(&self) -> Connection {
        let connector = self.connector.pinned(Pin::LastPeer);
        Connection::new(Route::One(Single::lazy(self.endpoint.clone(), connector)), Arc::clone(&self.shared))
    }

    /// Like `fresh`, but already connected.
    async fn connected(&self) -> Result<Connection, tonic::transport::Error> {
        let connector = self.connector.pinned(Pin::LastPeer);
        let channel = self.endpoint.connect_with_connector(connector.clone()).await?;
        let single = Single::new(self.endpoint.clone(), connector, channel);
        Ok(Connection::new(Route::One(single), Arc::clone(&self.shared)))
    }
}

impl Transport for GrpcTransport {
    type Connection = NodeChannel;

    /// Must be called within a tokio runtime, where the channel's task is spawned.
    fn open(&self, address: &NodeAddress, token: Option<&Secret>) -> Result<Link<NodeChannel>, DialError> {
        let dialer = self.dialer(address, token)?;
        let traffic = TrafficErrors::default();
        let track = TrackErrors::new(traffic.clone(), Arc::clone(&self.classifier));
        let calls = CallsInProgress::new(address);
        let (kept, connection) = watch::channel(track.layer(dialer.kept().ending_with(calls.clone())));
        Ok(Link { probe: Arc::new(GrpcProbe::new(dialer, kept, calls)), connection, traffic })
    }

    fn latency(&self) -> Arc<dyn LatencyRecorder> {
        Arc::clone(&self.latency)
    }

    fn hold<'a>(&'a self, connection: &'a NodeChannel, primary: &'a Primary, lasting: Duration) -> BoxFuture<'a, bool> {
        Box::pin(fencing::hold(primary, connection.get_ref().clone(), lasting))
    }

    fn hold_writes<'a>(
        &'a self,
        connection: &'a NodeChannel,
        primary: &'a Primary,
        lasting: Duration,
    ) -> BoxFuture<'a, bool> {
        Box::pin(fencing::hold_writes(primary, connection.get_ref().clone(), lasting))
    }

    fn drain_writes<'a>(
        &'a self,
        connection: &'a NodeChannel,
        primary: &'a Primary,
        lasting: Duration,
    ) -> BoxFuture<'a, Option<Duration>> {
        Box::pin(fencing::drain_writes(primary, connection.get_ref().clone(), lasting))
    }

    fn record_write<'a>(
        &'a self,
        connection: &'a NodeChannel,
        primary: &'a Primary,
        generation: Generation,
    ) -> BoxFuture<'a, bool> {
        Box::pin(fencing::record_write(primary, connection.get_ref().clone(), generation))
    }

    fn announce<'a>(&'a self, connection: &'a NodeChannel, primary: &'a Primary) -> BoxFuture<'a, ()> {
        let node = (primary.storage.clone(), connection.get_ref().clone());
        Box::pin(async move { drop(fencing::announce(primary, [node], fencing::AnnounceOptions::default()).await) })
    }

    fn backup(
        &self,
        connection: &NodeChannel,
        call: &BackupCall,
        chunks: BoxStream<'static, Vec<u8>>,
    ) -> BoxStream<'static, Result<Vec<u8>, String>> {
        control::transfer(connection.get_ref().clone().surviving(), BackupCall::METHOD, call, chunks)
    }

    fn seed(
        &self,
        connection: &NodeChannel,
        call: &SeedCall,
        chunks: BoxStream<'static, Vec<u8>>,
    ) -> BoxStream<'static, Result<Vec<u8>, String>> {
        control::transfer(connection.get_ref().clone().surviving(), SeedCall::METHOD, call, chunks)
    }

    fn control_stream(
        &self,
        connection: &NodeChannel,
        messages: BoxStream<'static, SupervisorMessage>,
    ) -> BoxStream<'static, Result<SidecarMessage, String>> {
        control::open(connection.get_ref().clone().surviving(), messages)
    }

    fn control(
        &self,
        connection: &NodeChannel,
        messages: BoxStream<'static, ToSidecar>,
    ) -> BoxStream<'static, Result<FromSidecar, String>> {
        control::open(connection.get_ref().clone().surviving(), messages)
    }
}

fn origin(address: &NodeAddress) -> Result<http::Uri, DialError> {
    let (scheme, authority) = match address.place() {
        // The authority that servers on Unix sockets expect. The connector knows the path.
        AddressParts::Unix { .. } => ("http", "localhost".to_owned()),
        AddressParts::Tcp { host, port } | AddressParts::Dns { host, port } => {
            ("http", format!("{}:{port}", bracketed(host)))
        }
        AddressParts::Tls { host, port } => ("https", format!("{}:{port}", bracketed(host))),
    };
    http::Uri::try_from(format!("{scheme}://{authority}"))
        .map_err(|error| DialError::Settings { address: address.clone(), source: Box::new(error) })
}

fn bracketed(host: &str) -> String {
    match host.parse::<IpAddr>() {
        Ok(IpAddr::V6(_)) => format!("[{host}]"),
        Ok(IpAddr::V4(_)) | Err(_) => host.to_owned(),
    }
}
