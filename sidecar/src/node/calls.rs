//! Turns a router's call into a read or a write of the engine, and its result into a response with an [`Outcome`].

use super::Node;
use crate::{
    driver::error::Error,
    engine::front::Attempt,
    payload::Body,
    protocol::{Claim, Refusal, RequestId, Retry, Route},
    service::{ROLE_KEY, load, new_paths},
};
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Request, Response, request::Parts};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use percent_encoding::percent_decode;
use quorate::{
    fencing::{CALL_KEY, EpochGuard, FenceRefusal, REPOSITORY_KEY},
    rules::load::{Ending, PUSHBACK_KEY, PUSHBACK_MILLIS, REFUSED_KEY, Resource},
    rules::sidecar::{AGE_KEY, CRASHES_KEY, CREATED_KEY, FILES_KEY, OUTCOME_KEY, Outcome, PROGRAM_PREFIX, ROUTE_KEY},
    transport::grpc::{grpc_timeout, span::Span, tunnel},
};
use std::{
    borrow::Cow,
    convert::Infallible,
    sync::{PoisonError, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status, body::Body as GrpcBody};
use tower::{BoxError, ServiceExt as _};
use xxhash_rust::xxh3::xxh3_128;

const PATH_KEY: &str = "quorate-path";
const REQUEST_ID_KEY: &str = "quorate-request-id";
/// The keys `quorate-*` that reach the service, beside those of the engine.
const OF_SERVICES: [&str; 4] = [PATH_KEY, REPOSITORY_KEY, REQUEST_ID_KEY, tunnel::PORT_KEY];

/// A call without a response from the service.
pub(super) struct Ended(pub(super) Outcome, pub(super) Status);

impl Ended {
    fn new(outcome: Outcome, code: Code, why: impl Into<String>) -> Self {
        Self(outcome, Status::new(code, why))
    }

    fn invalid(why: impl Into<String>) -> Self {
        Self::new(Outcome::Invalid, Code::FailedPrecondition, why)
    }

    /// Names this node, so that a router notices if it meant another.
    fn misdirected(node: &Node, problem: String) -> Self {
        Self(Outcome::Refused, FenceRefusal::InvalidMetadata { problem }.before_service(node.membership.name()))
    }

    pub(super) fn of(error: Error, presented: &Claim) -> Self {
        let unavailable = |outcome, why: &str| Self::new(outcome, Code::Unavailable, why);
        match error {
            Error::Refused(Refusal::Fenced(Claim { repository, epoch: current, primary: Some(primary) }))
                if repository == presented.repository && current > presented.epoch =>
            {
                let stale = FenceRefusal::StaleEpoch { repository, presented: presented.epoch, current, primary };
                Self(Outcome::Refused, stale.to_status())
            }
            Error::Refused(Refusal::Fenced(_)) => unavailable(Outcome::Refused, "the repository was removed"),
            Error::Refused(Refusal::Busy) => unavailable(Outcome::Refused, "too many calls wait for the repository"),
            Error::Refused(Refusal::ServiceUnavailable) => {
                unavailable(Outcome::Refused, "the sidecar does not reach its service")
            }
            Error::Refused(Refusal::Interrupted) => unavailable(Outcome::Interrupted, "the primary has changed"),
            Error::Refused(Refusal::ServiceCrashed) => unavailable(Outcome::Crashed, "the service crashed during it"),
            Error::Refused(Refusal::OutcomeUnknown) => unavailable(
                Outcome::Unknown,
                "the service has crashed during it twice, or no node has kept the request ids since its first attempt",
            ),
            Error::RequestIdReused | Error::Quarantined => {
                Self::new(Outcome::Unknown, Code::FailedPrecondition, error.to_string())
            }
            Error::Overloaded(_) => {
                // Routers would count UNAVAILABLE against the node, and RESOURCE_EXHAUSTED as a full disk.
                Self(Outcome::Refused, with_pushback(Status::aborted(error.to_string())))
            }
            Error::Begun => unavailable(Outcome::Unknown, &error.to_string()),
            Error::TooLarge(_) => Self::new(Outcome::Invalid, Code::ResourceExhausted, error.to_string()),
            Error::DiskFull(_) => Self::new(Outcome::Refused, Code::ResourceExhausted, error.to_string()),
            Error::Incomplete(_) | Error::Unrestorable(_) => Self::invalid(error.to_string()),
            Error::NoQuorum | Error::NotRunning(_) => unavailable(Outcome::Refused, &error.to_string()),
            Error::Service(_) => unavailable(Outcome::Crashed, &error.to_string()),
            Error::Unconfirmed | Error::Stalled(_) | Error::Log(_) => {
                unavailable(Outcome::Interrupted, &error.to_string())
            }
        }
    }
}

fn marked(mut response: Response<GrpcBody>, outcome: Outcome) -> Response<GrpcBody> {
    response.headers_mut().insert(OUTCOME_KEY, HeaderValue::from_static(outcome.as_str()));
    response
}

pub(super) async fn respond(node: &Node, request: Request<GrpcBody>) -> Response<GrpcBody> {
    node.was_called.store(true, Ordering::Relaxed);
    let (mut head, body) = request.into_parts();
    let span = Span::server(head.uri.path(), &mut head.headers);
    span.set("quorate.node", node.membership.name().as_str());
    call(node, head, body).await.unwrap_or_else(|Ended(outcome, status)| {
        span.set("quorate.outcome", outcome.as_str());
        span.end(status.code());
        marked(status.into_http(), outcome)
    })
}

fn text<'a>(headers: &'a HeaderMap, key: &str) -> Option<Cow<'a, str>> {
    percent_decode(headers.get(key)?.as_bytes()).decode_utf8().ok()
}

