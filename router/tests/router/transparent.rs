//! What works against a node directly works through the router.

use super::{
    LIMIT, World, reason,
    scripted::{Ended, RawClient, STREAMS_MAX, body, framed, ok, response, succeeds, watches},
    target,
};
use futures_util::{FutureExt as _, StreamExt as _, future::join_all, stream};
use http_body::Frame;
use http_body_util::BodyExt as _;
use quorate::{
    rules::sidecar::{OUTCOME_KEY, WHOLE_KEY},
    testing::wait,
    transport::grpc::grpc_timeout,
};
use quorate_test_support::clock::at_once;
use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::Semaphore;
use tonic::{Code, Status, codegen::Bytes};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

#[actix::test]
async fn a_node_that_responds_before_it_reads_receives_the_whole_request() {
    let echo = async |request: http::Request<hyper::body::Incoming>| {
        let all = async { Frame::data(request.into_body().collect().await.unwrap().to_bytes()) };
        let greeting = stream::iter([Frame::data(framed(b""))]);
        response(greeting.chain(all.into_stream()).chain(stream::iter([Frame::trailers(ok())])))
    };
    let world = World::scripted(|options| options.field = Some("1".parse().unwrap()), echo).await;
    // The router reads the first message ahead, far beyond the node's window. It is `{1: "a", 2: <1 MiB>}`.
    let first = framed(&[&b"\x0a\x01a\x12\x80\x80\x40"[..], &vec![1; 1 << 20]].concat());
    let messages: Vec<Bytes> = [first].into_iter().chain((0..200).map(|number| framed(&[number; 16_000]))).collect();
    for method in ["Get", "Upload"] {
        let request = body(stream::iter(messages.clone()).map(Frame::data));
        let ended = Ended::of(RawClient::to(&world).await.start(method, &[], request).await.unwrap()).await;
        assert_eq!(ended.status.code(), Code::Ok);
        assert!(ended.data[5..] == messages.concat(), "{method}: {} bytes", ended.data.len());
    }
    world.end().await;
}

#[actix::test]
async fn an_error_of_the_service_passes_as_it_is_and_keeps_the_shape_that_lets_clients_retry() {
    let fails = async |request: http::Request<_>| {
        let code = Code::from_bytes(request.headers()["x-code"].as_bytes());
        Status::with_details(code, "its own", Bytes::from_static(b"details")).into_http()
    };
    let world = World::scripted(|_| {}, fails).await;
    let client = RawClient::to(&world).await;
    // A read tries each replica once.
    for (method, code, attempts) in
        [("Get", "8", 1), ("Put", "8", 1), ("Get", "14", 3), ("Put", "14", 1), ("RepeatPut", "14", 1), ("Put", "4", 1)]
    {
        let before = world.seen(method).len();
        let Ended { is_trailers_only, status, .. } = client.call(method, &[("x-code", code)], b"").await;
        let expected = (true, Code::from_bytes(code.as_bytes()), "its own", &b"details"[..]);
        assert_eq!((is_trailers_only, status.code(), status.message(), status.details()), expected);
        assert_eq!(world.seen(method).len() - before, attempts, "{method} {code}");
    }
    world.end().await;
}

#[actix::test]
async fn a_deadline_of_any_length_reaches_the_node_and_ends_the_call_with_its_own_status() {
    let script = async |request: http::Request<_>| match request.headers()["x-do"].as_bytes() {
        b"hang" => pending().await,
        b"stream" => watches(framed(b"")),
        _ => succeeds(b""),
    };
    let world = World::scripted(|_| {}, script).await;
    let client = RawClient::to(&world).await;
    for (timeout, hours) in [("2H", 2), ("720H", 720), ("99999999H", 99_999_999)] {
        let ended = client.call("Find", &[("x-do", "succeed"), ("grpc-timeout", timeout)], b"").await;
        let longest = world.seen("Find").iter().map(|(_, headers)| grpc_timeout(headers).unwrap()).max().unwrap();
        assert_eq!((ended.status.code(), longest.as_secs().div_ceil(3_600)), (Code::Ok, hours));
    }
    for method in ["Get", "Put", "RepeatPut"] {
        for does in ["hang", "stream"] {
            let ended = client.call(method, &[("x-do", does), ("grpc-timeout", "500m")], b"").await;
            assert_eq!(ended.reason(), reason(Code::DeadlineExceeded, ""), "{method} {does}");
        }
    }
    world.end().await;
}

