//! No client harms another, or the processes between them.

use super::{Files, MAIN, NODES};
use quorate_test_rig::{binary, child_command, http, until, until_value};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::{
    env, fs,
    io::{self, Read as _, Write as _},
    net::Shutdown,
    thread,
};

fn peak_mebibytes(files: &Files, process: &str) -> u64 {
    let status = files.site.proc_file(process, "status");
    let line = status.lines().find(|line| line.starts_with("VmHWM")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() >> 10
}

/// What the kernel keeps for the peers of this local port.
fn unsent_bytes(port: u16) -> u64 {
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    let own = rows.filter(|fields| fields[1].ends_with(&format!(":{port:04X}")));
    own.map(|fields| u64::from_str_radix(&fields[4][..8], 16).unwrap()).sum()
}

#[test]
fn a_storm_of_connections_waits_in_its_listener_and_all_are_served() {
    let mut files = Files::with_listeners(&["--tcp"], &[(MAIN, "")]);
    let configuration = fs::read_to_string(files.site.file("s1")).unwrap();
    fs::write(files.site.file("s1"), configuration.replace("[router]", "[router]\nhold = '5m'")).unwrap();
    files = files.started();
    assert_eq!(files.ask("port"), "main");
    NODES.into_iter().for_each(|node| files.kill(node));

    let waiting: Vec<_> = (0..300).map(|_| files.connect(MAIN, "port\n").unwrap()).collect();
    let status = || files.site.ask("s1", "status").1;
    until_value("a few try", status, |said| said.contains("has 300 of") && said.contains(" 64 calls wait"));
    NODES.into_iter().for_each(|node| files.sidecar(node));
    assert!(waiting.into_iter().all(|socket| io::read_to_string(socket).unwrap() == "main"));
}

#[test]
fn idle_connections_stalled_readers_and_large_transfers_harm_no_other_client() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    assert!(maximum.is_none_or(|files| files >= 12_000), "this test needs `ulimit -Hn 12000`");
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let files = Files::tcp(&["--ready=/"]);
    let primary = files.primary();

    let mut idle: Vec<_> = (0..5_000).map(|_| files.connect(MAIN, "echo\nx").unwrap()).collect();
    let mut stalled: Vec<_> = (0..100).map(|_| files.connect(MAIN, "mebibytes 1000\n").unwrap()).collect();
    for socket in idle.iter_mut().chain(&mut stalled) {
        socket.read_exact(&mut [0]).unwrap();
    }

    let mebibytes: u64 = if env::var("TEST_LENGTH").is_ok_and(|length| length == "long") { 1_024 } else { 16 };
    thread::scope(|scope| {
        let transfers = scope.spawn(|| {
            let mut upload = files.connect(MAIN, "count\n").unwrap();
            let mebibyte = vec![0; 1 << 20];
            (0..mebibytes).for_each(|_| upload.write_all(&mebibyte).unwrap());
            upload.shutdown(Shutdown::Write).unwrap();
            assert_eq!(io::read_to_string(upload).unwrap(), (mebibytes << 20).to_string());
            let mut download = files.connect(MAIN, &format!("mebibytes {mebibytes}\n")).unwrap();
            assert_eq!(io::copy(&mut download, &mut io::sink()).unwrap(), mebibytes << 20);
        });
        while !transfers.is_finished() {
            assert_eq!(files.ask("append a"), "ok");
        }
    });

    // A failover or a restart would have reset them.
    idle.iter_mut().for_each(|socket| socket.write_all(b"y").unwrap());
    idle.iter_mut().for_each(|socket| socket.read_exact(&mut [0]).unwrap());
    let peaks = ["s1", primary].map(|process| peak_mebibytes(&files, process));
    assert!(peaks.iter().all(|peak| *peak < 600), "{peaks:?} MiB");
    assert!(unsent_bytes(files.site.address(MAIN).port()) < 100 * (256 << 10));
    println!("peak MiB of the router and the primary: {peaks:?}");

    drop((idle, stalled));
    files.site.until_says("s1", "status", "has 0 of");
}

#[test]
fn clients_get_at_most_half_of_the_file_descriptors_of_a_supervisor() {
    let files = Files::tcp(&[]);
    files.site.stop("s1");
    let mut limited = child_command("prlimit");
    limited.args(["--nofile=400", binary(), "serve", "--config", &files.site.file("s1")]);
    files.site.start("s1", &mut limited);
    files.site.until_says("s1", "status", "has 0 of 200 connections");

    let mut open: Vec<_> = (0..200).map(|_| files.echoing()).collect();
    assert!((0..400).all(|_| files.ask_at(MAIN, "port").is_err()));
    files.site.until_says("s1", "status", "Some TCP connections are refused");
    let metrics = http::get(files.site.address("probes"), "/metrics").unwrap();
    for (name, value) in [("connections", 200), ("connections_refused_total", 400)] {
        let line = format!("quorate_routed_{name}{{listener=\"{}\"}} {value}", files.site.address(MAIN));
        assert!(metrics.contains(&line), "{line}");
    }
    open.pop();
    until("the listener has room", || files.ask_at(MAIN, "port").is_ok());
}

#[test]
fn clients_get_at_most_half_of_the_file_descriptors_of_a_sidecar() {
    let mut files = Files::with_listeners(&["--tcp"], &[(MAIN, "")]);
    files.binary.splice(0..0, ["prlimit", "--nofile=300"].map(str::to_owned));
    let files = files.started();
    let _open: Vec<_> = (0..150).map(|_| files.echoing()).collect();
    assert!(files.ask_at(MAIN, "port").is_err());
    files.site.until_says("s1", "status", "has 150 connections, the most for its limit of open files");
}
