//! Sidecars on a small disk, which is a tmpfs in a mount namespace of the test.

use crate::{
    patient::{ask, cluster},
    process::{IS_INSIDE, until},
    sidecars::{Client, PATH, assert_on_all_nodes_once, dev, primary, sum_of},
};
use std::{env, fs, path::Path, process::Command, thread};

fn run_again_in_mount_namespace() {
    let namespace = ["--map-root-user", "--mount"];
    if !Command::new("unshare").args(namespace).arg("true").status().is_ok_and(|status| status.success()) {
        assert!(env::var_os("CI").is_none(), "this test needs user namespaces");
        return eprintln!("skipped: this test needs user namespaces");
    }
    let mut inner = Command::new("unshare");
    inner.args(namespace).arg(env::current_exe().unwrap()).args(["--exact", thread::current().name().unwrap()]);
    let said = String::from_utf8(inner.env(IS_INSIDE, "1").output().unwrap().stdout).unwrap();
    assert!(said.contains("ok. 1 passed"), "{said}");
}

fn shell(directory: &Path, script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).current_dir(directory).status().unwrap().success(), "{script}");
}

#[test]
fn a_primary_whose_disk_is_full_is_replaced_without_a_failed_write_and_returns_by_itself() {
    if env::var_os(IS_INSIDE).is_none() {
        return run_again_in_mount_namespace();
    }
    let cluster = cluster();
    let client = Client::of(&cluster, 0);
    let node = cluster.folder().join("g1");
    let status_says = |text| ask(&cluster, &["status"]).1.contains(text);
    let make_primary = || {
        until("g1 is primary", || {
            ask(&cluster, &["switchover", PATH, "--to", "g1", "--yes"]);
            client.get("first", &[]).is_ok() && primary(&cluster) == "g1"
        })
    };
    dev(&cluster, "kill", "g1");
    shell(
        &node,
        "mv quorate old; mkdir quorate; mount -t tmpfs -o size=32m none quorate; cp -a old/. quorate; rm -r old",
    );
    dev(&cluster, "restart", "g1");
    make_primary();
    for metric in ["log_bytes", "log_limit_bytes", "disk_free_bytes"] {
        until(metric, || sum_of(&cluster, metric) > 0.0);
    }

    // The node stays up with so much room, and refuses writes.
    shell(&node, "fallocate -l $(($(df -k --output=avail quorate | tail -1) - 1500))K quorate/ballast");
    until("the disk is reported", || status_says("nearly full"));
    client.put("second", &[]).unwrap();
    assert_ne!(primary(&cluster), "g1");

    shell(&node, "! cat /dev/zero >> quorate/ballast");
    until("the node is down", || status_says("its log cannot be written"));
    client.put("third", &[]).unwrap();

    fs::remove_file(node.join("quorate/ballast")).unwrap();
    make_primary();
    assert_on_all_nodes_once(&cluster, "third");
    until("no alarm is left", || !status_says("full"));
    shell(&node, "umount --lazy quorate");
}
