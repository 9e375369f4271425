//! Log lines of replication: one when transfers to a node begin to fail, and one when the node has caught up.

use crate::{rules::ids::NodeId, store::ClaimedReplication, support::causes::Causes};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;
use tracing::{info, warn};

/// The nodes whose replicas this supervisor brings up to date.
#[derive(Default)]
pub(crate) struct CatchingUp(BTreeMap<NodeId, Node>);

struct Node {
    since: Instant,
    copied: u64,
    failed: u64,
    /// Whether the last transfer failed.
    is_failing: bool,
}

impl CatchingUp {
    fn node(&mut self, node: &NodeId) -> &mut Node {
        let new = || Node { since: Instant::now(), copied: 0, failed: 0, is_failing: false };
        self.0.entry(node.clone()).or_insert_with(new)
    }

    pub(crate) fn copied(&mut self, to: &NodeId) {
        let node = self.node(to);
        node.copied = node.copied.saturating_add(1);
        node.is_failing = false;
    }

    /// Logs the first failure after a success.
    pub(crate) fn failed(
        &mut self,
        to: &NodeId,
        replica: &ClaimedReplication,
        error: &(dyn std::error::Error + 'static),
        pause: Duration,
    ) {
        let node = self.node(to);
        node.failed = node.failed.saturating_add(1);
        if !std::mem::replace(&mut node.is_failing, true) {
            warn!(
                virtual_storage = %to.virtual_storage, storage = %to.storage, repository_id = replica.repository.0,
                relative_path = %replica.relative_path, source = %replica.source, attempt = replica.attempt,
                pause_ms = pause.as_millis(), error = %Causes(error),
                "a replica could not be brought up to date; it is retried, and further failures of this node are only counted"
            );
        }
    }

    /// Logs the nodes that need no more data, given the number of queued replicas of each node.
    pub(crate) fn counted(&mut self, queued: &BTreeMap<NodeId, u64>) {
        self.0.retain(|to, node| {
            let is_waiting = queued.contains_key(to);
            if !is_waiting && node.copied > 0 {
                info!(
                    virtual_storage = %to.virtual_storage, storage = %to.storage, copied = node.copied,
                    failed = node.failed, took_ms = node.since.elapsed().as_millis(),
                    "all replicas of the node are up to date again"
                );
            }
            is_waiting
        });
    }
}

/// Logs the first of several failed queries.
pub(crate) fn replication_query_failed(error: &str) {
    warn!(error, "a database query of replication failed; it is retried");
}

/// Logs that the missing replicas of new repositories wait for the next full scan.
pub(crate) fn new_replicas_not_queued(error: &str) {
    warn!(error, "the missing replicas of new repositories could not be queued; the next full scan finds them");
}
