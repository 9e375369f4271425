//! Several supervisors as processes, of which some are missing.

use quorate_test_rig::{Site, until};

const NODES: [&str; 3] = ["g1", "g2", "g3"];

#[test]
fn supervisors_that_have_stopped_are_missed_and_no_running_node_is_blamed() {
    let site = Site::new();
    let database = format!("sqlite:{}", site.path("shared.db").display());
    let rest = format!("consensus.expected_supervisors = 3\n{}", site.virtual_storage("default", &NODES));
    for node in NODES {
        site.sidecar(node);
    }
    for name in ["s1", "s2", "s3"] {
        site.configure_with(name, Some(&database), &rest);
        site.supervisor(name);
    }
    site.until_says("s1", "status", "nodes 3 of 3 healthy · supervisors 3 of 3 voting");
    site.change("s1", "repo add main");

    site.stop("s3");
    site.until_says("s1", "status", "1 of 3 expected supervisors is not running: s3 has stopped.");
    assert!(site.ask("s1", "status").1.contains("supervisors 2 of 3 voting"));
    let (code, said) = site.ask("s1", "check -otsv");
    assert!(code == 1 && said.contains("\nsupervisors\tWRONG"), "{said}");

    site.stop("s2");
    site.until_says("s1", "explain main", "has no verdict, because supervisors are missing");
    assert!(!site.ask("s1", "explain main").1.contains("Start g"));

    site.supervisor("s2");
    site.supervisor("s3");
    until("none is missed", || !site.ask("s1", "status").1.contains("expected supervisors"));
}
