//! A router without threads and sockets of its own.

use crate::{
    background::Background,
    call::{Phase, context::Shared},
    options::{self, RouterOptions},
    protocols::ProtocolState,
    service::{Service, serve_calls},
    waiting::RouterStatus,
};
use quorate::Supervisor;
use std::{io, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
};

/// Routes calls like a [`Router`](super::Router), but on the runtime that creates it and over connections that it is given: for
/// networks other than TCP, and for simulations.
#[derive(Clone)]
pub struct LocalRouter {
    service: Arc<Service>,
}

impl LocalRouter {
    /// Must be called within a tokio runtime. Fails for the same supervisors as [`Router::start`](super::Router::start). The options about
    /// ports and threads are not used.
    pub fn new(supervisor: Supervisor, options: RouterOptions) -> io::Result<Self> {
        options::supported(&supervisor).map_err(io::Error::other)?;
        supervisor.demand_write_quorum(options.copies.into());
        let phases = watch::channel(Phase::Runs).1;
        let shared = Shared::new(supervisor, options, Vec::new(), phases, Background::here());
        let service = Arc::new(Service::new(shared, ProtocolState::default()));
        service.protocols.library_writes.spawn_reconciler();
        Ok(Self { service })
    }

    /// Answers the calls of one client until it closes the connection.
    pub async fn serve(&self, connection: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        // A client that breaks its connection is no error here.
        let _ = serve_calls(connection, Arc::clone(&self.service)).await;
    }

    /// What waits now.
    #[must_use]
    pub fn status(&self) -> RouterStatus {
        self.service.protocols.calls.waiting.status()
    }
}