/// A busy router finds both its own timer and the failure that the node's timer has caused.
#[actix::test]
async fn a_failure_that_the_router_sees_after_the_deadline_is_reported_as_the_deadline() {
    let script = async |request: http::Request<_>| {
        if request.uri().path().ends_with("Wait") {
            return pending().await;
        }
        // The router fails a read that was cut off, and a write that names no storages.
        let mut trailers = ok();
        trailers.remove("quorate-applied");
        trailers.insert(OUTCOME_KEY, "crashed".parse().unwrap());
        // More than the client's window, so the router gets to the trailers only when the client reads.
        response(stream::iter([Frame::data(framed(&vec![0; 5 << 19])), Frame::trailers(trailers)]))
    };
    let world = World::scripted(|_| {}, script).await;
    let client = RawClient::to(&world).await;
    let timeout = [("grpc-timeout", "1S")];
    for method in ["Get", "Put"] {
        let unread = client.open(method, &timeout, b"").await.unwrap();
        assert_eq!(client.call("Wait", &timeout, b"").await.status.code(), Code::DeadlineExceeded);
        assert_eq!(Ended::of(unread).await.reason(), reason(Code::DeadlineExceeded, ""), "{method}");
    }
    world.end().await;
}

#[actix::test]
async fn large_metadata_passes_in_both_directions_up_to_a_limit_that_is_named() {
    let echo = async |request: http::Request<_>| {
        let mut trailers = ok();
        trailers.insert("x-large", request.headers()["x-large"].clone());
        response(stream::iter([Frame::data(framed(b"")), Frame::trailers(trailers)]))
    };
    let world = World::scripted(|_| {}, echo).await;
    let (client, large) = (RawClient::to(&world).await, "x".repeat(1_000_000));
    // Client and node share the supervisor's thread, and a debug build decodes for seconds. No probe may expire meanwhile.
    let status = at_once(client.call("Put", &[("x-large", &large)], b"")).await.status;
    assert_eq!(status.code(), Code::Ok, "{}", status.message());
    assert_eq!(status.metadata().get("x-large").map(|echo| echo.len()), Some(large.len()));
    let status = client.call("Put", &[("x-large", &large), ("x-more", &large)], b"").await.status;
    assert!(status.code() == Code::ResourceExhausted && status.message().contains("1048576"), "{status:?}");
    world.end().await;
}

#[actix::test]
async fn a_stream_whose_node_dies_ends_with_unavailable_also_within_a_message() {
    for length in [12, 8] {
        let world = World::scripted(|_| {}, move |_| async move { watches(framed(b"message").slice(..length)) }).await;
        let watch = RawClient::to(&world).await.open("Watch", &[], b"").await.unwrap();
        world.nodes[world.seen("Watch")[0].0].kill();
        let ended = Ended::of(watch).await;
        assert_eq!(ended.status.code(), Code::Unavailable, "{ended:?}");
        assert_eq!(ended.data.len(), if length == 12 { 12 } else { 0 }, "no trailers follow a part of a message");
        world.end().await;
    }
}

#[actix::test]
async fn the_health_of_a_named_service_is_that_of_the_nodes() {
    let world = World::scripted(|options| options.writes = vec!["/*".to_owned()], async |_| succeeds(b"")).await;
    let mut health = HealthClient::new(world.client.0.clone());
    for (service, expected) in [("", Ok(1)), ("test.Blobs", Ok(1)), ("test.Other", Err(Code::NotFound))] {
        let checked = health.check(HealthCheckRequest { service: service.to_owned() }).await;
        assert_eq!(checked.map(|reply| reply.into_inner().status).map_err(|status| status.code()), expected);
    }
    let watch = health.watch(HealthCheckRequest { service: "test.Blobs".to_owned() }).await;
    assert_eq!(watch.unwrap().into_inner().message().await.unwrap().unwrap().status, 1);
    world.end().await;
}

