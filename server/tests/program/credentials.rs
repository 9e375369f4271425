//! The commands that `quorate init` prints, and the manual's procedures for the credentials that it writes.

use quorate_blobs::proto::{Blob, blobs_client::BlobsClient};
use quorate_test_postgres::server::Server;
use quorate_test_rig::{Process, Site, binary, http, output, ports, run, until};
use rustix::process::Signal;
use std::{
    collections::BTreeMap,
    error::Error,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

/// How long the manual waits after the last machine has got its files.
const RELOAD: Duration = Duration::from_secs(1);

/// The passwords `hunter@2` and `hunter3` with one iteration. In a debug build the usual 4,096 stall a supervisor for seconds.
const OLD_PASSWORD: &str = "SCRAM-SHA-256$1:c2FsdA==$fuhzc7JYcADUt5LqVuZSlXqyp+uU9vIcwZZ1xcoOc30=:Wc+Z+iHi4W5iyQCCvQQ+7koAs5aeg2+5ij+7Xvpoys0=";
const NEW_PASSWORD: &str = "SCRAM-SHA-256$1:c2FsdA==$JdcX1abC1iECf7gzK4QC/aj2lBCyceQq2yCP0tS8qTY=:6AcjXaXAzfisnPIHxi8Ph3BN/PZXxcg3R2D+F91ZXb4=";

/// Three machines on loopback. They run in `live`; the operator edits `master`, and `original` stays as it was written.
struct Machines {
    site: Site,
    /// The printed commands of supervisors and sidecars. Each is the name of its process, and all share the log `all`.
    commands: Vec<String>,
    /// The printed command for the CLI, without `status`.
    cli: String,
    hosts: [String; 3],
    client: Mutex<ClientTlsConfig>,
    written: AtomicUsize,
    database: Server,
}

impl Machines {
    fn start() -> Self {
        let mut machines = Machines {
            site: Site::with_prefix("it's a site"),
            commands: Vec::new(),
            cli: String::new(),
            hosts: ports::hosts().map(|host| host.to_string()),
            client: Mutex::default(),
            written: AtomicUsize::new(0),
            database: Server::new(),
        };
        machines.database.control("start");
        machines.sql(&format!("CREATE ROLE guarded SUPERUSER LOGIN PASSWORD '{OLD_PASSWORD}'"));
        let printed = machines.sh(&format!(
            "mkdir {}; quorate init --out live --hosts {} --database {} --service tcp://{{host}}:2306 \
             -- quorate storage --plain --name any --listen {{host}}:2306 --data {{host}}; cp -a live master; cp -a live original",
            machines.hosts.join(" "),
            machines.hosts.join(","),
            machines.database.url().replace("postgres@", "guarded:hunter%402@"),
        ));
        let mut commands: Vec<_> = printed.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        machines.cli = commands.pop().unwrap().strip_suffix("status").unwrap().to_owned();
        for command in commands {
            machines.spawn(command);
            machines.commands.push(command.to_owned());
        }
        machines.client = machines.tls("live").into();
        machines.until_shown("status", "nodes 3 of 3 healthy");
        for host in &machines.hosts {
            until("each supervisor is ready", || machines.probe(host, "readyz").ends_with("ok"));
        }
        machines
    }

    fn sql(&self, statements: &str) {
        let client = self.site.runtime.block_on(quorate_test_postgres::raw(&self.database.url()));
        self.site.runtime.block_on(client.batch_execute(statements)).unwrap();
    }

    fn shell(&self, script: &str) -> Command {
        let path = format!("{}:{}", Path::new(binary()).parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut command = self.site.command("sh -ec");
        command.arg(script).env("PATH", path).stderr(self.site.log_file("all"));
        command
    }

    fn sh(&self, script: &str) -> String {
        let done = self.shell(script).output().unwrap();
        assert!(done.status.success(), "{script}");
        String::from_utf8(done.stdout).unwrap()
    }

    fn spawn(&self, command: &str) {
        self.site.adopt(command, Process::spawn(&mut self.shell(&format!("exec {command}"))));
    }

    fn until_shown(&self, command: &str, text: &str) {
        until(text, || self.sh(&format!("{} {command} || true", self.cli)).contains(text));
    }

    fn probe(&self, host: &str, path: &str) -> String {
        http::get((host, 8471), &format!("/{path}")).unwrap_or_default()
    }

    /// Trusts the live CAs, and shows the client certificate of this copy.
    fn tls(&self, copy: &str) -> ClientTlsConfig {
        let read = |copy: &str, name: &str| fs::read(self.site.path(&format!("{copy}/client/{name}"))).unwrap();
        let identity = Identity::from_pem(read(copy, "tls.pem"), read(copy, "tls.key"));
        ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read("live", "ca.pem"))).identity(identity)
    }

    /// Over a new connection, to each router in turn.
    fn put(&self, tenant: &str, tls: ClientTlsConfig) -> Result<(), Box<dyn Error>> {
        let number = self.written.fetch_add(1, Relaxed);
        let router = Endpoint::from_shared(format!("https://{}:8480", self.hosts[number % 3]))?.tls_config(tls)?;
        let mut request = tonic::Request::new(Blob { key: number.to_string(), data: b"data".into() });
        request.metadata_mut().insert("quorate-path", tenant.parse()?);
        request.set_timeout(Duration::from_secs(60));
        self.site
            .runtime
            .block_on(async { Ok(BlobsClient::new(router.connect().await?).put(request).await.map(drop)?) })
    }

    /// Its snapshots need new connections between the sidecars.
    fn add_tenant(&self, name: &str) {
        let add = format!("{} repo add {name} --reason test --yes", self.cli);
        self.sh(&add);
        self.put(name, self.tls("live")).unwrap();
        self.until_shown(&format!("explain {name}"), "Copies: 3 of 3");
    }

    /// Copies the files to one machine after the other, with writes in each mixed state.
    fn deploy(&self) {
        self.sh("cp master/client/* live/client");
        *self.client.lock().unwrap() = self.tls("live");
        for (host, copy) in self.hosts.iter().zip(["cp", "cp -p --remove-destination", "cp --backup"]) {
            // The token is copied last.
            let renewals = || {
                let log = self.site.log("all");
                let token = format!("{host}/token");
                log.lines().filter(|line| line.contains("renewed credentials") && line.contains(&token)).count()
            };
            let before = renewals();
            self.sh(&format!("{copy} master/hosts/{host}/* live/hosts/{host}"));
            until("the machine reads its files", || renewals() >= before + 2);
            let before = self.written.load(Relaxed);
            until("each router is called", || self.written.load(Relaxed) > before + 3);
        }
        let read = Instant::now();
        until("all files apply", || read.elapsed() > RELOAD);
    }

    fn reload_supervisors(&self) {
        let reloads = || self.site.log("all").matches("configuration read again").count();
        let before = reloads();
        for command in self.commands.iter().filter(|command| command.starts_with("quorate serve")) {
            self.site.signal(command, Signal::HUP);
        }
        until("all have reloaded", || reloads() == before + 3);
    }

    /// Runs the commands below a heading of the manual.
    fn follow(&self, heading: &str) {
        let manual =
            fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operations/security.md")).unwrap();
        let section = manual.split_once(&format!("### {heading}\n")).unwrap().1;
        let block = section.split_once("```sh\n").unwrap().1.split_once("```").unwrap().0;
        let mut script = String::new();
        for line in block.lines() {
            let step: fn(&Self) = match line.split('#').next().unwrap().trim() {
                "deploy" => Self::deploy,
                "reload" => Self::reload_supervisors,
                "renew" => |machines| machines.follow("Certificates"),
                _ => {
                    script += &format!("{line}\n");
                    continue;
                }
            };
            self.sh(&format!("cd master\n{}", std::mem::take(&mut script)));
            step(self);
        }
        assert_eq!(script, "");
    }

    /// By the printed commands.
    fn add_host(&self) {
        let [host] = ports::hosts();
        let printed = self.sh(&format!("cp master/ca.* live; mkdir {host}; quorate init --out live --add-host {host}"));
        let commands: Vec<_> = printed.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        self.spawn(commands[0]);
        self.sh(&format!("{} --yes", commands[1]));
        self.until_shown("status", "nodes 4 of 4 healthy");
    }

    /// The series of both expiry metrics.
    fn expiry(&self) -> BTreeMap<String, f64> {
        let page = self.probe(&self.hosts[0], "metrics");
        let lines = page.lines().filter(|line| line.contains("certificate_expiry_timestamp_seconds{"));
        lines
            .map(|line| line.rsplit_once(' ').unwrap())
            .map(|(name, time)| (name.to_owned(), time.parse().unwrap()))
            .collect()
    }
}

