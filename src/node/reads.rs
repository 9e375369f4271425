//! The layer behind the fence: lets a replica serve reads only when it has the data of the current primary, and tells writes whether their
//! request has arrived whole, and their caller still waits.

use super::{metadata::CallMetadata, refusal::Refusal, storage_node::StorageNode};
use crate::{
    fencing::{EpochGuard, FenceRefusal, declared_kind},
    rules::health::error_tracker::Traffic,
    transport::{ByName, MethodClassifier as _, grpc::grpc_timeout},
};
use futures_util::future::{Either, FutureExt as _, Join, Map, Ready, join, ready};
use http_body::{Frame, SizeHint};
use std::{
    any::Any,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};
use tokio::time::Instant;
use tonic::{Status, body::Body, codegen::Bytes};

/// The layer behind the fence. Created by [`StorageNode::layer`].
#[derive(Debug, Clone)]
pub struct ReadLayer(StorageNode);

impl ReadLayer {
    pub(super) fn new(node: StorageNode) -> Self {
        Self(node)
    }
}

impl<S> tower::Layer<S> for ReadLayer {
    type Service = ReadService<S>;

    fn layer(&self, inner: S) -> ReadService<S> {
        ReadService { node: self.0.clone(), inner }
    }
}

/// A service behind the layer.
#[derive(Debug, Clone)]
pub struct ReadService<S> {
    node: StorageNode,
    inner: S,
}

impl<S: tonic::server::NamedService> tonic::server::NamedService for ReadService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B, R> tower::Service<http::Request<B>> for ReadService<S>
where
    S: tower::Service<http::Request<B>, Response = http::Response<R>>,
    B: 'static,
    R: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<Watched<S::Future>, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        let path = request.uri().path();
        let is_own = path.starts_with("/quorate.node.v1.") || path.starts_with("/quorate.fence.v1.");
        let mut caller = Caller(None);
        match declared_kind(request.headers()).or_else(|| ByName.classify(path)).filter(|_| !is_own) {
            Some(Traffic::Read) => {
                if let Some(status) = self.node.refuse_read(&request) {
                    return Either::Right(ready(Ok(status.into_http())));
                }
            }
            Some(Traffic::Write) => caller = Arrival::record(&mut request),
            None => {}
        }
        Either::Left(join(self.inner.call(request), ready(caller)).map(|(response, mut caller)| {
            caller.0 = None;
            response
        }))
    }
}

/// The future of a response, which the server drops when the call is cancelled.
type Watched<F> = Map<Join<F, Ready<Caller>>, fn((<F as Future>::Output, Caller)) -> <F as Future>::Output>;

/// Tells a write that its caller has gone, if it is dropped before the response.
#[derive(Debug)]
pub struct Caller(Option<Arc<Course>>);

impl Drop for Caller {
    fn drop(&mut self) {
        self.0.iter().for_each(|course| course.is_abandoned.store(true, Ordering::Release));
    }
}

/// What has happened to a call so far.
#[derive(Debug, Default)]
struct Course {
    is_broken: AtomicBool,
    is_abandoned: AtomicBool,
    has_written: AtomicBool,
}

/// Request extension of a write.
#[derive(Clone, Default)]
pub(super) struct Arrival {
    /// The client's deadline.
    pub(super) deadline: Option<Instant>,
    course: Arc<Course>,
}

impl Arrival {
    fn record<B: 'static>(request: &mut http::Request<B>) -> Caller {
        let deadline = grpc_timeout(request.headers()).and_then(|timeout| Instant::now().checked_add(timeout));
        let arrival = Arrival { deadline, course: Arc::default() };
        if let Some(body) = (request.body_mut() as &mut dyn Any).downcast_mut::<Body>() {
            *body = Body::new(WatchedBody { inner: std::mem::take(body), arrival: arrival.clone() });
        }
        let caller = Caller(Some(Arc::clone(&arrival.course)));
        request.extensions_mut().insert(arrival);
        caller
    }

    /// Whether the call was cancelled, or has reached its deadline.
    pub(super) fn is_abandoned(&self) -> bool {
        self.course.is_abandoned.load(Ordering::Acquire) || self.deadline.is_some_and(|at| at <= Instant::now())
    }

    /// Passes on the result of one of the call's writes. After one that was applied, no refusal says that the call had no effect.
    pub(super) fn written<T>(&self, result: Result<T, Status>) -> Result<T, Status> {
        let has_written = self.course.has_written.fetch_or(result.is_ok(), Ordering::AcqRel);
        result.map_err(|status| match FenceRefusal::refused_by(&status).filter(|_| has_written) {
            Some(_) => Status::unavailable(format!("after an earlier write of this call: {}", status.message())),
            None => status,
        })
    }

    /// Fails if the request has broken off.
    pub(super) fn ensure_whole(&self) -> Result<(), Status> {
        if self.course.is_broken.load(Ordering::Acquire) { Err(broken_off()) } else { Ok(()) }
    }
}

/// Not CANCELLED, which tonic shows to a service as the regular end of a request stream.
fn broken_off() -> Status {
    Status::aborted("the request broke off before its end")
}

struct WatchedBody {
    inner: Body,
    arrival: Arrival,
}

impl http_body::Body for WatchedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.inner).poll_frame(cx).map_err(|_| {
            self.arrival.course.is_broken.store(true, Ordering::Release);
            broken_off()
        })
    }
    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }
    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

impl StorageNode {
    /// Refuses a read if this replica may have writes of a former primary that never counted, and catches up in the background.
    fn refuse_read<B>(&self, request: &http::Request<B>) -> Option<Status> {
        let guard = request.extensions().get::<EpochGuard>().filter(|guard| guard.adoption_due())?;
        let call = CallMetadata::of(request.headers().clone());
        if let Some(address) = &call.primary
            && self.inner.replica(guard.repository()).may_copy()
        {
            let source = self.inner.peers.primary(guard.claim(), address);
            let (node, guard) = (self.clone(), guard.clone());
            tokio::spawn(async move {
                if let Err(error) = node.catch_up(guard, call, source).await {
                    tracing::debug!(%error, "the replica could not catch up");
                }
            });
        }
        Some(Refusal::NotCaughtUp.at(&self.inner.me))
    }
}
