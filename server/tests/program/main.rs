//! The program as a process: signals, exit codes, sockets, tokens.

mod backups;
mod copies;
mod credentials;
mod daily;
mod disks;
mod doubts;
mod drills;
mod exit_codes;
mod faults;
#[cfg(target_os = "linux")]
mod files;
mod hooks;
mod import;
mod parent;
mod paths;
mod placement;
mod recovery;
mod rollouts;
mod sidecars;
#[cfg(feature = "otlp")]
mod spans;
mod stored;
mod story;
mod supervisors;
mod surroundings;
mod tenants;
mod tutorial;

use quorate_test_rig::{Cluster, Program, SilentNode, run, until, with};
use std::{fs, os::unix::fs::PermissionsExt, os::unix::net::UnixDatagram, time::Duration};

#[test]
fn an_orderly_end_leaves_one_whole_database_file() {
    // A stop while it starts, and one while its nodes change.
    let log = |program: &Program| program.site().path("q.db-wal").exists();
    for _ in 0..5 {
        let program = Program::start("", &[]);
        assert_eq!(program.stop(), Some(0));
        assert!(!log(&program), "all data is in the file");
    }
    let program = Program::start("", &[]);
    let file = program.file();
    assert_eq!(program.stop(), Some(0));
    for arguments in [["migrate", "--config"], ["status", "--direct"]] {
        let (code, _, errors) = run(&[arguments.as_slice(), &[file.to_str().unwrap()]].concat());
        assert!([0, 1].contains(&code) && !log(&program), "{arguments:?}: {errors}");
    }
}

#[test]
fn it_serves_on_its_socket_and_stops_politely() {
    let program = Program::start("", &[]);
    let (code, status, _) = program.ask(&["status", "-o", "json"]);
    assert!([0, 1].contains(&code), "{status}");
    assert!(status.contains("\"from\":\"s1\""), "{status}");
    let mode = fs::metadata(program.socket()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o660, "owner and group alone");
    let socket = program.socket();
    assert_eq!(program.stop(), Some(0));
    assert!(!socket.exists());
}

#[test]
fn without_a_supervisor_the_status_comes_from_the_database() {
    let program = Program::start("", &[]);
    let file = program.file();
    assert_eq!(program.stop(), Some(0));
    assert_eq!(run(&["status", "--server", "/nowhere/q.sock"]).0, 3);
    let (code, status, errors) = run(&["status", "--direct", file.to_str().unwrap()]);
    assert_eq!(code, 1, "g1 has no verdict: {errors}");
    assert!(status.contains("g1") && status.contains("automatic failover"), "{status}");
}

#[test]
fn the_file_is_read_again_at_sighup_and_a_broken_one_changes_nothing() {
    let node = SilentNode::start();
    let program = Program::start("", &[]);
    let file = program.file();
    let before = fs::read_to_string(&file).unwrap();
    fs::write(
        &file,
        before.replace("node = [", &format!("node = [{{ storage = \"g2\", address = \"{}\" }}, ", node.address())),
    )
    .unwrap();
    program.hang_up();
    until("the added node is listed", || program.ask(&["nodes"]).1.contains("g2"));
    fs::write(&file, "nonsense").unwrap();
    program.hang_up();
    until("the problem is logged", || program.log().contains("configuration not changed"));
    assert!(program.ask(&["nodes"]).1.contains("g2"), "the last good configuration stays");
}

/// The event loop would neither probe nor vote meanwhile, and the supervisor would recuse itself.
#[test]
fn a_large_file_is_read_on_another_thread() {
    let program = Program::start("", &[]);
    let nodes =
        (0..10_000).map(|node| format!("\n[[virtual_storage.node]]\nstorage = \"n{node}\"\naddress = \"n{node}\""));
    let text = fs::read_to_string(program.file()).unwrap();
    let listed = text.lines().find(|line| line.starts_with("node = ")).unwrap();
    let head = text.replace(listed, &nodes.collect::<String>());
    fs::write(program.file(), head).unwrap();
    let before = program.cpu_times();
    program.hang_up();
    until("the file is refused", || program.log().contains("configuration not changed"));
    let [event_loop, all] = [0, 1].map(|which| program.cpu_times()[which] - before[which]);
    assert!(event_loop < all / 4, "{event_loop:?} of {all:?}");
}

#[test]
fn a_file_without_an_end_is_refused_at_once() {
    for arguments in [
        ["serve", "--config", "/dev/zero"].as_slice(),
        &["config", "check", "/dev/zero"],
        &["--token-file", "/dev/zero", "nodes"],
        &["token", "create", "a", "--role", "viewer", "--allow", "/dev/zero"],
    ] {
        let (code, _, errors) = run(arguments);
        assert!(code == 2 && errors.contains("/dev/zero") && errors.contains("64 MiB"), "{arguments:?}: {errors}");
    }
}