#[test]
fn the_printed_commands_start_a_cluster_whose_credentials_rotate_without_a_failed_call() {
    let machines = Machines::start();
    machines.add_tenant("before");
    until("five files of the daemon and two of each sidecar have a metric", || machines.expiry().len() == 11);
    let expiry = machines.expiry();
    for (series, time) in &expiry {
        let days = ((time - UNIX_EPOCH.elapsed().unwrap().as_secs_f64()) / 86_400.0).round();
        assert_eq!(days, if series.contains("ca\"") { 3_650.0 } else { 730.0 }, "{series}");
    }

    thread::scope(|scope| {
        let operator = scope.spawn(|| {
            for heading in ["The nodes' token", "The CA", "An API token", "The database's password"] {
                if heading.ends_with("password") {
                    machines.sql(&format!("ALTER ROLE guarded PASSWORD '{NEW_PASSWORD}'"));
                    machines.sh("echo hunter3 >master/password.new");
                }
                machines.follow(heading);
            }
        });
        while !operator.is_finished() {
            let tls = machines.client.lock().unwrap().clone();
            machines.put("before", tls).unwrap();
        }
    });

    // A failover would hide a refused node from the client.
    assert_eq!(machines.sh("grep -E 'misconfigured|unauthenticated' all.log || true"), "");
    assert!(machines.put("before", machines.tls("original")).is_err(), "the old CA is refused");
    assert_eq!(machines.sh(&format!("{} nodes || echo $?", machines.cli)), "4\n", "the old API token is refused");
    machines.sh("cp master/admin.token live");
    machines.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'guarded'");
    // A new process knows only the new credentials.
    let command = machines.commands.iter().rfind(|command| command.starts_with("quorate sidecar")).unwrap();
    machines.site.stop(command);
    machines.spawn(&command.replacen("quorate sidecar", &format!("{} sidecar --join", machines.cli), 1));
    until("--join trusts --ca", || machines.site.log("all").contains("the node is in the cluster"));
    machines.until_shown("status", "nodes 3 of 3 healthy");
    machines.add_tenant("after");
    until("the metrics show the renewal", || {
        machines.expiry().iter().filter(|(series, time)| **time > expiry[*series]).count() == 11
    });

    machines.add_host();

    machines.sh(&format!("cp original/hosts/{0}/token live/hosts/{0}", machines.hosts[0]));
    machines.until_shown("node g2", "`token` is missing or wrong");
    machines.sh(
        "if cat master/admin.token master/hosts/*/token master/password.new | grep -qFf - all.log; then exit 1; fi",
    );
}

