//! Response bodies, sent in parts so that a slow client costs little memory.

use crate::text;
use actix_web::{
    HttpResponse, HttpResponseBuilder,
    body::{BodySize, MessageBody},
    http::header,
    web::Bytes,
};
use futures_util::{Stream, StreamExt as _};
use serde::Serialize;
use std::{
    collections::VecDeque,
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

/// Maximum length of a part of a response, in bytes. A connection buffers a few parts, so a client that reads nothing costs
/// little memory.
const PART_MAX: usize = 16 * 1_024;

/// A response that is sent part by part.
#[derive(Debug, Default)]
pub(crate) struct Parts(VecDeque<Bytes>);

impl Parts {
    pub(crate) fn of(texts: impl IntoIterator<Item = Bytes>) -> Parts {
        Parts(texts.into_iter().filter(|text| !text.is_empty()).collect())
    }
}

impl Iterator for Parts {
    type Item = Bytes;
    fn next(&mut self) -> Option<Bytes> {
        let mut text = self.0.pop_front()?;
        if text.len() > PART_MAX {
            self.0.push_front(text.split_off(PART_MAX));
        }
        Some(text)
    }
}

impl MessageBody for Parts {
    type Error = Infallible;
    fn size(&self) -> BodySize {
        BodySize::Sized(self.0.iter().map(|text| text.len() as u64).sum())
    }
    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Bytes, Infallible>>> {
        Poll::Ready(self.next().map(Ok))
    }
}

/// A response in JSON, which no cache keeps.
pub(crate) fn json(response: &mut HttpResponseBuilder, answer: &impl Serialize) -> HttpResponse {
    match text::to_json(answer) {
        Ok(text) => written(response, [text.into()]),
        Err(error) => HttpResponse::InternalServerError().body(error.to_string()),
    }
}

/// The same with JSON that is already written.
pub(crate) fn written(response: &mut HttpResponseBuilder, json: impl IntoIterator<Item = Bytes>) -> HttpResponse {
    response.insert_header((header::CACHE_CONTROL, "no-store")).content_type("application/json").body(Parts::of(json))
}

/// A response of server-sent events.
pub(crate) fn streamed(events: impl Stream<Item = Bytes> + 'static) -> HttpResponse {
    HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        // nginx would hold the events back.
        .insert_header(("X-Accel-Buffering", "no"))
        .streaming(events.map(Ok::<_, Infallible>))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_answer_is_sent_in_small_parts() {
        let text = Bytes::from(vec![b'a'; 1_000_000]);
        let parts = Parts::of([Bytes::from_static(b"b"), text.clone()]);
        assert!(matches!(parts.size(), BodySize::Sized(1_000_001)));
        let sent: Vec<Bytes> = parts.collect();
        assert!(sent.iter().all(|part| part.len() <= PART_MAX));
        assert_eq!(sent.concat()[1..], text[..]);
    }
}