#[test]
fn an_empty_token_file_is_enough_for_the_socket() {
    let program = Program::start("", &[]);
    let (code, _, errors) = program.ask(&["--token-file", "/dev/null", "repo", "list"]);
    assert_eq!(code, 0, "{errors}");
}

#[test]
fn wrong_configurations_end_at_once_with_every_problem() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("q.toml");
    fs::write(&file, "name = 7\n[server]\nport = 1\n").unwrap();
    let path = file.to_str().unwrap();
    let (code, _, problems) = run(&["config", "check", path]);
    assert_eq!(code, 2);
    assert!(problems.lines().any(|line| line.starts_with("server.port: ")), "each line begins with a key: {problems}");
    for word in ["name", "database.url", "virtual_storage", "server", "port"] {
        assert!(problems.contains(word), "{word}: {problems}");
    }
    assert_eq!(run(&["serve", "--config", path]).0, 2);
    assert_eq!(run(&["serve", "--config", "/nowhere/q.toml"]).0, 2);
    let valid = "name = 's1'\ndatabase.url = 'sqlite:q.db'\n[[virtual_storage]]\nname = 'v'\n\
                 node = [{ storage = 'g1', address = 'tcp://127.0.0.1:1' }]\n";
    fs::write(&file, format!("{valid}[router]\ncopies = 0\n")).unwrap();
    let (code, _, problems) = run(&["config", "check", path]);
    assert!(code == 2 && problems.starts_with("router.copies: 0 is not allowed"), "{problems}");
}

#[test]
fn tcp_needs_a_token_and_its_role_is_obeyed() {
    let (_, token, lines) = run(&["token", "create", "grafana", "--role", "viewer"]);
    let token = token.trim().to_owned();
    let entry = lines.split_once("[[server.token]]").unwrap().1.trim();
    let program = Program::start(&format!("listen = \"127.0.0.1:PORT\"\n[[server.token]]\n{entry}\n"), &[]);
    let server = program.http();
    let asked = |variables: &[(&str, &str)], arguments: &[&str]| {
        with(variables, &[&["--server", server.as_str()], arguments].concat())
    };
    assert_eq!(asked(&[], &["nodes"]).0, 4, "no token");
    assert_eq!(asked(&[("QUORATE_TOKEN", "quorate_wrong")], &["nodes"]).0, 4);
    let (code, nodes, errors) = asked(&[("QUORATE_TOKEN", &token)], &["nodes"]);
    assert!(nodes.contains("g1"), "{code}: {errors}");
    assert!(!program.log().contains(&token) && !nodes.contains(&token));
}

#[test]
fn a_renewed_certificate_is_used_without_a_restart_or_a_signal() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(path("cert.pem"), made.cert.pem()).unwrap();
    fs::write(path("key.pem"), made.signing_key.serialize_pem()).unwrap();
    fs::copy(path("cert.pem"), path("old.pem")).unwrap();
    let (_, token, lines) = run(&["token", "create", "ops", "--role", "viewer"]);
    let entry = lines.split_once("[[server.token]]").unwrap().1.trim();
    let files = format!("tls_certificate = {:?}\ntls_key = {:?}", path("cert.pem"), path("key.pem"));
    let program = Program::start(&format!("listen = \"127.0.0.1:PORT\"\n{files}\n[[server.token]]\n{entry}\n"), &[]);
    let server = program.http().replace("http://127.0.0.1", "https://localhost");
    let asked = |trusted: &str| {
        let variables = [("QUORATE_TOKEN", token.trim()), ("SSL_CERT_FILE", trusted)];
        with(&variables, &["--server", &server, "nodes"])
    };
    let (code, nodes, errors) = asked(&path("old.pem"));
    assert!(nodes.contains("g1"), "{code}: {errors}");
    // The certificate is written before its key, and no signal follows.
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(path("cert.pem"), made.cert.pem()).unwrap();
    for _ in 0..2 {
        let (code, nodes, errors) = asked(&path("old.pem"));
        assert!(nodes.contains("g1"), "half of a pair replaces nothing: {code}: {errors}");
    }
    fs::write(path("key.pem"), made.signing_key.serialize_pem()).unwrap();
    until("the new certificate is used", || asked(&path("cert.pem")).1.contains("g1"));
    assert_eq!(program.log().matches("changed credentials cannot be used").count(), 1, "{}", program.log());
    assert_eq!(asked(&path("old.pem")).0, 3, "the old one is gone");
    // A client certificate is as good as a token once the configuration lists it.
    let client = rcgen::generate_simple_self_signed(["ops".to_owned()]).unwrap();
    fs::write(path("client.pem"), client.cert.pem()).unwrap();
    fs::write(path("client.key"), client.signing_key.serialize_pem()).unwrap();
    let (trusted, certificate, key) = (path("cert.pem"), path("client.pem"), path("client.key"));
    let identified = || {
        let identity = ["--certificate", certificate.as_str(), "--key", &key];
        with(
            &[("SSL_CERT_FILE", &trusted)],
            &[["--server", server.as_str()].as_slice(), &identity, &["nodes"]].concat(),
        )
    };
    assert_eq!(identified().0, 4, "not listed");
    let (_, entry, _) = run(&["token", "create", "laptop", "--role", "viewer", "--allow", &certificate]);
    fs::write(program.file(), fs::read_to_string(program.file()).unwrap() + &entry).unwrap();
    program.hang_up();
    until("the certificate is accepted", || identified().1.contains("g1"));
}

