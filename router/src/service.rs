//! Takes a client's call: checks it, finds its repository, and hands it to a read or a write.

use crate::{
    call::{
        Age, Call, Effect, Phase, Retries,
        context::{Calls, Shared},
        progress::Progress,
        record::Record,
        replay::ReplayBody,
        response,
    },
    field,
    metadata::{self, PATH_KEY, READ_KEY, REQUEST_ID_KEY, encoded},
    options::Classified,
    protocols::{ProtocolState, Protocols},
    read::Read,
    reflection::is_internal,
    refusal,
    shed::Shedder,
    standard::{self, OwnHealth, Responder},
    target,
    write::Write,
};
use http::{HeaderValue, Uri, request::Parts};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::graceful::GracefulConnection,
};
use percent_encoding::percent_decode_str;
use quorate::{
    rules::{election::Target, health::error_tracker::Traffic, ids::RelativePath},
    transport::grpc::{CORRELATION_ID_KEY, WriteCoalescer, grpc_timeout, span::Span},
};
use std::{
    convert::Infallible,
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::Instant,
};
use tonic::{Status, body::Body};
use uuid::Uuid;

/// Maximum number of calls in progress on one connection of a client. Further ones wait at the client.
const STREAMS_MAX: u32 = 4_096;
/// Maximum number of bytes of all calls of a connection that the router takes before nodes do: all that HTTP/2 allows.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
/// The same for one call, 512 KiB. So calls that their nodes do not read never hold up another one.
const STREAM_WINDOW: u32 = CONNECTION_WINDOW / STREAMS_MAX;
/// Maximum number of calls of one connection that are cancelled before the router has seen them. Then it closes the connection.
const CANCELLED_MAX: usize = 4 * STREAMS_MAX as usize;
/// An idle client is pinged after this time.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Serves the calls of one thread.
pub(super) struct Service {
    pub(super) protocols: Arc<Protocols>,
    health: OwnHealth,
    shedder: Shedder,
    /// Request ids are this random number and a counter. A random one for each call would cost a system call.
    id_prefix: u64,
    ids: AtomicU64,
}

impl Service {
    /// Must be called within the thread's runtime.
    pub(super) fn new(shared: Shared, state: ProtocolState) -> Self {
        let protocols = Arc::new(Protocols::new(Arc::new(Calls::new(shared)), state));
        let health = OwnHealth::new(&protocols);
        Self {
            protocols,
            health,
            shedder: Shedder::new(),
            id_prefix: Uuid::new_v4().as_u64_pair().0,
            ids: AtomicU64::new(0),
        }
    }

    async fn respond(&self, request: http::Request<Body>) -> http::Response<Body> {
        let calls = &*self.protocols.calls;
        let (mut head, body) = request.into_parts();
        let deadline = grpc_timeout(&head.headers).and_then(|timeout| Instant::now().checked_add(timeout));
        let _reservation = match check_method(&head.uri).and_then(|()| calls.large_metadata.reserve(&head.headers)) {
            Ok(reservation) => reservation,
            Err(status) => return status.into_http(),
        };
        let body = ReplayBody::new(body, calls.buffered.clone());
        let classified = calls.options.classify(head.uri.path());
        let mut program = None;
        if classified.is_none() {
            match Box::pin(standard::responder(calls, &head, &body)).await {
                Ok(Responder::Program(of, path)) => program = Some((Target::Path(of, path.clone()), path)),
                Ok(Responder::Router) => return self.health.respond(head, body).await,
                Ok(Responder::Node(node)) => {
                    return Box::pin(standard::pass_on(calls, &node, head, body))
                        .await
                        .unwrap_or_else(Status::into_http);
                }
                Err(status) => return status.into_http(),
            }
        }
        let Classified { kind, is_guess } = classified.unwrap_or(Classified { kind: Traffic::Read, is_guess: false });
        let span = Span::server(head.uri.path(), &mut head.headers);
        let mut record = Record::new(calls.supervisor.meter().clone(), span, kind);
        record.count_in(&calls.traffic, deadline);
        let found = async {
            if kind == Traffic::Write {
                metadata::check_request_id(&head.headers)?;
            }
            let age = Age::of(&head.headers)?;
            let Some(program) = program else { return Ok((age, find_target(calls, &head, &body, deadline).await?)) };
            head.uri = standard::for_program(&head.uri)?;
            Ok::<_, Status>((age, program))
        };
        let (age, (target, path)) = match found.await {
            Ok(found) => found,
            Err(status) => {
                record.end(status.code());
                return status.into_http();
            }
        };
        let routes = &self.protocols.sidecar_routes.cache;
        // A guessed read may be a write.
        let may_be_applied = age.given.is_some() && (kind == Traffic::Write || is_guess);
        let needs_primary = kind == Traffic::Write || !head.headers.contains_key(READ_KEY);
        if needs_primary
            && let Some(refusal) = self.shedder.refuse(routes, &target, head.uri.path(), deadline, may_be_applied)
        {
            record.end(response::code(refusal.headers()));
            return refusal;
        }

        let is_for_program = calls.replicates_files(&target);
        if is_guess && !is_for_program {
            calls.waiting.guesses.record(head.uri.path(), kind);
        }
        record.span.set("quorate.repository", path.as_str());
        metadata::strip(&mut head.headers);
        head.headers.insert(PATH_KEY, encoded(path.as_str()));
        let id = head.headers.entry(REQUEST_ID_KEY).or_insert_with(|| self.next_id()).clone();
        head.headers.entry(CORRELATION_ID_KEY).or_insert(id);
        let is_idempotent = kind == Traffic::Read || calls.options.is_idempotent(head.uri.path());
        let retries = Retries::new(calls.options.hold);
        let effect = Effect::default();
        let progress = Progress::new(target.clone(), kind);
        let call = Call {
            head,
            body,
            target,
            path,
            deadline,
            record,
            progress,
            is_idempotent,
            is_for_program,
            retries,
            age,
            effect,
        };
        // Boxed, so that a refused call does not pay for the size of this future.
        Box::pin(self.forward(call, kind, is_guess)).await
    }

