//! A node whose name resolves to another address, or not at all.

use crate::nodes::{Node, TIMEOUT, check, loopback, raw};
use futures_util::future::BoxFuture;
use quorate::{
    rules::health::{
        evidence::{Evidence, Hard, LocalFault, Soft},
        prober::Via,
    },
    testing::wait,
    transport::{
        DialOptions, Link, Transport,
        grpc::{GrpcTransport, NodeChannel, Resolver},
    },
};
use quorate_test_support::clock;
use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

const UNRESOLVED: Evidence = Evidence::Ours(LocalFault::NameResolution);

/// The result of resolving `g1`: an address, an error, or no answer.
#[derive(Clone, Copy)]
enum Named {
    At(SocketAddr),
    Nowhere,
    Hangs,
}

#[derive(Clone)]
struct Names(Arc<Mutex<Named>>);

impl Names {
    fn new(named: Named) -> Self {
        Self(Arc::new(Mutex::new(named)))
    }
    fn set(&self, named: Named) {
        *self.0.lock().unwrap() = named;
    }
    fn open(&self) -> Link<NodeChannel> {
        let transport = GrpcTransport::new(DialOptions::default()).unwrap().resolver(Arc::new(self.clone()));
        transport.open(&"tcp://g1:2305".parse().unwrap(), None).unwrap()
    }
}

impl Resolver for Names {
    fn resolve(&self, _: &str, _: u16) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let named = *self.0.lock().unwrap();
        Box::pin(async move {
            match named {
                Named::At(address) => Ok(vec![address]),
                Named::Nowhere => Err(io::Error::other("no such name")),
                Named::Hangs => std::future::pending().await,
            }
        })
    }
}

/// An address that accepts every connection and never answers.
async fn silent() -> (tokio::task::JoinHandle<()>, SocketAddr) {
    raw(|stream| async move {
        tokio::time::sleep(Duration::from_secs(60)).await;
        drop(stream);
    })
    .await
}

/// Waits until the connection is refused. A killed server's port closes shortly after its connections.
async fn refused(link: &Link<NodeChannel>) {
    let is_refused = async || check(link, Via::Fresh).await == Evidence::Hard(Hard::Refused);
    wait::until_async("refused", TIMEOUT, is_refused).await;
}

#[tokio::test]
async fn a_moved_node_is_probed_at_its_new_address_and_clients_follow() {
    let (old, address) = Node::tcp(loopback());
    let names = Names::new(Named::At(address));
    let link = names.open();
    assert_eq!(check(&link, Via::Kept).await, Evidence::Serving);
    let (new, moved) = Node::tcp(loopback());
    names.set(Named::At(moved));
    old.kill();
    assert_eq!(check(&link, Via::Fresh).await, Evidence::Serving);
    let calls = async || {
        let mut client = HealthClient::new(link.connection.borrow().clone());
        client.check(HealthCheckRequest::default()).await.is_ok()
    };
    wait::until_async("the kept connection follows", TIMEOUT, calls).await;
    // For comparison: a node that did not move is dead at its address.
    new.kill();
    refused(&link).await;
}

#[tokio::test]
async fn a_half_open_connection_to_the_former_address_is_replaced() {
    let (_task, address) = silent().await;
    let names = Names::new(Named::At(address));
    let link = names.open();
    let ms = Duration::from_millis;
    // A connection is half open only once it is made, and a probe can end before that.
    let is_connected = async || {
        assert_eq!(link.probe.check(Via::Kept, ms(100)).await, Evidence::Soft(Soft::Timeout));
        link.probe.host().is_some()
    };
    wait::until_async("the kept connection is made", TIMEOUT, is_connected).await;
    assert_eq!(
        link.probe.check(Via::Fresh, ms(100)).await,
        Evidence::Soft(Soft::Timeout),
        "the name still resolves to the same address"
    );
    let (_new, moved) = Node::tcp(loopback());
    names.set(Named::At(moved));
    assert_eq!(check(&link, Via::Fresh).await, Evidence::Serving);
    assert_eq!(check(&link, Via::Kept).await, Evidence::Serving);
}

#[tokio::test]
async fn an_answer_of_another_container_at_the_former_address_is_ignored() {
    let (node, address) = Node::tcp(loopback());
    let names = Names::new(Named::At(address));
    let link = names.open();
    assert_eq!(check(&link, Via::Kept).await, Evidence::Serving);
    names.set(Named::Nowhere);
    assert_eq!(check(&link, Via::Fresh).await, UNRESOLVED);
    node.kill();
    refused(&link).await;
}

#[tokio::test]
async fn a_resolver_that_hangs_delays_no_confirmation_and_is_a_local_problem() {
    let (_node, address) = Node::tcp(loopback());
    let names = Names::new(Named::At(address));
    let link = names.open();
    assert_eq!(check(&link, Via::Kept).await, Evidence::Serving);
    names.set(Named::Hangs);
    assert_eq!(clock::within(Duration::from_secs(1), check(&link, Via::Fresh)).await, Evidence::Serving);
    assert!(!link.probe.name_resolves(Duration::from_millis(50)).await);
    // Nothing is known about a node that was never reached.
    let unknown = names.open();
    assert_eq!(unknown.probe.check(Via::Kept, Duration::from_millis(100)).await, UNRESOLVED);
}
