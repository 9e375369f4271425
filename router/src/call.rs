//! What reads and writes have in common: one attempt at a node, the wait before the next, and the deadline.

use super::{
    Phase,
    decision::{self, Decision, Facts, Failure, Wait},
    metadata::{self, PATH_KEY, Route, encoded},
    nodes::{Lane, SHARED_METADATA_MAX},
    record::Record,
    refusal::{self, REPOSITORY_NOT_FOUND},
    replay::ReplayBody,
    response::Response,
    service::Calls,
};
use futures_util::future::{OptionFuture, pending};
use http::request::Parts;
use http_body_util::Full;
use quorate::{
    Error,
    actors::NodeHandle,
    rules::{election::Target, epoch::Epoch, health::error_tracker::Traffic, ids::RelativePath},
    telemetry::Meter,
    transport::grpc::{NodeChannel, never_arrived, span::Span},
};
use std::{future::poll_fn, time::Duration};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Status, body::Body, codegen::Bytes};
use tower::Service as _;

/// The first pause before a retry. A new primary ends a pause.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
pub(super) const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// One call of a client.
pub(super) struct Call {
    pub(super) head: Parts,
    pub(super) body: ReplayBody,
    pub(super) target: Target,
    pub(super) path: RelativePath,
    /// When its client gives up.
    pub(super) deadline: Option<Instant>,
    pub(super) record: Record,
    /// Whether it is a read, or a write that may be applied twice.
    pub(super) is_idempotent: bool,
    pub(super) retries: Retries,
}

/// How long a call may still be retried.
pub(super) struct Retries {
    /// When the router gives up to find a node.
    until: Instant,
    /// When the current attempt was sent.
    sent: Option<Instant>,
    /// The time of the longest attempt. It is not taken from `hold`, or no long call could be retried.
    longest: Duration,
    backoff: Duration,
    /// The latest epoch whose primary has ended a pause. It ends no second one: the next attempt may not go there, or fail there.
    awaited: Option<Epoch>,
}

impl Retries {
    pub(super) fn new(hold: Duration) -> Self {
        Self { until: Instant::now() + hold, sent: None, longest: Duration::ZERO, backoff: BACKOFF_MIN, awaited: None }
    }
}

/// A failed attempt.
pub(super) struct Failed {
    pub(super) status: Status,
    pub(super) failure: Failure,
    pub(super) wait: Wait,
}

impl Failed {
    pub(super) fn new(failure: Failure, status: Status) -> Self {
        Self { status, failure, wait: Wait::Backoff }
    }

    /// The supervisor could not name a node.
    pub(super) fn of(error: &Error, path: &RelativePath) -> Self {
        if error.is_retryable() {
            return Self { status: refusal::of(error), failure: Failure::Refused, wait: Wait::Primary };
        }
        let Error::RepositoryNotFound = error else { return Self::new(Failure::Final, refusal::of(error)) };
        let message = format!(
            "repository {:?} is not recorded: add it with `quorate repo add {} --reason TEXT`, or set `create = true` for the \
             router, so that the first write adds it",
            path.as_str(),
            refusal::quoted(path.as_str())
        );
        Self::new(Failure::Final, refusal::status(Code::NotFound, REPOSITORY_NOT_FOUND, message))
    }
}

/// Why the router ends a call that still runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interruption {
    Deadline,
    Stop,
}

impl Interruption {
    /// `may_be_applied`: whether the call is a write that may have had an effect.
    pub(super) fn status(self, may_be_applied: bool) -> Status {
        match (self, may_be_applied) {
            (Interruption::Deadline, _) => refusal::deadline_exceeded(),
            (Interruption::Stop, true) => refusal::outcome_unknown(Status::aborted("the router has stopped")),
            (Interruption::Stop, false) => refusal::stops(),
        }
    }
}

impl Call {
    /// Whether the client's deadline has passed. Timers of the node and of the connection then end the call with other codes.
    pub(super) fn is_expired(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }
}

impl Calls {
    /// A call of the router itself, with one empty message. It is not counted in metrics.
    pub(super) fn own_call(&self, method: &'static str, target: &Target) -> Option<Call> {
        let Target::Path(_, path) = target else { return None };
        let request = http::Request::post(method).header("content-type", "application/grpc").header("te", "trailers");
        let (head, ()) = request.header(PATH_KEY, encoded(path.as_str())).body(()).ok()?.into_parts();
        let body = Body::new(Full::new(Bytes::from_static(&[0; 5])));
        Some(Call {
            head,
            body: ReplayBody::new(body, self.buffered.clone()),
            target: target.clone(),
            path: path.clone(),
            deadline: None,
            record: Record::new(Meter::default(), Span::default(), Traffic::Write),
            is_idempotent: true,
            retries: Retries::new(Duration::ZERO),
        })
    }

