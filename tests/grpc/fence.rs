//! Reports of a node's fence.

use crate::nodes::TIMEOUT;
use quorate::{
    fencing::{Claim, EpochStore, FenceLayer, MemoryEpochStore},
    rules::{
        epoch::{Epoch, Era, reports::FenceReport},
        health::{evidence::Evidence, prober::Via},
        ids::{ClusterId, RepositoryId, Storage},
    },
    testing::storage_node::StorageNode,
    transport::{
        DialOptions, Transport,
        grpc::{Call, CallHook, GrpcTransport},
    },
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tonic::{Status, metadata::MetadataMap};

/// Counts the calls to a fence.
#[derive(Default)]
struct Asked(AtomicUsize);

impl CallHook for Asked {
    fn starting(&self, call: &Call, _: &mut MetadataMap) -> Result<(), Status> {
        if call.method == "/quorate.fence.v1.Fence/Report" {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_fence_reports_its_cluster_and_the_highest_epoch() {
    let store = Arc::new(MemoryEpochStore::new());
    let g1 = Storage::new("g1").unwrap();
    let node = StorageNode::fenced(FenceLayer::new(g1.clone(), store.clone()).server());
    let link = GrpcTransport::new(DialOptions::default()).unwrap().open(&node.address(), None).unwrap();
    assert_eq!(link.probe.report(TIMEOUT).await, Some(FenceReport::default()));
    let cluster = ClusterId::new("blue").unwrap();
    let epoch = Epoch::new(Era(1), 5).unwrap();
    let claim = Claim { cluster: cluster.clone(), repository: RepositoryId(7), epoch, primary: g1 };
    store.observe(&claim).await.unwrap();
    let report = FenceReport { cluster: Some(cluster), highest: Some(epoch) };
    assert_eq!(link.probe.report(TIMEOUT).await, Some(report));
}

/// A node with an older disk may accept the latest epoch before a supervisor asks it.
#[tokio::test]
async fn the_log_of_a_node_is_compared_as_it_was_at_the_start() {
    let (store, g1) = (Arc::new(MemoryEpochStore::new()), Storage::new("g1").unwrap());
    let accept = async |number| {
        let (cluster, epoch) = (ClusterId::new("blue").unwrap(), Epoch::new(Era(1), number).unwrap());
        store.observe(&Claim { cluster, repository: RepositoryId(7), epoch, primary: g1.clone() }).await.unwrap();
        Some(epoch)
    };
    let at_start = accept(5).await;
    let node = StorageNode::fenced(FenceLayer::new(g1.clone(), store.clone()).server());
    let since = accept(9).await;
    let link = GrpcTransport::new(DialOptions::default()).unwrap().open(&node.address(), None).unwrap();
    let state = link.probe.fence_state(Via::Kept, TIMEOUT).await.unwrap();
    assert_eq!((state.log.unwrap().highest, state.report.highest), (at_start, since));
}

#[tokio::test]
async fn a_node_without_a_fence_is_asked_again_only_after_a_failure_or_reconnect() {
    let node = StorageNode::start();
    let asked = Arc::new(Asked::default());
    let transport = GrpcTransport::new(DialOptions::default()).unwrap().hook(asked.clone());
    let link = transport.open(&node.address(), None).unwrap();
    let count = async || {
        for _ in 0..3 {
            assert_eq!(link.probe.report(TIMEOUT).await, Some(FenceReport::default()));
        }
        asked.0.load(Ordering::SeqCst)
    };
    assert_eq!(count().await, 1);
    link.probe.reconnect();
    assert_eq!(count().await, 2, "over another connection");
    node.kill();
    assert_ne!(link.probe.check(Via::Kept, TIMEOUT).await, Evidence::Serving);
    node.restart();
    assert_eq!(link.probe.check(Via::Kept, TIMEOUT).await, Evidence::Serving);
    assert_eq!(count().await, 3, "after an outage");
}

#[tokio::test]
async fn a_fence_that_fails_has_no_report_and_is_asked_again() {
    let node =
        StorageNode::fenced(FenceLayer::new(Storage::new("g1").unwrap(), Arc::new(MemoryEpochStore::new())).server());
    let link = GrpcTransport::new(DialOptions::default()).unwrap().open(&node.address(), None).unwrap();
    assert_eq!(link.probe.check(Via::Kept, TIMEOUT).await, Evidence::Serving);
    node.freeze();
    assert_eq!(link.probe.report(Duration::from_millis(100)).await, None);
    node.thaw();
    assert_eq!(link.probe.report(TIMEOUT).await, Some(FenceReport::default()));
}

/// Some servers leave methods that they do not have unanswered, instead of refusing them.
#[tokio::test]
async fn a_node_that_does_not_answer_fence_queries_is_queried_less_often() {
    let node = StorageNode::start();
    let asked = Arc::new(Asked::default());
    let transport = GrpcTransport::new(DialOptions::default()).unwrap().hook(asked.clone());
    let link = transport.open(&node.address(), None).unwrap();
    assert_eq!(link.probe.check(Via::Kept, TIMEOUT).await, Evidence::Serving);
    node.freeze();
    for _ in 0..50 {
        assert_eq!(link.probe.report(Duration::from_millis(20)).await, None);
    }
    let unanswered = asked.0.load(Ordering::SeqCst);
    assert!((3..10).contains(&unanswered), "{unanswered}");
    node.thaw();
    link.probe.reconnect();
    assert_eq!(link.probe.report(TIMEOUT).await, Some(FenceReport::default()), "over another connection");
}
