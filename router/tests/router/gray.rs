//! Faults that health checks do not show, and what the router says about itself.

use super::{
    LIMIT, World, reason,
    scripted::{RawClient, succeeds},
    target,
};
use quorate::{Error, rules::ids::NodeId, store::StoreErrorKind, testing::wait};
use quorate_router::RouterOptions;
use std::time::Duration;
use tonic::{Code, Status};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

impl<N> World<N> {
    /// The reasons for the changes of the primary of `a`, newest first.
    async fn reasons(&self) -> Vec<String> {
        let id = self.supervisor.repository(&target("a")).await.unwrap().facts.repository;
        self.supervisor.primary_history(id, 10).await.unwrap().into_iter().filter_map(|change| change.why).collect()
    }

    async fn until_health(&self, status: ServingStatus) {
        let check = async || {
            let checked = HealthClient::new(self.client.0.clone()).check(HealthCheckRequest::default()).await;
            checked.unwrap().into_inner().status() == status
        };
        wait::until_async(status.as_str_name(), LIMIT, check).await;
    }
}

#[actix::test]
async fn a_primary_with_a_full_disk_is_replaced() {
    let world = World::with_library("", |_| {}).await;
    let client = RawClient::to(&world).await;
    world.nodes[0].set(|state| state.is_full = true);
    let succeeds = async || client.call("Put", &[], b"").await.status.code() == Code::Ok;
    wait::until_async("a write succeeds", LIMIT, succeeds).await;
    assert_eq!(world.reasons().await.last().unwrap(), "writes_failed");
    world.end().await;
}

#[actix::test]
async fn a_primary_that_reaches_no_replica_is_replaced() {
    let world = World::scripted(
        |options| options.repeatable = vec!["/*".to_owned()],
        async |request| {
            let is_cut_off = request.headers()["quorate-primary"] == "g1";
            let mut trailers = super::scripted::ok();
            trailers.insert("quorate-applied", if is_cut_off { "g1" } else { "g2,g3" }.parse().unwrap());
            super::scripted::response(futures_util::stream::iter([http_body::Frame::trailers(trailers)]))
        },
    )
    .await;
    assert_eq!(RawClient::to(&world).await.call("Put", &[], b"").await.status.code(), Code::Ok);
    assert_eq!(world.reasons().await, ["replication_failed"]);
    world.end().await;
}

#[actix::test]
async fn errors_of_requests_and_errors_between_successes_move_no_primary_and_none_does_if_that_is_off() {
    let script = async |request: http::Request<_>| match request.uri().path() {
        "/test.Blobs/Invalid" => Status::invalid_argument("no").into_http(),
        "/test.Blobs/Crash" => Status::internal("no").into_http(),
        _ => succeeds(b""),
    };
    for (is_on, methods) in [(true, &["Invalid"][..]), (true, &["Crash", "Crash", "Put"]), (false, &["Crash"])] {
        let world = World::scripted(|options| options.replace_failing_primary = is_on, script).await;
        let (client, began) = (RawClient::to(&world).await, std::time::Instant::now());
        while began.elapsed() < Duration::from_millis(1_300) {
            for method in methods {
                client.call(method, &[], b"").await;
            }
        }
        assert_eq!(world.reasons().await, [""; 0], "{methods:?}");
        world.end().await;
    }
}

#[actix::test]
async fn a_call_that_the_service_refuses_creates_no_repository() {
    let script = async |request: http::Request<_>| match request.uri().path() {
        "/test.Blobs/Forbidden" => Status::permission_denied("no").into_http(),
        _ => succeeds(b""),
    };
    let world = World::scripted(|options| options.create = true, script).await;
    let refused = (0..8).map(|_| world.client.put("Forbidden", "refused", ""));
    for result in futures_util::future::join_all(refused).await {
        assert_eq!(result.unwrap_err().code(), Code::PermissionDenied);
    }
    let is_gone =
        async || matches!(world.supervisor.repository(&target("refused")).await, Err(Error::RepositoryNotFound));
    wait::until_async("the repository is gone", LIMIT, is_gone).await;
    for number in 0..50 {
        let path = format!("new{number}");
        let refused = world.client.put("Forbidden", &path, "");
        if number % 2 == 0 {
            tokio::join!(refused, world.client.put("Put", &path, "")).1.unwrap();
        } else {
            refused.await.unwrap_err();
            world.client.put("Put", &path, "").await.unwrap();
        }
        assert_eq!(world.generation(&path).await.unwrap().0, 1);
    }
    world.end().await;
}

#[actix::test]
async fn a_router_is_serving_for_as_long_as_it_can_serve_reads() {
    let failsafe = |config: &mut quorate::Config| config.feed.failsafe_ttl = Duration::from_secs(5);
    let world = World::configured(failsafe, |_| {}, async |_| succeeds(b"")).await;
    let is_cached = async || world.client.get("a").await.is_ok() && world.supervisor.answers_from_memory();
    wait::until_async("the primary is cached", LIMIT, is_cached).await;
    world.store.fail(None, StoreErrorKind::Unreachable);
    world.until_health(ServingStatus::NotServing).await;
    assert!(!world.supervisor.answers_from_memory(), "it has left while it could serve reads");
    world.store.heal();
    world.until_health(ServingStatus::Serving).await;
    world.nodes.iter().for_each(|node| node.kill());
    world.until_health(ServingStatus::NotServing).await;
    world.end().await;
}

#[actix::test]
async fn a_write_waits_while_an_outdated_primary_has_a_successor_that_cannot_take_over_yet() {
    let hold = |options: &mut RouterOptions| options.hold = Duration::from_secs(2);
    let world = World::scripted(hold, async |_| succeeds(b"")).await;
    let node = |name: &str| NodeId::new("v".parse().unwrap(), name.parse().unwrap());
    for name in ["g2", "g3"] {
        world.supervisor.storage_priority(&node(name), 0).await.unwrap();
    }
    world.supervisor.storage_lost(&node("g1")).await.unwrap();
    let is_outdated =
        async || matches!(world.supervisor.primary(&target("a")).await, Err(Error::PrimaryOutdated { .. }));
    wait::until_async("the primary is outdated", LIMIT, is_outdated).await;
    let client = RawClient::to(&world).await;
    assert_eq!(client.call("Put", &[], b"").await.reason(), reason(Code::FailedPrecondition, "PRIMARY_OUTDATED"));
    let possible = async {
        wait::until("the write waits", LIMIT, || world.router.status().waiting == 1).await;
        world.supervisor.storage_priority(&node("g2"), 100).await.unwrap();
    };
    assert_eq!(tokio::join!(client.call("Put", &[], b""), possible).0.status.code(), Code::Ok);
    world.end().await;
}
