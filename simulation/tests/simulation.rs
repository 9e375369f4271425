//! A minute of simulated clusters. `CONTRIBUTING.md` says how to search longer, and how to read a history.

use std::process::{Command, Output};

fn simulation(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_simulation")).args(arguments).output().unwrap()
}

fn keep_all_promises(arguments: &[&str]) {
    let played = simulation(arguments);
    let text = String::from_utf8_lossy(&played.stdout);
    assert!(
        played.status.success() && text.contains(" histories, "),
        "{text}{}",
        String::from_utf8_lossy(&played.stderr)
    );
}

#[test]
fn simulated_clusters_keep_all_promises() {
    keep_all_promises(&["--seeds", "60"]);
}

#[test]
fn simulated_sidecars_keep_all_promises() {
    keep_all_promises(&["--sidecars", "--seeds", "24"]);
}

#[test]
fn a_seed_has_the_same_history_in_every_process() {
    let digest = |seed: &str| {
        let arguments: Vec<&str> = ["--seed"].into_iter().chain(seed.split(' ')).collect();
        let ended: serde_json::Value = serde_json::from_slice(&simulation(&arguments).stdout).unwrap();
        ended["digest"].as_u64().unwrap()
    };
    let digests = ["7", "44", "69", "7 --sidecars"].map(|seed| {
        let first = digest(seed);
        assert!((0..3).all(|_| digest(seed) == first), "seed {seed}");
        first
    });
    assert!(digests[0] != digests[1] && digests[1] != digests[2]);
}

#[test]
fn the_log_of_a_seed_shows_the_history_that_the_search_has_played() {
    let ended: serde_json::Value = serde_json::from_slice(&simulation(&["--seed", "7"]).stdout).unwrap();
    let log = String::from_utf8(simulation(&["--seed", "7", "--log"]).stdout).unwrap();
    let seconds = ended["simulated"].as_f64().unwrap();
    let end = format!("{seconds:.3} {} of {} writes were acknowledged", ended["acknowledged"], ended["writes"]);
    for expected in ["-- 1: ", "c1 writes ", " INFO ", &end] {
        assert!(log.contains(expected), "{expected:?} is not in {log}");
    }
}

#[test]
fn a_log_that_is_not_read_to_its_end_causes_no_errors() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulation"));
    let played = command.args(["--seed", "7", "--log"]).stdout(writer).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&played.stderr), "");
}

#[test]
fn arguments_that_are_not_allowed_are_named() {
    for (arguments, expected) in [
        (&["--seeds", "many"][..], "\"many\""),
        (&["--seed", "1", "--keep", "1,x"], "\"1,x\""),
        (&["--sed", "1"], "--sed is unknown"),
        (&["--seeds"], "--seeds needs a value"),
        (&[], "--seeds, --seconds or --seed is missing"),
    ] {
        let refused = simulation(arguments);
        let text = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(2) && text.contains(expected) && text.contains("usage"), "{text}");
    }
}
