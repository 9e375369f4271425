//! Nodes join and leave a cluster of real processes, and replicas move.

use crate::copies;
use crate::sidecars::{self, Client, PATH, data, dev};
use quorate_test_rig::{Cluster, Site, ports, until};
use rustix::process::Signal;
use std::{
    fs,
    process::Command,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    thread,
};

/// Returns what a change has printed.
fn change(cluster: &Cluster, expected: i32, arguments: &[&str]) -> String {
    let (code, said, errors) = cluster.ask(&[arguments, &["--yes", "--reason=a test"]].concat());
    assert_eq!(code, expected, "{arguments:?}: {said}{errors}");
    said + &errors
}

/// Starts the node g4, and returns its address. The disk may be full of other things, and each repository gets three replicas.
fn fourth(cluster: &Cluster, line: &str) -> String {
    change(cluster, 0, &["settings", "watermark=100", "rebuild_delay=1s"]);
    change(cluster, 0, &["replication-factor", "--all", "--copies=3"]);
    let listen = cluster.site.address("g4");
    let folder = cluster.folder().join("g4");
    fs::create_dir(&folder).unwrap();
    let mut command = cluster.site.command(&line.replace("LISTEN", &listen.to_string()));
    cluster.site.spawn("g4", command.env("QUORATE_SERVER", cluster.servers()).current_dir(folder));
    format!("tcp://{listen}")
}

fn fourth_sidecar(cluster: &Cluster) -> String {
    let service = ports::address();
    let line = format!(
        "quorate sidecar --join --name=g4 --listen=LISTEN --data=quorate --service=tcp://{service} \
         -- quorate storage --plain --name=g4 --data=. --listen={service}"
    );
    let address = fourth(cluster, &line);
    says(cluster, "status", "4 of 4 healthy");
    address
}

fn says(cluster: &Cluster, command: &str, text: &str) {
    until(text, || cluster.ask(&[command]).1.contains(text));
}

#[test]
fn a_sidecar_joins_and_another_is_retired_without_a_failed_call() {
    let (cluster, written, has_ended) = (sidecars::cluster(&[]), AtomicUsize::new(0), AtomicBool::new(false));
    assert!(change(&cluster, 4, &["decommission", "g1"]).contains("too few nodes"));
    fourth_sidecar(&cluster);
    thread::scope(|scope| {
        scope.spawn(|| {
            let client = Client::of(&cluster, 1);
            while !has_ended.load(Relaxed) {
                client.put(&written.fetch_add(1, Relaxed).to_string(), &[]).unwrap();
            }
        });
        let ended = scope.spawn(|| change(&cluster, 0, &["decommission", "g1"])).join();
        has_ended.store(true, Relaxed);
        assert!(ended.unwrap().contains("g1 can be switched off"));
    });
    assert_eq!(data(&cluster, "g1"), "");
    dev(&cluster, "kill", "g1");
    change(&cluster, 0, &["remove-node", "g1"]);
    says(&cluster, "status", "3 of 3 healthy");
    until("all have the same data", || ["g2", "g3"].iter().all(|node| data(&cluster, node) == data(&cluster, "g4")));
    let data = data(&cluster, "g4");
    (0..written.into_inner()).for_each(|key| assert_eq!(data.matches(&format!("<{key}>")).count(), 1, "{key}"));
}

#[test]
fn a_dead_sidecar_is_decommissioned() {
    let cluster = sidecars::cluster(&[]);
    fourth_sidecar(&cluster);
    change(&cluster, 0, &["settings", "rebuild=false"]);
    dev(&cluster, "kill", "g1");
    Client::of(&cluster, 0).put("after", &[]).unwrap();
    assert!(change(&cluster, 0, &["decommission", "g1", "--wait-timeout=1m"]).contains("g1 can be switched off"));
    assert!(change(&cluster, 0, &["remove-node", "g1"]).contains("stays on its disk"));
    says(&cluster, "status", "3 of 3 healthy");
    assert!(data(&cluster, "g4").contains("<after>"));
    assert_eq!(data(&cluster, "g4"), data(&cluster, "g2"));
}