#[test]
fn credentials_that_would_stop_the_next_start_and_suspect_tokens_are_reported() {
    let site = Site::new();
    let write = |name: &str, text: &str| fs::write(site.path(name), text).unwrap();
    write("of-s1", "hunter2\nold:\n");
    write("of-g1", "hunter2\n\"hunter3\"\n");
    let address = site.address("g1");
    let service = site.address("service");
    let sidecar = format!(
        "quorate sidecar --name=g1 --listen={address} --data=quorate --node-token-file=of-g1 --service=tcp://{service} \
         -- quorate storage --plain --name=any --listen={service} --data=."
    );
    site.start("g1", &mut site.command(&sidecar));
    site.configure_with(
        "s1",
        None,
        &site.virtual_storage("default", &["g1"]).replace(" }", ", token_file = 'of-s1' }"),
    );
    site.supervisor("s1");

    site.until_says("s1", "check", "g1: of-g1: line 2: its quotes are part of the token");
    site.until_says("s1", "check", "of-s1: line 2 is a label");
    assert!(site.log("g1").contains("its quotes") && site.log("s1").contains("is a label"));
    until("they are only advice", || site.ask("s1", "check").0 == 0);

    for (process, file) in [("s1", "of-s1"), ("g1", "of-g1")] {
        write(file, "# hunter4\nhunter2\n");
        site.until_says("s1", "status", &format!("the next start fails on {process}: "));
        let (code, said) = site.ask("s1", "check");
        assert!(code == 1 && said.contains(file) && !(said + &site.log(process)).contains("hunter"));
        write(file, "hunter2\n");
        until("the report ends", || site.ask("s1", "check").0 == 0);
    }
}

