//! What clients cannot reach or forge, and which errors promise that nothing has happened.

use super::{
    World, reason,
    scripted::{Ended, RawClient, body, framed, ok, response, succeeds},
};
use futures_util::stream;
use http_body::Frame;
use quorate::{
    Config,
    config::Secret,
    fencing::{Claim, FenceRefusal},
    transport::grpc::auth::Verifier,
};
use std::{future::pending, time::Duration};
use tonic::{Code, metadata::MetadataMap};

#[actix::test]
async fn clients_reach_no_service_of_quorate_itself_whatever_the_patterns_say() {
    let world = World::scripted(|options| options.reads = vec!["/*".to_owned()], async |_| succeeds(b"")).await;
    let client = RawClient::to(&world).await;
    for method in ["/quorate.node.v1.Node/Remove", "/quorate.node.v1.Node/CatchUp", "/quorate.fence.v1.Fence/Hold"] {
        assert_eq!(client.call(method, &[], b"").await.reason(), reason(Code::Unimplemented, "INVALID_CALL"));
    }
    assert_eq!(world.seen(""), []);
    world.end().await;
}

#[actix::test]
async fn a_service_in_the_package_grpc_is_routed_like_any_other() {
    let world = World::scripted(|_| {}, async |_| succeeds(b"")).await;
    let ended = RawClient::to(&world).await.call("/grpc.examples.Store/Put", &[], b"").await;
    assert_eq!((ended.status.code(), world.generation("a").await.unwrap().0), (Code::Ok, 1));
    world.end().await;
}

#[actix::test]
async fn clients_cannot_set_the_keys_that_nodes_trust() {
    let world = World::scripted(|_| {}, async |_| succeeds(b"")).await;
    let keys = ["version", "after", "copies", "replicas", "call", "token", "epoch", "primary-address", "primary-log"];
    let keys = keys.map(|key| format!("quorate-{key}"));
    let mut forged: Vec<_> = keys.iter().map(|key| (key.as_str(), "forged")).collect();
    forged.push(("quorate-request-id", "mine"));
    let reflection = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
    for (method, kind) in [("Get", Some("read")), ("Put", Some("write")), (reflection, None)] {
        assert_eq!(RawClient::to(&world).await.call(method, &forged, b"").await.status.code(), Code::Ok);
        let (_, seen) = &world.seen(method)[0];
        assert!(seen.values().all(|value| value != "forged") && seen["quorate-request-id"] == "mine", "{seen:?}");
        assert_eq!(seen.get("quorate-call").map(|kind| kind.to_str().unwrap()), kind);
    }
    world.end().await;
}

#[actix::test]
async fn a_write_with_an_empty_request_id_is_refused_and_reaches_no_node() {
    let world = World::scripted(|_| {}, async |_| succeeds(b"")).await;
    let client = RawClient::to(&world).await;
    for id in ["", " "] {
        let ended = client.call("Put", &[("quorate-request-id", id)], b"").await;
        assert!(ended.status.message().contains("`quorate-request-id` is empty"), "{:?}", ended.status);
        assert_eq!(ended.reason(), reason(Code::InvalidArgument, "INVALID_CALL"));
    }
    assert_eq!(world.seen(""), []);
    assert_eq!(client.call("Get", &[("quorate-request-id", "")], b"").await.status.code(), Code::Ok);
    drop(client);
    world.end().await;
}

#[actix::test]
async fn a_write_named_like_a_read_is_replicated_and_guesses_are_reported_or_off() {
    for guesses in [true, false] {
        let world = World::scripted(|options| options.guess_reads = guesses, async |_| succeeds(b"")).await;
        let unlisted = if guesses { "read" } else { "write" };
        for (method, kind) in [("CheckAndSet", "write"), ("GetOrder", unlisted), ("Put", "write"), ("Wait", "read")] {
            let path = format!("/test.Blobs/{method}");
            assert_eq!(RawClient::to(&world).await.call(&path, &[], b"").await.status.code(), Code::Ok);
            assert_eq!(world.seen(method)[0].1["quorate-call"], kind, "{method}");
        }
        let status = world.router.status();
        assert_eq!(status.guessed_reads, guesses.then_some("/test.Blobs/GetOrder").as_slice());
        assert_eq!(status.guessed_writes, guesses.then_some("/test.Blobs/CheckAndSet").as_slice());
        world.end().await;
    }
}