#[test]
fn systemd_is_told_when_it_is_ready_and_when_it_stops() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let heard = |word: &str| loop {
        let mut message = [0; 512];
        let length = socket.recv(&mut message).unwrap_or_else(|error| panic!("{word}: {error}"));
        if String::from_utf8_lossy(&message[..length]).contains(word) {
            return;
        }
    };
    let program = Program::start("", &[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    heard("READY=1");
    program.hang_up();
    heard("RELOADING=1");
    heard("READY=1");
    let stopping = std::thread::spawn(move || program.stop());
    heard("STOPPING=1");
    assert_eq!(stopping.join().unwrap(), Some(0));
}

#[test]
fn systemd_does_not_wait_for_a_database_that_is_down() {
    let site = quorate_test_rig::Site::new();
    let socket = UnixDatagram::bind(site.path("notify")).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    let url = format!("postgres://q@{}/q", site.address("database"));
    site.configure_with("s1", Some(&url), &format!("start_timeout = '1h'\n{}", site.virtual_storage("v", &["g1"])));
    site.spawn("s1", site.serve_command(&site.file("s1")).env("NOTIFY_SOCKET", site.path("notify")));

    let mut message = [0; 512];
    let length = socket.recv(&mut message).unwrap();
    let message = String::from_utf8_lossy(&message[..length]);
    assert!(message.contains("READY=1") && message.contains("waits for the database"), "{message}");
}

#[test]
fn a_silent_supervisor_is_named_and_the_next_one_answers() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let program = Program::start("", &[]);
    let servers = format!("http://{},{}", silent.local_addr().unwrap(), program.socket().display());
    let (code, _, errors) = run(&["--server", &servers, "nodes"]);
    assert!([0, 1].contains(&code), "{errors}");
    assert!(errors.contains("does not answer"), "{errors}");
    let alone = format!("http://{}", silent.local_addr().unwrap());
    assert_eq!(run(&["--server", &alone, "--timeout", "0.2", "status"]).0, 3);
}

#[test]
fn a_cluster_to_try_fails_over_without_a_lost_write_and_leaves_nothing() {
    let cluster = Cluster::start();
    let (code, primary, errors) = cluster.ask(&["primary", "group/busy.git"]);
    assert_eq!(code, 0, "{errors}");
    let primary = primary.split(' ').next().unwrap().to_owned();
    let (code, said, errors) = cluster.run(&["dev", "kill", &primary]);
    assert_eq!(code, 0, "{errors}");
    assert!(said.contains("is primary after") && said.contains(" 0 lost"), "{said}");
    let (code, said, errors) = cluster.run(&["dev", "restart", &primary]);
    assert!(code == 0 && said.contains("up to date"), "{said} {errors}");
    until("the failover is in the history", || cluster.ask(&["history"]).1.contains("its node was down"));
    assert_eq!(cluster.run(&["dev", "kill", "g9"]).0, 1);
    let folder = cluster.folder();
    assert_eq!(cluster.interrupt(), Some(0));
    assert!(!folder.exists());
}

#[test]
fn completions_and_the_manual_name_every_command() {
    for arguments in [["completions", "bash"].as_slice(), &["completions", "zsh"], &["completions", "fish"], &["man"]] {
        let (code, text, _) = run(arguments);
        assert_eq!(code, 0);
        for command in ["serve", "status", "what-if", "dataloss"] {
            assert!(text.replace('\\', "").to_lowercase().contains(command), "{arguments:?}: {command}");
        }
    }
}
