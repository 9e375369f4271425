//! The state of both protocols. Every call can reach both, because its primary may change kind between two attempts.

use crate::{
    call::context::Calls,
    library::{Confirmations, Reads, Reconciler, Writes},
    sidecar::routes::{RouteCache, Routes},
};
use std::sync::Arc;

/// The part that all threads share.
#[derive(Clone, Default)]
pub(super) struct ProtocolState {
    routes: Arc<RouteCache>,
    confirmations: Arc<Confirmations>,
    reconciler: Arc<Reconciler>,
}

/// The protocols of one thread, and the call layer below them.
pub(super) struct Protocols {
    pub(super) calls: Arc<Calls>,
    pub(super) sidecar_routes: Arc<Routes>,
    pub(super) library_reads: Reads,
    pub(super) library_writes: Writes,
}

impl Protocols {
    pub(super) fn new(calls: Arc<Calls>, state: ProtocolState) -> Self {
        Self {
            sidecar_routes: Arc::new(Routes { calls: Arc::clone(&calls), cache: state.routes }),
            library_reads: Reads { calls: Arc::clone(&calls), confirmations: state.confirmations, turn: 0.into() },
            library_writes: Writes { calls: Arc::clone(&calls), reconciler: state.reconciler },
            calls,
        }
    }
}
