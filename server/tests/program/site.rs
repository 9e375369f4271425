//! A cluster whose processes, files and databases a test manages one by one.

use crate::{
    patient::unless_overloaded,
    process::{PROGRAM, run, until, with},
    sidecars::Process,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_blobs::proto::{Blob, ListRequest, blobs_client::BlobsClient};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::PathBuf,
    process::{Command, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tonic::{Request, Status, transport::Channel};

/// The number of concurrent calls.
const CALLS: usize = 16;

/// Nodes are named `g1` to `g9`, and supervisors `s1` to `s9`.
pub(crate) struct Site {
    processes: Mutex<BTreeMap<String, Process>>,
    directory: TempDir,
    /// A loopback address of its own, so that no other test takes the port of a stopped process.
    host: Ipv4Addr,
    pub(crate) runtime: Runtime,
    /// The acknowledged keys of each tenant.
    written: Mutex<BTreeMap<String, BTreeSet<String>>>,
}

impl Drop for Site {
    fn drop(&mut self) {
        let files = fs::read_dir(self.directory.path()).unwrap().map(|entry| entry.unwrap().path());
        for log in files.filter(|file| std::thread::panicking() && file.extension().is_some_and(|end| end == "log")) {
            let text = fs::read_to_string(&log).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("{}:\n{}", log.display(), lines[lines.len().saturating_sub(10)..].join("\n"));
        }
    }
}

fn request<T>(tenant: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("quorate-path", tenant.parse().unwrap());
    request.set_timeout(Duration::from_secs(5));
    request
}

impl Site {
    pub(crate) fn new() -> Self {
        static SITES: AtomicU8 = AtomicU8::new(1);
        let [.., high, low] = std::process::id().to_be_bytes();
        Self {
            processes: Mutex::default(),
            directory: tempfile::tempdir().unwrap(),
            host: Ipv4Addr::new(127, SITES.fetch_add(1, Ordering::Relaxed), high, low),
            runtime: Runtime::new().unwrap(),
            written: Mutex::default(),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Of a node, or of a supervisor's router.
    pub(crate) fn address(&self, name: &str) -> SocketAddr {
        (self.host, if name.starts_with('g') { 9_100 } else { 9_200 } + name[1..].parse::<u16>().unwrap()).into()
    }

    fn start(&self, name: &str, words: &str) {
        let log = File::options().append(true).create(true).open(self.path(&format!("{name}.log"))).unwrap();
        let arguments = words.split(' ').map(|word| if word == "quorate" { PROGRAM } else { word });
        let mut command = Command::new(PROGRAM);
        command.args(["with-parent", "--"]).args(arguments).current_dir(self.directory.path());
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        self.processes.lock().unwrap().insert(name.to_owned(), Process(child));
        until(&format!("{name} listens"), || TcpStream::connect(self.address(name)).is_ok());
    }

    pub(crate) fn sidecar(&self, name: &str) {
        fs::create_dir_all(self.path(name)).unwrap();
        let listen = self.address(name);
        let behind = SocketAddr::new(listen.ip(), listen.port() + 10);
        until("the former service has ended", || TcpStream::connect(behind).is_err());
        let sidecar =
            format!("quorate sidecar --name={name} --listen={listen} --data={name}/quorate --service=tcp://{behind}");
        self.start(name, &format!("{sidecar} -- quorate storage --plain --name=any --listen={behind} --data={name}"));
    }

    pub(crate) fn library_node(&self, name: &str) {
        fs::create_dir_all(self.path(name)).unwrap();
        self.start(name, &format!("quorate storage --name={name} --listen={} --data={name}", self.address(name)));
    }

    /// Writes a supervisor's file. Without a URL it has an SQLite database of its own.
    pub(crate) fn configure(&self, name: &str, url: Option<&str>, nodes: &[&str]) {
        let sqlite = format!("sqlite:{}.db", self.path(name).display());
        let node = |node: &&str| format!("{{ storage = '{node}', address = 'tcp://{}' }},", self.address(node));
        let text = format!(
            "name = '{name}'\ndatabase.url = '{}'\nserver.socket = '{}.sock'\nrouter.listen = '{}'\nrouter.create = true\n\
             request_timeout = '30s'\nhealth = {{ timeout = '1s', connect_timeout = '1s', stall_limit = '3s', sidecar_timeout = '0s' }}\n\
             [[virtual_storage]]\nname = 'default'\ndefault_replication_factor = 3\nnode = [{}]\n",
            url.unwrap_or(&sqlite),
            self.path(name).display(),
            self.address(name),
            nodes.iter().map(node).collect::<String>(),
        );
        fs::write(self.file(name), text).unwrap();
    }

    pub(crate) fn file(&self, supervisor: &str) -> String {
        format!("{}.toml", self.path(supervisor).display())
    }

    pub(crate) fn supervisor(&self, name: &str) {
        self.start(name, &format!("quorate serve --config {name}.toml"));
        self.until_says(name, "status", " healthy");
    }

    pub(crate) fn kill(&self, name: &str) {
        self.processes.lock().unwrap().remove(name).unwrap();
    }

    pub(crate) fn stop(&self, name: &str) {
        let mut process = self.processes.lock().unwrap().remove(name).unwrap();
        kill_process(Pid::from_child(&process.0), Signal::TERM).unwrap();
        until("the process ends", || process.0.try_wait().unwrap().is_some());
    }

    /// Returns the exit code, and the output followed by the errors.
    pub(crate) fn ask(&self, supervisor: &str, words: &str) -> (i32, String) {
        let socket = format!("{}.sock", self.path(supervisor).display());
        let words: Vec<_> = words.split(' ').chain(["--timeout=30"]).collect();
        let (code, said, errors) = unless_overloaded(|| with(&[("QUORATE_SERVER", &socket)], &words));
        (code, said + &errors)
    }

    pub(crate) fn until_says(&self, supervisor: &str, words: &str, text: &str) {
        self.until_response(supervisor, words, |(_, said)| said.contains(text));
    }

    /// Retries until it succeeds.
    pub(crate) fn change(&self, supervisor: &str, words: &str) {
        self.until_response(supervisor, &format!("{words} --yes --reason=test"), |(code, _)| *code == 0);
    }

    fn until_response(&self, supervisor: &str, words: &str, is_wanted: impl Fn(&(i32, String)) -> bool) {
        let mut last = Default::default();
        let waited = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            until(words, || {
                last = self.ask(supervisor, words);
                is_wanted(&last)
            });
        }));
        assert!(waited.is_ok(), "{last:?}");
    }

    pub(crate) fn recover(&self, supervisor: &str, expected: i32, flags: &[&str]) -> String {
        let (code, said, errors) = run(&[&["recover", "--config", &self.file(supervisor)], flags].concat());
        assert_eq!(code, expected, "{said}{errors}");
        said + &errors
    }

    /// Creates so many tenants, each with a write on all its replicas.
    pub(crate) fn add_tenants(&self, supervisor: &str, count: usize) -> Vec<String> {
        let tenants: Vec<String> = (0..count).map(|number| format!("tenant-{number}")).collect();
        fs::write(self.path("tenants"), tenants.join("\n")).unwrap();
        self.change(supervisor, &format!("repo import {} --new --format=lines", self.path("tenants").display()));
        self.write(supervisor, &tenants, "first");
        self.until_in_sync(supervisor);
        tenants
    }

    pub(crate) fn until_in_sync(&self, supervisor: &str) {
        self.until_says(supervisor, "repo outdated", "No replica waits");
    }

    fn client(&self, supervisor: &str) -> BlobsClient<Channel> {
        self.runtime.block_on(BlobsClient::connect(format!("http://{}", self.address(supervisor)))).unwrap()
    }

    /// Returns the tenants that have not acknowledged it.
    pub(crate) fn try_write(&self, supervisor: &str, tenants: &[String], key: &str) -> Vec<String> {
        let client = self.client(supervisor);
        let put = async |tenant: &String| {
            if client.clone().put(request(tenant, Blob { key: key.to_owned(), data: Vec::new() })).await.is_err() {
                return vec![tenant.clone()];
            }
            self.written.lock().unwrap().entry(tenant.clone()).or_default().insert(key.to_owned());
            Vec::new()
        };
        self.runtime.block_on(stream::iter(tenants).map(put).buffer_unordered(CALLS).concat())
    }

    pub(crate) fn write(&self, supervisor: &str, tenants: &[String], key: &str) {
        let mut left = tenants.to_vec();
        until(&format!("all tenants take the write {key:?}"), || {
            left = self.try_write(supervisor, &left, key);
            left.is_empty()
        });
    }

    /// Each tenant takes a write, and has all that it has ever acknowledged.
    pub(crate) fn assert_complete(&self, supervisor: &str, tenants: &[String]) {
        self.write(supervisor, tenants, "last");
        let client = self.client(supervisor);
        let check = async |tenant: &String| {
            let blobs = client.clone().list(request(tenant, ListRequest {})).await?.into_inner();
            let keys: BTreeSet<String> = blobs.map_ok(|blob| blob.key).try_collect().await?;
            assert_eq!(&self.written.lock().unwrap()[tenant] - &keys, BTreeSet::new(), "{tenant} has lost writes");
            Ok::<_, Status>(())
        };
        until("all tenants can be read", || {
            self.runtime.block_on(stream::iter(tenants).map(&check).buffer_unordered(CALLS).try_collect::<()>()).is_ok()
        });
    }
}
