//! What services do: they compress, retire connections, enforce deadlines and crash.

use crate::{
    cluster,
    cluster::{Cluster, LIMIT, Service, received, request, text, until},
    cluster_with,
};
use futures_util::TryStreamExt as _;
use http_body_util::BodyExt as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_sidecar::{
    Body, Error, Methods, ServiceLife, Snapshots as _, connect, proto::snapshots_server::SnapshotsServer,
    protocol::Refusal,
};
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    time::timeout,
};
use tonic::codec::CompressionEncoding::{Deflate, Gzip};
use tower::ServiceExt as _;

#[tokio::test]
async fn a_service_may_compress_its_snapshots_without_being_asked() {
    for encoding in [Gzip, Deflate] {
        let service = Service::default();
        service.lists.lock().unwrap().insert("a".to_owned(), vec!["line".to_owned()]);
        let server = SnapshotsServer::new(service).send_compressed(encoding);
        let methods = Methods::new(server.map_request(|mut request: http::Request<Body>| {
            request.headers_mut().insert("grpc-accept-encoding", "gzip,deflate".parse().unwrap());
            request
        }));
        assert_eq!(methods.export("a").try_collect::<Vec<_>>().await.unwrap(), ["line\n"]);
        assert_eq!(methods.digest("a").await.unwrap(), "line");
    }
}

#[tokio::test]
async fn a_call_that_crosses_a_goaway_is_sent_again_on_a_new_connection() {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GOAWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = connect(format!("tcp://{}", listener.local_addr().unwrap()).parse().unwrap()).unwrap();
    let service = Service::default();
    let served = service.clone();
    tokio::spawn(async move {
        let (mut retired, _) = listener.accept().await.unwrap();
        retired.write_all(&SETTINGS).await.unwrap();
        let mut read = Vec::new();
        while !read.ends_with(b"crossed") {
            read.push(retired.read_u8().await.unwrap());
        }
        retired.write_all(&GOAWAY).await.unwrap();

        let (socket, _) = listener.accept().await.unwrap();
        let respond = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let served = served.clone();
            async move {
                let response = served.call(request.map(boxed)).await.unwrap();
                Ok::<_, std::convert::Infallible>(response.map(tonic::body::Body::new))
            }
        });
        _ = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(socket), respond)
            .await;
    });

    let response = timeout(LIMIT, upstream.oneshot(request("Append", "a", text("crossed")))).await.unwrap();
    assert_eq!(received(response.unwrap()).await.0, 0);
    assert_eq!(service.list("a"), ["crossed"]);
}

fn boxed(body: hyper::body::Incoming) -> Body {
    Body::new(body.map_err(Into::into))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_at_the_deadline_does_not_show_that_the_handler_has_ended() {
    let cluster = cluster_with(|options| {
        options.write_timeout = Duration::from_secs(2);
        options.handler_timeout = Duration::ZERO;
        options.service_life = ServiceLife::Independent;
    })
    .await;
    let service = &cluster.nodes[0].service;
    service.holds_responses.send_replace(true);
    service.habits.lock().unwrap().fails_after = Some(4);
    let primary = cluster.engine(0);
    let expires = async {
        primary.until_overdue().await;
        let expired = tokio::time::Instant::now();
        service.holds_responses.send_replace(false);
        until("the node is up again", async || primary.failure().is_none()).await;
        expired.elapsed()
    };
    let (written, down_for) = tokio::join!(cluster.attempt(1, None, request("Append", "a", text("slow"))), expires);
    assert!(written.is_err() && down_for >= Duration::from_secs(2), "{written:?} {down_for:?}");
    cluster.settle("a").await;
    assert_eq!(cluster.read("a").await, "first");
}

/// As a client's retry without a request id.
async fn crash(cluster: &Cluster, line: &str) -> Error {
    let error = cluster.attempt(fastrand::u128(..), None, request("Crash", "a", text(line))).await.unwrap_err();
    cluster.settle("a").await;
    error
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_has_crashed_two_services_runs_on_no_node_again() {
    let cluster = cluster().await;
    for _ in 0..2 {
        assert!(matches!(crash(&cluster, "poison").await, Error::Refused(Refusal::ServiceCrashed)));
    }
    for (number, node) in cluster.nodes.iter().enumerate() {
        until("it is stored", async || node.directory.path().join("quarantine").exists()).await;
        cluster.restart(number).await;
        cluster.settle("a").await;
        cluster.elect("a", &node.name);
        cluster.settle("a").await;
        assert!(matches!(crash(&cluster, "poison").await, Error::Quarantined));
    }
    assert!(matches!(crash(&cluster, "other").await, Error::Refused(Refusal::ServiceCrashed)));
    assert_eq!(cluster.append("a", "poison").await, "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_writes_that_each_meet_a_killed_service_all_succeed() {
    let cluster = cluster().await;
    let set_killed = |is_killed| {
        for node in &cluster.nodes {
            node.service.habits.lock().unwrap().is_killed = is_killed;
        }
    };
    for length in 2..5 {
        set_killed(true);
        let ended = cluster.attempt(length, None, request("Append", "a", text("+1"))).await;
        assert!(matches!(ended, Err(Error::Refused(Refusal::ServiceCrashed))), "{ended:?}");
        set_killed(false);
        cluster.settle("a").await;
        assert_eq!(cluster.append("a", "+1").await, length.to_string());
        cluster.settle("a").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_gets_the_rotated_authorization() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "Bearer old\n").unwrap();
    let secret = quorate::config::Secret::from_file(file.path()).unwrap();
    let cluster = cluster_with(|options| options.authorization_file = Some(secret)).await;
    let seen = || cluster.nodes[1].service.last_write.lock().unwrap()["authorization"].clone();
    std::fs::write(&file, "Bearer new\nBearer old\n").unwrap();
    until("a replica's write carries the first line", async || {
        cluster.append("a", "next").await;
        cluster.settle("a").await;
        seen() == "Bearer new"
    })
    .await;
}