/// A node whose writes end when the test adds a permit, and whose reads stay open.
async fn with_slow_writes() -> (World<super::scripted::ScriptedNode>, Arc<Semaphore>) {
    let permits = Arc::new(Semaphore::new(0));
    let waited = Arc::clone(&permits);
    let script = move |request: http::Request<_>| {
        let permits = Arc::clone(&waited);
        async move {
            if request.uri().path().ends_with("Watch") {
                return watches(framed(b""));
            }
            permits.acquire().await.unwrap().forget();
            succeeds(b"")
        }
    };
    (World::scripted(|options| options.threads = Some(1), script).await, permits)
}

#[actix::test]
async fn a_burst_of_cancellations_ends_no_other_call() {
    let (world, permits) = with_slow_writes().await;
    // Without hyper, whose client would not send calls that are cancelled at once.
    let socket = tokio::net::TcpStream::connect(world.router.address()).await.unwrap();
    let (mut client, connection) = h2::client::Builder::new().handshake::<_, Bytes>(socket).await.unwrap();
    tokio::spawn(connection);
    let mut start = |method: &str| {
        let request = http::Request::post(format!("http://router/test.Blobs/{method}")).header("quorate-path", "a");
        let (response, mut stream) = client.send_request(request.body(()).unwrap(), false).unwrap();
        stream.send_data(framed(b""), true).unwrap();
        (response, stream)
    };
    let (write, _stream) = start("Put");
    world.until_seen("Put", 1).await;
    for _ in 0..2_000 {
        start("Watch").1.send_reset(h2::Reason::CANCEL);
    }
    start("Watch").0.await.unwrap();
    permits.add_permits(1);
    let (head, mut response) = write.await.unwrap().into_parts();
    assert_eq!(head.headers.get("grpc-message"), None);
    while response.data().await.transpose().unwrap().is_some() {}
    assert_eq!(response.trailers().await.unwrap().unwrap()["grpc-status"], "0");
    world.end().await;
}

#[actix::test]
async fn hundreds_of_watches_stay_open_beside_nodes_that_limit_their_streams() {
    let (world, permits) = with_slow_writes().await;
    let client = RawClient::to(&world).await;
    let watches = join_all((0..STREAMS_MAX * 25).map(|_| client.open("Watch", &[], b"")));
    let watches = wait::within("all watches are open", LIMIT, watches).await;
    assert!(watches.iter().all(|watch| !watch.as_ref().unwrap().headers().contains_key("grpc-status")));
    permits.add_permits(2);
    for method in ["Get", "Put"] {
        assert_eq!(client.call(method, &[], b"").await.status.code(), Code::Ok);
    }
    drop((watches, client));
    world.end().await;
}

