//! Stops one node of a cluster, and reads its reports.

use crate::cluster::{Cluster, until};
use quorate::rules::sidecar::Condition;
use std::fs;

/// Returns when the engine has closed its files.
pub async fn stop(cluster: &Cluster, node: usize) {
    cluster.kill(node);
    let lock = fs::File::open(cluster.nodes[node].directory.path().join("log.end")).unwrap();
    until("the log is closed", async || lock.try_lock().is_ok()).await;
}

pub fn reports(cluster: &Cluster, node: usize, text: &str) -> bool {
    let (findings, _) = cluster.engine(node).findings();
    findings.iter().any(|found| matches!(&found.condition, Condition::Failing(why) if why.contains(text)))
}
