//! Calls to the service, and the checks of what they have done.
//!
//! | file | job |
//! |---|---|
//! | `execution` | executes an entry, and resolves an ambiguous status |
//! | `snapshots`, `restore` | how the service exports and imports a repository; executes a restore |
//! | `load` | recognizes its refusals for load |
//! | `callers` | whose request id it is, and who is throttled |
//! | `handlers` | waits for handlers that may outlive their calls |
//! | `quarantine` | keeps a write that crashes the service from running again |
//! | `new_paths` | asks whether the service accepts a new repository's path |
//! | `rewind` | keeps a request until the service has accepted its stream |
//! | `environment` | what child processes do not inherit |
//! | `positions` | the position that the service stores with each write |
//! | `digests`, `sampling` | compares the data of replicas; chooses the writes after which that happens |

pub(crate) mod callers;
pub(crate) mod digests;
pub(crate) mod environment;
pub(crate) mod execution;
pub(crate) mod handlers;
pub(crate) mod load;
pub(crate) mod new_paths;
pub(crate) mod positions;
pub(crate) mod process_group;
pub(crate) mod quarantine;
pub(crate) mod restore;
pub(crate) mod rewind;
pub(crate) mod sampling;
pub(crate) mod snapshots;

use crate::{
    options::{Options, ServiceLife},
    payload::{Body, Spool},
    reports::findings::{Findings, Kind},
    runtime::Clock,
};
use bytes::Bytes;
use http::{HeaderName, Request, Response};
use http_body_util::BodyExt as _;
use quorate::{
    rules::{backoff::Backoff, ids::Storage, sidecar::Condition},
    transport::{LastResponse, Limiter},
};
use snapshots::Snapshots;
use std::{
    any::Any,
    io,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tonic::Status;
use tower::{BoxError, ServiceExt as _, util::BoxCloneSyncService};

const RECONNECT: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(100));

/// Tells the service whether it is called as the primary or as a replica.
pub(crate) const ROLE_KEY: HeaderName = HeaderName::from_static("quorate-role");

/// The replicated service, and what this node has learned about it.
pub(crate) struct Service {
    pub(crate) calls: Calls,
    pub(crate) snapshots: Arc<dyn Snapshots>,
    pub(crate) digests: digests::Digests,
    pub(crate) sampler: Mutex<sampling::Sampler>,
    pub(crate) positions: positions::Positions,
    pub(crate) handlers: handlers::Handlers,
    pub(crate) quarantine: Arc<quarantine::Quarantine>,
    pub(crate) debts: callers::Debts,
    pub(crate) limiter: Limiter,
    pub(crate) refusing: load::Refusing,
    pub(crate) last_response: Arc<LastResponse>,
    pub(crate) new_paths: new_paths::NewPaths,
    /// The calls that it should have ended by now.
    pub(crate) overdue: watch::Sender<Vec<String>>,
    pub(crate) on_slow_digest: OnSlowDigest,
    /// Takes large responses.
    pub(crate) spool: Spool,
    pub(crate) name: Storage,
    pub(crate) options: Arc<Options>,
    pub(crate) findings: Arc<Findings>,
    pub(crate) clock: Clock,
}

/// Gets the path of a repository whose digest is too slow for samples, and the time that it took.
pub(crate) type OnSlowDigest = Box<dyn Fn(&str, Duration) + Send + Sync>;

impl Service {
    pub(crate) fn sampler(&self) -> MutexGuard<'_, sampling::Sampler> {
        self.sampler.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The service's gRPC methods.
pub(crate) type Calls = BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>;

pub(crate) fn boxed<S, B>(service: S) -> Calls
where
    S: tower::Service<Request<Body>, Response = Response<B>, Error: Into<BoxError>, Future: Send>
        + Clone
        + Send
        + Sync
        + 'static,
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    // Each box would cost every call three allocations.
    if let Some(boxed) = (&service as &dyn Any).downcast_ref::<Calls>() {
        return boxed.clone();
    }
    let boxed_body = |response: Response<B>| response.map(|body| Body::new(body.map_err(Into::into)));
    BoxCloneSyncService::new(service.map_response(boxed_body).map_err(Into::into))
}

/// The service as generated clients want it.
pub(crate) type Channel = BoxCloneSyncService<Request<tonic::body::Body>, Response<tonic::body::Body>, Status>;

pub(crate) fn channel(service: Calls) -> Channel {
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
pub(crate) async fn ready(service: &Service) -> Option<Calls> {
    timeout(service.options.ready_timeout, service.calls.clone().ready_oneshot()).await.ok()?.ok()
}

/// For a question to a service that may still be starting.
async fn retry_until_connected<T, F: Future<Output = io::Result<T>>>(
    service: &Service,
    ask: impl Fn() -> F,
) -> io::Result<T> {
    let mut retry = RECONNECT;
    let deadline = Instant::now() + service.options.write_timeout;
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
pub(crate) async fn to_its_end<T>(service: &Service, what: &str, limit: Duration, call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    if let Ok(ended) = timeout(limit, &mut call).await {
        return ended;
    }
    let why = format!("its service has not ended {what} within {limit:?}");
    service.overdue.send_modify(|overdue| overdue.push(why.clone()));
    let ended = call.await;
    service.overdue.send_modify(|overdue| _ = overdue.iter().position(|one| *one == why).map(|at| overdue.remove(at)));
    ended
}

/// Runs an import or a removal, and logs its error.
pub(crate) async fn succeeds(
    service: &Service,
    path: &str,
    what: &str,
    work: impl Future<Output = io::Result<()>>,
) -> bool {
    handlers::until_ended(service, path).await;
    // A transfer breaks off at the first timeout, and the service then gets the time of a write.
    let limit = service.options.import_timeout.saturating_add(service.options.write_timeout);
    let done = to_its_end(service, &format!("the {what} of {path}"), limit, work).await;
    service.findings.clear(path, &service.name, Kind::Importing);
    let is_cut_off = done.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionAborted);
    if is_cut_off && service.options.service_life != ServiceLife::InProcess {
        service.handlers.may_run(path, true);
    }
    match &done {
        Ok(()) => service.findings.clear(path, &service.name, Kind::Failing),
        Err(error) => service.findings.set(path, &service.name, Condition::Failing(format!("{what}: {error}"))),
    }
    done.inspect_err(|error| tracing::warn!(%error, path, "the {what} has failed")).is_ok()
}
