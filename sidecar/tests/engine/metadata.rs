//! Calls with much metadata.

use super::*;
use futures_util::FutureExt as _;
use http::{HeaderValue, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate::transport::grpc::metadata_budget::size;
use quorate_test_support::clock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tonic::Status;
use tower::ServiceExt as _;

fn with_metadata(method: &str, keys: usize, value: &HeaderValue) -> Request<Body> {
    let mut request = request(method, "a", text("x"));
    for _ in 0..keys {
        request.headers_mut().append("x-more", value.clone());
    }
    request
}

#[tokio::test(start_paused = true)]
async fn waiting_metadata_is_bounded_and_leaves_room_for_ordinary_calls() {
    let cluster = cluster().await;
    let value = HeaderValue::try_from("x".repeat(1_000_000)).unwrap();
    let large = |id| cluster.attempt(id, None, with_metadata("Refuse", 1, &value));
    // The repository's task does not run meanwhile, as on a disk that hangs, and the clients give up.
    let ended: Vec<_> = (0..70).filter_map(|id| large(id).now_or_never()).collect();
    assert!(matches!(ended[..], [Err(Error::Refused(Refusal::Busy)), _, _]), "{ended:?}");
    let read = cluster.engine(0).read("a", cluster.route("a"), with_metadata("Get", 1, &value)).await;
    assert!(matches!(read, Err(Error::Refused(Refusal::Busy))));

    assert_eq!(cluster.append("a", "second").await, "2");
    large(70).await.unwrap();
}

/// Sends calls with so many keys of such a length to a service that resets what `accepts` refuses.
async fn assert_limits(accepts: fn(&http::HeaderMap) -> bool, calls: &[(usize, usize, bool)]) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let service =
        quorate_sidecar::connect(format!("tcp://{}", listener.local_addr().unwrap()).parse().unwrap()).unwrap();
    let writes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&writes);
    let respond = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
        counted.fetch_add(usize::from(request.uri().path() == "/t.List/Push"), Relaxed);
        // An error resets the stream.
        let is_accepted = accepts(request.headers());
        let is_ignored = request.headers().values().any(|value| value.len() > 25_000);
        async move {
            if is_ignored {
                std::future::pending::<()>().await;
            }
            is_accepted.then(|| Status::ok("").into_http::<Body>()).ok_or("too much metadata")
        }
    });
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            socket.set_nodelay(true).unwrap();
            let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.max_header_list_size(32 << 10).serve_connection(TokioIo::new(socket), respond.clone()));
        }
    });

    for &(keys, length, is_accepted) in calls {
        let call = with_metadata("Push", keys, &"x".repeat(length).try_into().unwrap());
        let status = Status::from_header_map(service.clone().oneshot(call).await.unwrap().headers()).unwrap();
        assert_eq!(status.message().contains("the service refuses metadata"), !is_accepted, "{keys} of {length}");
        assert_eq!(writes.swap(0, Relaxed), usize::from(is_accepted));
    }
}

#[tokio::test]
async fn metadata_reaches_the_service_only_within_the_limits_of_its_library() {
    let calls = [
        (110, 1, true),
        (130, 1, false),
        (1, 20_000, true),
        (1, 300_000, false),
        (1, 40_000, false),
        (1, 30_000, false),
        (1, 1, true),
    ];
    assert_limits(|headers| headers.len() <= 128, &calls).await;
}

#[tokio::test]
async fn a_limit_between_8_and_16_kib_refuses_only_what_exceeds_it() {
    let calls = [(1, 13_000, false), (1, 9_000, true), (1, 11_500, true)];
    clock::at_once(assert_limits(|headers| size(headers) <= 12 << 10, &calls)).await;
}

#[tokio::test]
async fn a_size_that_the_library_refuses_now_and_then_is_refused() {
    static CALLS: AtomicUsize = AtomicUsize::new(1);
    let accepts = |headers: &http::HeaderMap| match size(headers) {
        ..8_192 => true,
        8_192..10_000 => !CALLS.fetch_add(1, Relaxed).is_multiple_of(20),
        _ => false,
    };
    clock::at_once(assert_limits(accepts, &[(1, 9_000, false)])).await;
}