#[actix::test]
async fn reflection_shows_no_service_of_quorate_itself() {
    fn field(number: u32, content: impl AsRef<[u8]>) -> Vec<u8> {
        let mut field = Vec::new();
        prost::encoding::bytes::encode(number, &content.as_ref().to_vec(), &mut field);
        field
    }
    let list = |names: &[&str]| field(6, names.iter().flat_map(|name| field(1, field(1, name))).collect::<Vec<_>>());
    let file = |package: &str| field(4, field(1, [field(1, "a.proto"), field(2, package)].concat()));
    let all = list(&["quorate.node.v1.Node", "quorate.blobs.v1.Blobs", "quorate.fence.v1.Fence"]);
    let sent = [all, file("quorate.node.v1"), file("quorate.blobs.v1")].map(|message| framed(&message)).concat();
    let script = move |_| {
        let frames: Vec<_> = sent.chunks(7).map(|bytes| Frame::data(bytes.to_vec().into())).collect();
        async { response(stream::iter(frames.into_iter().chain([Frame::trailers(ok())]))) }
    };
    let world = World::scripted(|_| {}, script).await;
    let not_found = field(7, [&b"\x08\x05"[..], &field(2, "not found")].concat());
    let shown = [list(&["quorate.blobs.v1.Blobs"]), not_found, file("quorate.blobs.v1")];
    for version in ["v1", "v1alpha"] {
        let method = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        let ended = RawClient::to(&world).await.call(&method, &[], b"").await;
        assert_eq!(
            (ended.status.code(), ended.data),
            (Code::Ok, shown.each_ref().map(|message| framed(message)).concat())
        );
    }
    world.end().await;
}

#[actix::test]
async fn a_node_that_expects_the_signature_of_gitaly_gets_it() {
    let token = Secret::new("secret");
    let configure = |config: &mut Config| {
        config.virtual_storages[0].nodes.iter_mut().for_each(|node| node.token = Some(token.clone()))
    };
    let world = World::configured(configure, |_| {}, async |_| succeeds(b"")).await;
    RawClient::to(&world).await.call("Put", &[("authorization", "Bearer ann")], b"").await;
    Verifier::new(&token).verify(&MetadataMap::from_headers(world.seen("Put").remove(0).1)).unwrap();
    world.end().await;
}

#[actix::test]
async fn a_write_that_one_attempt_may_have_applied_is_never_said_to_have_no_effect() {
    let world = World::scripted(|options| options.hold = Duration::from_secs(1), async |_| pending().await).await;
    let client = RawClient::to(&world).await;
    let idempotent = client.open("RepeatPut", &[], b"");
    // A request without messages is complete, too.
    let empty = client.start("Upload", &[("quorate-path", "a")], body(stream::empty()));
    world.until_seen("", 2).await;
    world.nodes.iter().for_each(|node| node.kill());
    for write in [idempotent.await, empty.await] {
        assert_eq!(Ended::of(write.unwrap()).await.reason(), reason(Code::Aborted, "OUTCOME_UNKNOWN"));
    }
    assert_eq!(client.call("RepeatPut", &[], b"").await.reason(), reason(Code::Unavailable, "NO_NODE"));
    world.end().await;
}

#[actix::test]
async fn a_write_whose_epoch_ended_after_it_was_applied_has_an_unknown_outcome() {
    let script = async |request: http::Request<_>| {
        let Claim { repository, epoch, primary, .. } = Claim::from_headers(request.headers()).unwrap();
        let status = FenceRefusal::StaleEpoch { repository, presented: epoch, current: epoch, primary }.to_status();
        let mut trailers = http::HeaderMap::new();
        status.add_header(&mut trailers).unwrap();
        match request.uri().path() {
            "/test.Blobs/Put" => status.into_http(),
            _ => response(stream::iter([Frame::data(framed(b"")), Frame::trailers(trailers)])),
        }
    };
    let world = World::scripted(|_| {}, script).await;
    for method in ["Put", "Exchange"] {
        let ended = RawClient::to(&world).await.call(method, &[], b"").await;
        assert_eq!((ended.reason(), world.seen(method).len()), (reason(Code::Aborted, "OUTCOME_UNKNOWN"), 1));
    }
    world.end().await;
}

#[actix::test]
async fn a_call_that_fails_under_the_epoch_that_it_waited_for_is_retried_with_pauses() {
    let script = async |request: http::Request<_>| {
        let Claim { repository, epoch, primary, .. } = Claim::from_headers(request.headers()).unwrap();
        let refusal =
            FenceRefusal::StaleEpoch { repository, presented: epoch, current: epoch, primary: primary.clone() };
        refusal.before_service(&primary).into_http()
    };
    let world = World::scripted(|options| options.hold = Duration::from_secs(1), script).await;
    let ended = RawClient::to(&world).await.call("Get", &[], b"").await;
    assert_eq!(ended.reason(), reason(Code::Unavailable, "NO_NODE"));
    let attempts = world.seen("Get").len();
    assert!((2..40).contains(&attempts), "{attempts}");
    world.end().await;
}
