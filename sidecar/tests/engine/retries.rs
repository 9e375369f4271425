//! Catch-ups and snapshots that fail or take long.

use crate::{
    cluster::{Cluster, LIMIT, request, until, upload},
    cluster_with, files, imports,
};
use quorate::rules::sidecar::{Command, Condition};
use std::time::Duration;
use tokio::time::timeout;

/// Returns the error of a copier's order to g2.
async fn failed_catch_up(cluster: &Cluster) -> String {
    let ended = timeout(LIMIT, cluster.engine(2).command("a", Command::CatchUp(cluster.route("a")))).await;
    ended.expect("the order ends").unwrap_err().to_string()
}

fn failures(cluster: &Cluster, node: usize) -> String {
    let text = |condition| if let Condition::Failing(why) = condition { why } else { String::new() };
    cluster.engine(node).findings().0.into_iter().map(|found| text(found.condition)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_catch_up_ends_if_the_primary_cannot_be_reached() {
    let cluster = cluster_with(|_| {}).await;
    cluster.kill(0);
    assert_eq!(failed_catch_up(&cluster).await, "it cannot connect to the primary g0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_catch_up_ends_with_the_error_of_the_primarys_export_and_no_report_outlasts_the_recovery() {
    let cluster = cluster_with(|_| {}).await;
    *cluster.nodes[0].service.export_breaks_after.lock().unwrap() = Some(2);
    cluster.engine(2).command("a", Command::Resync).await.unwrap();
    let error = failed_catch_up(&cluster).await;
    assert!(error.contains("the export on g0") && error.ends_with("a disk error"), "{error}");

    *cluster.nodes[0].service.export_breaks_after.lock().unwrap() = None;
    cluster.settle("a").await;
    assert_eq!([0, 2].map(|node| failures(&cluster, node)), ["", ""]);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_imports_are_counted_and_end_the_catch_up() {
    let cluster = cluster_with(|_| {}).await;
    cluster.nodes[2].service.habits.lock().unwrap().ignores_imports = true;
    cluster.nodes[2].service.lists.lock().unwrap().clear();
    cluster.engine(2).command("a", Command::Resync).await.unwrap();
    assert!(failed_catch_up(&cluster).await.starts_with("import: afterwards the digest differs"));
    until("the attempts are shown", async || failures(&cluster, 2).starts_with("attempt ")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_served_between_exports_that_time_out() {
    let cluster = cluster_with(|options| options.export_timeout = Duration::from_secs(3)).await;
    let service = &cluster.nodes[0].service;
    *service.exports.lock().unwrap() = 0;
    service.holds_exports.send_replace(true);
    cluster.engine(2).command("a", Command::Resync).await.unwrap();
    for _ in 0..2 {
        let error = failed_catch_up(&cluster).await;
        assert!(error.contains("no data within 3s") && error.contains("--export-timeout"), "{error}");
        cluster.append("a", "between").await;
    }
    assert_eq!(*service.exports.lock().unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_the_write_quorum_needs_takes_no_rest_after_a_failed_export() {
    let cluster = cluster_with(|options| options.export_timeout = Duration::from_secs(10)).await;
    let holds_exports = &cluster.nodes[0].service.holds_exports;
    holds_exports.send_replace(true);
    cluster.engine(2).command("a", Command::Resync).await.unwrap();
    failed_catch_up(&cluster).await;
    holds_exports.send_replace(false);
    assert!(failed_catch_up(&cluster).await.contains("--export-timeout"), "it rests");

    cluster.kill(1);
    cluster.engine(2).mark_needed("a");
    cluster.engine(2).command("a", Command::CatchUp(cluster.route("a"))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_when_the_replica_that_waited_for_an_export_is_gone() {
    let cluster = cluster_with(|_| {}).await;
    let service = &cluster.nodes[0].service;
    *service.exports.lock().unwrap() = 0;
    service.holds_exports.send_replace(true);
    cluster.engine(2).command("a", Command::Resync).await.unwrap();
    cluster.read("a").await;
    until("the export has begun", async || *service.exports.lock().unwrap() == 1).await;
    cluster.kill(2);
    assert_eq!(cluster.append("a", "second").await, "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_that_an_import_needs_outlasts_the_size_limit() {
    let cluster = cluster_with(|options| options.log_bytes_max = 100_000).await;
    cluster.append("busy", "first").await;
    cluster.settle("busy").await;
    let service = &cluster.nodes[2].service;
    *service.imports.lock().unwrap() = 0;
    service.holds_imports.send_replace(true);
    cluster.engine(2).command("a", Command::Resync).await.unwrap();
    cluster.read("a").await;
    until("the import has begun", async || imports(&cluster)[2] == 1).await;

    cluster.append("a", "second").await;
    cluster.attempt(1, None, request("Append", "busy", upload(1))).await.unwrap();
    until("the later write is trimmed", async || files(&cluster, 0, "bodies") == 0).await;
    service.habits.lock().unwrap().tells_position = true;
    service.holds_imports.send_replace(false);
    cluster.settle("a").await;
    // The busy repository may need an import, too, so their number says nothing.
    assert!(service.positions.lock().unwrap().contains_key("a"), "the second write came by another import");
}

/// The clock is simulated. Supervisors need the rest of five seconds.
async fn until_shown(cluster: &Cluster, node: usize, expected: &str) {
    let shown = || -> String {
        let all = cluster.engine(node).details().slow_work;
        all.iter().map(|slow| format!("{}: {}", slow.work, slow.awaited)).collect()
    };
    let waited = timeout(Duration::from_secs(3), until(expected, async || shown() == expected)).await;
    assert!(waited.is_ok(), "{:?} instead of {expected:?}", shown());
}

#[tokio::test(start_paused = true)]
async fn a_slow_snapshot_is_shown_with_its_step_and_is_neither_a_stall_nor_a_failure() {
    let cluster = cluster_with(|_| {}).await;
    let [source, _, target] = cluster.nodes.each_ref().map(|node| &node.service);
    *source.exports.lock().unwrap() = 0;
    source.holds_exports.send_replace(true);
    target.holds_imports.send_replace(true);
    let engine = cluster.engine(2);
    engine.command("a", Command::Resync).await.unwrap();
    let observe = async {
        until_shown(&cluster, 2, "catch-up: the first byte of the primary's export").await;
        until_shown(&cluster, 0, "export: the service").await;
        tokio::time::sleep(Duration::from_secs(90)).await;
        assert_eq!(cluster.engine(0).details().stalls, []);
        assert_eq!([0, 2].map(|node| failures(&cluster, node)), ["", ""]);

        source.holds_exports.send_replace(false);
        until_shown(&cluster, 2, "catch-up: the service's import").await;
        until_shown(&cluster, 0, "").await;
        target.holds_imports.send_replace(false);
    };
    tokio::join!(engine.command("a", Command::CatchUp(cluster.route("a"))), observe).0.unwrap();
    until_shown(&cluster, 2, "").await;
    assert_eq!(*source.exports.lock().unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_catch_up_from_a_silent_primary_is_shown_before_it_ends() {
    let cluster = cluster_with(|_| {}).await;
    *cluster.nodes[0].unread.lock().unwrap() = Some(Vec::new());
    cluster.kill(0);
    cluster.kill(2);
    cluster.restart(2).await;
    tokio::join!(failed_catch_up(&cluster), until_shown(&cluster, 2, "catch-up: a message from the primary"));
    until_shown(&cluster, 2, "").await;
}

#[tokio::test(start_paused = true)]
async fn a_lone_write_that_hangs_is_shown_until_it_ends() {
    let cluster = cluster_with(|_| {}).await;
    let holds = &cluster.nodes[0].service.holds_responses;
    holds.send_replace(true);
    tokio::join!(cluster.append("a", "second"), async {
        until_shown(&cluster, 0, "write: the service").await;
        holds.send_replace(false);
    });
    until_shown(&cluster, 0, "").await;
}
