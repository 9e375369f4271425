//! Calls the service for a write, and says what that has done to its data.

use crate::{
    engine::Shared,
    findings::Kind,
    payload::{Body, Incomplete, Payload},
    protocol::Executed,
    snapshot::backup,
};
use bytes::Bytes;
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt as _;
use quorate::{rules::sidecar::Condition, transport::grpc::span::Span};
use std::{io, pin::pin, time::Duration};
use tokio::time::timeout;
use tonic::{Code, Status};
use tower::{BoxError, Service as _, ServiceExt as _, util::BoxCloneSyncService};
use xxhash_rust::xxh3::xxh3_64;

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
    let boxed_body = |response: Response<B>| response.map(|body| Body::new(body.map_err(Into::into)));
    BoxCloneSyncService::new(service.map_response(boxed_body).map_err(Into::into))
}

/// The service as generated clients want it.
pub(crate) type Channel = BoxCloneSyncService<Request<tonic::body::Body>, Response<tonic::body::Body>, Status>;

pub(crate) fn channel(service: Service) -> Channel {
    let request = |request: Request<tonic::body::Body>| request.map(|body| Body::new(body.map_err(Into::into)));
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
    // A transfer breaks off at the first timeout, and the service then gets the time of a write.
    let limit = shared.options.import_timeout.saturating_add(shared.options.write_timeout);
    let done = to_its_end(shared, &format!("the {what} of {path}"), limit, work).await;
    shared.findings.clear(path, &shared.name, Kind::Importing);
    match &done {
        Ok(()) => shared.findings.clear(path, &shared.name, Kind::Failing),
        Err(error) => shared.findings.set(path, &shared.name, Condition::Failing(format!("{what}: {error}"))),
    }
    done.inspect_err(|error| tracing::warn!(%error, path, "the {what} has failed")).is_ok()
}

/// The method of an entry that changes nothing, and whose result is the digest of the repository. No URI has such a path.
pub(crate) const VERIFY: &str = "<verify>";

/// The response is empty, or the text of the error.
async fn digest(shared: &Shared, path: &str) -> Executed<Payload> {
    let digest = timeout(shared.options.write_timeout, shared.snapshots.digest(path)).await;
    match digest.map_err(Into::into).flatten() {
        Ok(digest) => Executed::Applied { response: Payload::of(Bytes::new()), digest: xxh3_64(&digest) },
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Executed::NotSent,
        Err(error) => Executed::Failed(Payload::of(error.to_string().into())),
    }
}

pub(crate) async fn execute(shared: &Shared, path: &str, write: &Payload, is_replay: bool) -> Executed<Payload> {
    if write.method == VERIFY {
        return digest(shared, path).await;
    } else if write.method == backup::RESTORE {
        return backup::execute(shared, path, write).await;
    }
    let (Ok(uri), Some(mut service)) = (write.method.parse(), ready(shared).await) else { return Executed::NotSent };
    let mut request = Request::new(write.body());
    (*request.method_mut(), *request.version_mut()) = (http::Method::POST, http::Version::HTTP_2);
    (*request.uri_mut(), *request.headers_mut()) = (uri, write.headers.headers());
    let (role, span) =
        (if is_replay { "replica" } else { "primary" }, Span::client(&write.method, request.headers_mut()));
    request.headers_mut().insert("quorate-role", HeaderValue::from_static(role));
    span.set("quorate.node", shared.name.as_str());
    span.set("quorate.role", role);
    if let Some(credential) = shared.options.replica_authorization.as_ref().filter(|_| is_replay) {
        request.headers_mut().insert(http::header::AUTHORIZATION, credential.clone());
    }
    let responded = async {
        let mut response = service.call(request).await.map_err(Incomplete::Broken)?;
        if response.status().is_client_error() && !response.headers().contains_key("grpc-status") {
            response =
                Status::invalid_argument(format!("the service has responded with {}", response.status())).into_http();
        }
        let (head, body) = response.into_parts();
        shared.store.spool.receive(&head.headers, body, shared.options.write_bytes_max).await
    };
    let received = to_its_end(shared, &write.method, shared.options.write_timeout, responded).await;
    let code = received.as_ref().ok().and_then(|(response, _)| response.end().get("grpc-status"));
    span.end(code.map_or(Code::Unavailable, Code::from_bytes));
    let (response, digest) = match received {
        Ok(received) => received,
        Err(Incomplete::Broken(error)) if error.is::<NotSent>() => return Executed::NotSent,
        Err(why) => return crashed(write, &why.to_string()),
    };
    let end = response.end();
    match end.get("grpc-status") {
        Some(b"0") => {
            if is_replay {
                shared.findings.clear(path, &shared.name, Kind::Failing);
            }
            let is_volatile = shared.options.volatile_methods.contains(&write.method);
            Executed::Applied { response, digest: if is_volatile { 0 } else { digest } }
        }
        Some(_) => {
            if let Some(status) = is_replay.then(|| Status::from_header_map(&end.headers())).flatten() {
                let why = format!("{} fails with {:?}: {}", write.method, status.code(), status.message());
                shared.findings.set(path, &shared.name, Condition::Failing(why));
            }
            Executed::Failed(response)
        }
        None => crashed(write, "the response has no `grpc-status`"),
    }
}

fn crashed(write: &Payload, why: &str) -> Executed<Payload> {
    tracing::error!(method = write.method, why, "the outcome of a write is unknown, so this replica needs a snapshot");
    Executed::Crashed
}
