//! A program while PostgreSQL is down.

use super::{Files, NODES, PATH};
use quorate_test_postgres::server::Server;
use quorate_test_rig::{http, until};
use std::time::{Duration, Instant};

/// A router has the route of a program so long after the program's start.
const PREFETCHED: Duration = Duration::from_secs(5);

#[test]
fn a_router_that_has_had_no_call_serves_a_running_program_and_says_so_to_load_balancers() {
    let mut database = Server::new();
    database.control("start");
    let mut files = Files::new(&[]);
    NODES.into_iter().for_each(|node| files.sidecar(node));
    let probes = files.site.address("probes");
    let nodes = files.site.virtual_storage("default", &NODES);
    let rest = format!("server.probes = '{probes}'\nrouter.listen = '{}'\n{nodes}", files.site.address("s1"));
    files.site.configure_with("s1", Some(&database.url()), &rest);
    files.site.supervisor("s1");
    files.site.change("s1", &format!("repo add {PATH}"));
    files.until_well();
    let running = Instant::now();
    until("the router has had its time", || running.elapsed() > PREFETCHED);

    database.control("stop");
    files.site.until_says("s1", "status", "the database does not answer");
    let probe = || http::get(probes, "/router/health").unwrap();
    assert!(probe().ends_with("up"), "{}", probe());
    files.put("first", b"first").unwrap();

    NODES.into_iter().for_each(|node| files.kill(node));
    until("the probe follows the router", || probe().ends_with("down"));
}
