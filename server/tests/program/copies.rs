//! Replicas that missed writes are copied by their nodes, without an operator.

use quorate_test_rig::{Cluster, binary, until};
use std::{fs, thread};

/// Waits until no replica waits for a catch-up, although the client writes all the time.
pub(crate) fn up_to_date(cluster: &Cluster) {
    until("all replicas are up to date", || {
        let (code, said, _) = cluster.ask(&["repo", "outdated"]);
        code == 0 && said == "No replica waits for a catch-up.\n"
    });
}

pub(crate) fn switch_busy_repository(cluster: &Cluster, to: &str) {
    cluster.well(&["switchover", "group/busy.git", "--to", to, "--wait", "--wait-timeout=1m", "--yes"]);
}

/// Each node in turn becomes primary. Its own data is then what counts, and must have every acknowledged write.
fn each_replica_is_complete(cluster: &Cluster) {
    for node in ["g1", "g2", "g3"] {
        up_to_date(cluster);
        switch_busy_repository(cluster, node);
        let (code, said, errors) = cluster.run(&["dev", "writes"]);
        assert!(code == 0 && said.contains(" 0 lost"), "{node}: {said}{errors}");
    }
}

#[test]
fn after_a_restart_of_all_nodes_everything_is_up_to_date_again() {
    restart_all_nodes(Cluster::start_with(&["--library"]));
}

#[test]
fn after_a_restart_of_all_sidecars_everything_is_up_to_date_again() {
    restart_all_nodes(Cluster::start());
}

fn restart_all_nodes(cluster: Cluster) {
    for node in ["g1", "g2", "g3"] {
        assert_eq!(cluster.run(&["dev", "kill", node]).0, 0);
        let (code, said, errors) = cluster.run(&["dev", "restart", node]);
        assert!(code == 0 && said.contains("up to date"), "{said}{errors}");
    }
    each_replica_is_complete(&cluster);
    a_replica_is_removed_and_copied_again(&cluster);
    each_replica_is_complete(&cluster);
    assert_eq!(cluster.interrupt(), Some(0));
}

fn a_replica_is_removed_and_copied_again(cluster: &Cluster) {
    let copies = |number| {
        let (code, said, errors) =
            cluster.ask(&["replication-factor", "group/busy.git", "--copies", number, "--yes", "--reason", "a test"]);
        assert_eq!(code, 0, "{said}{errors}");
        said
    };
    let remove = |node: &str, how| {
        cluster.ask(&["repo", "remove-replica", "group/busy.git", "--node", node, "--reason", "a test", how])
    };
    // The primary stays.
    let (code, _, errors) = remove("g2", "--yes");
    assert!(code == 4 && errors.contains("quorate replication-factor"), "{code}: {errors}");
    let kept = copies("2");
    let node = ["g1", "g2", "g3"].into_iter().find(|node| !kept.contains(node)).expect("one is left out");
    let (code, said, errors) = remove(node, "--dry-run");
    assert!(code == 0 && said.contains("is removed, with its data"), "{said}{errors}");
    for expected in [format!("The replica of group/busy.git on {node} is removed."), format!("{node} has no data")] {
        let (code, said, errors) = remove(node, "--yes");
        assert!(code == 0 && said.contains(&expected), "{said}{errors}");
    }
    copies("3");
}

#[test]
fn other_nodes_than_the_built_in_ones_can_be_tried() {
    // The built-in node stands for another program, which gets the same arguments.
    let cluster = Cluster::launch(&[], &["--repeatable", "/my.Blobs/Put", "--", binary(), "storage"]);
    let (code, said, errors) = cluster.run(&["dev", "kill", "g1"]);
    assert!(code == 0 && said.starts_with("g1 was voted down"), "{said}{errors}");
    let (code, said, errors) = cluster.run(&["dev", "restart", "g1"]);
    assert!(code == 0 && said.starts_with("g1 is back"), "{said}{errors}");
    let (code, _, errors) = cluster.run(&["dev", "writes"]);
    assert!(code == 1 && errors.contains("your own"), "{errors}");
    let router = fs::read_to_string(cluster.folder().join("s1.toml")).unwrap();
    assert!(router.contains("idempotent = [\"/my.Blobs/Put\"]") && router.contains("create = true"), "{router}");
    assert_eq!(cluster.interrupt(), Some(0));
}

#[test]
fn a_copy_survives_the_death_of_its_node_and_of_its_supervisor() {
    let cluster = Cluster::start_with(&["--library"]);
    assert_eq!(cluster.run(&["dev", "kill", "g2"]).0, 0);
    thread::scope(|scope| {
        let restarting = scope.spawn(|| cluster.run(&["dev", "restart", "g2"]));
        // As soon as it runs, it is copied to.
        until("g2 runs", || cluster.kill_node("g2"));
        cluster.kill_supervisor(1);
        restarting.join().unwrap();
    });
    // Nobody else collects the killed process.
    cluster.run(&["dev", "kill", "g2"]);
    let (code, said, errors) = cluster.run(&["dev", "restart", "g2"]);
    assert!(code == 0 && said.contains("up to date"), "{said}{errors}");
    cluster.start_supervisor(1);
    each_replica_is_complete(&cluster);
    assert_eq!(cluster.interrupt(), Some(0));
}
