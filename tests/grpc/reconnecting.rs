//! A node that returns is detected within a second, however long it was away.

use crate::nodes::{Node, TIMEOUT, check, loopback, open, open_with, raw};
use quorate::{
    rules::health::{
        evidence::{Evidence, Soft},
        prober::Via,
    },
    testing::wait,
    transport::{DialOptions, Link, grpc::NodeChannel},
};
use quorate_test_support::clock;
use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

#[tokio::test]
async fn a_node_that_returns_answers_within_a_second() {
    let (node, address) = Node::tcp(loopback());
    let link = open(&format!("tcp://{address}"));
    assert_eq!(check(&link, Via::Kept).await, Evidence::Serving);
    node.kill();
    wait::until("its port is closed", TIMEOUT, || std::net::TcpStream::connect(address).is_err()).await;
    // Long enough for an unbounded backoff to show.
    for _ in 0..200 {
        let _ = check(&link, Via::Kept).await;
        clock::skip(Duration::from_millis(20)).await;
    }
    let (_node, _) = Node::tcp(address);
    assert_eq!(clock::at_once(check(&link, Via::Kept)).await, Evidence::Serving);
}

#[tokio::test]
async fn reconnect_replaces_a_connection_whose_peer_does_not_answer() {
    // The first connection hangs and later ones are closed at once, so only a new connection gives another result.
    let connections = std::sync::Arc::new(std::sync::atomic::AtomicU32::new(0));
    let count = std::sync::Arc::clone(&connections);
    let (_task, address) = raw(move |stream| {
        let first = count.fetch_add(1, std::sync::atomic::Ordering::SeqCst) == 0;
        async move {
            if first {
                tokio::time::sleep(Duration::from_secs(60)).await;
            }
            drop(stream);
        }
    })
    .await;
    let link = open(&format!("tcp://{address}"));
    for _ in 0..2 {
        let evidence = link.probe.check(Via::Kept, Duration::from_millis(100)).await;
        assert_eq!(evidence, Evidence::Soft(Soft::Timeout));
    }
    assert_eq!(connections.load(std::sync::atomic::Ordering::SeqCst), 1);
    link.probe.reconnect();
    assert!(matches!(check(&link, Via::Kept).await, Evidence::Hard(_)));
    assert!(connections.load(std::sync::atomic::Ordering::SeqCst) > 1);
}

/// A port that accepts every connection and closes it at once. Returns the number of connections.
async fn revolving_door() -> (std::net::SocketAddr, std::sync::Arc<AtomicU32>) {
    let connections = std::sync::Arc::new(AtomicU32::new(0));
    let count = std::sync::Arc::clone(&connections);
    let (_task, address) = raw(move |stream| {
        count.fetch_add(1, Ordering::SeqCst);
        async move { drop(stream) }
    })
    .await;
    (address, connections)
}

/// Makes a call every 10 ms for half a second, on a clock that stands still. Returns their number.
async fn call_busily(link: &Link<NodeChannel>) -> u32 {
    const CALLS: u32 = 50;
    for _ in 0..CALLS {
        let mut client = HealthClient::new(link.connection.borrow().clone());
        client.check(HealthCheckRequest::default()).await.unwrap_err();
        tokio::time::advance(Duration::from_millis(10)).await;
    }
    CALLS
}

#[tokio::test]
async fn a_busy_caller_causes_few_connection_attempts_to_a_dead_node() {
    for (max, bounded) in [(Duration::from_secs(1), true), (Duration::ZERO, false)] {
        let (address, connections) = revolving_door().await;
        let options = DialOptions { reconnect_pause_max: max, ..DialOptions::default() };
        let link = open_with(&format!("tcp://{address}"), options);
        let calls = clock::at_once(call_busily(&link)).await;
        let connections = connections.load(Ordering::SeqCst);
        // Pauses of 50, 100, 200 and 400 ms allow four attempts in half a second.
        assert_eq!(connections <= 4, bounded, "{connections} connections for {calls} calls");
        assert!(!bounded || calls > 2 * connections, "calls between the attempts fail at once: {calls}");
    }
}

#[tokio::test]
async fn a_pause_of_real_traffic_does_not_delay_the_detection_of_a_returned_node() {
    let address = loopback();
    let options = DialOptions { reconnect_pause_max: Duration::from_secs(60), ..DialOptions::default() };
    let link = open_with(&format!("tcp://{address}"), options);
    clock::at_once(async {
        // After this the next pause is longer than the test.
        call_busily(&link).await;
        for _ in 0..8 {
            assert_ne!(check(&link, Via::Kept).await, Evidence::Serving);
        }
        let (_node, _) = Node::tcp(address);
        let mut client = HealthClient::new(link.connection.borrow().clone());
        client.check(HealthCheckRequest::default()).await.unwrap_err();
        assert_eq!(check(&link, Via::Kept).await, Evidence::Serving);
        client.check(HealthCheckRequest::default()).await.unwrap();
    })
    .await;
}
