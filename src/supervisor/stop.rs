//! The end of a supervisor.

use super::Supervisor;
use crate::{
    error::Error,
    messages::control::{Leave, StopAll},
    rules::health::RegistrationProblem,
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

    /// Why this supervisor has stopped voting permanently; `None` while it runs. Normally this happens only after a
    /// newer process has taken its name ([`Error::Superseded`]).
    #[must_use]
    pub fn ended(&self) -> Option<Error> {
        self.inner.shared.ended.borrow().map(ended_error)
    }

    /// Whether [`Supervisor::stop`] was called. No new lookup is answered then.
    #[doc(hidden)]
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.inner.gate.is_closed()
    }

    /// Waits until this supervisor has ended, and returns the reason: [`Error::Stopped`] after [`Supervisor::stop`] and
    /// after the last handle was dropped, otherwise that of [`Supervisor::ended`]. The future holds no handle, so it
    /// does not keep the supervisor running.
    pub fn until_ended(&self) -> impl Future<Output = Error> + Send + use<C> {
        let (mut ended, mut stopped) = (self.inner.shared.ended.subscribe(), self.inner.stopped.subscribe());
        async move {
            tokio::select! {
                biased;
                Ok(end) = ended.wait_for(Option::is_some) => end.map_or(Error::Stopped, ended_error),
                // Fails if the last handle was dropped.
                _ = stopped.wait_for(|stopped| *stopped) => Error::Stopped,
            }
        }
    }

    /// The first half of [`Supervisor::stop`]: everything but the database, which requests in progress may still read. Follow
    /// it with [`Supervisor::close`].
    #[doc(hidden)]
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
    #[doc(hidden)]
    pub async fn close(&self) -> Result<(), Error> {
        if !self.inner.owns_store.load(Ordering::Acquire) {
            return Ok(());
        }
        close(self.inner.store.as_ref()).await.map_or(Ok(()), Err)
    }
}

pub(super) fn ended_error(end: RegistrationProblem) -> Error {
    match end {
        RegistrationProblem::NameInUse { held_by } => Error::NameInUse { held_by },
        RegistrationProblem::Superseded { by } => Error::Superseded { by },
        RegistrationProblem::Lapsed | RegistrationProblem::ClockStep { .. } => Error::Stopped,
    }
}

/// Closes a store. Logs and returns the error if that fails.
pub(super) async fn close(store: &dyn Store) -> Option<Error> {
    let error = store.close().await.err()?;
    telemetry::store_not_closed(&error);
    Some(error.into())
}
