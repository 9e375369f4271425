//! Keeps the request stream of an abandoned call from ending regularly.
//!
//! Dropping a call also drops whatever feeds its stream. That looks like the stream's end, and can reach the node before the cancellation
//! does: the node would take a part of the request for the whole.

use http_body::{Frame, SizeHint};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};
use tonic::{Status, body::Body, codegen::Bytes};

/// Request extension. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Abandoned(Arc<AtomicBool>);

impl Abandoned {
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Runs calls. If they are dropped before their end, they are marked first.
    pub(crate) async fn unless_finished<T>(self, calls: impl Future<Output = T>) -> T {
        struct Mark(Option<Abandoned>);
        impl Drop for Mark {
            fn drop(&mut self) {
                self.0.iter().for_each(Abandoned::set);
            }
        }
        let calls = std::pin::pin!(calls);
        let mut mark = Mark(Some(self));
        let finished = calls.await;
        mark.0 = None;
        finished
    }

    pub(super) fn guard(request: &mut http::Request<Body>) {
        if let Some(abandoned) = request.extensions_mut().remove::<Abandoned>() {
            let body = request.body_mut();
            *body = Body::new(GuardedBody { inner: std::mem::take(body), abandoned });
        }
    }
}

struct GuardedBody {
    inner: Body,
    abandoned: Abandoned,
}

impl http_body::Body for GuardedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(cx));
        Poll::Ready(if self.abandoned.is_set() {
            Some(Err(Status::cancelled("the call was abandoned")))
        } else {
            frame
        })
    }
    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream() && !self.abandoned.is_set()
    }
    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use http_body::Body as _;

    /// Ends when its sender is dropped.
    struct Fed(tokio::sync::oneshot::Receiver<()>);

    impl http_body::Body for Fed {
        type Data = Bytes;
        type Error = Status;
        fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            self.0.poll_unpin(cx).map(|_| None)
        }
    }

    #[test]
    fn the_stream_of_a_dropped_call_fails_instead_of_ending() {
        for is_dropped in [false, true] {
            let ((sender, receiver), abandoned) = (tokio::sync::oneshot::channel(), Abandoned::default());
            let mut request = http::Request::new(Body::new(Fed(receiver)));
            request.extensions_mut().insert(abandoned.clone());
            Abandoned::guard(&mut request);
            let call = async move {
                let _sender = sender;
                if is_dropped {
                    std::future::pending::<()>().await;
                }
            };
            abandoned.unless_finished(call).now_or_never();
            let end = std::future::poll_fn(|cx| Pin::new(request.body_mut()).poll_frame(cx)).now_or_never().unwrap();
            assert_eq!(end.map(|frame| frame.is_err()), is_dropped.then_some(true));
        }
    }
}
