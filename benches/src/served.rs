//! `quorate serve` with storage nodes that only answer health checks, and a client for its API.

use crate::Result;
use std::{
    io::Write,
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream},
    net::UnixStream,
    runtime::{Builder, Runtime},
};
use tonic::transport::{Server, server::TcpIncoming};

/// How long the supervisor may take to answer for the first time.
const START: Duration = Duration::from_secs(60);

/// A storage node. Dropping it closes its connections at once, like the end of its process.
pub struct Node {
    address: String,
    runtime: Option<Runtime>,
}

impl Node {
    /// Starts a node on a free port.
    ///
    /// # Errors
    /// If there is no free port or thread.
    pub fn start() -> Result<Node> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let address = format!("tcp://{}", listener.local_addr()?);
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        runtime.spawn(async move {
            let incoming = TcpIncoming::from(tokio::net::TcpListener::from_std(listener)?);
            let (_, health) = tonic_health::server::health_reporter();
            Server::builder().add_service(health).serve_with_incoming(incoming).await?;
            Ok::<(), crate::Error>(())
        });
        Ok(Node { address, runtime: Some(runtime) })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A running `quorate serve`, which ends with this value.
pub struct Served {
    process: Child,
    socket: PathBuf,
    _folder: tempfile::TempDir,
}

impl Served {
    /// Starts the program on a database, with nodes `g1`, `g2` and so on of virtual storage `v`.
    ///
    /// # Errors
    /// If the program does not start.
    pub async fn start(program: &Path, database: &str, nodes: &[Node]) -> Result<Served> {
        let folder = tempfile::tempdir()?;
        let (file, socket) = (folder.path().join("quorate.toml"), folder.path().join("quorate.sock"));
        std::fs::write(&file, configuration("served", database, nodes) + &format!("[server]\nsocket = {socket:?}\n"))?;
        let mut command = Command::new(program);
        let process = command.args(["serve", "--with-parent", "--config"]).arg(file).stderr(Stdio::null()).spawn()?;
        let served = Served { process, socket, _folder: folder };
        let began = Instant::now();
        while !served.answers().await {
            if began.elapsed() > START {
                return Err("`quorate serve` does not answer".into());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(served)
    }

    async fn answers(&self) -> bool {
        let Ok(mut client) = self.client().await else { return false };
        client.ask("GET", "/api/v1/status", "").await.is_ok_and(|(status, _)| status == 200)
    }

    /// A new connection to its API.
    ///
    /// # Errors
    /// If the program has ended.
    pub async fn client(&self) -> Result<Client> {
        Client::connect(&self.socket).await
    }

    /// Runs a command of the program with this input, and returns its output.
    ///
    /// # Errors
    /// If it fails.
    pub fn run(&self, program: &Path, arguments: &[&str], input: &[u8]) -> Result<String> {
        let mut command = Command::new(program);
        command.args(arguments).env("QUORATE_SERVER", &self.socket).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        child.stdin.take().ok_or("no input")?.write_all(input)?;
        let done = child.wait_with_output()?;
        if !done.status.success() {
            return Err(format!("{arguments:?}: {}", done.status).into());
        }
        Ok(String::from_utf8(done.stdout)?)
    }

    /// The memory of the process, in MiB.
    ///
    /// # Errors
    /// If the program has ended.
    pub fn memory(&self) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id()))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
        Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? / 1_024)
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The configuration of a supervisor for these nodes.
#[must_use]
pub fn configuration(name: &str, database: &str, nodes: &[Node]) -> String {
    let mut text = format!("name = {name:?}\ndatabase.url = {database:?}\n[[virtual_storage]]\nname = \"v\"\n");
    for (number, node) in (1..).zip(nodes) {
        text += &format!("[[virtual_storage.node]]\nstorage = \"g{number}\"\naddress = {:?}\n", node.address);
    }
    text
}

/// A connection that sends one request after the other.
pub struct Client(BufStream<UnixStream>);

impl Client {
    /// Connects to a supervisor's socket.
    pub async fn connect(socket: &Path) -> Result<Client> {
        Ok(Client(BufStream::new(UnixStream::connect(socket).await?)))
    }

    /// Returns the status and the body of an answer.
    ///
    /// # Errors
    /// If the connection breaks, or the answer has no length.
    pub async fn ask(&mut self, method: &str, path: &str, body: &str) -> Result<(u16, Vec<u8>)> {
        self.ask_with_key(method, path, body, "").await
    }

    /// The same with an idempotency key.
    pub async fn ask_with_key(&mut self, method: &str, path: &str, body: &str, key: &str) -> Result<(u16, Vec<u8>)> {
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\nidempotency-key: {key}\r\n\
             content-length: {length}\r\n\r\n{body}"
        );
        self.0.write_all(request.as_bytes()).await?;
        self.0.flush().await?;
        let (mut status, mut length, mut line) = (None, None, String::new());
        loop {
            line.clear();
            if self.0.read_line(&mut line).await? == 0 {
                return Err("the connection was closed".into());
            }
            let text = line.trim_end().to_ascii_lowercase();
            if text.is_empty() {
                break;
            }
            status = status.or_else(|| text.split(' ').nth(1)?.parse().ok());
            length = text.strip_prefix("content-length:").map_or(length, |value| value.trim().parse::<usize>().ok());
        }
        let mut answer = vec![0; length.ok_or("the answer has no length")?];
        self.0.read_exact(&mut answer).await?;
        Ok((status.ok_or("the answer has no status")?, answer))
    }
}
