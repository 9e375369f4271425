//! Exit codes that need a failure of their own. All are listed in `tests/released`.

use quorate::{
    Error,
    rules::election::{Refusal, SwitchoverRefusal},
};
use quorate_server::{
    model::{Answer, Source, VERSION},
    operations::OperationReport,
};
use quorate_test_rig::run;
use serde_json::json;
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    thread,
};

/// Responds to the next request.
fn respond(supervisor: &TcpListener, status: u16, body: &str) {
    let (mut connection, _) = supervisor.accept().unwrap();
    let mut request = BufReader::new(connection.try_clone().unwrap());
    let mut length = 0;
    for line in request.by_ref().lines().map(|line| line.unwrap().to_lowercase()).take_while(|line| !line.is_empty()) {
        length = line.strip_prefix("content-length: ").map_or(length, |length| length.parse().unwrap());
    }
    request.read_exact(&mut vec![0; length]).unwrap();
    write!(connection, "HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .unwrap();
}

/// The plan or the result of a change.
fn report() -> String {
    let data = OperationReport { changes: true, ..OperationReport::default() };
    json!(Answer { v: VERSION, from: "s1".to_owned(), source: Source::Memory, age_ms: 0, data }).to_string()
}

#[test]
fn a_switchover_waits_only_for_an_outdated_replica_and_only_if_asked_to() {
    let refusal = |why| {
        let error = Error::SwitchoverRefused { to: "g2".parse().unwrap(), why: SwitchoverRefusal::NotCandidate(why) };
        (409, json!({ "error": error.to_string(), "retryable": false }).to_string())
    };
    let outdated = || refusal(Refusal::Outdated);
    let accepted = || (200, report());
    for (flags, responses, expected) in [
        (&["--wait"][..], vec![outdated(), accepted(), outdated(), accepted(), accepted()], 0),
        (&["--wait"], vec![outdated(), refusal(Refusal::Unhealthy)], 4),
        (&["--wait", "--wait-timeout=0s"], vec![outdated()], 4),
        (&[], vec![outdated()], 4),
    ] {
        let supervisor = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}", supervisor.local_addr().unwrap());
        thread::spawn(move || responses.iter().for_each(|(status, body)| respond(&supervisor, *status, body)));
        let (code, _, errors) = run(&[&["--server", &address, "switchover", "a", "--to=g2", "--yes"], flags].concat());
        assert_eq!(code, expected, "{flags:?}: {errors}");
    }
}

#[test]
fn a_change_whose_outcome_is_unknown_ends_with_5() {
    let supervisor = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", supervisor.local_addr().unwrap());
    // It answers with a plan, and never again.
    let planned = thread::spawn(move || {
        respond(&supervisor, 200, &report());
        supervisor
    });
    let (code, _, errors) = run(&["--server", &address, "--timeout", "5", "resume", "--yes"]);
    assert!(code == 5 && errors.contains("the outcome is unknown"), "{code}: {errors}");
    drop(planned.join());
}

#[test]
fn a_supervisor_that_should_be_started_again_ends_with_1() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("q.toml");
    let text = format!(
        "name = \"s1\"\nstart_timeout = \"100ms\"\ndatabase.url = \"postgres://q@127.0.0.1:1/q\"\n\
         server.socket = \"{}\"\n[[virtual_storage]]\nname = \"v\"\n\
         node = [{{ storage = \"g1\", address = \"tcp://127.0.0.1:1\" }}]\n",
        folder.path().join("q.sock").display()
    );
    fs::write(&file, text).unwrap();
    let (code, _, errors) = run(&["serve", "--config", file.to_str().unwrap()]);
    assert!(code == 1 && errors.contains("database"), "{code}: {errors}");
}
