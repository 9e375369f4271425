//! Calls in progress end when their node is voted down.

use crate::health_streams::LIMIT;
use crate::nodes::{TIMEOUT, check, open};
use quorate::{
    Config, Supervisor,
    config::ElectionStrategy,
    rules::{
        health::{
            Verdict,
            evidence::{Evidence, Hard, Soft},
            prober::Via,
        },
        ids::NodeId,
        settings::Profile,
    },
    testing::{
        cluster,
        storage_node::{Health, StorageNode},
        wait,
    },
    transport::grpc::NodeChannel,
};
use quorate_test_support::clock;
use std::time::Duration;
use tonic::{Code, Status, Streaming};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus, health_client::HealthClient,
};

fn request() -> HealthCheckRequest {
    HealthCheckRequest { service: String::new() }
}

/// A stream that has begun and then stays silent.
async fn stream(channel: NodeChannel) -> Streaming<HealthCheckResponse> {
    let mut stream = HealthClient::new(channel).watch(request()).await.unwrap().into_inner();
    assert_eq!(stream.message().await.unwrap().unwrap().status(), ServingStatus::Serving);
    stream
}

fn assert_ended<T: std::fmt::Debug>(answer: Result<T, Status>) {
    let status = answer.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    assert!(status.message().contains("became unhealthy"), "{status:?}");
}

#[tokio::test]
async fn ended_calls_do_not_count_as_failures_of_the_node() {
    let node = StorageNode::start();
    let link = open(&node.address().to_string());
    let channel = link.connection.borrow().clone();
    let mut open_stream = stream(channel.clone()).await;
    link.probe.end_calls();
    assert_ended(wait::within("the stream ends", TIMEOUT, open_stream.message()).await);
    assert_eq!(link.traffic.take(), (0, 0));
    assert_eq!(check(&link, Via::Kept).await, Evidence::Serving);
    assert!(HealthClient::new(channel).check(request()).await.is_ok(), "later calls go out");
}

#[tokio::test]
async fn calls_to_a_node_that_shuts_down_may_finish_until_it_stops_answering() {
    let node = StorageNode::start();
    let link = open(&node.address().to_string());
    let channel = link.connection.borrow().clone();
    let mut open_stream = stream(channel).await;
    node.reports(Health::NotServing);
    assert_eq!(check(&link, Via::Kept).await, Evidence::Hard(Hard::NotServing));
    link.probe.end_calls();
    let message = wait::within("the stream goes on", TIMEOUT, open_stream.message()).await;
    assert_eq!(message.unwrap().unwrap().status(), ServingStatus::NotServing);
    node.freeze();
    assert_eq!(link.probe.check(Via::Kept, Duration::from_millis(100)).await, Evidence::Soft(Soft::Timeout));
    assert_ended(wait::within("the stream ends", TIMEOUT, open_stream.message()).await);
}

async fn calls_to_a_frozen_node_end(strategy: ElectionStrategy) {
    let storages = [StorageNode::start(), StorageNode::start(), StorageNode::start()];
    let folder = tempfile::tempdir().unwrap();
    let mut config = Config::new(Profile::Default, format!("sqlite:{}", folder.path().join("q.db").display()));
    config.name = Some("s1".parse().unwrap());
    config.failover.election_strategy = strategy;
    config.virtual_storages =
        cluster::at(storages.iter().enumerate().map(|(n, node)| (format!("g{n}"), node.address())));
    let supervisor = Supervisor::start(config).await.unwrap();
    let node = supervisor.node(&NodeId::new("v".parse().unwrap(), "g0".parse().unwrap())).unwrap();
    let is = |verdict| match strategy {
        ElectionStrategy::Local => node.is_healthy() == (verdict == Verdict::Healthy),
        _ => supervisor.health_consensus().is_some_and(|known| known.verdict(node.node()) == verdict),
    };
    // The verdict, not only this supervisor's opinion: calls end when it changes.
    wait::until("the node is up", LIMIT, || is(Verdict::Healthy)).await;

    let mut ends = stream(node.connection()).await;
    let mut survives = stream(node.connection().surviving()).await;
    storages[0].freeze();
    let channel = node.connection();
    let unary = tokio::spawn(async move { HealthClient::new(channel).check(request()).await });
    wait::until("the node is voted down", LIMIT, || is(Verdict::Unhealthy)).await;
    assert_ended(clock::at_once(unary).await.unwrap());
    assert_ended(clock::at_once(ends.message()).await);

    storages[0].thaw();
    storages[0].reports(Health::NotServing);
    let message = wait::within("the surviving stream goes on", TIMEOUT, survives.message()).await;
    assert_eq!(message.unwrap().unwrap().status(), ServingStatus::NotServing);
    supervisor.stop().await;
}

#[actix::test]
async fn calls_end_when_the_consensus_is_that_the_node_is_unhealthy() {
    calls_to_a_frozen_node_end(ElectionStrategy::PerRepository).await;
}

#[actix::test]
async fn under_strategy_local_calls_end_when_this_supervisor_considers_the_node_down() {
    calls_to_a_frozen_node_end(ElectionStrategy::Local).await;
}
