//! What has happened to a node while it was down is found and repaired without a call.

use crate::sidecars::{PATH, assert_on_all_nodes_once, cluster, data, dev, file, primary, replica};
use quorate_test_rig::{Cluster, until};
use rustix::process::Signal;
use std::fs;

fn stop(cluster: &Cluster, node: &str) {
    cluster.signal_sidecar(node, Signal::TERM);
    until("it has ended", || !cluster.has_process(node) && !cluster.has_process(&format!("{node}/quorate")));
}

#[test]
fn a_service_that_has_lost_its_data_beside_an_intact_log_is_found_after_its_start() {
    let cluster = cluster(&[]);
    let node = replica(&cluster);
    stop(&cluster, node);
    fs::remove_file(file(&cluster, node).unwrap()).unwrap();
    dev(&cluster, "restart", node);
    until("status names it", || cluster.ask(&["status"]).1.contains(&format!("{PATH} on {node} diverged")));
    assert_on_all_nodes_once(&cluster, "first");
}

#[test]
fn a_replica_whose_log_is_damaged_is_reported_and_imports_without_a_call() {
    let cluster = cluster(&[]);
    let node = replica(&cluster);
    stop(&cluster, node);
    fs::write(cluster.folder().join(node).join("quorate/log/0.jnl"), "").unwrap();
    fs::write(file(&cluster, node).unwrap(), "").unwrap();
    dev(&cluster, "restart", node);
    until("it has the data", || data(&cluster, node) == data(&cluster, &primary(&cluster)));
    until("status says why", || cluster.ask(&["status"]).1.contains("its log was set aside"));
    assert_on_all_nodes_once(&cluster, "first");
}
