//! A new version of a re-executed service. `sidecar/tests/engine/rollouts.rs` has services whose versions differ in their results.

use crate::tenants::TenantSite;
use quorate_test_rig::{Site, until};
use std::{
    fs,
    sync::mpsc::{self, TryRecvError},
    thread,
};

const NODES: [&str; 3] = ["g1", "g2", "g3"];

/// One turn of the loop in docs/operations/upgrades.md.
fn upgrade(site: &Site, node: &str) {
    site.change("s1", &format!("drain {node} --wait"));
    site.stop(node);
    site.sidecar_with(node, &["--service-version=2"]);
    until("the node is healthy", || site.ask("s1", &format!("node {node}")).0 == 0);
    site.change("s1", &format!("undrain {node}"));
    site.change("s1", &format!("trial {node}"));
}

#[test]
fn a_rollout_fails_no_call_is_reported_and_ends_with_a_verification_of_idle_repositories() {
    let site = TenantSite::default();
    NODES.into_iter().for_each(|node| site.sidecar(node));
    site.configure("s1", None, &NODES);
    site.supervisor("s1");
    // More than a restart verifies by itself.
    let tenants = site.add_tenants("s1", 6);
    let (idle, busy) = tenants.split_at(1);
    site.write("s1", idle, "<idle>");
    site.write("s1", busy, "before");
    site.until_in_sync("s1");

    thread::scope(|scope| {
        let (_rolls_out, rollout) = mpsc::channel::<()>();
        let site = &site;
        scope.spawn(move || {
            for key in (0..u64::MAX).take_while(|_| rollout.try_recv() == Err(TryRecvError::Empty)) {
                site.write("s1", busy, &key.to_string());
            }
        });
        upgrade(site, "g1");
        site.until_says("s1", "status", "different versions: none declared on g2, g3; 2 on g1");
        assert_eq!(site.ask("s1", "verify").0, 4);
        // As a migration would that goes wrong on one node.
        let files = fs::read_dir(site.path("g1")).unwrap().map(|entry| entry.unwrap().path());
        let mut of_idle =
            files.filter(|file| fs::read(file).is_ok_and(|data| data.windows(6).any(|key| key == b"<idle>")));
        fs::remove_file(of_idle.next().unwrap()).unwrap();
        upgrade(site, "g2");
        upgrade(site, "g3");
    });
    site.until_says("s1", "status", &format!("{} on g1 diverged", idle[0]));
    site.until_in_sync("s1");
    site.assert_complete("s1", &tenants);
    assert!(!site.ask("s1", "status").1.contains("different versions"));
}
