//! Keeps the beginning of a request, so that it can be sent again if the service has refused its stream.

use crate::payload::Body;
use bytes::Bytes;
use http_body::Frame;
use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, ready},
};
use tower::BoxError;

/// A refusal arrives within a round trip, in which flow control lets no more than this leave.
const KEPT_MAX: usize = 8 << 20;

/// Frames are kept until this is dropped.
pub(crate) struct Rewindable(Arc<Mutex<Buffer>>);

struct Buffer {
    /// `None` after its end.
    source: Option<Body>,
    kept: Vec<Bytes>,
    taken_bytes: usize,
    /// Whether `kept` has all frames that were taken from the source.
    is_whole: bool,
    /// The number of the attempt that may read.
    attempt: u32,
}

fn lock(buffer: &Mutex<Buffer>) -> MutexGuard<'_, Buffer> {
    buffer.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Buffer {
    fn stop_keeping(&mut self) {
        self.is_whole = false;
        self.kept = Vec::new();
    }
}

impl Rewindable {
    /// With the body of the first attempt.
    pub(crate) fn new(source: Body) -> (Self, Attempt) {
        let buffer = Buffer { source: Some(source), kept: Vec::new(), taken_bytes: 0, is_whole: true, attempt: 0 };
        let buffer = Arc::new(Mutex::new(buffer));
        (Self(Arc::clone(&buffer)), Attempt { buffer, number: 0, replayed: Vec::new().into_iter() })
    }

    /// The body of the next attempt. `None`: too much has been sent.
    pub(crate) fn rewind(&self) -> Option<Attempt> {
        let mut buffer = lock(&self.0);
        buffer.attempt += 1;
        let replayed = buffer.kept.clone().into_iter();
        buffer.is_whole.then(|| Attempt { buffer: Arc::clone(&self.0), number: buffer.attempt, replayed })
    }
}

impl Drop for Rewindable {
    fn drop(&mut self) {
        lock(&self.0).stop_keeping();
    }
}

pub(crate) struct Attempt {
    buffer: Arc<Mutex<Buffer>>,
    number: u32,
    replayed: std::vec::IntoIter<Bytes>,
}

impl http_body::Body for Attempt {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(data) = self.replayed.next() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let mut buffer = lock(&self.buffer);
        if buffer.attempt != self.number {
            return Poll::Ready(Some(Err("the request was sent again".into())));
        }
        let Some(source) = &mut buffer.source else { return Poll::Ready(None) };
        let Some(frame) = ready!(Pin::new(source).poll_frame(context)) else {
            buffer.source = None;
            return Poll::Ready(None);
        };
        match frame.as_ref().ok().and_then(Frame::data_ref) {
            Some(data) if buffer.is_whole && buffer.taken_bytes + data.len() <= KEPT_MAX => {
                buffer.taken_bytes += data.len();
                buffer.kept.push(data.clone());
            }
            _ => buffer.stop_keeping(),
        }
        Poll::Ready(Some(frame))
    }

    fn is_end_stream(&self) -> bool {
        let buffer = lock(&self.buffer);
        buffer.attempt == self.number
            && self.replayed.len() == 0
            && buffer.source.as_ref().is_none_or(http_body::Body::is_end_stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use http_body_util::{BodyExt as _, StreamBody};

    fn body(frames: [Bytes; 2]) -> Body {
        Body::new(StreamBody::new(stream::iter(frames.map(|data| Ok(Frame::data(data))))))
    }

    #[tokio::test]
    async fn a_later_attempt_gets_the_whole_request_or_does_not_begin() {
        let (request, mut first) = Rewindable::new(body(["a".into(), "b".into()]));
        first.frame().await;
        let second = request.rewind().unwrap();
        drop(request);
        assert!(first.collect().await.is_err());
        assert_eq!(second.collect().await.unwrap().to_bytes(), "ab");

        let (request, first) = Rewindable::new(body(["a".into(), vec![0; KEPT_MAX].into()]));
        assert_eq!(first.collect().await.unwrap().to_bytes().len(), KEPT_MAX + 1);
        assert!(request.rewind().is_none());
    }
}