#[test]
fn each_machine_gets_only_its_own_secrets_and_a_valid_configuration() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).display().to_string();
    let out = format!("--out={}", path("out"));
    let install = format!("--install={}", path("out/hosts/s.example"));
    let arguments = [
        "init",
        &out,
        &install,
        "--hosts=s.example",
        "--nodes=g.example,2001:db8::1",
        "--database=postgres://q:hunter2@db.example/q",
    ];
    let (code, printed, errors) = run(&arguments);
    assert_eq!(code, 0, "{errors}");
    assert_eq!(["rsync", "quorate serve", "quorate sidecar"].map(|word| printed.matches(word).count()), [3, 1, 2]);

    let file = path("out/hosts/s.example/quorate.toml");
    let (code, _, errors) = run(&["config", "check", &file]);
    assert_eq!(code, 0, "{errors}");
    let config = fs::read_to_string(file).unwrap();
    assert!(config.contains("verify-full") && !config.contains("hunter2") && !printed.contains("hunter2"));
    let files = fs::read_dir(path("out/hosts/g.example")).unwrap().map(Result::unwrap);
    let modes: BTreeMap<_, _> =
        files.map(|file| (file.file_name(), file.metadata().unwrap().permissions().mode() & 0o777)).collect();
    assert_eq!(modes, ["ca.pem", "tls.key", "tls.pem", "token"].map(|name| (name.into(), 0o600)).into());

    let (code, _, errors) = run(&arguments);
    assert!(code == 2 && errors.contains("new or empty"), "{errors}");
}

#[test]
fn init_warns_of_a_database_on_a_node_and_a_refused_change_leaves_its_files() {
    let site = Site::new();
    let init = |line: &str| site.ask("none", &format!("init {line}"));
    let (code, said) = init("--systemd --hosts a.example, b.example --database postgres://q@b.example/q");
    assert!(code == 0 && said.contains("the database runs on the machine of b.example."), "{said}");

    let checksums =
        || output(Command::new("sh").args(["-c", "find . -type f | sort | xargs cksum"]).current_dir(site.path(""))).1;
    fs::copy(site.path("quorate-cluster/client/tls.key"), site.path("quorate-cluster/ca.key")).unwrap();
    let before = checksums();
    for (line, why) in [
        ("--add-host B.example", "has its files already"),
        ("--add-host 127.0.0.1", "or none"),
        ("--add-host c.example", "the key is not that of the certificate"),
        ("--renew", "the key is not that of the certificate"),
        ("--renew --out elsewhere", "elsewhere/ca.pem"),
    ] {
        let (code, said) = init(line);
        assert!(code == 2 && said.contains(why), "{line}: {said}");
    }
    assert_eq!(checksums(), before);
}

#[test]
fn init_names_a_wrong_argument_and_writes_nothing() {
    let root = tempfile::tempdir().unwrap();
    let url = "postgres://q:hunter2@db.example/q";
    for (hosts, database, expected) in [
        ("a.example,A.example", url, "twice"),
        ("../a", url, "DNS name"),
        ("a.example:80", url, "without a port"),
        ("a.example,127.0.0.1", url, "or none"),
        ("127.0.0.1,127.0.0.2", url, "{host}"),
        ("a.example", "sqlite:q.db", "postgres://"),
        ("a.example", &format!("{url}?sslmode=maybe"), "sslmode"),
    ] {
        let (code, _, errors) =
            run(&["init", "--hosts", hosts, "--database", database, "--out", root.path().to_str().unwrap()]);
        assert!(code == 2 && errors.contains(expected) && !errors.contains("hunter2"), "{hosts}: {errors}");
    }
    let shared = ["init", "--hosts=a.example,b.example", "--service=tcp://a.example:1", "--database", url, "--out"];
    let (code, _, errors) = run(&[&shared[..], &[root.path().to_str().unwrap()]].concat());
    assert!(code == 2 && errors.contains("each node needs its own"), "{errors}");
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
}
