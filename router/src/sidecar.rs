//! One attempt of a call at a sidecar, which replicates and confirms it by itself. It keeps the responses of writes by their request ids,
//! so every write is retried.

use super::{
    acknowledge::Attempt,
    call::{Call, Failed},
    decision::{self, Failure, Wait},
    failing,
    metadata::{self, encoded},
    refusal,
    response::{self, Response},
    routes::SidecarRoute,
    service::Calls,
    target::{self, VIRTUAL_STORAGE},
};
use http::HeaderMap;
use quorate::{
    Error,
    fencing::FenceRefusal,
    rules::{
        election::WriteFailure,
        health::Verdict,
        ids::RepositoryId,
        sidecar::{AGE_KEY, CRASHES_KEY, OUTCOME_KEY, Outcome},
    },
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;
use tonic::{Code, Status};

/// What the attempts of one call have in common.
pub(super) struct Attempts {
    began: Instant,
    /// The age that the client has given, if this is a retry of its own.
    age: Option<Duration>,
    crashes: u8,
    /// That of the last attempt.
    repository: Option<RepositoryId>,
    /// Whether a write may have been applied.
    pub(super) was_applied: bool,
}

impl Attempts {
    pub(super) fn new(headers: &HeaderMap) -> Result<Self, Status> {
        let millis = |text: String| {
            let wrong =
                |_| refusal::invalid(format!("`{AGE_KEY}` {text:.40?} is not allowed: it must be milliseconds"));
            text.parse().map(Duration::from_millis).map_err(wrong)
        };
        let age = target::value(headers, AGE_KEY)?.map(millis).transpose()?;
        Ok(Self { began: Instant::now(), age, crashes: 0, repository: None, was_applied: false })
    }

    /// Whether this call or an earlier one of the client may have been applied.
    pub(super) fn may_have_effect(&self) -> bool {
        self.was_applied || self.age.is_some()
    }
}

/// How the sidecar has cut a response off.
pub(super) fn outcome(headers: &HeaderMap) -> Option<Outcome> {
    Outcome::of(headers.get(OUTCOME_KEY)?.as_bytes())
}

impl Calls {
    /// Returns a response that the sidecar has confirmed.
    pub(super) async fn try_sidecar(
        &self,
        call: &mut Call,
        attempts: &mut Attempts,
        route: &SidecarRoute,
        is_write: bool,
    ) -> Result<Response, Failed> {
        let (primary, attempt) = (&*route.primary, Attempt::new(Arc::clone(&route.primary)));
        let repository = route.repository();
        // The path's next repository knows nothing of the attempt, although the service may have kept its data.
        if attempts.repository.replace(repository).is_some_and(|last| last != repository) && attempts.was_applied {
            return Err(Failed::new(Failure::Final, Status::not_found("the repository was removed")));
        }
        let node = self.supervisor.node(&route.node()).ok_or_else(|| Error::PrimaryNotConfigured(route.node()));
        let node = node.map_err(|error| Failed::new(Failure::Refused, refusal::of(&error)))?;
        if self.nodes.is_down(node.node()) {
            self.write_failed(&attempt, WriteFailure::Unreachable);
            // It may just have returned, and this supervisor may be the last to have seen enough good probes.
            if self.supervisor.health_consensus().is_some_and(|known| known.verdict(node.node()) == Verdict::Healthy) {
                let node = node.clone();
                tokio::spawn(async move { node.check_health().await });
            }
        }
        call.is_idempotent = true;
        let headers = &mut call.head.headers;
        headers.insert(VIRTUAL_STORAGE, encoded(primary.virtual_storage.as_str()));
        if let Some(earlier) = attempts.age.or(attempts.was_applied.then_some(Duration::ZERO)) {
            let age = earlier.saturating_add(attempts.began.elapsed());
            headers.insert(AGE_KEY, u64::try_from(age.as_millis()).unwrap_or(u64::MAX).into());
            headers.insert(CRASHES_KEY, u16::from(attempts.crashes).into());
        }
        let to =
            metadata::Route { primary, is_source: false, is_write, targets: None, of_sidecar: Some(&route.header) };
        let mut failed = match self.send(call, &node, to).await {
            Ok(response) => match confirmed(response, attempts, is_write).await {
                Ok(response) => {
                    self.weigh(&attempt, response.trailers().filter(|_| is_write));
                    return Ok(response);
                }
                Err(failed) => failed,
            },
            Err(failed) => failed,
        };
        if FenceRefusal::refused_by(&failed.status).is_some_and(|responder| responder != primary.storage) {
            self.nodes.reconnect(node.node());
        }
        attempts.was_applied |= is_write && failed.failure == Failure::Lost;
        self.routes.follow(&call.target, route, &failed.status);
        failed.wait = Wait::after_write(primary.epoch, refusal::known_epoch(&failed.status));
        Err(failed)
    }

    /// Counts the end of a write for or against its primary.
    fn weigh(&self, attempt: &Attempt, trailers: Option<&HeaderMap>) {
        match trailers {
            Some(trailers) if response::code(trailers) == Code::Ok => self.failing.succeeded(&attempt.primary),
            Some(trailers) => {
                _ = failing::evidence(&response::status(trailers)).map(|of| self.write_failed(attempt, of))
            }
            None => {}
        }
    }
}

async fn confirmed(mut response: Response, attempts: &mut Attempts, is_write: bool) -> Result<Response, Failed> {
    let first = outcome(&response.head.headers);
    if first == Some(Outcome::Confirmed) && is_write {
        response.finish().await.map_err(|status| Failed::new(Failure::Lost, status))?;
    }
    let outcome = response.trailers().and_then(outcome).or(first);
    if outcome == Some(Outcome::Confirmed) {
        response.remove(OUTCOME_KEY);
        return Ok(response);
    }
    let status = response.trailers().map_or_else(|| Status::internal("the node is no sidecar"), response::status);
    attempts.crashes = attempts.crashes.saturating_add(u8::from(outcome == Some(Outcome::Crashed)));
    attempts.was_applied |= outcome == Some(Outcome::Unknown);
    let is_fenced = FenceRefusal::refused_by(&status).is_some();
    let failure = decision::at_sidecar(outcome, is_fenced, is_write, attempts.crashes);
    // Without the sidecar's metadata.
    Err(Failed::new(failure, Status::with_details(status.code(), status.message(), status.details().to_vec().into())))
}
