//! All kinds of calls pass through, with their messages and metadata.

use super::{Client, LIMIT, World, reason, refusal};
use futures_util::{StreamExt as _, stream};
use http::uri::PathAndQuery;
use quorate::{rules::epoch::Generation, testing::wait, transport::grpc::BytesCodec};
use quorate_router::{Router, RouterOptions};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use std::{
    sync::Arc,
    sync::atomic::{AtomicUsize, Ordering},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Code, Request,
    client::Grpc,
    codegen::Bytes,
    transport::{Certificate, ClientTlsConfig, Endpoint, Identity},
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

#[actix::test]
async fn messages_flow_in_both_directions_and_are_acknowledged_at_the_end() {
    let world = World::new(|options| options.copies = Some(1)).await;
    let mut client = Grpc::new(world.client.0.clone());
    client.ready().await.unwrap();
    let (sender, receiver) = mpsc::channel(1);
    let request = Client::request("a", ReceiverStream::new(receiver));
    let method = PathAndQuery::from_static("/test.Blobs/Exchange");
    let mut answers = client.streaming(request, method, BytesCodec).await.unwrap().into_inner();
    for message in ["one", "two"] {
        sender.send(Bytes::from_static(message.as_bytes())).await.unwrap();
        assert_eq!(answers.message().await.unwrap().unwrap(), message);
        assert_eq!(world.generation("a").await, Some(Generation(0)), "the call goes on");
    }
    drop(sender);
    assert_eq!(answers.message().await.unwrap(), None);
    assert_eq!(world.generation("a").await, Some(Generation(1)));
    world.end().await;
}

#[actix::test]
async fn long_messages_pass_and_a_slow_node_slows_the_client_down() {
    let world = World::new(|_| {}).await;
    let long = "x".repeat(4_500_000);
    let answer = world.client.unary("RepeatPut", Client::request("a", Bytes::from(long.clone()))).await.unwrap();
    assert!(answer == long, "{} bytes", answer.len());
    // `Wait` reads no message, so only what fits into the windows is taken from the client.
    let taken = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&taken);
    let messages = stream::iter(0..1_000).map(move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
        Bytes::from(vec![0; 100_000])
    });
    let mut client = Grpc::new(world.client.0.clone());
    client.ready().await.unwrap();
    let method = PathAndQuery::from_static("/test.Blobs/Wait");
    let waiting = actix::spawn(async move {
        client.client_streaming(Client::request("a", messages), method, BytesCodec).await.map(|_| ())
    });
    wait::until("a node has the call", LIMIT, || world.nodes.iter().any(|node| !node.seen("Wait").is_empty())).await;
    // Several, because the first ones can overtake the messages that fill the window.
    for _ in 0..30 {
        wait::within("a short write", LIMIT, world.client.put("Put", "a", "one")).await.unwrap();
    }
    assert!(taken.load(Ordering::Relaxed) < 500, "{taken:?} of 1,000");
    waiting.abort();
    wait::until("the node's call is cancelled", LIMIT, || world.nodes.iter().any(|node| node.cancelled() == 1)).await;
    world.end().await;
}

#[actix::test]
async fn a_field_of_the_first_message_can_name_the_repository() {
    let world = World::new(|options| options.field = Some("1".parse().unwrap())).await;
    // `{1: "a"}`
    let message = Bytes::from_static(b"\x0a\x01a");
    assert_eq!(world.client.unary("Put", Request::new(message)).await.unwrap(), "\n\u{1}a");
    assert_eq!(world.nodes[0].blobs("a").len(), 1);
    let empty = world.client.unary("Put", Request::new(Bytes::new())).await;
    assert_eq!(refusal(empty), reason(Code::InvalidArgument, "PATH_MISSING"));
    world.end().await;
}

#[actix::test]
async fn load_balancers_can_ask_whether_it_serves() {
    let world = World::new(|_| {}).await;
    let mut health = HealthClient::new(world.client.0.clone());
    let mut serves = async || health.check(HealthCheckRequest::default()).await.unwrap().into_inner().status == 1;
    assert!(serves().await);
    world.supervisor.stop().await;
    wait::until_async("it no longer serves", LIMIT, async || !serves().await).await;
    world.end().await;
}

#[actix::test]
async fn only_clients_with_a_certificate_connect_if_there_is_an_authority() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, content: String| {
        let path = folder.path().join(name);
        std::fs::write(&path, content).unwrap();
        path
    };
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let authority = params.self_signed(&key).unwrap().pem();
    let issuer = Issuer::new(params, key);
    let signed = |name: &str| {
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(vec![name.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
        (certificate.pem(), key.serialize_pem())
    };
    let ((certificate, key), (own, own_key)) = (signed("localhost"), signed("client"));
    let mut options = RouterOptions::default();
    options.listen.set_port(0);
    options.tls_certificate = Some(file("router.pem", certificate));
    options.tls_key = Some(file("router.key", key));
    options.tls_client_ca = Some(file("authority.pem", authority.clone()));
    let world = World::new(|_| {}).await;
    let router = Router::start(world.supervisor.clone(), options.open().unwrap()).unwrap();
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(authority)).domain_name("localhost");
    let at = Endpoint::from_shared(format!("https://{}", router.address())).unwrap();
    let known = at.clone().tls_config(tls.clone().identity(Identity::from_pem(own, own_key))).unwrap();
    assert_eq!(Client(known.connect().await.unwrap()).put("Put", "a", "one").await.unwrap(), "one");
    // With TLS 1.3 the refusal comes after the client's part of the handshake.
    let unknown = Client(at.tls_config(tls).unwrap().connect_lazy()).put("Put", "a", "two").await;
    assert!(unknown.is_err() && world.nodes[0].blobs("a") == ["one"], "{unknown:?}");
    router.stop().await;
    world.end().await;
}
