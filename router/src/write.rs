//! A write goes to the primary, and succeeds only after its sidecar has confirmed it, or the database has acknowledged it.

use super::{
    Phase,
    acknowledge::Attempt,
    call::{BACKOFF_MAX, Call, Failed, Interruption},
    create::Creator,
    decision::{self, Conclusion, Ended, Failure, Wait},
    failing,
    metadata::{APPLIED_KEY, Route},
    refusal,
    response::{self, Ending, Next, Response},
    service::Calls,
    sidecar::{self, Attempts},
};
use futures_util::future::BoxFuture;
use http::HeaderMap;
use quorate::{
    Error,
    fencing::FenceRefusal,
    rules::{
        cache::lookup::{Freshness, Source},
        election::{Primary, WriteFailure},
        ids::NodeId,
    },
};
use std::sync::Arc;
use tokio::time::Instant;
use tonic::{Code, Status, body::Body};

/// A write in progress. If it is dropped while some replicas may have it unacknowledged, its repository is reconciled.
pub(super) struct Write {
    calls: Arc<Calls>,
    call: Call,
    attempts: Attempts,
    /// Whether the last attempt went to a sidecar, which needs neither an acknowledgement nor a reconciliation.
    is_at_sidecar: bool,
    /// The current attempt, once it has a primary with a node library.
    attempt: Option<Attempt>,
    is_acknowledged: bool,
    /// Only with `create = true`.
    creator: Option<Creator>,
}

impl Drop for Write {
    fn drop(&mut self) {
        if self.may_be_applied() && !self.is_acknowledged && !self.is_at_sidecar {
            self.calls.reconciler.schedule(&self.call.target);
        }
        if let Some(creator) = self.creator.as_ref().filter(|_| self.may_be_applied() || self.is_acknowledged) {
            creator.keep();
        }
    }
}

impl Write {
    pub(super) fn new(calls: Arc<Calls>, call: Call, attempts: Attempts) -> Self {
        let creator = calls.options.create.then(|| Creator::new(&calls, &call.target));
        Self { calls, call, attempts, is_at_sidecar: false, attempt: None, is_acknowledged: false, creator }
    }

    fn may_be_applied(&self) -> bool {
        self.attempts.was_applied || self.call.body.is_delivered()
    }

    /// Ends the current attempt, so that nothing more reaches the node, and returns the status for the client.
    fn interrupted(&mut self, why: Interruption) -> Status {
        self.attempts.was_applied |= self.call.body.withdraw();
        why.status(self.attempts.may_have_effect())
    }

    pub(super) async fn respond(mut self) -> http::Response<Body> {
        let mut interruption = Box::pin(self.calls.interruption(self.call.deadline, Phase::EndsWrites));
        let responded = tokio::select! {
            biased;
            responded = self.until_response() => responded,
            why = &mut interruption => Err(self.interrupted(why)),
        };
        match responded {
            Ok(response) => {
                self.call.body.commit();
                response.pass_on(Responding { write: self, interruption }).await
            }
            Err(status) => {
                self.call.record.end(status.code());
                status.into_http()
            }
        }
    }

    /// Retries until a response is worth passing on.
    async fn until_response(&mut self) -> Result<Response, Status> {
        if let Some(creator) = &self.creator {
            creator.ready().await;
        }
        loop {
            let mut failed = match self.try_once().await {
                Ok(response) => return Ok(response),
                Err(failed) => failed,
            };
            self.attempts.was_applied |= failed.failure == Failure::Lost;
            if let Some(Attempt { primary, .. }) = self.attempt.take() {
                failed.wait = Wait::after_write(primary.epoch, refusal::known_epoch(&failed.status));
            }
            self.calls.before_retry(&mut self.call, failed, self.attempts.may_have_effect()).await?;
        }
    }

