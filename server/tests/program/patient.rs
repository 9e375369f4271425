//! Clusters for tests that are not about timing: a busy machine causes no failover, and no command gives up early.

use crate::{
    process::{Cluster, PROGRAM, until, with},
    sidecars::{Client, assert_on_all_nodes_once},
};

/// The supervisors' environment. A killed node is still noticed at once.
pub(crate) const TIMEOUTS: [(&str, &str); 8] = [
    ("QUORATE_HEALTH__TIMEOUT", "5s"),
    ("QUORATE_HEALTH__CONNECT_TIMEOUT", "5s"),
    ("QUORATE_HEALTH__STALL_LIMIT", "10s"),
    ("QUORATE_HEALTH__SIDECAR_TIMEOUT", "0s"),
    ("QUORATE_CONSENSUS__VOTE_TTL", "60s"),
    ("QUORATE_CONSENSUS__VOTER_TTL", "60s"),
    ("QUORATE_REQUEST_TIMEOUT", "30s"),
    ("QUORATE_ROUTER__HOLD", "50s"),
];

/// Sidecars without a repository.
pub(crate) fn empty_cluster(options: &[&str]) -> Cluster {
    let service = ["--sidecar", "--", PROGRAM, "storage", "--plain", "--name", "any"];
    Cluster::start_in(&TIMEOUTS, &[options, &service].concat())
}

/// With one repository, whose first write is on all nodes.
pub(crate) fn cluster() -> Cluster {
    let cluster = empty_cluster(&[]);
    Client::of(&cluster, 0).put("first", &[]).unwrap();
    assert_on_all_nodes_once(&cluster, "first");
    cluster
}

/// Asks only the first supervisor, because another may not show the effect of the last command yet.
pub(crate) fn ask(cluster: &Cluster, arguments: &[&str]) -> (i32, String, String) {
    let servers = cluster.servers();
    let first = servers.split(',').next().unwrap();
    unless_overloaded(|| with(&[("QUORATE_SERVER", first)], &[&["--timeout=1m"], arguments].concat()))
}

/// Repeats a command that has ended at the API's own deadline for reads, which no setting extends.
pub(crate) fn unless_overloaded(command: impl Fn() -> (i32, String, String)) -> (i32, String, String) {
    let overloads = ["the database does not answer in time\n", "too many requests read the database\n"];
    let mut ended = Default::default();
    until("the supervisor has time to read", || {
        ended = command();
        let (code, _, errors) = &ended;
        *code != 1 || !overloads.iter().any(|text| errors.ends_with(text))
    });
    ended
}
