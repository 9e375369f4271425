//! Replicas whose services have different versions (rule 22).

use crate::{
    assumptions::{change, cluster_of, rest, write},
    cluster::Cluster,
    imports,
};
use quorate::rules::sidecar::Command;
use std::sync::Arc;

const INTERNAL: u32 = 13;

/// These nodes have the next version. `g0` is the primary.
async fn upgraded(nodes: &[usize]) -> Arc<Cluster> {
    let cluster = cluster_of(|_| {}).await;
    cluster.options.lock().unwrap().service_version = Some(2.into());
    for &node in nodes {
        change(&cluster, [node], |habits| habits.has_new_column = true);
        cluster.restart(node).await;
    }
    rest(&cluster).await;
    cluster
}

async fn verify(cluster: &Cluster) {
    _ = cluster.engine(0).command("a", Command::Verify(cluster.route("a"))).await;
    rest(cluster).await;
}

#[tokio::test(start_paused = true)]
async fn another_response_and_digest_of_another_version_cost_no_import() {
    for nodes in [&[2][..], &[1, 2], &[0], &[0, 1]] {
        let cluster = upgraded(nodes).await;
        assert_eq!(write(&cluster, "Append", "x").await, 0);
        verify(&cluster).await;
        assert_eq!((cluster.read("a").await.as_str(), imports(&cluster)), ("first,x", [0; 3]), "{nodes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_from_another_version_succeeds_once() {
    let cluster = upgraded(&[2]).await;
    cluster.engine(2).command("a", Command::Resync).await.unwrap();
    rest(&cluster).await;
    assert_eq!(imports(&cluster), [0, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_fails_in_another_version_and_data_that_differs_within_one_are_noticed() {
    let cluster = upgraded(&[0, 1]).await;
    change(&cluster, [2], |habits| habits.fails_before = Some(9));
    assert_eq!(write(&cluster, "Append", "x").await, 0);
    rest(&cluster).await;
    assert_eq!(imports(&cluster), [0, 0, 1]);

    cluster.nodes[1].service.lists.lock().unwrap().clear();
    verify(&cluster).await;
    assert_eq!(imports(&cluster), [0, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn an_ambiguous_write_is_on_all_replicas_or_on_none_whatever_their_versions() {
    for nodes in [&[2][..], &[1, 2], &[0], &[0, 1]] {
        let cluster = upgraded(nodes).await;
        change(&cluster, [0], |habits| habits.fails_after = Some(INTERNAL));
        assert_eq!(write(&cluster, "Push", "x").await, INTERNAL);
        let seen = cluster.read("a").await;
        // It ends only when all have the same list.
        rest(&cluster).await;
        assert_eq!(cluster.read("a").await, seen, "{nodes:?}");
    }
}