    /// Returns at the deadline, or when the router's stop has reached this phase.
    pub(super) fn interruption(
        &self,
        deadline: Option<Instant>,
        at: Phase,
    ) -> impl Future<Output = Interruption> + use<> {
        let mut phases = self.phases.clone();
        async move {
            let stopped = async {
                if phases.wait_for(|phase| *phase >= at).await.is_err() {
                    pending::<()>().await;
                }
            };
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => Interruption::Deadline,
                () = stopped => Interruption::Stop,
            }
        }
    }

    /// Sends the call to a node. Returns the beginning of the response.
    pub(super) async fn send(
        &self,
        call: &mut Call,
        node: &NodeHandle<NodeChannel>,
        route: Route<'_>,
    ) -> Result<Response, Failed> {
        let down = || Status::unavailable(format!("{} is down, or this router does not reach it", node.storage()));
        if self.nodes.is_down(node.node()) {
            return Err(Failed::new(Failure::Refused, down()));
        }
        call.record.sent(node.node());
        call.retries.sent = Some(Instant::now());
        let mut head = call.head.clone();
        metadata::set(&mut head.headers, &route, &self.supervisor, call.deadline)
            .map_err(|status| Failed::new(Failure::Final, status))?;
        let size = metadata::size(&head.headers);
        let lane = match (call.body.is_short().await, route.is_write) {
            _ if size > SHARED_METADATA_MAX => Lane::Alone,
            (true, false) => Lane::Reads,
            (true, true) => Lane::Writes,
            (false, _) => Lane::Long,
        };
        let refused = |status| Failed::new(Failure::Refused, status);
        let body =
            call.body.replay().ok_or_else(|| refused(Status::unavailable("the request is no longer buffered")))?;
        let (mut connection, slot) = self.nodes.connection(node, lane, call.record.is_retried()).map_err(refused)?;
        let responded = async {
            poll_fn(|cx| connection.poll_ready(cx)).await?;
            let responding = connection.call(http::Request::from_parts(head, body));
            // The calls of a node that is down are ended once, and this one may have begun just after that.
            if self.nodes.is_down(node.node()) {
                return Err(down());
            }
            Response::begin(responding.await?, slot).await
        };
        responded.await.map_err(|status| {
            let may_have_arrived = call.body.withdraw() && !never_arrived(&status);
            if lane == Lane::Alone && refusal::is_protest(&status) && !may_have_arrived {
                return Failed::new(Failure::Final, refusal::metadata_refused(node.storage(), size));
            }
            Failed::new(if may_have_arrived { Failure::Lost } else { Failure::Refused }, status)
        })
    }

    /// Waits until the call can be retried, or returns the error for its client. `may_be_applied`: whether it is a write that any
    /// attempt may have applied.
    pub(super) async fn before_retry(
        &self,
        call: &mut Call,
        failed: Failed,
        may_be_applied: bool,
    ) -> Result<(), Status> {
        let Failed { status, failure, wait } = failed;
        call.body.withdraw();
        if call.is_expired() {
            return Err(refusal::deadline_exceeded());
        }
        let took = call.retries.sent.take().map_or(Duration::ZERO, |sent| sent.elapsed());
        call.retries.longest = call.retries.longest.max(took);
        let left = (call.retries.until + call.retries.longest).saturating_duration_since(Instant::now());
        let (is_idempotent, can_replay) = (call.is_idempotent, call.body.can_replay());
        match decision::decide(Facts { failure, may_be_applied, is_idempotent, can_replay, is_late: left.is_zero() }) {
            Decision::Retry => call.record.retried(),
            Decision::Fail => return Err(status),
            Decision::NoNode => return Err(refusal::no_node(&status)),
            Decision::OutcomeUnknown => return Err(refusal::outcome_unknown(status)),
        }
        if wait == Wait::Nothing {
            return Ok(());
        }
        let unknown = |status| if may_be_applied { refusal::outcome_unknown(status) } else { status };
        let _waits = self.waiting.begin(&call.target).map_err(unknown)?;
        let is_first = call.retries.backoff == BACKOFF_MIN;
        let backoff = sleep(call.retries.backoff.min(left));
        call.retries.backoff = (call.retries.backoff * 2).min(BACKOFF_MAX);
        let has_news = match wait {
            Wait::Nothing | Wait::Backoff => false,
            Wait::Epoch(epoch) if call.retries.awaited >= Some(epoch) => false,
            Wait::Epoch(epoch) => {
                let limit = backoff.deadline().saturating_duration_since(Instant::now());
                let is_elected = self.supervisor.await_primary(&call.target, Some(epoch), limit).await.is_ok();
                call.retries.awaited = call.retries.awaited.max(is_elected.then_some(epoch));
                is_elected
            }
            // A cached primary ends this wait at once, also if the call cannot use it.
            Wait::Primary => self.supervisor.await_primary(&call.target, None, left).await.is_ok() && is_first,
        };
        if !has_news {
            backoff.await;
        }
        Ok(())
    }
}