#[test]
fn the_page_gets_the_calls_and_the_progress_of_a_rebuild() {
    let cluster = sidecars::cluster(&[]);
    let shows = |text| until(text, || crate::backups::get(&cluster, "/api/v1/activity").contains(text));
    fourth_sidecar(&cluster);
    // Leaves no place for the replica.
    change(&cluster, 0, &["drain", "g4"]);
    dev(&cluster, "kill", "g1");
    shows(r#""storage":"g1","leaving":false,"total":1,"left":1"#);
    change(&cluster, 0, &["undrain", "g4"]);
    shows(r#""total":1,"left":0"#);
    shows(r#""calls":1,"errors":0"#);
}

#[test]
fn a_second_name_for_a_sidecar_gets_no_replicas() {
    let cluster = sidecars::cluster(&[]);
    let address = fourth_sidecar(&cluster);
    let said = change(&cluster, 0, &["add-node", "g0", &address.replace("127.0.0.1", "localhost")]);
    assert!(said.contains("g0 is not healthy yet"), "{said}");
    says(&cluster, "status", "4 of 5 healthy");
    says(&cluster, "status", "its name is g4");
    change(&cluster, 4, &["repo", "move", PATH, "--from=g1", "--to=g0"]);
    cluster.well(&["decommission", "g1", "--wait-timeout=1m", "--yes"]);
    assert_eq!(data(&cluster, "g4"), data(&cluster, "g2"));
}

/// Starts a sidecar on a copy of the disk of g4, and waits until its log has this text.
fn join_with_a_copy(cluster: &Cluster, name: &str, expected: &str) {
    let copy = Site::new();
    let mut cp = Command::new("cp");
    cp.arg("-R").arg(cluster.folder().join("g4/quorate")).arg(copy.path(""));
    until("the disk is copied", || cp.status().unwrap().success());
    let listen = copy.address(name);
    let mut command = copy.command(&format!("quorate sidecar --join --name={name} --data=quorate --listen={listen}"));
    command.arg(format!("--service=unix://{}", copy.path("none").display()));
    copy.spawn(name, command.env("QUORATE_SERVER", cluster.servers()));
    until(expected, || copy.log(name).contains(expected));
}

#[test]
fn neither_a_clone_nor_the_disk_of_a_removed_node_joins_by_itself() {
    let cluster = sidecars::cluster(&[]);
    fourth_sidecar(&cluster);
    change(&cluster, 0, &["repo", "move", PATH, "--from=g1", "--to=g4"]);
    join_with_a_copy(&cluster, "g4", "g4 still runs at another address");
    cluster.site.kill("g4");
    cluster.well(&["decommission", "g4", "--wait-timeout=1m", "--yes"]);
    change(&cluster, 0, &["remove-node", "g4"]);
    join_with_a_copy(&cluster, "g4", "g4 was removed, and still has its disk");
    join_with_a_copy(&cluster, "g5", "/g4: correct its address");
    says(&cluster, "status", "3 of 3 healthy");
}

#[test]
fn the_replicas_of_a_dead_library_node_are_rebuilt_and_can_move_back() {
    let cluster = Cluster::start_with(&["--library"]);
    let address = fourth(&cluster, "quorate storage --name=g4 --listen=LISTEN --data=.");
    change(&cluster, 0, &["add-node", "g4", &address]);
    says(&cluster, "status", "4 of 4 healthy");
    assert!(cluster.kill_node("g3"));
    let each_row_of_g3 = |holds: fn(&str) -> bool| {
        let said = cluster.ask(&["explain", "group/busy.git"]).1;
        said.contains("\ng4 ") && said.lines().filter(|row| row.starts_with("g3 ")).all(holds)
    };
    until("the first repository is rebuilt", || each_row_of_g3(|row| row.contains("unassigned")));
    until("it has left g3", || each_row_of_g3(|_| false));
    change(&cluster, 0, &["settings", "rebuild=false"]);
    dev(&cluster, "restart", "g3");
    says(&cluster, "status", "4 of 4 healthy");
    change(&cluster, 0, &["repo", "move", "group/busy.git", "--from=g1", "--to=g3", "--wait-timeout=2m"]);
    for node in ["g3", "g4"] {
        copies::switch_busy_repository(&cluster, node);
        let writes = || {
            let (code, said, errors) = cluster.run(&["dev", "writes"]);
            assert!(code == 0 && said.contains(" 0 lost"), "{node}: {said}{errors}");
            said
        };
        // The command reads from the node that has taken the last write.
        writes();
        until("it takes a write", || !writes().starts_with("0 "));
        writes();
    }
}

#[test]
fn erased_data_is_deleted_by_a_node_that_was_down() {
    let (cluster, erase) = (sidecars::cluster(&[]), ["repo", "remove", PATH, "--data"]);
    dev(&cluster, "kill", "g3");
    change(&cluster, 0, &[&erase[..], &["--no-wait"]].concat());
    says(&cluster, "moves", &format!("g3 still has the data of {PATH}: the node is down"));
    assert!(Client::of(&cluster, 0).put("early", &[]).is_err());
    dev(&cluster, "restart", "g3");
    assert!(change(&cluster, 0, &erase).contains("No deletion is pending on any node"));
    assert_eq!(["g1", "g2", "g3"].map(|node| data(&cluster, node)), ["", "", ""]);
    Client::of(&cluster, 0).put("next", &[]).unwrap();
}

#[test]
fn a_repository_that_was_removed_without_its_data_can_be_added_again_and_erased() {
    let cluster = sidecars::cluster(&[]);
    change(&cluster, 0, &["repo", "remove", PATH]);
    assert_ne!(data(&cluster, "g1"), "");
    change(&cluster, 0, &["repo", "add", PATH]);
    change(&cluster, 0, &["repo", "remove", PATH, "--data"]);
    assert_eq!(["g1", "g2", "g3"].map(|node| data(&cluster, node)), ["", "", ""]);
}

#[test]
fn a_plan_does_not_wait_for_the_sizes_of_a_frozen_service() {
    let cluster = sidecars::cluster(&[]);
    cluster.signal_service("g3", Signal::STOP);
    let (code, said, errors) = cluster.ask(&["rebalance", "--dry-run"]);
    cluster.signal_service("g3", Signal::CONT);
    assert_eq!(code, 0, "{said}{errors}");
}
