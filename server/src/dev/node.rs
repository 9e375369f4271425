//! The process of a storage node.

use super::{
    plan::{Nodes, Plan},
    wait::{Failure, until},
};
use crate::cli::print::plain;
use quorate::rules::ids::Storage;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File},
    io::Write as _,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, BufReader},
    net::TcpStream,
    process::{Child, Command},
    task::JoinSet,
    time::{sleep, timeout},
};

const START_MAX: Duration = Duration::from_secs(30);
/// How long a slow node runs between two delays.
const TIME_SLICE: Duration = Duration::from_millis(20);
/// How much of its log is shown when a node or its program does not start.
const LOG_LINES: usize = 20;

pub(super) struct Node {
    pub(super) storage: Storage,
    pub(super) address: SocketAddr,
    command: Command,
    /// The file with its output. `None`: the terminal gets it.
    log: Option<PathBuf>,
    process: Option<Child>,
    /// The task that slows it down.
    slowing: JoinSet<()>,
}

impl Node {
    /// The second port is that of a service behind a sidecar.
    pub(super) fn new(storage: Storage, ports: (u16, u16), data: &Path, plan: &Plan) -> Result<Node, Failure> {
        fs::create_dir(data)?;
        let [address, behind] = [ports.0, ports.1].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let (program, name) = (std::env::current_exe()?, ["--name", storage.as_str()]);
        let mut command = Command::new(&program);
        command.args(["with-parent", "--"]).stdin(Stdio::null()).kill_on_drop(true);
        if let Nodes::Files { flags, .. } = &plan.nodes {
            command.arg(&program).arg("sidecar").args(name).args(flags).arg("--data").arg(data.join("quorate"));
            command.args(["--listen", &address.to_string(), "--"]).args(&plan.command);
            let log = data.with_extension("log");
            let output = File::options().append(true).create(true).open(&log)?;
            command.stdout(output.try_clone()?).stderr(output);
            return Ok(Node { storage, address, command, log: Some(log), process: None, slowing: JoinSet::new() });
        }

        let mut listen = address;
        if let Nodes::Sidecars(flags) = &plan.nodes {
            command.arg(&program).arg("sidecar").args(name).args(flags).arg("--data").arg(data.join("quorate"));
            command.args(["--listen", &address.to_string(), "--service", &format!("tcp://{behind}"), "--"]);
            // For snapshot commands.
            command.env("QUORATE_DATA", data);
            if plan.command.is_empty() && std::env::var_os("RUST_LOG").is_none() {
                command.env("RUST_LOG", "error");
            }
            listen = behind;
        }
        match (plan.command.as_slice(), &plan.nodes) {
            ([], Nodes::Sidecars(_)) => command.arg(&program).args(["storage", "--plain"]).args(name),
            ([], Nodes::Library) => command.arg(&program).arg("storage").args(name),
            (own, Nodes::Sidecars(_) | Nodes::Files { .. }) => command.args(own),
            (own, Nodes::Library) => command.args(own).args(name),
        };
        command.args(["--listen", &listen.to_string(), "--data"]).arg(data);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(Node { storage, address, command, log: None, process: None, slowing: JoinSet::new() })
    }

    /// Lets the process continue, or starts it with its data and waits until it listens.
    pub(super) async fn start(&mut self) -> Result<(), Failure> {
        if self.signal(Signal::CONT).is_ok() {
            return Ok(());
        }
        let (mut process, address) = (self.command.spawn()?, self.address);
        let output = tokio::spawn(show(self.storage.clone(), process.stdout.take()));
        let errors = tokio::spawn(show(self.storage.clone(), process.stderr.take()));
        let failure = tokio::select! {
            listens = until(START_MAX, "it listens", async || Ok(TcpStream::connect(address).await?)) => listens.err(),
            exited = process.wait() => Some(format!("{}", exited?).into()),
        };
        if let Some(failure) = failure {
            // Its last lines explain the failure.
            let _ = timeout(Duration::from_secs(1), async { tokio::join!(output, errors) }).await;
            return Err(format!("{} did not start: {failure}{}", self.storage, self.end_of_log()).into());
        }
        self.process = Some(process);
        Ok(())
    }

    /// Fails if the process has ended by itself. A sidecar listens before it finds out that it cannot mount.
    pub(super) fn check_alive(&mut self) -> Result<(), Failure> {
        match self.process.as_mut().map(Child::try_wait) {
            Some(Ok(Some(status))) => Err(format!("{} has ended: {status}{}", self.storage, self.end_of_log()).into()),
            _ => Ok(()),
        }
    }

    /// Each line follows a line break.
    pub(super) fn end_of_log(&self) -> String {
        let bytes = self.log.as_ref().and_then(|log| fs::read(log).ok()).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.lines().skip(text.lines().count().saturating_sub(LOG_LINES));
        lines.map(|line| format!("\n{} | {}", self.storage, plain(line))).collect()
    }

    pub(super) async fn kill(&mut self) -> Result<(), Failure> {
        self.slowing.abort_all();
        Ok(self.process.take().ok_or_else(|| format!("{} does not run", self.storage))?.kill().await?)
    }

    /// Stops the process. Its connections stay open.
    pub(super) fn freeze(&mut self) -> Result<(), Failure> {
        self.signal(Signal::STOP).map(drop)
    }

    /// Freezes the process for this time, again and again.
    pub(super) fn slow(&mut self, delay: Duration) -> Result<(), Failure> {
        let process = self.signal(Signal::CONT)?;
        self.slowing.spawn(async move {
            for (signal, lasting) in [(Signal::STOP, delay), (Signal::CONT, TIME_SLICE)].into_iter().cycle() {
                let _ = kill_process(process, signal);
                sleep(lasting).await;
            }
        });
        Ok(())
    }

    fn signal(&mut self, signal: Signal) -> Result<Pid, Failure> {
        self.slowing.abort_all();
        self.process.take_if(|process| !matches!(process.try_wait(), Ok(None)));
        let id = self.process.as_ref().and_then(|process| Pid::from_raw(process.id()?.cast_signed()));
        let id = id.ok_or_else(|| format!("{} does not run", self.storage))?;
        kill_process(id, signal)?;
        Ok(id)
    }
}

/// Prints a node's output after its name.
async fn show(storage: Storage, output: Option<impl AsyncRead + Unpin>) {
    let Some(mut lines) = output.map(|output| BufReader::new(output).split(b'\n')) else { return };
    while let Ok(Some(line)) = lines.next_segment().await {
        let _ = writeln!(std::io::stderr(), "{storage} | {}", plain(&String::from_utf8_lossy(&line)));
    }
}
