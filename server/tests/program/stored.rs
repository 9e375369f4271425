//! A cluster of sidecars and a backup, as each release has left them in `tests/stored`.
//!
//! `STORE_RELEASE=1.2.0` records them first: with this build, or with the binary that `STORE_PROGRAM` names.

use crate::process::{PROGRAM, run, until};
use quorate_blobs::proto::{Blob, blobs_client::BlobsClient};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    collections::BTreeMap,
    env, fs,
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};
use tempfile::TempDir;

const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored");
const NODES: [&str; 3] = ["g1", "g2", "g3"];
/// Too large to be stored inside its entry.
const LARGE: usize = 66_000;

/// One supervisor and three sidecars, with the repository `a`.
struct Cluster {
    program: String,
    directory: TempDir,
    /// The router's. Those of the sidecars and their services follow.
    port: usize,
    processes: BTreeMap<String, Child>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in self.processes.values_mut() {
            _ = process.kill();
            _ = process.wait();
        }
    }
}

/// Leaves out the unused end of journals.
fn copy(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir_all(to).unwrap();
        for child in fs::read_dir(from).unwrap().map(Result::unwrap) {
            copy(&child.path(), &to.join(child.file_name()));
        }
        return;
    }
    let mut bytes = fs::read(from).unwrap();
    if from.extension().is_some_and(|kind| kind == "jnl") {
        bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1);
    }
    fs::write(to, bytes).unwrap();
}

impl Cluster {
    fn start(program: String, directory: TempDir) -> Self {
        let is_free =
            |first: &usize| (*first..first + 7).all(|port| TcpListener::bind(format!("127.0.0.1:{port}")).is_ok());
        let port = (19_000..20_000).step_by(10).find(is_free).unwrap();
        let mut cluster = Self { program, directory, port, processes: BTreeMap::new() };
        let mut config = format!(
            "name = 's1'\ndatabase.url = 'sqlite:{0}/quorate.db'\nserver.socket = '{0}/s1.sock'\n\
             health = {{ timeout = '1s', connect_timeout = '1s', stall_limit = '2s', sidecar_timeout = '2s' }}\n\
             router.listen = '127.0.0.1:{port}'\n[[virtual_storage]]\nname = 'default'\n",
            cluster.directory.path().display()
        );
        for (number, node) in NODES.iter().enumerate() {
            let [address, service] = [1, 4].map(|offset| format!("127.0.0.1:{}", port + offset + number));
            config += &format!("[[virtual_storage.node]]\nstorage = '{node}'\naddress = 'tcp://{address}'\n");
            fs::create_dir_all(cluster.path(&format!("{node}/data"))).unwrap();
            let line = format!("storage --plain --name any --listen {service} --data {node}/data");
            cluster.spawn(&format!("{node}-service"), &line);
            let line =
                format!("sidecar --name {node} --listen {address} --data {node}/quorate --service tcp://{service}");
            cluster.spawn(node, &line);
        }
        until("the sidecars serve", || NODES.iter().all(|node| cluster.log(node).contains("the node serves")));
        fs::write(cluster.path("s1.toml"), config).unwrap();
        cluster.spawn("s1", "serve --with-parent --config s1.toml");
        until("all nodes are healthy", || cluster.ask("status").contains("nodes 3 of 3 healthy"));
        cluster
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(line.split(' ')).current_dir(&self.directory).stdin(Stdio::null());
        command.env("QUORATE_SERVER", self.path("s1.sock")).env_remove("RUST_LOG");
        command
    }

    fn spawn(&mut self, name: &str, line: &str) {
        let log = fs::File::create(self.path(&format!("{name}.log"))).unwrap();
        self.processes.insert(name.to_owned(), self.command(line).stdout(Stdio::null()).stderr(log).spawn().unwrap());
    }

