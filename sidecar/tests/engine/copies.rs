//! The exports that a replica keeps before its data goes.

use crate::{
    assumptions::{cluster_of, rest, write},
    cluster::until,
    damage::files_below,
    node::{reports, stop},
};
use quorate::rules::sidecar::Command;
use std::fs;

#[tokio::test(start_paused = true)]
async fn the_data_of_an_outvoted_primary_is_kept_within_its_limit_until_the_replica_is_erased() {
    let cluster = cluster_of(|_| {}).await;
    cluster.options.lock().unwrap().outvoted_bytes_max = 20;
    cluster.restart(0).await;
    let kept = || files_below(&cluster.nodes[0].directory.path().join("outvoted"));
    for (own, expected, note) in [
        ("one", "first\none\n", "/outvoted/"),
        ("another", "first\nanother\n", "/outvoted/"),
        ("more than the limit", "first\nanother\n", "larger than 20 bytes"),
    ] {
        cluster.elect("a", &cluster.nodes[0].name);
        rest(&cluster).await;
        cluster.nodes[0].service.lists.lock().unwrap().get_mut("a").unwrap().push(own.to_owned());
        cluster.engine(0).command("a", Command::Verify(cluster.route("a"))).await.unwrap_err();
        rest(&cluster).await;
        assert_eq!(Vec::from_iter(kept().iter().map(|file| fs::read_to_string(file).unwrap())), [expected]);
        assert!(reports(&cluster, 0, note), "{note}");
    }
    cluster.engine(0).command("a", Command::Remove(cluster.route("a").claim)).await.unwrap();
    assert!(kept().is_empty());
}

#[tokio::test(start_paused = true)]
async fn between_two_replicas_the_primary_wins_and_the_other_keeps_an_export() {
    let cluster = cluster_of(|_| {}).await;
    cluster.kill(2);
    cluster.nodes[0].service.lists.lock().unwrap().clear();
    cluster.engine(0).command("a", Command::Verify(cluster.route("a"))).await.unwrap();
    let kept = files_below(&cluster.nodes[1].directory.path().join("outvoted"));
    assert_eq!((fs::read_to_string(&kept[0]).unwrap().as_str(), cluster.read("a").await.as_str()), ("first\n", ""));
}

#[tokio::test(start_paused = true)]
async fn of_repeated_disputes_the_first_and_the_last_export_stay() {
    let cluster = cluster_of(|_| {}).await;
    cluster.kill(2);
    for line in ["one", "two", "three"] {
        cluster.nodes[1].service.lists.lock().unwrap().get_mut("a").unwrap().push(line.to_owned());
        cluster.engine(0).command("a", Command::Verify(cluster.route("a"))).await.unwrap();
    }
    let mut kept = files_below(&cluster.nodes[1].directory.path().join("outvoted"));
    kept.sort();
    assert_eq!(
        Vec::from_iter(kept.iter().map(|file| fs::read_to_string(file).unwrap())),
        ["first\none\n", "first\nthree\n"]
    );
}

#[tokio::test(start_paused = true)]
async fn acknowledged_writes_that_the_primary_lacks_are_reported_and_kept() {
    let cluster = cluster_of(|_| {}).await;
    cluster.kill(2);
    for line in ["x", "y"] {
        write(&cluster, "Push", line).await;
    }
    stop(&cluster, 0).await;
    stop(&cluster, 1).await;
    fs::remove_dir_all(cluster.nodes[0].directory.path()).unwrap();
    cluster.restart(0).await;
    cluster.restart(2).await;
    cluster.rows.lock().unwrap().get_mut("a").unwrap().in_sync =
        [0, 2].map(|node| cluster.nodes[node].name.clone()).into();
    cluster.elect("a", &cluster.nodes[2].name);
    assert_eq!(cluster.read("a").await, "first");

    cluster.restart(1).await;
    cluster.settle("a").await;
    assert!(reports(&cluster, 2, "g1 may have acknowledged writes that the primary lacks"));
    let kept = files_below(&cluster.nodes[1].directory.path().join("outvoted"));
    assert_eq!(fs::read_to_string(&kept[0]).unwrap(), "first\nx\ny\n");

    // The export outlasts the process and the replica, and is reported until an operator deletes it.
    cluster.engine(1).command("a", Command::Remove(cluster.route("a").claim)).await.unwrap();
    cluster.restart(1).await;
    let name = kept[0].to_str().unwrap();
    until("the export is reported", async || reports(&cluster, 1, name)).await;
    fs::remove_file(name).unwrap();
    until("the report ends", async || !reports(&cluster, 1, name)).await;
}

#[tokio::test(start_paused = true)]
async fn a_moved_replica_stays_while_the_primary_cannot_show_that_it_has_its_writes() {
    let cluster = cluster_of(|_| {}).await;
    let delete = async || cluster.engine(2).command("a", Command::Remove(cluster.route("a").claim)).await;
    cluster.kill(0);
    assert!(delete().await.unwrap_err().to_string().contains("the replica stays"));
    assert_eq!(cluster.nodes[2].service.list("a"), ["first"]);

    cluster.restart(0).await;
    delete().await.unwrap();
    assert!(cluster.nodes[2].service.list("a").is_empty());
    assert!(!cluster.nodes[2].directory.path().join("outvoted").exists());
}
