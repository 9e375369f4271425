//! Maintenance of a whole cluster of processes, with a client that writes all the time.

use quorate_test_postgres::server::Server;
use quorate_test_rig::{Cluster, until};
use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

/// Moves all primaries off a node, and waits until the other replicas of the busy repository have caught up.
fn drain(cluster: &Cluster, node: &str) {
    let arguments =
        ["drain", node, "--wait", "--wait-timeout", "1m", "--for", "5m", "--reason", "kernel update", "--yes"];
    let said = cluster.well(&arguments);
    assert!(said.contains("can be stopped"), "{said}");
}

#[test]
fn a_drain_waits_until_the_node_is_not_needed_for_a_write_quorum() {
    let cluster = Cluster::start();
    until("the status assumes a majority", || cluster.ask(&["status"]).1.contains("write quorum majority"));
    assert_eq!(cluster.run(&["dev", "kill", "g3"]).0, 0);
    until("g3 is down", || cluster.ask(&["node", "g3"]).0 == 1);
    let (code, said, errors) = cluster.ask(&["drain", "g2", "--wait", "--wait-timeout", "1s", "--yes"]);
    assert!(code == 1 && said.contains("do not stop g2 yet") && said.contains("g3 is down"), "{said}{errors}");
    assert!(errors.contains("gave up after 1s"), "{errors}");
    thread::scope(|scope| {
        scope.spawn(|| drain(&cluster, "g2"));
        until("the drain has begun", || cluster.well(&["history"]).contains("kernel update"));
        assert_eq!(cluster.run(&["dev", "restart", "g3"]).0, 0);
    });
    assert_eq!(cluster.interrupt(), Some(0));
}

#[test]
fn nodes_and_supervisors_are_restarted_one_by_one_without_a_failed_write() {
    let cluster = Cluster::start();
    for node in ["g1", "g2", "g3"] {
        drain(&cluster, node);
        let (code, said, errors) = cluster.run(&["dev", "kill", node]);
        assert!(code == 0 && said.contains("no write waited"), "{said}{errors}");
        let (code, said, errors) = cluster.run(&["dev", "restart", node]);
        assert!(code == 0 && said.contains("up to date"), "{said}{errors}");
        cluster.well(&["undrain", node, "--yes"]);
    }
    for supervisor in 1..=3 {
        cluster.stop_supervisor(supervisor);
        cluster.start_supervisor(supervisor);
    }
    let (code, said, errors) = cluster.run(&["dev", "writes"]);
    assert!(code == 0 && said.contains(" 0 lost") && said.contains(" 0 failed"), "{said}{errors}");
    let history = cluster.well(&["history"]);
    assert!(history.contains("drain g1 --for 5m") && history.contains("kernel update"), "{history}");
    assert_eq!(cluster.interrupt(), Some(0));
}

#[test]
fn a_drain_whose_supervisor_is_killed_is_finished_by_another_one() {
    // With all its repositories, so that the drain lasts.
    let cluster = Cluster::launch(&[], &[]);
    let drained = thread::scope(|scope| {
        let draining = scope.spawn(|| cluster.ask(&["drain", "g2", "--yes"]));
        cluster.kill_supervisor(1);
        draining.join().unwrap()
    });
    assert!([0, 1].contains(&drained.0), "{drained:?}");
    drain(&cluster, "g2");
    cluster.start_supervisor(1);
    let (code, _, errors) =
        cluster.ask(&["switchover", "group/busy.git", "--to", "g2", "--wait", "--wait-timeout=1m", "--yes"]);
    assert!(code == 4 && errors.contains("undrain it first"), "{errors}");
    // No other node is left, so a script must not go on and stop this one.
    assert_eq!(cluster.run(&["dev", "kill", "g3"]).0, 0);
    // As soon as the repositories of g3 have failed over to it.
    until("g1 cannot be stopped", || {
        let (code, said, _) = cluster.ask(&["drain", "g1", "--yes"]);
        code == 1 && said.contains("do not stop g1 yet")
    });
    assert_eq!(cluster.interrupt(), Some(0));
}

#[test]
fn of_two_operators_at_the_same_time_one_is_refused() {
    let cluster = Cluster::start();
    let primary = cluster.well(&["primary", "group/busy.git"]);
    let [from, epoch, _] = primary.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{primary}") };
    let others: Vec<&str> = ["g1", "g2", "g3"].into_iter().filter(|name| *name != from).collect();
    let switch = |to: &str, more: &[&str]| {
        let arguments = ["switchover", "group/busy.git", "--expect", epoch, "--to", to];
        cluster.ask(&[&arguments[..], &["--wait", "--wait-timeout=1m"], more].concat())
    };
    let (code, _, errors) = switch(others[0], &[]);
    assert!(code == 2 && errors.contains("--yes"), "nobody can answer the question: {errors}");
    let (code, plan, _) = switch(others[0], &["--dry-run"]);
    assert!(code == 0 && plan.contains(&format!("moves from {from}")), "{plan}");
    let mut codes = thread::scope(|scope| {
        let asked: Vec<_> = others.iter().map(|to| scope.spawn(|| switch(to, &["--yes"]))).collect();
        asked.into_iter().map(|asked| asked.join().unwrap().0).collect::<Vec<_>>()
    });
    codes.sort_unstable();
    assert_eq!(codes, [0, 4]);
    let (_, said, errors) = cluster.run(&["dev", "writes"]);
    assert!(said.contains(" 0 lost") && said.contains(" 0 failed"), "{said}{errors}");
    assert_eq!(cluster.interrupt(), Some(0));
}

