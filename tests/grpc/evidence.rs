//! Every kind of evidence that a test can cause.

use crate::nodes::{Node, TIMEOUT, both, check, hanging, loopback, open, raw};
use quorate::{
    fencing::{FenceLayer, MemoryEpochStore},
    rules::{
        health::{
            evidence::{Evidence, Hard, LocalFault, Misconfigured, Soft},
            prober::Via,
            stream::HealthStreamEvent,
        },
        ids::Storage,
    },
    testing::wait,
};
use quorate_test_support::clock;
use std::{sync::Arc, time::Duration};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Status, codec::CompressionEncoding, service::interceptor::InterceptedService, transport::Server};
use tonic_health::ServingStatus;

#[tokio::test]
async fn a_serving_node_serves_over_tcp_a_name_and_a_unix_socket() {
    let (_node, address) = Node::tcp(loopback());
    assert_eq!(both(&format!("tcp://{address}")).await, Evidence::Serving);
    assert_eq!(both(&format!("tcp://localhost:{}", address.port())).await, Evidence::Serving);
    assert_eq!(both(&format!("dns:///localhost:{}", address.port())).await, Evidence::Serving);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("g1.sock");
    let _node = Node::unix(&path);
    assert_eq!(both(&format!("unix:{}", path.display())).await, Evidence::Serving);
    assert_eq!(both(&format!("unix://{}", path.display())).await, Evidence::Serving);
}

#[tokio::test]
async fn real_traffic_uses_the_links_connection() {
    let (_node, address) = Node::tcp(loopback());
    let mut link = open(&format!("tcp://{address}"));
    for _ in 0..2 {
        let channel = link.connection.borrow_and_update().clone();
        let mut client = tonic_health::pb::health_client::HealthClient::new(channel);
        client.check(tonic_health::pb::HealthCheckRequest::default()).await.unwrap();
        link.probe.reconnect();
        assert!(link.connection.has_changed().unwrap());
    }
}

#[tokio::test]
async fn a_port_without_a_listener_refuses() {
    let free = loopback();
    assert_eq!(both(&format!("tcp://{free}")).await, Evidence::Hard(Hard::Refused));
    assert_eq!(both(&format!("dns:localhost:{}", free.port())).await, Evidence::Hard(Hard::Refused));
}

#[tokio::test]
async fn a_missing_or_unused_unix_socket_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("g1.sock");
    let address = format!("unix:{}", path.display());
    assert_eq!(both(&address).await, Evidence::Hard(Hard::Refused));
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    assert!(path.exists());
    assert_eq!(both(&address).await, Evidence::Hard(Hard::Refused));
}

#[tokio::test]
async fn a_call_is_reset_when_its_server_dies() {
    // Reads a whole request and closes the connection.
    let (_task, address) = raw(|mut stream| async move {
        let mut buffer = [0; 1024];
        let _ = stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await;
        let _ = tokio::time::timeout(Duration::from_millis(100), async {
            while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {}
        })
        .await;
    })
    .await;
    assert_eq!(both(&format!("tcp://{address}")).await, Evidence::Hard(Hard::Reset));
}

#[tokio::test]
async fn a_killed_server_is_noticed_by_the_next_probe() {
    let (node, address) = Node::tcp(loopback());
    let link = open(&format!("tcp://{address}"));
    assert_eq!(check(&link, Via::Kept).await, Evidence::Serving);
    node.kill();
    // The port closes shortly after the connections. Until then a new connection may be accepted and reset.
    let kept = check(&link, Via::Kept).await;
    assert!(matches!(kept, Evidence::Hard(Hard::Reset | Hard::Refused)), "{kept:?}");
    wait::until_async("its port refuses", Duration::from_secs(5), async || {
        check(&link, Via::Fresh).await == Evidence::Hard(Hard::Refused)
    })
    .await;
}

#[tokio::test]
async fn the_reported_status_of_a_node_is_the_evidence() {
    let (node, address) = Node::tcp(loopback());
    let address = format!("tcp://{address}");
    node.report(ServingStatus::NotServing).await;
    assert_eq!(both(&address).await, Evidence::Hard(Hard::NotServing));
    node.report(ServingStatus::Unknown).await;
    assert_eq!(both(&address).await, Evidence::Hard(Hard::NotServing));
    node.report(ServingStatus::Serving).await;
    assert_eq!(both(&address).await, Evidence::Serving);
    node.reporter.clone().clear_service_status("").await;
    assert_eq!(both(&address).await, Evidence::Hard(Hard::ServiceUnknown));
}

