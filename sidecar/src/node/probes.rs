//! Keeps supervisors' probes out of the run queue of calls, where a busy node would look silent.
//!
//! A connection moves to the probes' runtime after its first check of the node's health. Its socket stays with the I/O driver of the
//! calls' runtime, which polls it between tasks. So a sidecar whose threads are stuck still falls silent.

use futures_util::{FutureExt as _, future::BoxFuture};
use http::Response;
use std::{
    future::poll_fn,
    sync::atomic::{AtomicBool, Ordering},
    task::Poll,
};
use tokio::{runtime::Handle, task::JoinSet};
use tonic::{Status, body::Body};

/// The runtimes that serve one connection.
pub(super) struct Runtimes {
    calls: Handle,
    /// `None`: the connection never moves.
    probes: Option<Handle>,
    is_probed: AtomicBool,
}

impl Runtimes {
    pub(super) fn new(calls: Handle, probes: Option<Handle>) -> Self {
        Self { calls, probes, is_probed: AtomicBool::new(false) }
    }

    /// Call it before the probe's response is sent, which wakes the connection.
    pub(super) fn record_probe(&self) {
        self.is_probed.store(true, Ordering::Relaxed);
    }

    fn destination(&self) -> Option<&Handle> {
        self.probes.as_ref().filter(|_| self.is_probed.load(Ordering::Relaxed))
    }

    /// Whether new requests of the connection may begin on the probes' runtime.
    pub(super) fn has_moved(&self) -> bool {
        self.destination().is_some()
    }

    /// Drives the connection to its end. Dropping the future closes it.
    pub(super) async fn drive(&self, mut connection: BoxFuture<'static, ()>) {
        let until_probed = poll_fn(|cx| match self.destination() {
            Some(probes) => Poll::Ready(Some(probes)),
            None => connection.poll_unpin(cx).map(|()| None),
        });
        if let Some(probes) = until_probed.await {
            run_on(probes, connection).await;
        }
    }

    /// Runs a request that is no probe on the calls' runtime, so that its tasks and connections delay no probe.
    pub(super) async fn respond_among_calls(&self, response: BoxFuture<'static, Response<Body>>) -> Response<Body> {
        run_on(&self.calls, response).await.unwrap_or_else(|| Status::internal("the sidecar has failed").into_http())
    }
}

/// `None`: the task has panicked, or the runtime has ended. Dropping the future aborts the task.
async fn run_on<T: Send + 'static>(runtime: &Handle, task: BoxFuture<'static, T>) -> Option<T> {
    let mut tasks = JoinSet::new();
    tasks.spawn_on(task, runtime);
    tasks.join_next().await?.ok()
}
