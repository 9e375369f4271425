//! `quorate sidecar --files`, with the blob service of [`program`] as the unmodified program.

mod database;
mod images;
mod mappings;
mod operations;
mod processes;
mod program;
mod routing;
mod stored;
mod tcp;
mod upgrades;

use quorate_blobs::proto::{Blob, GetRequest, blobs_client::BlobsClient};
use quorate_test_rig::{Site, binary, child_command, find_processes, needs, until};
use rustix::process::{Pid, Signal};
use std::{env, fs, process::Command, time::Duration};
use tonic::{Request, Status, transport::Channel};

const NODES: [&str; 3] = ["g1", "g2", "g3"];
const PATH: &str = "main";
/// All processes of a node inherit this variable, which has the node's directory.
const NODE_VARIABLE: &str = "BLOBS_NODE";

/// Three sidecars, the supervisor `s1`, and the repository [`PATH`]. A node's `--data` is `NODE/quorate` in the site.
struct Files {
    site: Site,
    /// The parts of a sidecar's command line: before `sidecar`, before `--`, and after it.
    binary: Vec<String>,
    flags: Vec<String>,
    command: Vec<String>,
}

impl Files {
    /// With a first write on all nodes.
    fn start(flags: &[&str]) -> Self {
        let mut files = Self::new(flags);
        files.start_all();
        files.write("first");
        files.site.until_in_sync("s1");
        files
    }

    /// Starts nothing.
    fn new(flags: &[&str]) -> Self {
        needs::fuse();
        Self {
            site: Site::new(),
            binary: vec![binary().to_owned()],
            flags: flags.iter().map(ToString::to_string).collect(),
            command: program::command(&env::current_exe().unwrap()),
        }
    }

    fn start_all(&mut self) {
        for node in NODES {
            self.sidecar(node);
        }
        self.site.configure("s1", None, &NODES);
        self.site.supervisor("s1");
        self.site.change("s1", &format!("repo add {PATH}"));
    }

    fn sidecar_command(&self, node: &str) -> Command {
        let mut command = child_command(&self.binary[0]);
        command.args(&self.binary[1..]).args(["sidecar", "--files", "--name", node]);
        command.arg(format!("--listen={}", self.site.address(node))).arg(format!("--data={node}/quorate"));
        command.args(&self.flags).arg("--").args(&self.command);
        command.current_dir(self.site.path("")).env(NODE_VARIABLE, self.site.path(node));
        command
    }

    fn sidecar(&mut self, node: &str) {
        self.site.start(node, &mut self.sidecar_command(node));
    }

    /// Only the sidecar gets SIGKILL.
    fn kill(&mut self, node: &str) {
        self.site.kill(node);
    }

    fn signal(&self, node: &str, signal: Signal) {
        self.site.signal(node, signal);
    }

    /// The living processes of a node whose `argv[0]` contains this text.
    fn processes(&self, node: &str, name: &str) -> Vec<Pid> {
        let variable = format!("{NODE_VARIABLE}={}\0", self.site.path(node).display());
        find_processes(|arguments, directory| {
            arguments[0].contains(name)
                && fs::read_to_string(directory.join("environ")).is_ok_and(|all| all.contains(&variable))
        })
    }

    fn programs(&self, node: &str) -> Vec<Pid> {
        self.processes(node, "/program-")
    }

    fn log(&self, node: &str) -> String {
        self.site.log(node)
    }

    fn primary(&self) -> &'static str {
        let mut primary = None;
        until("there is a primary", || {
            let (_, said) = self.site.ask("s1", &format!("primary {PATH}"));
            primary = NODES.into_iter().find(|node| said.starts_with(node));
            primary.is_some()
        });
        primary.unwrap()
    }

    fn client(&self) -> BlobsClient<Channel> {
        self.site.runtime.block_on(BlobsClient::connect(format!("http://{}", self.site.address("s1")))).unwrap()
    }

    /// One attempt.
    fn put(&self, key: &str, data: &[u8]) -> Result<(), Status> {
        let blob = Blob { key: key.to_owned(), data: data.to_vec() };
        self.site.runtime.block_on(self.client().put(request(blob))).map(drop)
    }

    /// Waits until the program serves. `None`: there is no such file.
    fn read(&self, key: &str) -> Option<String> {
        let mut data = None;
        until(&format!("{key:?} is read"), || {
            match self.site.runtime.block_on(self.client().get(request(GetRequest { key: key.to_owned() }))) {
                Ok(blob) => data = Some(String::from_utf8(blob.into_inner().data).unwrap()),
                Err(status) => return status.code() == tonic::Code::NotFound && status.message().contains("os error"),
            }
            true
        });
        data
    }

    /// Waits until the program serves, and puts the key as its own data.
    fn write(&self, key: &str) {
        self.read("first");
        self.put(key, key.as_bytes()).unwrap();
    }

    fn assert_written_once(&self, key: &str) {
        assert_eq!(self.read(key).as_deref(), Some(key));
    }
}

fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("quorate-path", PATH.parse().unwrap());
    request.set_timeout(Duration::from_secs(30));
    request
}
