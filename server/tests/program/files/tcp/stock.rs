//! Programs that others have written, with their own clients.

use super::{Files, MAIN};
use quorate_test_postgres::server::Server;
use quorate_test_rig::{Cluster, Output, Process, Site, binary, needs, output, ports, until, until_value};
use std::{
    env,
    io::Write as _,
    path::Path,
    process::{Command, Stdio},
};

const REDIS: &str = "redis-server --bind 127.0.0.1 --port {port} --dir {dir} --appendonly yes --appendfsync always";
const REDIS_PROBE: &str = "--ready=redis-cli -e -p {port} ping";

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn shell(site: &Site, script: &str) -> Command {
    let path = format!("{}:{}", Path::new(binary()).parent().unwrap().display(), env::var("PATH").unwrap());
    let mut command = site.command("sh -ec");
    command.arg(script).env("PATH", path);
    command
}

/// Returns the listener's port, too.
fn dev(flags: &[&str], command: &[&str]) -> (Cluster, u16) {
    needs::fuse();
    let port = ports::reserve();
    let tcp = format!("--tcp={port}");
    (Cluster::launch(&[], &[&["--supervisors=1", "--files", &tcp], flags, &["--"], command].concat()), port)
}

fn drill(cluster: &Cluster, write: &str, check: &str) -> Output {
    cluster.run(&["dev", "drill", "--failovers=2", "--write", write, "--check", check])
}

#[test]
fn the_drill_passes_redis_and_refuses_commands_that_prove_nothing() {
    let (cluster, port) = dev(&[REDIS_PROBE], &Vec::from_iter(REDIS.split(' ')));
    let write = format!("redis-cli -e -p {port} set {{key}} 1");
    let get = format!("redis-cli -p {port} get {{key}}");
    let check = format!("{get} | grep -qx 1");
    let (code, said, errors) = drill(&cluster, &write, &check);
    assert!(code == 0 && said.contains("failover 2 of 2") && said.contains("longest gap"), "{said}{errors}");

    let client = format!("redis-cli -e -p {port}");
    let write_last = format!("{client} set last {{key}}");
    let finds_late = format!("[ $({client} get last) = {{key}} ] || [ $({client} incr {{key}}) -gt 2 ]");
    for (write, check, cause) in [
        (&*write, &*get, "never written"),
        ("true {key}", &check, "does not find"),
        ("no-such-client {key}", &check, "not found"),
        (&write_last, &finds_late, "not reliable"),
    ] {
        let (code, _, errors) = drill(&cluster, write, check);
        assert!(code == 1 && errors.contains(cause), "{errors}");
    }
}

#[test]
fn the_drill_fails_mosquitto() {
    let script = "printf '%s\\n' 'listener {port} 127.0.0.1' 'allow_anonymous true' \"user $(id -un)\" 'persistence true' \
                  'persistence_location {dir}/' >{dir}/conf && exec mosquitto -c {dir}/conf";
    let (cluster, port) = dev(&[], &["sh", "-c", script]);
    let topic = format!("-h 127.0.0.1 -p {port} -t {{key}}");
    let (code, said, errors) =
        drill(&cluster, &format!("mosquitto_pub {topic} -q 1 -r -m 1"), &format!("mosquitto_sub {topic} -C 1 -W 2"));
    assert!(code == 1 && said.contains("Acknowledged writes were lost"), "{said}{errors}");
}

#[test]
fn an_exposed_port_and_grpc_calls_of_one_program_survive_a_failover() {
    let script = format!("{} & exec \"$@\"", REDIS.replace("{port}", "{port:redis}"));
    let mut command = ["sh", "-c", &script, "sh"].map(str::to_owned).to_vec();
    let files = Files::with_listeners(&["--expose=redis"], &[("redis", "port = 'redis'"), (MAIN, "")]);
    command.extend(crate::files::program::command(&std::env::current_exe().unwrap()));
    let mut files = Files { command, ..files }.started();
    let ask = |files: &Files, line: &str| files.ask_at("redis", &format!("{line}\nquit")).unwrap();

    files.write("first");
    assert_eq!(ask(&files, "incr visits"), ":1\r\n+OK\r\n");
    assert!(files.ask_at(MAIN, "").is_err(), "the port of gRPC takes no connections");
    files.site.until_in_sync("s1");
    files.kill(files.primary());
    files.write("second");
    until("Redis has loaded its data", || ask(&files, "ping").starts_with("+PONG"));
    assert_eq!(ask(&files, "incr visits"), ":2\r\n+OK\r\n");
}

#[test]
fn a_websocket_passes() {
    let command = words("websocketd --address=127.0.0.1 --port={port} --staticdir={dir} sed -u s/ping/pong/");
    let files = Files { command, ..Files::with_listeners(&["--tcp", "--ready=/"], &[(MAIN, "")]) }.started();
    let (input, mut typed) = std::io::pipe().unwrap();
    let mut client = files.site.command(&format!("wsdump --raw ws://{}/", files.site.address(MAIN)));
    let _client = Process::spawn(client.stdin(Stdio::from(input)).stdout(files.site.log_file("client")));
    for number in 0..3 {
        writeln!(typed, "ping {number}").unwrap();
        until("the message returns", || files.site.log("client").contains(&format!("pong {number}")));
    }
}

/// Both listeners lead to one Redis: the router's TLS to its plain port, and a plain listener to its own TLS.
#[test]
fn the_commands_of_init_serve_redis_with_client_certificates_and_with_its_own_tls() {
    needs::fuse();
    let site = Site::new();
    let mut database = Server::new();
    database.control("start");
    let sh = |script: &str| output(&mut shell(&site, script));
    let [host] = ports::hosts();
    let own = site.path(&format!("out/hosts/{host}")).display().to_string();
    let (_, printed, errors) = sh(&format!(
        "quorate init --out out --hosts {host} --database {} --files --tcp 6379 --expose tls=6380 '{REDIS_PROBE}' -- {REDIS} \
         --tls-port {{port:tls}} --tls-cert-file {own}/tls.pem --tls-key-file {own}/tls.key --tls-auth-clients no
         sed -i '/^port = \"tls\"/{{n;d}}' {own}/quorate.toml",
        database.url()
    ));
    let commands: Vec<_> = printed.lines().filter(|line| line.starts_with("quorate")).collect();
    let [sidecar, supervisor, add, status] = commands[..] else { panic!("{printed}{errors}") };
    site.spawn("g1", &mut shell(&site, &format!("exec {sidecar}")));
    site.spawn("s1", &mut shell(&site, &format!("exec {supervisor}")));
    until_value("the node is healthy", || sh(status), |(_, said, _)| said.contains("1 of 1 healthy"));
    assert_eq!(sh(add).0, 0);

    let increment = |flags: &str| sh(&format!("redis-cli -h {host} {flags} incr visits")).1;
    let tls = "--tls --cacert out/client/ca.pem";
    assert_eq!([increment(""), increment(tls)], ["", ""]);
    assert_eq!(increment(&format!("{tls} --cert out/client/tls.pem --key out/client/tls.key")), "1\n");
    assert_eq!(increment(&format!("{tls} -p 6380")), "2\n");
}