    async fn try_once(&mut self) -> Result<Response, Failed> {
        let calls = Arc::clone(&self.calls);
        let creates = calls.options.create && !self.attempts.was_applied;
        if let Some(route) = calls.sidecar_route(&self.call, creates).await? {
            self.is_at_sidecar = true;
            let response = calls.try_sidecar(&mut self.call, &mut self.attempts, &route, true).await?;
            self.is_acknowledged = true;
            return Ok(response);
        }
        self.is_at_sidecar = false;
        let primary = calls.confirmed_primary(&self.call, calls.options.create).await?;
        let attempt = self.attempt.insert(Attempt::new(Arc::clone(&primary)));
        let mut response = calls.send_write(&mut self.call, attempt).await?;
        let lost = |status| Failed::new(Failure::Lost, status);
        if self.call.is_idempotent {
            response.finish().await.map_err(lost)?;
        }
        let Some(trailers) = response.trailers() else { return Ok(response) };
        if response::code(trailers) == Code::Ok {
            if self.call.is_idempotent {
                self.acknowledge(trailers, &response.head.headers).await.map_err(lost)?;
            }
            return Ok(response);
        }
        let status = response::status(trailers);
        if let Some(failure) = fence_failure(&status, &primary) {
            self.count_against_primary(&status);
            return Err(Failed::new(failure, status));
        }
        // A node that shuts down ends its calls like this. If it stays primary, the status is the service's own.
        if status.code() == Code::Unavailable
            && self.call.is_idempotent
            && let Wait::Epoch(later) = Wait::later_than(primary.epoch)
            && calls.supervisor.await_primary(&self.call.target, Some(later), BACKOFF_MAX).await.is_ok()
        {
            return Err(lost(status));
        }
        Ok(response)
    }

    fn count_against_primary(&self, status: &Status) {
        if let Some((attempt, failure)) = self.attempt.as_ref().zip(failing::evidence(status)) {
            self.calls.write_failed(attempt, failure);
        }
    }

    async fn acknowledge(&mut self, trailers: &HeaderMap, headers: &HeaderMap) -> Result<(), Status> {
        let Some(attempt) = &self.attempt else { return Err(Status::internal("no node was called")) };
        let responded = Instant::now();
        let acknowledged = self.calls.acknowledge(&self.call.target, attempt, [trailers, headers]).await;
        self.call.record.added(responded.elapsed());
        self.is_acknowledged = acknowledged.is_ok();
        acknowledged.inspect(|()| self.calls.failing.succeeded(&attempt.primary))
    }