    async fn forward(&self, call: Call, kind: Traffic, is_guess: bool) -> http::Response<Body> {
        let write = match kind {
            Traffic::Write => call,
            Traffic::Read => match Read::new(Arc::clone(&self.protocols), call, is_guess).respond().await {
                ControlFlow::Break(response) => return response,
                ControlFlow::Continue(write) => *write,
            },
        };
        Write::new(Arc::clone(&self.protocols), write).respond().await
    }

    fn next_id(&self) -> HeaderValue {
        encoded(&format!("{:016x}{:016x}", self.id_prefix, self.ids.fetch_add(1, Ordering::Relaxed)))
    }
}

/// Serves the calls of one connection.
pub(super) fn serve_calls(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    service: Arc<Service>,
) -> impl GracefulConnection<Error = hyper::Error> + Send {
    let service = service_fn(move |request: http::Request<Incoming>| {
        let service = Arc::clone(&service);
        // The future is large, and would be copied several times on its way into a task.
        Box::pin(async move { Ok::<_, Infallible>(service.respond(request.map(Body::new)).await) })
    });
    http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // More than the limit, so that a call beyond it gets a status that names it.
        .max_header_list_size(4 * metadata::METADATA_MAX as u32)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        // The default is a total for the connection's life, after which all its calls fail.
        .max_local_error_reset_streams(None)
        .auto_date_header(false)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .serve_connection(TokioIo::new(WriteCoalescer::new(socket)), service)
}

/// The repository that a call is for.
async fn find_target(
    calls: &Calls,
    head: &Parts,
    body: &ReplayBody,
    deadline: Option<Instant>,
) -> Result<(Target, RelativePath), Status> {
    let virtual_storage = target::virtual_storage(&head.headers, &calls.supervisor.config())?;
    let text = match (target::value(&head.headers, &calls.options.path_key)?, &calls.options.field) {
        (None, Some(field)) => tokio::select! {
            biased;
            text = field::first_text(body, &head.headers, field.numbers()) => text?,
            why = calls.interruption(deadline, Phase::EndsReads) => return Err(why.status(false)),
        },
        (text, _) => text,
    };
    let path = target::path(text, &calls.options)?;
    Ok((Target::Path(virtual_storage, path.clone()), path))
}

/// Refuses quorate's own services in any spelling: the router would sign the call with the epoch and the token. And paths that a node
/// might read as another method than the router does.
fn check_method(uri: &Uri) -> Result<(), Status> {
    let path = uri.path();
    let is_plain = |part: &str| !part.is_empty() && part != ".." && !part.contains(['%', ';', '\\']);
    let mut parts = path.split('/');
    let is_method = uri.query().is_none() && parts.next() == Some("") && parts.clone().all(is_plain);
    let is_own = |part: &str| {
        part.get(..8).is_some_and(|start| start.eq_ignore_ascii_case("quorate."))
            && is_internal(&part.to_ascii_lowercase())
    };
    if is_method && parts.clone().count() >= 2 && !parts.any(is_own) {
        return Ok(());
    }
    let shown: String = percent_decode_str(path).decode_utf8_lossy().chars().take(200).collect();
    Err(refusal::unknown_method(&shown))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_services_of_nodes_and_fences_are_refused_in_any_spelling() {
        for (path, passes) in [
            ("/quorate.blobs.v1.Blobs/Put", true),
            ("/my-service/Put", true),
            ("/api/my.Store/Put", true),
            ("/quorate.node.v1.Node/Remove", false),
            (quorate::transport::grpc::tunnel::METHOD, false),
            ("/quorate.node.v2.Node/Remove", false),
            ("/quorate.fence.v1.Fence/Report", false),
            ("/quorate.snapshot.v1.Snapshots/Import", false),
            ("/Quorate.Node.v1.Node/Remove", false),
            ("//quorate.node.v1.Node/Remove", false),
            ("/quorate%2Enode.v1.Node/Remove", false),
            ("/grpc.health.v1.Health/../quorate.node.v1.Node/Remove", false),
            ("/my.Store/Get?/my.Store/Put", false),
            ("/Put", false),
        ] {
            assert_eq!(check_method(&path.parse().unwrap()).is_ok(), passes, "{path}");
        }
    }
}
