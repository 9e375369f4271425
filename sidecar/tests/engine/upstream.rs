//! The connection to a service in another process. The test is that service.

use crate::cluster::{LIMIT, request, text, until};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_sidecar::{Body, NotSent, connect};
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::timeout,
};
use tower::{BoxError, ServiceExt as _};

/// A call whose headers have reached the service.
struct Call {
    caller: JoinHandle<Result<Response<Body>, BoxError>>,
    connection: JoinHandle<hyper::Result<()>>,
    request: Incoming,
    response: oneshot::Sender<Response<tonic::body::Body>>,
}

async fn begin(request: Request<Body>) -> Call {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = connect(format!("tcp://{}", listener.local_addr().unwrap()).parse().unwrap()).unwrap();
    let caller = tokio::spawn(upstream.oneshot(request));
    let (arrived, mut arrivals) = mpsc::unbounded_channel();
    let service = service_fn(move |request: Request<Incoming>| {
        let (response, responded) = oneshot::channel();
        arrived.send((request.into_body(), response)).unwrap();
        responded
    });
    let socket = TokioIo::new(listener.accept().await.unwrap().0);
    let connection = tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(socket, service));
    let (request, response) = timeout(LIMIT, arrivals.recv()).await.unwrap().unwrap();
    Call { caller, connection, request, response }
}

fn streaming(chunks: impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static) -> Request<Body> {
    request("Append", "a", Body::new(StreamBody::new(chunks.map(|chunk| chunk.map(Frame::data)))))
}

#[tokio::test]
async fn a_request_that_breaks_off_or_is_given_up_does_not_end_as_a_whole_one() {
    for is_given_up in [false, true] {
        let (breaks, broken) = oneshot::channel();
        let rest = stream::once(async { Err(broken.await?) });
        let call = begin(streaming(stream::iter([Ok("part".into())]).chain(rest))).await;
        if is_given_up {
            call.caller.abort()
        } else {
            breaks.send("a damaged body".into()).unwrap()
        }
        assert!(timeout(LIMIT, call.request.collect()).await.unwrap().is_err());
    }
}

#[tokio::test]
async fn a_large_request_is_read_no_faster_than_the_service_takes_it_and_its_echo_arrives_whole() {
    const MIB: usize = 1 << 20;
    let taken = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&taken);
    let chunks = stream::repeat(Bytes::from(vec![7; MIB])).take(24);
    let call = begin(streaming(chunks.inspect(move |_| _ = counter.fetch_add(MIB, Ordering::SeqCst)).map(Ok))).await;
    call.response.send(Response::new(tonic::body::Body::new(call.request))).unwrap();

    let mut echo = call.caller.await.unwrap().unwrap().into_body();
    let mut received = 0;
    while let Some(frame) = timeout(LIMIT, echo.frame()).await.unwrap() {
        received += frame.unwrap().into_data().unwrap().len();
        assert!(taken.load(Ordering::SeqCst) <= received + 8 * MIB);
    }
    assert_eq!(received, 24 * MIB);
}

#[tokio::test]
async fn a_call_that_has_arrived_counts_as_sent_if_its_connection_ends_or_its_deadline_passes() {
    let call = begin(request("Append", "a", text("x"))).await;
    call.connection.abort();
    assert!(!timeout(LIMIT, call.caller).await.unwrap().unwrap().unwrap_err().is::<NotSent>());

    let mut hasty = request("Append", "a", text("x"));
    hasty.headers_mut().insert("grpc-timeout", "2S".parse().unwrap());
    let call = begin(hasty).await;
    assert!(!timeout(LIMIT, call.caller).await.unwrap().unwrap().unwrap_err().is::<NotSent>());
    until("the service sees the cancellation", async || call.response.is_closed()).await;
}