/// Removes what only the sidecar may know, such as the signature of the call.
fn for_service(headers: &mut HeaderMap) {
    let is_own = |key: &str| key.starts_with("quorate-") && !OF_SERVICES.contains(&key);
    for key in headers.keys().filter(|key| is_own(key.as_str())).cloned().collect::<Vec<_>>() {
        headers.remove(key);
    }
}

async fn call(node: &Node, mut head: Parts, body: GrpcBody) -> Result<Response<GrpcBody>, Ended> {
    if let Some(method) = head.uri.path().strip_prefix(PROGRAM_PREFIX) {
        head.uri = method.parse().map_err(|_| Ended::invalid("the call names no method of the program"))?;
    }
    let (headers, method) = (&head.headers, head.uri.path());
    let is_internal = ["/quorate.node.", "/quorate.snapshot."].iter().any(|own| method.starts_with(own));
    let is_tunnel = method == tunnel::METHOD;
    if is_tunnel && node.front.is_none() {
        return Err(Ended::invalid(format!(
            "{} runs without --files, so it takes no TCP connections",
            node.membership.name()
        )));
    }
    let guard = head.extensions.get::<EpochGuard>().filter(|_| is_tunnel || !is_internal);
    let path = text(headers, PATH_KEY).filter(|path| !path.is_empty());
    let Some((guard, path)) = guard.zip(path.map(Cow::into_owned)) else {
        return Err(Ended::invalid("this node is a sidecar, and takes only the calls of routers of its own version"));
    };
    if headers.contains_key(FILES_KEY) != node.front.is_some() {
        let mode = if node.front.is_some() { "with" } else { "without" };
        let why = format!(
            "{} runs {mode} --files, which the router does not expect: a virtual storage has one mode, and routers need their sidecars' version",
            node.membership.name()
        );
        return Err(Ended::misdirected(node, why));
    }
    node.seeds.ensure_free(&path).map_err(|why| Ended::new(Outcome::Refused, Code::Unavailable, why))?;
    let is_read = headers.get(CALL_KEY).is_some_and(|kind| kind == "read");
    if is_read && node.front.is_none() && headers.get("quorate-read").is_some_and(|from| from == "replica") {
        return Ok(Box::pin(read_as_replica(node, &path, head, body)).await.unwrap_or_else(Status::into_http));
    }
    let route = text(headers, ROUTE_KEY).and_then(|route| serde_json::from_str::<Route>(&route).ok());
    let is_fenced = |route: &Route| (route.claim.repository, route.claim.epoch) == (guard.repository(), guard.epoch());
    let Some(route) = route.filter(is_fenced) else {
        // A router of this version learns within milliseconds what the node is.
        let why = format!(
            "{} is a sidecar, and the call has no `{ROUTE_KEY}`: all nodes of a virtual storage must be sidecars, and routers need their version",
            node.membership.name()
        );
        return Err(Ended::misdirected(node, why));
    };
    if let Some(primary) = route.claim.primary.as_ref().filter(|primary| *primary != node.membership.name()) {
        return Err(Ended::misdirected(node, format!("the address of {primary} leads to {}", node.membership.name())));
    }
    let of = text(headers, "quorate-virtual-storage").unwrap_or_default();
    node.membership.serves(&of).map_err(|why| Ended::new(Outcome::Refused, Code::Unavailable, why))?;
    if let Some(calls) = text(headers, REFUSED_KEY).and_then(|calls| calls.parse().ok()) {
        record_refusals(node, Resource::Node, &path, calls);
    }
    let claim = route.claim.clone();
    let arrived = Instant::now();
    if headers.contains_key(CREATED_KEY)
        && let Err(why) = Box::pin(new_paths::check(&node.engine.parts.service, &node.engine.parts.logs, &path)).await
    {
        let why = format!("the path {path:?} is not allowed for a new repository: {why}");
        return Err(Ended::new(Outcome::Invalid, Code::InvalidArgument, why));
    }
    let write = if is_read { None } else { Some(attempt(&head, arrived.elapsed())?) };
    for_service(&mut head.headers);
    let plain = |body: GrpcBody| Body::new(body.map_err(Into::into));
    let response = match (&node.front, write) {
        (Some(front), _) => {
            let reserved = node.engine.parts.metadata.reserve(&head.headers);
            let _reservation = reserved.map_err(|error| Ended::of(error, &claim))?;
            front.call(node.primary(&path, route), write, Request::from_parts(head, plain(body))).await
        }
        (None, None) => node.engine.read(&path, route, Request::from_parts(head, plain(body))).await,
        (None, Some(Attempt { id, retry })) => {
            let _running = node.writes.lock().unwrap_or_else(PoisonError::into_inner).subscribe();
            let request = Request::from_parts(head, without_pauses(body, node.upload_timeout));
            node.engine.write(&path, route, id, retry, request).await
        }
    };
    if let Err(Error::Refused(Refusal::Fenced(known))) = &response
        && (known.primary.is_none() || known.repository != claim.repository)
    {
        node.engine.is_blocked(
            &path,
            claim.repository,
            "it was removed. Was the database restored? Run `quorate repo remove`",
        );
    }
    if let Err(Error::Overloaded(resource)) = response {
        record_refusals(node, resource, &path, 1);
    }
    let response = response.map_err(|error| Ended::of(error, &claim))?;
    Ok(marked(response.map(|body| with_outcome(body, claim)), Outcome::Confirmed))
}