#[tokio::test(start_paused = true)]
async fn a_server_that_accepts_and_never_answers_times_out() {
    let (_task, address) = raw(|stream| async move {
        tokio::time::sleep(Duration::from_secs(60)).await;
        drop(stream);
    })
    .await;
    let link = open(&format!("tcp://{address}"));
    for via in [Via::Kept, Via::Fresh] {
        let evidence = clock::ends_after(TIMEOUT, link.probe.check(via, TIMEOUT)).await;
        assert_eq!(evidence, Evidence::Soft(Soft::Timeout));
    }
}

#[tokio::test]
async fn a_server_without_a_health_service_is_misconfigured() {
    let listener = tokio::net::TcpListener::bind(loopback()).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(
        Server::builder()
            .add_routes(tonic::service::Routes::default())
            .serve_with_incoming(TcpListenerStream::new(listener)),
    );
    assert_eq!(both(&format!("tcp://{address}")).await, Evidence::Misconfigured(Misconfigured::Unimplemented));
}

#[tokio::test]
async fn a_server_that_wants_other_credentials_is_misconfigured() {
    type Refuse = fn(Request<()>) -> Result<Request<()>, Status>;
    let cases: [(Refuse, Misconfigured); 2] = [
        (|_| Err(Status::unauthenticated("who are you?")), Misconfigured::Unauthenticated),
        (|_| Err(Status::permission_denied("not you")), Misconfigured::PermissionDenied),
    ];
    for (refuse, expected) in cases {
        let listener = tokio::net::TcpListener::bind(loopback()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (_, health) = tonic_health::server::health_reporter();
        let service = tonic::service::interceptor::InterceptedService::new(health, refuse);
        tokio::spawn(Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener)));
        assert_eq!(both(&format!("tcp://{address}")).await, Evidence::Misconfigured(expected));
    }
}

#[tokio::test]
async fn a_name_that_does_not_resolve_is_a_local_problem() {
    // Too long for a name, so no server is asked.
    let evidence = both(&format!("dns:///{}.invalid", "g".repeat(64))).await;
    assert_eq!(evidence, Evidence::Ours(LocalFault::NameResolution));
}

#[tokio::test]
async fn a_graceful_goaway_does_not_mark_the_node_as_down() {
    // SETTINGS, then GOAWAY with NO_ERROR for no stream.
    let (_task, address) = raw(|mut stream| async move {
        let _ = stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await;
        let mut buffer = [0; 1024];
        let _ = stream.read(&mut buffer).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        let _ = stream.write_all(&[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]).await;
        while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {}
    })
    .await;
    assert_eq!(both(&format!("tcp://{address}")).await, Evidence::Graceful);
}

#[tokio::test]
async fn opening_never_waits_and_a_probe_ends_within_its_timeout() {
    let (address, _queue) = hanging().await;
    let link = open(&format!("tcp://{address}"));
    tokio::time::pause();
    let timeout = Duration::from_millis(200);
    let evidence = clock::ends_after(timeout, link.probe.check(Via::Kept, timeout)).await;
    assert_ne!(evidence, Evidence::Serving);
}

/// Some servers compress whatever their client accepts.
#[tokio::test]
async fn compressed_answers_are_read() {
    let listener = tokio::net::TcpListener::bind(loopback()).await.unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    let accepts = |mut request: Request<()>| {
        request.metadata_mut().insert("grpc-accept-encoding", "gzip".parse().unwrap());
        Ok::<_, Status>(request)
    };
    let (_, health) = tonic_health::server::health_reporter();
    let fence = FenceLayer::new(Storage::new("g1").unwrap(), Arc::new(MemoryEpochStore::new())).server();
    let server = Server::builder()
        .add_service(InterceptedService::new(health.send_compressed(CompressionEncoding::Gzip), accepts))
        .add_service(InterceptedService::new(fence.send_compressed(CompressionEncoding::Gzip), accepts));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    assert_eq!(both(&address).await, Evidence::Serving);
    let probe = open(&address).probe;
    assert_eq!(probe.watch().latest().await, HealthStreamEvent::Says(Evidence::Serving));
    let fence = probe.fence_state(Via::Kept, TIMEOUT).await.unwrap();
    assert!(fence.log.is_some(), "a node without a fence has none");
}
