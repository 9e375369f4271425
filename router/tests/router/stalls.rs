//! Which calls make the router report their repository as stalled.

use super::{LIMIT, World, scripted::RawClient, target};
use quorate::{
    rules::inspection::{Obstacle, Stall},
    store::StoreOp,
    testing::wait,
};
use std::time::Instant;
use tonic::Status;

#[actix::test]
async fn a_write_that_waits_is_reported_with_its_step_although_reads_succeed() {
    let world = World::new(|_| {}).await;
    let obstacle = async || world.supervisor.repository_access(&target("a")).await.unwrap().obstacle;
    world.store.hold(StoreOp::WritesAcknowledge);
    let client = world.client.clone();
    let written = actix::spawn(async move { client.put("Put", "a", "one").await });
    let is_reported = async || world.client.get("a").await.is_ok() && obstacle().await == Some(Obstacle::Stalled);
    wait::until_async("the write is reported", LIMIT, is_reported).await;
    assert_eq!(world.supervisor.stalls().await[0].step, "wait for their acknowledgement in the database");

    world.store.release(StoreOp::WritesAcknowledge);
    written.await.unwrap().unwrap();
    assert_eq!(obstacle().await, None);
    world.end().await;
}

#[actix::test]
async fn a_slow_or_failing_service_and_bad_calls_are_no_stall() {
    let script = async |request: http::Request<_>| match request.uri().path() {
        "/test.Blobs/Slow" => std::future::pending().await,
        _ => Status::internal("of the service").into_http(),
    };
    let world = World::scripted(|options| options.replace_failing_primary = false, script).await;
    let client = world.client.clone();
    let slow = actix::spawn(async move { client.put("Slow", "a", "one").await });
    let client = RawClient::to(&world).await;
    let began = Instant::now();
    let has_stayed_quiet = async || {
        client.call("Put", &[], b"").await;
        world.client.put("Put", "unknown", "one").await.unwrap_err();
        assert_eq!(world.supervisor.stalls().await, []);
        began.elapsed() > Stall::AFTER * 3 / 2
    };
    wait::until_async("a stall would have been reported", LIMIT, has_stayed_quiet).await;
    slow.abort();
    drop(client);
    world.end().await;
}
