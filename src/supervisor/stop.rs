//! The end of a supervisor.

use super::Supervisor;
use crate::{
    error::Error,
    messages::control::{Leave, StopAll},
    store::Store,
    telemetry,
};
use std::sync::atomic::Ordering;
use tokio::time::timeout;

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Stops gracefully: cancels transfers between replicas, refuses new lookups, waits for those in progress for at
    /// most `graceful_stop_timeout`, removes the supervisor's row and votes, ends all actors, and closes the database that
    /// [`Supervisor::start`] opened. Stopping twice is harmless.
    pub async fn stop(&self) {
        self.leave().await;
        let _ = self.close().await;
    }

    /// The first half of [`Supervisor::stop`]: everything but the database, which requests in progress may still read. Follow
    /// it with [`Supervisor::close`].
    pub async fn leave(&self) {
        let limit = self.inner.config.borrow().graceful_stop_timeout;
        tokio::join!(self.inner.gate.close(limit), self.inner.replications.stop(limit));
        let _ = timeout(self.inner.request_timeout, self.inner.leave.send(Leave)).await;
        let _ = timeout(self.inner.request_timeout, self.inner.guardian.send(StopAll)).await;
        self.inner.sidecars.retain(|_| false);
        self.inner.stopped.send_replace(true);
    }

    /// The second half of [`Supervisor::stop`]: closes the database that [`Supervisor::start`] opened, within seconds. An
    /// SQLite database that no other process uses is one whole file afterwards. Errors: [`Error::StoreUnavailable`] if that
    /// failed, which is also logged.
    pub async fn close(&self) -> Result<(), Error> {
        if !self.inner.owns_store.load(Ordering::Acquire) {
            return Ok(());
        }
        close(self.inner.store.as_ref()).await.map_or(Ok(()), Err)
    }
}

/// Closes a store. Logs and returns the error if that fails.
pub(super) async fn close(store: &dyn Store) -> Option<Error> {
    let error = store.close().await.err()?;
    telemetry::store_not_closed(&error);
    Some(error.into())
}
