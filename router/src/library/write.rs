//! A write at a node library succeeds only after the database has acknowledged it. Otherwise its replicas are reconciled.

use super::{
    attempt::{Attempt, Unacknowledged, confirmed_primary, record, send_write},
    reconcile::Reconciler,
};
use crate::{
    call::{
        BACKOFF_MAX, Call, Failed,
        context::Calls,
        failing,
        progress::Step,
        response::{self, Response},
    },
    decision::{self, Conclusion, Ended, Failure, Wait},
    metadata::APPLIED_KEY,
    refusal::{self, APPLIED_MISSING},
};
use http::HeaderMap;
use quorate::{
    Error,
    fencing::FenceRefusal,
    rules::election::{Primary, Target, WriteFailure},
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

/// How long a client waits for the copies of a write that replicas have refused, as one does that has just crashed.
const COPY_MAX: Duration = Duration::from_secs(1);

/// Sends the writes of one thread.
pub(crate) struct Writes {
    pub(crate) calls: Arc<Calls>,
    pub(crate) reconciler: Arc<Reconciler>,
}

impl Writes {
    /// Call it on one thread of the router.
    pub(crate) fn spawn_reconciler(&self) {
        tokio::spawn(Arc::clone(&self.reconciler).run(Arc::clone(&self.calls)));
    }

    /// Call it when a write ends, however it does: some replicas may have applied it, and others not.
    pub(crate) fn reconcile_if_unacknowledged(&self, call: &Call) {
        if !call.effect.is_acknowledged && call.may_be_applied() {
            self.reconciler.schedule(&call.target);
        }
    }

    pub(crate) async fn try_once(&self, call: &mut Call) -> Result<(Response, Attempt), Failed> {
        let mut attempt = Attempt::new(confirmed_primary(&self.calls, call, self.calls.options.create).await?);
        match self.send(call, &mut attempt).await {
            Ok(response) => Ok((response, attempt)),
            Err(failed) => Err(failed.at_primary(&attempt.primary)),
        }
    }

    /// Holds the response of an idempotent write back until it is acknowledged, so that the write can still be retried.
    async fn send(&self, call: &mut Call, attempt: &mut Attempt) -> Result<Response, Failed> {
        let mut response = send_write(&self.calls, call, attempt).await?;
        let lost = |status| Failed::new(Failure::Lost, status);
        if call.is_idempotent {
            response.finish().await.map_err(lost)?;
        }
        let Some(trailers) = response.trailers() else { return Ok(response) };
        if response::code(trailers) == Code::Ok {
            if call.is_idempotent {
                self.acknowledge(call, attempt, [trailers, &response.head.headers]).await.map_err(lost)?;
            }
            return Ok(response);
        }

        let status = response::status(trailers);
        if let Some(failure) = fence_failure(&status, &attempt.primary) {
            self.count_against_primary(attempt, &status);
            return Err(Failed::new(failure, status));
        }
        // A node that shuts down ends its calls like this. If it stays primary, the status is the service's own.
        if status.code() == Code::Unavailable
            && call.is_idempotent
            && let Wait::Epoch(later) = Wait::later_than(attempt.primary.epoch)
            && self.calls.supervisor.await_primary(&call.target, Some(later), BACKOFF_MAX).await.is_ok()
        {
            return Err(lost(status));
        }
        Ok(response)
    }

    fn count_against_primary(&self, attempt: &Attempt, status: &Status) {
        if let Some(failure) = failing::evidence(status) {
            self.calls.failing.failed(&attempt.primary, attempt.began, failure);
        }
    }

    async fn acknowledge(&self, call: &mut Call, attempt: &Attempt, metadata: [&HeaderMap; 2]) -> Result<(), Status> {
        let responded = Instant::now();
        call.progress.set(Step::Acknowledgement);
        let acknowledged = self.record_or_copy(&call.target, attempt, metadata).await;
        call.record.added(responded.elapsed());
        call.effect.is_acknowledged = acknowledged.is_ok();
        match &acknowledged {
            Ok(()) => call.progress.note_served(&self.calls.supervisor),
            Err(status) => call.progress.note_failure(&self.calls.supervisor, Failure::Lost, status),
        }
        acknowledged.inspect(|()| self.calls.failing.succeeded(&attempt.primary))
    }

    /// Records a write. If it lacks its write quorum, waits for a while until enough replicas have copied it.
    async fn record_or_copy(
        &self,
        target: &Target,
        attempt: &Attempt,
        metadata: [&HeaderMap; 2],
    ) -> Result<(), Status> {
        let error = match record(&self.calls, attempt, metadata).await {
            Ok(()) => {
                self.reconciler.settle(target, attempt.began);
                return Ok(());
            }
            Err(Unacknowledged::Refused(error)) => error,
            Err(Unacknowledged::NoStorages) => {
                let what = format!(
                    "{} did not say in the trailer `{APPLIED_KEY}` which storages applied the write, so it does not count",
                    attempt.primary.storage
                );
                return Err(refusal::status(Code::FailedPrecondition, APPLIED_MISSING, what));
            }
        };

        let patience = match error {
            Error::TooFewCopies { .. } if attempt.has_failed_to_replicate(&error) => {
                (!self.calls.failing.failed(&attempt.primary, attempt.began, WriteFailure::Replication))
                    .then_some(COPY_MAX)
            }
            // A learner has become a member since the write was sent.
            Error::TooFewCopies { .. } => Some(self.calls.options.hold),
            _ => None,
        };
        if let Some(patience) = patience
            && timeout(patience, Box::pin(self.reconciler.copy_write(&self.calls, target, &attempt.primary))).await
                == Ok(true)
        {
            return Ok(());
        }
        Err(refusal::outcome_unknown(Status::aborted(error.to_string())))
    }

    /// The status for the client after the node's last frame. `Ok`: the node's own.
    pub(crate) async fn conclude(
        &self,
        call: &mut Call,
        attempt: &Attempt,
        trailers: &HeaderMap,
        headers: &HeaderMap,
    ) -> Result<(), Status> {
        let code = response::code(trailers);
        let error = (code != Code::Ok).then(|| response::status(trailers));
        let fence = error.as_ref().and_then(|status| fence_failure(status, &attempt.primary));
        let was_applied = call.effect.was_applied || trailers.contains_key(APPLIED_KEY);
        let is_delivered = error.is_some() && call.body.withdraw();
        if let Some(status) = &error {
            self.count_against_primary(attempt, status);
            if fence.is_some() || failing::is_of_library(status) {
                call.progress.note_failure(&self.calls.supervisor, Failure::Lost, status);
            }
        }

        match decision::conclude(Ended { code, fence, was_applied, is_delivered }) {
            Conclusion::Acknowledge if call.effect.is_acknowledged => Ok(()),
            Conclusion::Acknowledge => self.acknowledge(call, attempt, [trailers, headers]).await,
            Conclusion::PassOn { may_be_applied } => {
                call.effect.was_applied = may_be_applied;
                Ok(())
            }
            Conclusion::NoNode => Err(refusal::no_node(&response::status(trailers))),
            Conclusion::OutcomeUnknown => {
                call.effect.was_applied = true;
                Err(refusal::outcome_unknown(response::status(trailers)))
            }
        }
    }
}

/// Whether the primary's fence has ended a write: before the service applied it, or afterwards because the epoch was over.
fn fence_failure(status: &Status, primary: &Primary) -> Option<Failure> {
    if FenceRefusal::refused_by(status).as_ref() == Some(&primary.storage) {
        // An earlier write of the same call was applied.
        Some(if status.metadata().contains_key(APPLIED_KEY) { Failure::Lost } else { Failure::Refused })
    } else {
        refusal::known_epoch(status).map(|_| Failure::Lost)
    }
}