#[test]
fn switchovers_during_a_restart_of_the_database_are_done_once_or_refused() {
    let mut database = Server::new();
    database.control("start");
    let cluster = Cluster::start_with(&["--database", &database.url()]);
    let switch = |to: &str| cluster.ask(&["switchover", "group/busy.git", "--to", to, "--yes"]);
    let primary = || cluster.well(&["primary", "group/busy.git"]);
    let is_restarted = AtomicBool::new(false);
    thread::scope(|scope| {
        let switching = scope.spawn(|| {
            let mut done = 0;
            for to in ["g1", "g2", "g3"].iter().cycle() {
                let (code, said, errors) = switch(to);
                // 1 and 3: nobody could make the plan. 4: the node has missed a write. 5 would be an unknown outcome.
                assert!([0, 1, 3, 4].contains(&code), "{code}: {said}{errors}");
                done += i32::from(code == 0);
                if done > 3 && is_restarted.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
        for _ in 0..3 {
            database.control("restart -m immediate");
        }
        is_restarted.store(true, Ordering::Relaxed);
        switching.join().unwrap();
    });
    for to in ["g1", "g2"] {
        until("the cluster has recovered from the restart", || switch(to).0 == 0);
        assert!(primary().starts_with(to), "{}", primary());
    }
    let (_, said, errors) = cluster.run(&["dev", "writes"]);
    assert!(said.contains(" 0 lost"), "{said}{errors}");
    assert_eq!(cluster.interrupt(), Some(0));
}

#[test]
fn a_client_that_dies_between_request_and_answer_can_repeat_its_request() {
    let cluster = Cluster::start();
    let path = "group/project-0003.git";
    let primary = cluster.well(&["primary", path]);
    let to = if primary.starts_with("g1") { "g2" } else { "g1" };
    let body = format!(
        r#"{{"operation":{{"do":"switchover","repository":{{"path":"{path}"}},"to":"{to}"}},"reason":"a dying client"}}"#
    );
    let request = format!(
        "POST /api/v1/operations HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json\r\n\
         Idempotency-Key: 4b0e6a52-0c39-4f0b-8d3a-6f1f3f6a9c11\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let send = || {
        let mut connection = UnixStream::connect(cluster.folder().join("s1.sock")).unwrap();
        connection.write_all(request.as_bytes()).unwrap();
        connection
    };
    drop(send());
    until("the repository has moved", || cluster.well(&["primary", path]).starts_with(to));
    let moved = cluster.well(&["primary", path]);
    let mut answer = String::new();
    until("the operation has ended", || {
        answer.clear();
        send().read_to_string(&mut answer).unwrap();
        !answer.contains("\"running\"")
    });
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("\"done\""), "{answer}");
    assert_eq!(cluster.well(&["primary", path]), moved, "it acted once");
    until("the history shows it once", || cluster.well(&["history"]).matches("a dying client").count() == 1);
    assert_eq!(cluster.interrupt(), Some(0));
}

#[test]
fn a_pause_ends_by_itself_although_its_maker_is_dead() {
    let pause_and_die = |cluster: &Cluster, duration| {
        cluster.well(&["--server", cluster.socket(), "pause", "--for", duration, "--reason", "a test", "--yes"]);
        cluster.kill_supervisor(1);
    };
    let cluster = Cluster::start();
    // A short pause could end before the status has shown its effect.
    pause_and_die(&cluster, "1h");
    let primary = cluster.well(&["primary", "group/busy.git"]);
    let node = &primary[..2];
    cluster.run(&["dev", "kill", node]);
    until("the primary is down", || {
        let (_, said, _) = cluster.ask(&["status"]);
        said.contains("Automatic failover is paused") && said.contains("cannot be written")
    });

    cluster.start_supervisor(1);
    pause_and_die(&cluster, "5s");
    until("another node takes over", || {
        let (code, now, _) = cluster.ask(&["primary", "group/busy.git"]);
        code == 0 && !now.starts_with(node)
    });
    let left = cluster.well(&["history"]);
    assert!(left.contains("pause --for 5s"), "{left}");
    assert_eq!(cluster.interrupt(), Some(0));
}