fn record_refusals(node: &Node, resource: Resource, path: &str, calls: u64) {
    node.engine.parts.refusals().record(node.engine.parts.now(), resource, path, calls);
}

/// Passes a read to the service, without any confirmation.
async fn read_as_replica(
    node: &Node,
    path: &str,
    mut head: Parts,
    body: GrpcBody,
) -> Result<Response<GrpcBody>, Status> {
    let service = &node.engine.parts.service;
    let deadline = grpc_timeout(&head.headers).and_then(|timeout| Instant::now().checked_add(timeout));
    let Some(permit) = service.limiter.acquire(load::tenant(path), head.uri.path(), deadline).await else {
        record_refusals(node, Resource::Service, path, 1);
        // Routers pass this on as the service's own status.
        return Err(with_pushback(Status::resource_exhausted(Error::Overloaded(Resource::Service).to_string())));
    };

    for_service(&mut head.headers);
    head.headers.insert(ROLE_KEY, HeaderValue::from_static("replica"));
    let response = node.service.clone().oneshot(Request::from_parts(head, body)).await;
    let response = response.map_err(|status| Status::unavailable(status.message()))?;
    service.last_response.record();
    permit.end(Ending::Answered);
    Ok(response)
}

fn with_pushback(mut status: Status) -> Status {
    status.metadata_mut().insert(PUSHBACK_KEY, PUSHBACK_MILLIS.into());
    status
}

/// Reads the metadata of a write that has `waited` in this sidecar.
fn attempt(head: &Parts, waited: Duration) -> Result<Attempt, Ended> {
    if head.method != http::Method::POST {
        return Err(Ended::invalid(format!("the HTTP method {} is not allowed: a write must be POST", head.method)));
    }
    let headers = &head.headers;
    let id = headers.get(REQUEST_ID_KEY).filter(|id| !id.as_bytes().trim_ascii().is_empty());
    let id = id
        .ok_or_else(|| Ended::invalid(format!("an empty `{REQUEST_ID_KEY}` is not allowed: it must name one write")))?;
    let crashes = text(headers, CRASHES_KEY).and_then(|crashes| crashes.parse().ok()).unwrap_or(0);
    let age = text(headers, AGE_KEY).map(|age| Duration::from_millis(age.parse().unwrap_or(u64::MAX)));
    Ok(Attempt {
        id: RequestId(xxh3_128(&[head.uri.path().as_bytes(), b" ", id.as_bytes()].concat())),
        retry: age.map(|age| Retry { age: age.saturating_add(waited), crashes }),
    })
}

/// The client of a bidirectional write waits for a response before it ends its request, and the write waits for that end.
fn without_pauses(body: GrpcBody, limit: Duration) -> Body {
    Body::new(StreamBody::new(stream::try_unfold(body, move |mut body| async move {
        let paused = |_| {
            format!(
                "it has paused for {limit:?}. A write begins when its request has ended, so it cannot be bidirectional"
            )
        };
        let frame = timeout(limit, body.frame()).await.map_err(paused)?.transpose()?;
        Ok::<_, BoxError>(frame.map(|frame| (frame, body)))
    })))
}

/// Ends a stream that the engine has cut off with a status.
fn with_outcome(body: Body, claim: Claim) -> GrpcBody {
    if body.is_end_stream() {
        return GrpcBody::empty();
    }
    let ended = move |error: BoxError| {
        let error = error.downcast().map_or_else(Error::Service, |error| *error);
        let Ended(outcome, status) = Ended::of(error, &claim);
        Frame::trailers(marked(status.into_http(), outcome).into_parts().0.headers)
    };
    GrpcBody::new(StreamBody::new(
        BodyStream::new(body).map(move |frame| Ok::<_, Infallible>(frame.unwrap_or_else(&ended))),
    ))
}
