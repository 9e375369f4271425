//! TCP connections to a program: the rules 20 to 26 of `files/README.md`.

mod limits;
mod program;
mod stock;

use super::{Files, NODES, PATH};
use quorate_test_rig::{run, until, until_value};
use rustix::process::{Signal, kill_process};
use std::{
    fs,
    io::{self, ErrorKind, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    os::fd::AsFd,
    time::Duration,
};

/// The name of the listener for `{port}`.
const MAIN: &str = "listener";

impl Files {
    /// Starts nothing. Each listener has a name, and its keys beside `listen`.
    fn with_listeners(flags: &[&str], listeners: &[(&str, &str)]) -> Self {
        let files = Files { command: program::command(), ..Files::new(flags) };
        let site = &files.site;
        let mut text = format!("server.probes = '{}'\n", site.address("probes"));
        text += &format!("[router]\nlisten = '{}'\ndefault_path = '{PATH}'\n", site.address("s1"));
        for (name, keys) in listeners {
            text += &format!("[[router.tcp]]\nlisten = '{}'\n{keys}\n", site.address(name));
        }
        site.configure_with("s1", None, &(text + &site.virtual_storage("default", &NODES)));
        files
    }

    fn started(mut self) -> Self {
        for node in NODES {
            self.sidecar(node);
        }
        self.site.supervisor("s1");
        self.site.change("s1", &format!("repo add {PATH}"));
        self
    }

    /// With the listener [`MAIN`], and a program that serves.
    fn tcp(flags: &[&str]) -> Self {
        let files = Self::with_listeners(&[&["--tcp"], flags].concat(), &[(MAIN, "")]).started();
        assert_eq!(files.ask("port"), "main");
        files.site.until_in_sync("s1");
        files
    }

    fn connect(&self, listener: &str, line: &str) -> io::Result<TcpStream> {
        let mut socket = TcpStream::connect(self.site.address(listener))?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
        socket.set_write_timeout(Some(Duration::from_secs(60)))?;
        socket.write_all(line.as_bytes())?;
        Ok(socket)
    }

    fn ask_at(&self, listener: &str, line: &str) -> io::Result<String> {
        io::read_to_string(self.connect(listener, &format!("{line}\n"))?)
    }

    #[track_caller]
    fn ask(&self, line: &str) -> String {
        self.ask_at(MAIN, line).unwrap()
    }

    /// A connection that has reached the program.
    fn echoing(&self) -> TcpStream {
        let mut socket = self.connect(MAIN, "echo\nx").unwrap();
        socket.read_exact(&mut [0]).unwrap();
        socket
    }
}

fn reset(socket: impl AsFd) {
    rustix::net::sockopt::set_socket_linger(socket, Some(Duration::ZERO)).unwrap();
}

#[track_caller]
fn assert_reset(mut socket: TcpStream) {
    assert_eq!(socket.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}

#[test]
fn a_failover_resets_open_connections_repeats_no_byte_and_lets_new_ones_wait() {
    let files = Files::tcp(&[]);
    let unanswered = files.connect(MAIN, "append-silently a\n").unwrap();
    until("the request is applied", || files.ask("journal") == "a");
    let mut open = files.echoing();
    files.site.until_in_sync("s1");

    // The first attempt of the new connection goes to the frozen primary.
    let primary = files.primary();
    files.signal(primary, Signal::STOP);
    open.write_all(b"x").unwrap();
    assert_eq!(files.ask("append b"), "ok");
    files.signal(primary, Signal::CONT);
    assert_reset(unanswered);
    assert_reset(open);
    assert_eq!(files.ask("journal"), "ab");
}

#[test]
fn a_primary_without_its_replicas_sends_no_byte() {
    let files = Files::tcp(&[]);
    let mut open = files.echoing();
    let primary = files.primary();
    for replica in NODES.into_iter().filter(|node| *node != primary) {
        files.site.kill(replica);
    }
    open.write_all(b"x").unwrap();
    assert_reset(open);
}

#[test]
fn a_half_close_and_a_reset_of_the_client_reach_the_program_as_such() {
    let files = Files::tcp(&[]);
    let mut socket = files.connect(MAIN, "count\n").unwrap();
    socket.write_all(&vec![0; 5_000_000]).unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    assert_eq!(io::read_to_string(socket).unwrap(), "5000000");

    reset(files.echoing());
    until("the program sees a reset", || files.ask("journal") == "reset");
}

#[test]
fn the_connection_of_a_client_that_has_gone_ends_although_the_program_is_silent() {
    let files = Files::tcp(&[]);
    let socket = files.connect(MAIN, "append-silently a\n").unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    until("the request is applied", || files.ask("journal") == "a");
    files.site.until_says("s1", "status", "has 1 of");
    reset(socket);
    files.site.until_says("s1", "status", "has 0 of");
}

#[test]
fn a_reset_by_the_program_ends_the_connection_of_a_client_that_does_not_read() {
    let files = Files::tcp(&[]);
    let stalled = files.connect(MAIN, "give-up\n").unwrap();
    until("the program resets it", || files.ask("journal") == "gave up");
    files.site.until_says("s1", "status", "has 0 of");
    assert_eq!(stalled.take_error().unwrap().map(|error| error.kind()), Some(ErrorKind::ConnectionReset));
}

#[test]
fn a_probe_command_that_fails_at_once_restarts_nothing_and_one_that_hangs_does() {
    let probe = "--ready=sh -c '[ ! -e hangs ] || sleep 60; [ ! -e full ] || ! printf . >>full' {port}";
    let files = Files::tcp(&[probe, "--hang-timeout=2s"]);
    let mut open = files.echoing();
    fs::write(files.site.path("full"), "").unwrap();
    until("many probes have failed", || fs::read(files.site.path("full")).unwrap().len() > 12);
    open.write_all(b"x").and_then(|()| open.read_exact(&mut [0])).unwrap();
    fs::write(files.site.path("hangs"), "").unwrap();
    assert_reset(open);
}

#[test]
fn the_crash_of_the_program_does_not_look_like_its_close() {
    let files = Files::tcp(&[]);
    let mut socket = files.connect(MAIN, "crash\n").unwrap();
    socket.read_exact(&mut [0]).unwrap();
    socket.write_all(b"x").unwrap();
    assert_reset(socket);
    assert_eq!(files.ask("port"), "main");
}

#[test]
fn a_planned_stop_of_the_program_and_any_end_of_the_router_reset_connections() {
    let files = Files::tcp(&["--stop-timeout=10s"]);
    let open = files.echoing();
    files.site.change("s1", &format!("drain {} --wait", files.primary()));
    assert_reset(open);

    let open = files.echoing();
    assert_eq!(files.site.stop("s1"), Some(0));
    assert_reset(open);
    files.site.supervisor("s1");
    let open = files.echoing();
    files.site.kill("s1");
    assert_reset(open);
}

#[test]
fn only_exposed_ports_are_reached_and_reports_name_the_missing_flags() {
    let listeners = [("extra", "port = 'extra'"), ("secret", "port = 'secret'"), ("proxy", "proxy_protocol = true")];
    let files = Files::with_listeners(&["--tcp", "--expose=extra"], &listeners).started();
    assert_eq!(files.ask_at("extra", "port").unwrap(), "extra");
    files.site.until_says("s1", "status", "on g1, g2, g3: the sidecar needs --files --expose secret");
    files.site.until_says("s1", "check", "goes unnoticed. Give the sidecars `--ready`");

    assert_eq!(files.ask_at("secret", "port").unwrap_err().kind(), ErrorKind::ConnectionReset);
    files.site.until_says("s1", "check", "runs without --expose secret");
    assert_eq!(files.put("a", b"").unwrap_err().code(), tonic::Code::Unimplemented);

    let socket = files.connect("proxy", "").unwrap();
    let [client, listener] = [socket.local_addr(), socket.peer_addr()].map(Result::unwrap);
    let header = format!("PROXY TCP4 {} {} {} {}\r\n", client.ip(), listener.ip(), client.port(), listener.port());
    assert_eq!(io::read_to_string(socket).unwrap(), header);
}

#[test]
fn a_sidecar_without_files_refuses_connections_with_the_cause() {
    let files = Files::with_listeners(&[], &[(MAIN, "")]);
    for node in NODES {
        files.site.sidecar(node);
    }
    files.site.supervisor("s1");
    files.site.change("s1", &format!("repo add {PATH}"));
    assert!(files.ask_at(MAIN, "port").is_err());
    files.site.until_says("s1", "status", "runs without --files, so it takes no TCP connections");
}

#[test]
fn connections_wait_for_the_probe_and_do_not_hide_a_hung_program() {
    let files = Files::with_listeners(&["--tcp", "--ready=/health", "--hang-timeout=3s"], &[(MAIN, "")]);
    let marker = files.site.path("not-ready");
    fs::write(&marker, "").unwrap();
    let files = files.started();
    reset(files.connect(MAIN, "append abandoned\n").unwrap());
    let waiting = files.connect(MAIN, "port\n").unwrap();
    until("the program is probed again", || fs::read(&marker).unwrap().len() > 3);
    assert!(NODES.iter().all(|node| !files.log(node).contains("the program serves")));
    fs::remove_file(marker).unwrap();
    assert_eq!(io::read_to_string(waiting).unwrap(), "main");
    assert_eq!(files.ask("journal"), "");

    let primary = files.primary();
    kill_process(files.programs(primary)[0], Signal::STOP).unwrap();
    let connect_and_read_log = || files.connect(MAIN, "port\n").map(|_| files.log(primary)).unwrap();
    until_value("the hang is noticed", connect_and_read_log, |log| log.contains("see --hang-timeout"));
    assert_eq!(files.ask("port"), "main");
}

#[test]
fn wrong_flags_and_keys_of_tcp_are_named() {
    let init = "init --hosts=a.example --database=postgres://db/q --files";
    for (flags, cause) in [
        ("dev --files --tcp=0".to_owned(), "1 to 65535"),
        ("dev --tcp=1".to_owned(), "--files"),
        ("dev --files --expose=ssh".to_owned(), "NAME=PORT"),
        ("dev --files --expose=ssh=22".to_owned(), "has no {port:ssh}"),
        ("dev --files --tcp=1 --ready=true".to_owned(), "--ready has no {listen}"),
        ("dev --files --tcp=1 --ready={dir}/probe".to_owned(), "--ready has {dir}"),
        (format!("{init} --tcp=8480"), "has that port"),
        (format!("{init} --expose=ssh=22"), "has no {port:ssh}"),
    ] {
        let (code, _, errors) = run(&Vec::from_iter(flags.split(' ').chain(["--", "true", "{dir}", "{port}"])));
        assert!(code == 2 && errors.contains(cause), "{flags}: {code} {errors}");
    }
    for (keys, cause) in [
        ("port = 'a b'", "router.tcp.port: \"a b\" is not allowed"),
        ("connections = 0", "router.tcp[0].connections"),
        ("virtual_storage = 'other'", "one of default"),
        ("[[router.tcp]]", "router.tcp.listen: is missing"),
    ] {
        let site = Files::with_listeners(&[], &[(MAIN, keys)]).site;
        let (code, said) = site.ask("s1", &format!("serve --config {}", site.file("s1")));
        assert!(code == 2 && said.contains(cause), "{keys}: {code} {said}");
    }
}
