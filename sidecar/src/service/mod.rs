//! Calls to the service, and the checks of what they have done.
//!
//! | file | job |
//! |---|---|
//! | `execution` | executes an entry, and resolves an ambiguous status |
//! | `handlers` | waits for handlers that may outlive their calls |
//! | `quarantine` | keeps a write that crashes the service from running again |
//! | `new_paths` | asks whether the service accepts a new repository's path |
//! | `rewind` | keeps a request until the service has accepted its stream |
//! | `environment` | what child processes do not inherit |
//! | `positions` | the position that the service stores with each write |
//! | `digests`, `sampling` | compares the data of replicas; chooses the writes after which that happens |

pub(crate) mod digests;
pub(crate) mod environment;
pub(crate) mod execution;
pub(crate) mod handlers;
pub(crate) mod new_paths;
pub(crate) mod positions;
pub(crate) mod quarantine;
pub(crate) mod rewind;
pub(crate) mod sampling;

use crate::{
    engine::Shared,
    findings::Kind,
    options::ServiceLife,
    payload::{Body, Payload},
    protocol::Purpose,
    snapshot::backup,
};
use bytes::Bytes;
use digests::Comparison;
use http::{HeaderName, Request, Response};
use http_body_util::BodyExt as _;
use quorate::rules::{backoff::Backoff, sidecar::Condition};
use std::{any::Any, io, pin::pin, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tower::{BoxError, ServiceExt as _, util::BoxCloneSyncService};

const RECONNECT: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(100));

/// Tells the service whether it is called as the primary or as a replica.
pub(crate) const ROLE_KEY: HeaderName = HeaderName::from_static("quorate-role");

pub(crate) type Service = BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>;

pub(crate) fn boxed<S, B>(service: S) -> Service
where
    S: tower::Service<Request<Body>, Response = Response<B>, Error: Into<BoxError>, Future: Send>
        + Clone
        + Send
        + Sync
        + 'static,
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    // Each box would cost every call three allocations.
    if let Some(boxed) = (&service as &dyn Any).downcast_ref::<Service>() {
        return boxed.clone();
    }
    let boxed_body = |response: Response<B>| response.map(|body| Body::new(body.map_err(Into::into)));
    BoxCloneSyncService::new(service.map_response(boxed_body).map_err(Into::into))
}

/// The service as generated clients want it.
pub(crate) type Channel = BoxCloneSyncService<Request<tonic::body::Body>, Response<tonic::body::Body>, Status>;

pub(crate) fn channel(service: Service) -> Channel {
    let request = |mut request: Request<tonic::body::Body>| {
        // Health checks and reflection come with a signature, with which the service could call other nodes.
        request.headers_mut().remove("quorate-token");
        request.map(|body| Body::new(body.map_err(Into::into)))
    };
    let response = |response: Response<Body>| response.map(tonic::body::Body::new);
    let status = |error: BoxError| match error.is::<NotSent>() {
        true => Status::unavailable(error.to_string()),
        false => Status::from_error(error),
    };
    BoxCloneSyncService::new(service.map_request(request).map_response(response).map_err(status))
}

/// The error of a call that the service has not received. Any other error of a write counts as a crash.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct NotSent(pub BoxError);

/// The service, once it can take a call.
pub(crate) async fn ready(shared: &Shared) -> Option<Service> {
    timeout(shared.options.ready_timeout, shared.service.clone().ready_oneshot()).await.ok()?.ok()
}

/// For a question to a service that may still be starting.
async fn retry_until_connected<T, F: Future<Output = io::Result<T>>>(
    shared: &Shared,
    ask: impl Fn() -> F,
) -> io::Result<T> {
    let mut retry = RECONNECT;
    let deadline = Instant::now() + shared.options.write_timeout;
    loop {
        match ask().await {
            Err(error) if error.kind() == io::ErrorKind::NotConnected && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(retry.pause()).await;
    }
}

/// Runs a call that changes data. It cannot be given up: a handler goes on after its stream was reset, and would change the data behind
/// the log's back.
pub(crate) async fn to_its_end<T>(shared: &Shared, what: &str, limit: Duration, call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    if let Ok(ended) = timeout(limit, &mut call).await {
        return ended;
    }
    let why = format!("its service has not ended {what} within {limit:?}");
    shared.overdue.send_modify(|overdue| overdue.push(why.clone()));
    let ended = call.await;
    shared.overdue.send_modify(|overdue| _ = overdue.iter().position(|one| *one == why).map(|at| overdue.remove(at)));
    ended
}

/// Runs an import or a removal, and logs its error.
pub(crate) async fn succeeds(
    shared: &Shared,
    path: &str,
    what: &str,
    work: impl Future<Output = io::Result<()>>,
) -> bool {
    handlers::until_ended(shared, path).await;
    // A transfer breaks off at the first timeout, and the service then gets the time of a write.
    let limit = shared.options.import_timeout.saturating_add(shared.options.write_timeout);
    let done = to_its_end(shared, &format!("the {what} of {path}"), limit, work).await;
    shared.findings.clear(path, &shared.name, Kind::Importing);
    let is_cut_off = done.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionAborted);
    if is_cut_off && shared.options.service_life != ServiceLife::InProcess {
        shared.handlers.may_run(path, true);
    }
    match &done {
        Ok(()) => shared.findings.clear(path, &shared.name, Kind::Failing),
        Err(error) => shared.findings.set(path, &shared.name, Condition::Failing(format!("{what}: {error}"))),
    }
    done.inspect_err(|error| tracing::warn!(%error, path, "the {what} has failed")).is_ok()
}

/// The method of an entry that changes nothing, and whose result is the digest of the repository. No URI has such a path.
pub(crate) const VERIFY: &str = "<verify>";

pub(crate) fn purpose(request: &Payload) -> Purpose {
    match (request.method.as_str(), Comparison::of(request)) {
        (VERIFY, Comparison::Settlement { .. }) => Purpose::Settlement,
        (VERIFY, _) => Purpose::Verification,
        (backup::RESTORE, _) => Purpose::Restore,
        _ => Purpose::Write,
    }
}
