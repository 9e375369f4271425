//! `quorate dev --story`, as its users run it.

use crate::process::{PROGRAM, run, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

/// Runs the story and checks its summary.
fn check_run(arguments: &[&str], database: &str, supervisors: u64) {
    let (code, output, errors) = run(&[&["dev", "--story", "--json"], arguments].concat());
    let printed = format!("{code}\n{output}\n{errors}");
    assert_eq!(code, 0, "{printed}");
    let summary: Value = serde_json::from_str(&output).unwrap_or_else(|error| panic!("{error}: {printed}"));
    assert_eq!(summary["database"], database, "{printed}");
    assert_eq!(summary["supervisors"], supervisors, "{printed}");
    assert_eq!(summary["writes_lost"], 0, "{printed}");
    assert_eq!(summary["stale_writes_acknowledged"], 0, "{printed}");
    assert!(summary["stale_writes_refused"].as_u64() >= Some(1), "{printed}");
    assert!(summary["writes_acknowledged"].as_u64() > Some(50), "{printed}");
    assert_eq!(summary["replicas_verified"], 3, "{printed}");
    assert_eq!(summary["failed"].as_array().map(Vec::len), Some(0), "{printed}");
    let failovers = summary["failovers"].as_array().unwrap();
    let kinds: Vec<&str> = failovers.iter().filter_map(|one| one["kind"].as_str()).collect();
    assert_eq!(kinds, ["kill", "freeze"], "{printed}");
    let mut last = None;
    // On a busy machine the primary may also move in between, under an epoch of its own.
    let number =
        |one: &serde_json::Value| one["epoch"].as_str().unwrap().rsplit_once('.').unwrap().1.parse::<u64>().unwrap();
    if number(&failovers[1]) == number(&failovers[0]) + 1 {
        assert_eq!(failovers[0]["to"], failovers[1]["from"], "{printed}");
    }
    for one in failovers {
        assert_ne!(one["from"], one["to"], "{printed}");
        let epoch: quorate::rules::epoch::Epoch = one["epoch"].as_str().unwrap().parse().unwrap();
        assert!(last < Some(epoch), "{printed}");
        last = Some(epoch);
        let (detect, elect) = (one["detect_ms"].as_f64().unwrap(), one["elect_ms"].as_f64().unwrap());
        assert!(0.0 < detect && detect <= elect, "{printed}");
        assert!(one["write_gap_ms"].as_f64().unwrap() > 0.0, "{printed}");
    }
}

#[test]
fn three_supervisors_on_sqlite_lose_nothing() {
    check_run(&[], "sqlite", 3);
}

#[test]
fn five_supervisors_lose_nothing() {
    check_run(&["--supervisors", "5"], "sqlite", 5);
}

#[test]
fn three_supervisors_on_postgresql_lose_nothing() {
    let mut database = crate::server::Server::new();
    database.control("start");
    check_run(&["--database", &database.url()], "postgres", 3);
}

#[test]
fn invalid_arguments_are_refused_by_name() {
    for (arguments, complaint) in [
        (&["--jason"][..], "'--jason'"),
        (&["--supervisors"], "--supervisors"),
        (&["--supervisors", "0"], "0 is not in 1..=9"),
        (&["--supervisors", "x"], "'x'"),
        (&["--database", "mysql://user:secret@host"], "database.url"),
    ] {
        let (code, _, errors) = run(&[&["dev", "--story"], arguments].concat());
        assert!(code > 0 && errors.contains(complaint) && !errors.contains("secret"), "{errors}");
    }
}

/// The children of a process, as listed by the kernel.
fn children(of: u32) -> Vec<i32> {
    let list = std::fs::read_to_string(format!("/proc/{of}/task/{of}/children")).unwrap_or_default();
    list.split_whitespace().map(|id| id.parse().unwrap()).collect()
}

#[test]
fn children_die_with_their_parent_even_if_they_are_frozen() {
    let mut parent = Command::new(PROGRAM).args(["dev", "--story"]).stdout(Stdio::piped()).spawn().unwrap();
    // All six have tied themselves to their parent when the client writes.
    let mut lines = BufReader::new(parent.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("all replicas are in sync")));
    let started = children(parent.id());
    assert!(started.len() >= 5, "the first node may have been killed: {started:?}");
    kill_process(Pid::from_raw(started[2]).unwrap(), Signal::STOP).unwrap();
    parent.kill().unwrap();
    parent.wait().unwrap();
    until("all children are gone", || !started.iter().any(|id| is_running(*id)));
}

/// Whether a process runs. Zombies do not count.
fn is_running(id: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
}
