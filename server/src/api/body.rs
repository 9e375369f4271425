//! Request bodies, with a timeout for clients that send slowly.

use crate::refusal::Refusal;
use actix_web::{FromRequest, HttpRequest, dev::Payload, web::Json};
use futures_util::future::LocalBoxFuture;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum time from the head of a request to the end of its body.
const RECEIVE_MAX: Duration = Duration::from_secs(10);

/// The JSON body of a request.
pub(super) struct Received<T>(pub(super) T);

impl<T: DeserializeOwned + 'static> FromRequest for Received<T> {
    type Error = actix_web::Error;
    type Future = LocalBoxFuture<'static, Result<Self, actix_web::Error>>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let body = Json::from_request(request, payload);
        Box::pin(async move {
            let received = timeout(RECEIVE_MAX, body).await.map_err(|_| Refusal::slow(RECEIVE_MAX))?;
            received.map(|Json(body)| Received(body))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::{
        error::PayloadError,
        http::{StatusCode, header},
        test::TestRequest,
        web::Bytes,
    };
    use futures_util::stream::{self, Stream};
    use std::pin::Pin;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_body_that_never_ends_is_refused_in_time() {
        let head = TestRequest::post().insert_header((header::CONTENT_TYPE, "application/json")).to_http_request();
        let mut payload =
            Payload::from(Box::pin(stream::pending()) as Pin<Box<dyn Stream<Item = Result<Bytes, PayloadError>>>>);
        let asked = Instant::now();
        let refused = Received::<u64>::from_request(&head, &mut payload).await.err().unwrap();
        assert_eq!(refused.as_response_error().status_code(), StatusCode::REQUEST_TIMEOUT);
        assert_eq!(asked.elapsed(), RECEIVE_MAX);
    }
}