    /// The status for the client after the node's last frame. `Ok`: the node's own.
    async fn conclude(&mut self, trailers: &HeaderMap, headers: &HeaderMap) -> Result<(), Status> {
        let code = response::code(trailers);
        let error = (code != Code::Ok).then(|| response::status(trailers));
        let fence = error
            .as_ref()
            .zip(self.attempt.as_ref())
            .and_then(|(status, attempt)| fence_failure(status, &attempt.primary));
        let was_applied = self.attempts.was_applied || trailers.contains_key(APPLIED_KEY);
        let is_delivered = error.is_some() && self.call.body.withdraw();
        error.iter().for_each(|status| self.count_against_primary(status));
        match decision::conclude(Ended { code, fence, was_applied, is_delivered }) {
            Conclusion::Acknowledge if self.is_acknowledged => Ok(()),
            Conclusion::Acknowledge => self.acknowledge(trailers, headers).await,
            Conclusion::PassOn { may_be_applied } => {
                self.attempts.was_applied = may_be_applied;
                Ok(())
            }
            Conclusion::NoNode => Err(refusal::no_node(&response::status(trailers))),
            Conclusion::OutcomeUnknown => {
                self.attempts.was_applied = true;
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

/// A write whose response is on its way to the client.
struct Responding {
    write: Write,
    interruption: BoxFuture<'static, Interruption>,
}

impl Ending for Responding {
    async fn next(&mut self, response: &mut Response) -> Next {
        tokio::select! {
            biased;
            next = response.next() => next,
            why = &mut self.interruption => Next::End(Err(self.write.interrupted(why))),
        }
    }

    async fn end(self, last: Result<HeaderMap, Status>, response: &mut Response) -> Result<HeaderMap, Status> {
        let Self { mut write, interruption } = self;
        let concluded = match last {
            Ok(trailers) if write.is_at_sidecar && sidecar::outcome(&trailers).is_some() => {
                Err(refusal::outcome_unknown(response::status(&trailers)))
            }
            Ok(trailers) if write.is_at_sidecar => Ok(trailers),
            Ok(trailers) => tokio::select! {
                biased;
                concluded = write.conclude(&trailers, &response.head.headers) => concluded.map(|()| trailers),
                why = interruption => Err(write.interrupted(why)),
            },
            Err(_) if write.call.is_expired() => Err(write.interrupted(Interruption::Deadline)),
            Err(status) => Err(refusal::outcome_unknown(status)),
        };
        let trailers = concluded.unwrap_or_else(|status| response::trailers(&status));
        write.call.record.end(response::code(&trailers));
        Ok(trailers)
    }
}

impl Calls {
    /// The primary, if the database confirms it. Otherwise a write could not be acknowledged, and the primary might not be fit as a
    /// source for its replicas.
    pub(super) async fn confirmed_primary(&self, call: &Call, creates: bool) -> Result<Arc<Primary>, Failed> {
        let mut found = self.supervisor.lookup(&call.target, Freshness::Cached).await;
        if creates && matches!(found, Err(Error::RepositoryNotFound)) {
            self.create(&call.target).await.map_err(|error| Failed::of(&error, &call.path))?;
            found = self.supervisor.lookup(&call.target, Freshness::Cached).await;
        }
        let found = match found {
            Ok(found) => found,
            Err(error) => return Err(self.without_fit_primary(call, &error).await),
        };
        match found.source {
            Source::Fresh | Source::Memory => Ok(found.primary),
            Source::Failsafe | Source::Behind => Err(self.unconfirmed(call)),
        }
    }

    /// The failure of a call that needs the primary, and whose lookup has failed. An outdated primary is replaced as soon as the node of
    /// an up-to-date replica is voted up.
    pub(super) async fn without_fit_primary(&self, call: &Call, error: &Error) -> Failed {
        if matches!(error, Error::PrimaryOutdated { .. })
            && let Ok(read) = self.supervisor.repository(&call.target).await
            && !read.facts.up_to_date().is_empty()
        {
            return Failed::new(Failure::Pending, refusal::of(error));
        }
        Failed::of(error, &call.path)
    }

    /// The failure of a call that needs the database's word, and has only a cached or stale one.
    pub(super) fn unconfirmed(&self, call: &Call) -> Failed {
        match self.supervisor.stale_database() {
            Some(stale) => Failed::of(&Error::DatabaseBehind(stale), &call.path),
            None => Failed::new(Failure::Refused, Status::unavailable("this router does not reach the database")),
        }
    }

    /// Sends a write to the primary, unless it could not get a write quorum.
    pub(super) async fn send_write(&self, call: &mut Call, attempt: &mut Attempt) -> Result<Response, Failed> {
        let primary = &*attempt.primary;
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        let node = self.supervisor.node(&node).ok_or(Error::PrimaryNotConfigured(node));
        let node = node.map_err(|error| Failed::new(Failure::Refused, refusal::of(&error)))?;
        let targets = self.supervisor.write_quorum(primary, self.options.copies.into()).await;
        let targets = targets.map_err(|error| match error {
            // It was removed after the lookup, and may be created again.
            Error::RepositoryNotFound => Failed::new(Failure::Pending, Failed::of(&error, &call.path).status),
            error => Failed::of(&error, &call.path),
        })?;
        attempt.needed = targets.needed;
        if self.nodes.is_down(node.node()) {
            self.write_failed(attempt, WriteFailure::Unreachable);
        }
        let route = Route { primary, is_source: true, is_write: true, targets: Some(&targets), of_sidecar: None };
        self.send(call, &node, route).await
    }
}