#[actix::test]
async fn a_watch_ends_when_its_replica_misses_a_write_and_a_download_goes_on() {
    let script = async |request: http::Request<_>| {
        if request.uri().path().ends_with("Watch") {
            return watches(framed(b""));
        }
        response(stream::repeat_with(|| Frame::data(framed(&[0; 100_000]))))
    };
    let world = World::scripted(|options| options.threads = Some(1), script).await;
    let client = RawClient::to(&world).await;
    let (mut watches, mut downloads) = (Vec::new(), Vec::new());
    for (method, calls) in [("Watch", &mut watches), ("Download", &mut downloads)] {
        for _ in 0..3 {
            let call = RawClient::to(&world).await.open(method, &[], b"").await.unwrap();
            calls.push(actix::spawn(async move {
                let mut body = call.into_body();
                loop {
                    if let Ok(trailers) = body.frame().await.unwrap().unwrap().into_trailers() {
                        return super::refusal::<()>(Err(Status::from_header_map(&trailers).unwrap()));
                    }
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }));
        }
    }
    let primary = world.supervisor.primary(&target("a")).await.unwrap();
    world.supervisor.acknowledge(&primary, &["g1", "g2"].map(|name| name.parse().unwrap()).into()).await.unwrap();
    let (ended, _, others) = wait::within("a watch ends", LIMIT, futures_util::future::select_all(watches)).await;
    assert_eq!(ended.unwrap(), reason(Code::Unavailable, "REPLICA_OUTDATED"));
    assert!(others.iter().chain(&downloads).all(|call| !call.is_finished()));
    others.iter().chain(&downloads).for_each(|call| call.abort());
    drop(client);
    world.end().await;
}

#[actix::test]
async fn a_stop_ends_reads_first_and_lets_no_write_end_without_a_status() {
    let (world, permits) = with_slow_writes().await;
    let client = RawClient::to(&world).await;
    let long = client.open("Put", &[], b"");
    world.until_seen("Put", 1).await;
    let (endless, watch) = (client.open("Put", &[], b""), client.open("Watch", &[], b"").await.unwrap());
    world.until_seen("Put", 2).await;
    let stopped = actix::spawn(world.router.stop());
    assert_eq!(Ended::of(watch).await.reason(), reason(Code::Unavailable, "NO_NODE"));
    permits.add_permits(1);
    assert_eq!(Ended::of(long.await.unwrap()).await.status.code(), Code::Ok);
    assert_eq!(Ended::of(endless.await.unwrap()).await.reason(), reason(Code::Aborted, "OUTCOME_UNKNOWN"));
    stopped.await.unwrap();
    world.supervisor.stop().await;
}

#[actix::test]
async fn uploads_that_their_node_does_not_read_hold_up_no_other_call() {
    let script = async |request: http::Request<_>| {
        if request.uri().path().ends_with("Upload") {
            let _unread = request;
            pending::<()>().await;
        }
        succeeds(b"")
    };
    let world = World::scripted(|_| {}, script).await;
    let (client, chunk) = (RawClient::to(&world).await, Bytes::from(vec![0; 1 << 16]));
    let (taken, mut uploads) = (Arc::new(AtomicUsize::new(0)), Vec::new());
    for _ in 0..200 {
        let (taken, chunk) = (Arc::clone(&taken), chunk.clone());
        let frames = stream::repeat_with(move || {
            taken.fetch_add(chunk.len(), Ordering::Relaxed);
            Frame::data(chunk.clone())
        });
        uploads.push(actix::spawn(client.start("Upload", &[], body(frames))));
    }
    wait::until("each upload has filled its window", LIMIT, || taken.load(Ordering::Relaxed) > 200 * 500_000).await;
    let small = wait::within("the small call", LIMIT, client.call("Get", &[], b"small")).await;
    assert_eq!(small.status.code(), Code::Ok);
    uploads.iter().for_each(|upload| upload.abort());
    world.end().await;
}

#[actix::test]
async fn a_replica_must_have_applied_each_write_of_a_call() {
    for (values, up_to_date) in [(["g1,g2,g3", "g1,g3"], 2), (["g1,g2", "g3"], 3)] {
        let script = move |_| async move {
            let mut trailers = ok();
            trailers.remove("quorate-applied");
            values.iter().for_each(|value| _ = trailers.append("quorate-applied", value.parse().unwrap()));
            response(stream::iter([Frame::trailers(trailers)]))
        };
        let world = World::scripted(|_| {}, script).await;
        assert_eq!(RawClient::to(&world).await.call("Put", &[], b"").await.status.code(), Code::Ok);
        assert_eq!(world.supervisor.synced_nodes(&target("a")).await.unwrap().len(), up_to_date, "{values:?}");
        world.end().await;
    }
}

#[actix::test]
async fn a_read_is_retried_if_a_response_that_the_node_had_as_a_whole_breaks_off() {
    let calls = AtomicUsize::new(0);
    let script = move |_| {
        let is_first = calls.fetch_add(1, Ordering::Relaxed) == 0;
        let mut sent = if is_first { response(stream::iter([Frame::data(framed(b"cut"))])) } else { succeeds(b"all") };
        sent.headers_mut().insert(WHOLE_KEY, 1.into());
        std::future::ready(sent)
    };
    let world = World::scripted(|_| {}, script).await;
    let received = RawClient::to(&world).await.open("Get", &[], b"").await.unwrap();
    assert!(!received.headers().contains_key(WHOLE_KEY));
    let Ended { status, data, .. } = Ended::of(received).await;
    assert_eq!((status.code(), data), (Code::Ok, framed(b"all").into()));
}