    fn stop(&mut self, name: &str) {
        let process = self.processes.get_mut(name).unwrap();
        kill_process(Pid::from_child(process), Signal::TERM).unwrap();
        until("the process ends", || process.try_wait().unwrap().is_some());
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.path(&format!("{name}.log"))).unwrap()
    }

    fn ask(&self, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    /// The key is the request id, too.
    fn put(&self, key: &str, size: usize) {
        let mut request = tonic::Request::new(Blob { key: format!("<{key}>"), data: vec![b'x'; size] });
        request.metadata_mut().insert("quorate-path", "a".parse().unwrap());
        request.metadata_mut().insert("quorate-request-id", key.parse().unwrap());
        request.set_timeout(Duration::from_secs(60));
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            BlobsClient::connect(format!("http://127.0.0.1:{}", self.port)).await.unwrap().put(request).await.unwrap();
        });
    }

    /// The service appends each write to its file.
    fn data(&self, node: &str) -> String {
        let files = fs::read_dir(self.path(node).join("data")).unwrap();
        let bytes: Vec<u8> = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap_or_default()).collect();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// How often the node has applied each of the four writes.
    fn writes(&self, node: &str) -> [usize; 4] {
        ["<first>", "<small>", "<large>", "<later>"].map(|key| self.data(node).matches(key).count())
    }

    fn until_all_have(&self, writes: [usize; 4]) {
        until(&format!("all nodes are in sync with {writes:?}"), || {
            NODES.iter().all(|node| self.writes(node) == writes && self.data(node) == self.data("g1"))
                && self.ask("repo outdated").starts_with("No replica waits")
        });
    }
}

fn record(release: &Path) {
    let mut cluster = Cluster::start(env::var("STORE_PROGRAM").unwrap_or(PROGRAM.to_owned()), TempDir::new().unwrap());
    println!("{}", cluster.ask("repo add a --reason test --yes"));
    until("g1 is primary", || {
        cluster.ask("switchover a --to g1 --reason test --yes");
        cluster.ask("primary a").starts_with("g1")
    });
    cluster.put("first", 10);
    cluster.until_all_have([1, 0, 0, 0]);
    cluster.stop("g3");
    cluster.put("small", 10);
    cluster.put("large", LARGE);
    assert!(cluster.ask("repo backup --all --to backup").contains("Backed up 1"));

    for name in ["s1", "g1", "g2"] {
        cluster.stop(name);
    }
    for name in ["g1", "g2", "g3", "quorate.db"] {
        copy(&cluster.path(name), &release.join("sidecar").join(name));
    }
    copy(&cluster.path("backup"), &release.join("backup"));
}

#[test]
fn the_sidecars_of_every_release_replay_their_log_know_their_requests_and_restore_their_backup() {
    if let Ok(release) = env::var("STORE_RELEASE") {
        record(&Path::new(STORED).join(release));
    }
    let releases = fs::read_dir(STORED).unwrap().map(|release| release.unwrap().path());
    let releases: Vec<_> = releases.filter(|release| release.join("sidecar").exists()).collect();
    assert!(!releases.is_empty());
    for release in releases {
        let directory = TempDir::new().unwrap();
        copy(&release.join("sidecar"), directory.path());
        copy(&release.join("backup"), &directory.path().join("backup"));
        let cluster = Cluster::start(PROGRAM.to_owned(), directory);
        cluster.until_all_have([1, 1, 1, 0]);

        cluster.put("small", 10);
        cluster.put("large", LARGE);
        cluster.put("later", 10);
        cluster.until_all_have([1; 4]);
        for log in NODES.map(|node| cluster.log(node)) {
            assert!(!log.contains("an import begins") && !log.contains("damaged"), "{log}");
        }

        let restored = cluster.ask("repo restore --all --from backup --reason test --yes");
        assert!(restored.contains("Restored 1 repository"), "{restored}");
        cluster.until_all_have([1, 1, 1, 0]);
    }
}

#[test]
fn a_manifest_without_its_last_line_break_is_complete() {
    let directory = TempDir::new().unwrap();
    copy(&Path::new(STORED).join("da580a7b/backup"), directory.path());
    let manifest = directory.path().join("manifest.jsonl");
    fs::write(&manifest, fs::read(&manifest).unwrap().trim_ascii_end()).unwrap();
    let (code, _, errors) =
        run(&["repo", "restore", "--all", "--dry-run", "--from", directory.path().to_str().unwrap()]);
    assert_eq!(code, 0, "{errors}");
}
