//! Makes a write count. Writes of all calls share transactions inside the supervisor.

use super::{
    metadata::{APPLIED_KEY, applied},
    refusal::{self, APPLIED_MISSING},
    service::Calls,
};
use http::HeaderMap;
use quorate::{
    Error, Supervisor, Written,
    rules::election::{Primary, Target, WriteFailure},
};
use std::{slice, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

/// How long a client waits for the copies of a write that replicas have refused, as one does that has just crashed.
const COPY_MAX: Duration = Duration::from_secs(1);
/// The backoff while the database does not respond.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A write that is sent to its primary.
pub(super) struct Attempt {
    pub(super) primary: Arc<Primary>,
    pub(super) began: Instant,
    /// The write quorum when it was sent.
    pub(super) needed: u32,
}

impl Attempt {
    pub(super) fn new(primary: Arc<Primary>) -> Self {
        Self { primary, began: Instant::now(), needed: 0 }
    }

    /// Whether fewer replicas have applied it than its primary was asked for.
    pub(super) fn has_failed_to_replicate(&self, error: &Error) -> bool {
        matches!(error, Error::TooFewCopies { copies, .. } if *copies < self.needed)
    }
}

/// Why a write that its primary has applied does not count.
pub(super) enum Uncounted {
    /// The response does not say who has applied it.
    NoStorages,
    Refused(Error),
}

impl Calls {
    /// Returns when the write of a client counts. `metadata`: the trailers and headers of its response.
    pub(super) async fn acknowledge(
        &self,
        target: &Target,
        attempt: &Attempt,
        metadata: [&HeaderMap; 2],
    ) -> Result<(), Status> {
        let error = match self.record(target, attempt, metadata).await {
            Ok(()) => return Ok(()),
            Err(Uncounted::Refused(error)) => error,
            Err(Uncounted::NoStorages) => {
                let what = format!(
                    "{} did not say in the trailer `{APPLIED_KEY}` which storages applied the write, so it does not count",
                    attempt.primary.storage
                );
                return Err(refusal::status(Code::FailedPrecondition, APPLIED_MISSING, what));
            }
        };
        let patience = match error {
            Error::TooFewCopies { .. } if attempt.has_failed_to_replicate(&error) => {
                (!self.write_failed(attempt, WriteFailure::Replication)).then_some(COPY_MAX)
            }
            // A learner has become a member since the write was sent.
            Error::TooFewCopies { .. } => Some(self.options.hold),
            _ => None,
        };
        if let Some(patience) = patience
            && timeout(patience, Box::pin(self.copy_write(target, &attempt.primary))).await == Ok(true)
        {
            return Ok(());
        }
        Err(refusal::outcome_unknown(Status::aborted(error.to_string())))
    }

    /// Has the database record which storages have applied a write.
    pub(super) async fn record(
        &self,
        target: &Target,
        attempt: &Attempt,
        metadata: [&HeaderMap; 2],
    ) -> Result<(), Uncounted> {
        let applied = metadata.into_iter().find_map(|of| applied(of, &attempt.primary.storage));
        let mut write = Written::new(Primary::clone(&attempt.primary), applied.ok_or(Uncounted::NoStorages)?);
        write.copies = self.options.copies;
        let storing = store(self.supervisor.clone(), write, Instant::now() + self.options.hold);
        // Nothing is returned after a panic.
        self.background.run(storing).await.unwrap_or(Err(Error::Stopped)).map_err(Uncounted::Refused)?;
        self.reconciler.settle(target, attempt.began);
        Ok(())
    }
}

/// A database that does not answer is asked again until the given time: acknowledging a write twice does no harm.
async fn store(supervisor: Supervisor, write: Written, until: Instant) -> Result<(), Error> {
    let mut pause = BACKOFF_MIN;
    loop {
        match supervisor.acknowledge_all(slice::from_ref(&write)).await {
            Ok(mut results) => return results.pop().unwrap_or(Err(Error::Stopped)).map(drop),
            Err(error) if error.is_retryable() && Instant::now() + pause < until => sleep(pause).await,
            Err(error) => return Err(error),
        }
        pause = (pause * 2).min(BACKOFF_MAX);
    }
}
