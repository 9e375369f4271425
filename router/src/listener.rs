//! One `[[router.tcp]]`: its settings, its limit of connections, and what reports say about it.

use quorate::{
    rules::ids::{RelativePath, VirtualStorage},
    telemetry::{Meter, metrics},
    transport::grpc::tunnel::Budget,
};
use serde::{Deserialize, Serialize};
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::Semaphore, time::Instant};
use utoipa::ToSchema;

/// How long reports show a refusal, and the least time between two log lines about refusals.
const REFUSAL_KEPT: Duration = Duration::from_secs(60);
/// Maximum number of connections that are being opened. All clients return at once after a failover, and thousands of attempts would
/// delay the primary's rounds until it gives up its program. The others wait without timers or lookups.
const OPENING_MAX: usize = 64;

/// A port whose TCP connections go to a program behind `quorate sidecar --files`: one `[[router.tcp]]` of the configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ListenerOptions {
    /// Where clients connect. Required.
    pub listen: Option<SocketAddr>,
    /// The program's repository. Default: the router's `default_path`.
    pub path: Option<RelativePath>,
    /// The repository's virtual storage, if there are several.
    pub virtual_storage: Option<VirtualStorage>,
    /// The `NAME` of the program's `{port:NAME}`. Default: its `{port}`.
    pub port: Option<String>,
    /// Whether clients connect with TLS, by the router's certificate and client CAs.
    pub tls: bool,
    /// Whether the program checks its clients itself, although all come from 127.0.0.1. Beyond loopback a listener needs this, or
    /// client certificates.
    pub program_authenticates: bool,
    /// Whether the program first gets the client's address, in a header of the PROXY protocol, version 1.
    pub proxy_protocol: bool,
    /// Maximum number of open connections. Default 10,000.
    pub connections: u32,
}

impl Default for ListenerOptions {
    fn default() -> Self {
        Self {
            listen: None,
            path: None,
            virtual_storage: None,
            port: None,
            tls: false,
            program_authenticates: false,
            proxy_protocol: false,
            connections: 10_000,
        }
    }
}

/// A TCP listener of a router.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ListenerStatus {
    /// Where clients connect.
    pub listen: String,
    /// The repository's virtual storage.
    pub virtual_storage: String,
    /// The program's repository.
    pub path: String,
    /// The `NAME` of the program's `{port:NAME}`; `null` for its `{port}`.
    pub port: Option<String>,
    /// Number of open connections, with those that wait for the program.
    pub connections: u32,
    /// Their limit: the setting, or less for lack of file descriptors.
    pub connections_max: u32,
    /// Why the latest connection has not reached the program, if that was within a minute.
    pub refusal: Option<String>,
}

/// What the threads of a router share of a listener.
pub(crate) struct Listener {
    pub(crate) options: ListenerOptions,
    pub(crate) virtual_storage: VirtualStorage,
    pub(crate) path: RelativePath,
    /// For the clients' bytes.
    pub(crate) budget: Budget,
    /// A connection has a permit until a sidecar has accepted it.
    pub(crate) opening: Semaphore,
    address: String,
    meter: Meter,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    connections: u32,
    refusal: Option<(Instant, String)>,
    logged_at: Option<Instant>,
}

impl Listener {
    pub(crate) fn new(
        options: ListenerOptions,
        address: SocketAddr,
        virtual_storage: VirtualStorage,
        path: RelativePath,
        meter: Meter,
    ) -> Self {
        let address = address.to_string();
        let listener = Self {
            options,
            virtual_storage,
            path,
            budget: Budget::default(),
            opening: Semaphore::new(OPENING_MAX),
            address,
            meter,
            state: Mutex::default(),
        };
        listener.report(0);
        listener
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a connection until the result is dropped. `None`: the listener is full.
    pub(crate) fn try_admit(self: &Arc<Self>) -> Option<Admitted> {
        let mut state = self.state();
        if state.connections >= self.options.connections {
            drop(state);
            self.record_refusal("it is full. Raise `connections`, and the supervisor's limit of open files");
            return None;
        }
        state.connections += 1;
        self.report(state.connections);
        Some(Admitted(Arc::clone(self)))
    }

    /// The client only sees a reset, so the cause goes to the operator.
    pub(crate) fn record_refusal(&self, why: &str) {
        if let Some(recorder) = self.meter.recorder() {
            recorder.count(&metrics::ROUTED_CONNECTIONS_REFUSED, &[&self.address], 1);
        }
        let mut state = self.state();
        state.refusal = Some((Instant::now(), why.to_owned()));
        if state.logged_at.is_none_or(|time| time.elapsed() >= REFUSAL_KEPT) {
            state.logged_at = Some(Instant::now());
            drop(state);
            tracing::warn!(listener = self.address, why, "a TCP connection was refused");
        }
    }

    /// A connection has reached the program.
    pub(crate) fn clear_refusal(&self) {
        self.state().refusal = None;
    }

    pub(crate) fn status(&self) -> ListenerStatus {
        let state = self.state();
        let refusal = state.refusal.as_ref().filter(|(time, _)| time.elapsed() < REFUSAL_KEPT);
        ListenerStatus {
            listen: self.address.clone(),
            virtual_storage: self.virtual_storage.to_string(),
            path: self.path.to_string(),
            port: self.options.port.clone(),
            connections: state.connections,
            connections_max: self.options.connections,
            refusal: refusal.map(|(_, why)| why.clone()),
        }
    }

    fn report(&self, connections: u32) {
        if let Some(recorder) = self.meter.recorder() {
            recorder.set(&metrics::ROUTED_CONNECTIONS, &[&self.address], connections.into());
        }
    }
}

/// One connection of a listener.
pub(crate) struct Admitted(Arc<Listener>);

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.connections -= 1;
        self.0.report(state.connections);
    }
}
