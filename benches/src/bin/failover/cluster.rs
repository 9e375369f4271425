//! The processes of the cluster, and requests to its supervisors.

use crate::{
    Fault, Options,
    client::PATH,
    network::{Network, OUTSIDE},
    server::Server,
};
use quorate_benches::{Result, served::Client};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::Stdio,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};
use tokio::{
    process::{Child, Command},
    time::sleep,
};

const NODES: [&str; 3] = ["g1", "g2", "g3"];
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Retries each millisecond at first, so that it can time short events, and then less often.
pub(crate) async fn until<T>(what: &str, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(error) if began.elapsed() > WAIT_MAX => return Err(format!("timed out: {what}: {error}").into()),
            Err(_) => sleep(began.elapsed() / 100).await,
            done => return done,
        }
    }
}

/// A process that can be started again.
pub(crate) struct Member {
    command: Command,
    process: Child,
    is_killed: bool,
}

impl Member {
    fn start(mut command: Command) -> Result<Member> {
        let process = command.stdin(Stdio::null()).kill_on_drop(true).spawn()?;
        Ok(Member { command, process, is_killed: false })
    }

    pub(crate) fn signal(&mut self, signal: Signal) -> Result<()> {
        self.is_killed = signal == Signal::KILL;
        let id = self.process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(kill_process(id.ok_or("the process has ended")?, signal)?)
    }

    /// Starts it again, or lets it continue.
    pub(crate) async fn recover(&mut self) -> Result<()> {
        if self.is_killed {
            self.process.wait().await?;
            self.process = self.command.spawn()?;
        }
        self.signal(Signal::CONT)
    }
}

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Member>,
    pub(crate) supervisors: Vec<Member>,
    pub(crate) routers: Vec<SocketAddr>,
    pub(crate) database: Option<Server>,
    addresses: Vec<SocketAddr>,
    network: Option<Network>,
    is_dropping: bool,
    program: PathBuf,
    /// Number of supervisors that still run the earlier binary.
    earlier: usize,
    operations: AtomicU64,
    folder: tempfile::TempDir,
}

impl Cluster {
    pub(crate) async fn start(options: &Options) -> Result<Cluster> {
        let (folder, program) = (tempfile::tempdir()?, options.program.canonicalize()?);
        let at = folder.path().display().to_string();
        let network = options.faults.contains(&Fault::Drop).then(Network::new).transpose()?;
        let database = if options.sqlite { None } else { Some(Server::start().await?) };
        let url = database.as_ref().map_or_else(|| format!("sqlite:{at}/quorate.db"), |server| server.url.clone());
        // Below the ephemeral range, so that no outgoing connection takes the port of a dead process.
        let mut ports = (9_000..10_000).filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok());
        let mut address = |host| ports.next().map(|port| SocketAddr::from((host, port))).ok_or("no port is free");
        let (mut nodes, mut addresses, mut listed) = (Vec::new(), Vec::new(), String::new());
        for (number, name) in (0..).zip(NODES) {
            let (mut command, mut host) = (Command::new(&program), Ipv4Addr::LOCALHOST);
            if let Some(network) = &network {
                // `ip` replaces itself with the node.
                (command, host) = (Command::new("ip"), Ipv4Addr::from(u32::from(OUTSIDE) + number));
                command.args(["netns", "exec", network.name()]).arg(&program);
            }
            let (listen, data) = (address(host)?, format!("{at}/{name}"));
            fs::create_dir(&data)?;
            command.args(["storage", "--name", name, "--listen", &listen.to_string(), "--data", &data]);
            nodes.push(Member::start(command)?);
            addresses.push(listen);
            listed += &format!("[[virtual_storage.node]]\nstorage = '{name}'\naddress = 'tcp://{listen}'\n");
        }
        let (supervisors, routers, is_dropping, operations) = Default::default();
        let earlier = options.earlier.as_ref().map_or(0, |_| options.supervisors.into());
        let mut cluster = Cluster {
            nodes,
            supervisors,
            routers,
            database,
            addresses,
            network,
            is_dropping,
            program,
            earlier,
            operations,
            folder,
        };
        for number in 0..options.supervisors.into() {
            let (router, profile) = (address(Ipv4Addr::LOCALHOST)?, &options.profile);
            let configuration = format!(
                "name = 's{number}'\nprofile = '{profile}'\ndatabase.url = '{url}'\nserver.socket = '{at}/s{number}.sock'\n\
                 [router]\nlisten = '{router}'\ncreate = true\nrepeatable = ['/quorate.blobs.v1.Blobs/Put']\n\
                 [[virtual_storage]]\nname = 'default'\n{listed}"
            );
            fs::write(format!("{at}/s{number}.toml"), configuration)?;
            cluster.supervisors.push(cluster.supervisor(number, options.earlier.as_ref().unwrap_or(&options.program))?);
            cluster.routers.push(router);
            until("the supervisor responds", async || cluster.request(number, "GET", "status", &Value::Null).await)
                .await?;
        }
        for batch in (0..options.repositories).collect::<Vec<_>>().chunks(1_000) {
            let new = |number: &usize| json!({ "path": format!("idle/{number}"), "replicas": NODES, "primary": NODES[number % NODES.len()] });
            let import = json!({ "repositories": batch.iter().map(new).collect::<Vec<_>>() });
            until("the repositories are imported", async || cluster.request(0, "POST", "repositories", &import).await)
                .await?;
        }
        Ok(cluster)
    }

    fn supervisor(&self, number: usize, program: &Path) -> Result<Member> {
        let (mut command, file) = (Command::new(program), self.folder.path().join(format!("s{number}.toml")));
        command.args(["serve", "--with-parent", "--config"]).arg(file).stderr(Stdio::null());
        Member::start(command)
    }

    /// Replaces one supervisor of the earlier binary, if any is left.
    pub(crate) async fn upgrade_one(&mut self) -> Result<()> {
        let Some(number) = self.earlier.checked_sub(1) else { return Ok(()) };
        self.supervisors[number].signal(Signal::TERM)?;
        self.supervisors[number].process.wait().await?;
        (self.supervisors[number], self.earlier) = (self.supervisor(number, &self.program)?, number);
        Ok(())
    }

    /// Returns the `data` of the response.
    async fn request(&self, supervisor: usize, method: &str, path: &str, body: &Value) -> Result<Value> {
        let mut client = Client::connect(&self.folder.path().join(format!("s{supervisor}.sock"))).await?;
        let key = self.operations.fetch_add(1, Ordering::Relaxed).to_string();
        let (status, response) =
            client.ask_with_key(method, &format!("/api/v1/{path}"), &body.to_string(), &key).await?;
        let mut response: Value = serde_json::from_slice(&response)?;
        if status == 200 { Ok(response["data"].take()) } else { Err(response.to_string().into()) }
    }

    /// The number of the node that a supervisor names as primary.
    pub(crate) async fn primary(&self, supervisor: usize) -> Result<usize> {
        let primary = self.request(supervisor, "POST", "lookup", &json!({ "path": PATH })).await?;
        Ok(NODES.iter().position(|name| primary["storage"] == *name).ok_or("the primary is unknown")?)
    }

    pub(crate) async fn switchover(&self, to: usize) -> Result<()> {
        let request = json!({ "operation": { "do": "switchover", "repository": { "path": PATH }, "to": NODES[to] } });
        until("the primary is moved", async || self.request(0, "POST", "operations", &request).await).await.map(drop)
    }

    /// Fails unless all supervisors vote for all nodes.
    pub(crate) async fn recovered(&self) -> Result<()> {
        let nodes = self.request(0, "GET", "nodes", &Value::Null).await?;
        let votes = nodes.as_array().into_iter().flatten().filter_map(|node| node["votes"].as_array()).flatten();
        let status = self.request(self.routers.len() - 1, "GET", "status", &Value::Null).await?;
        let all_vote = status["supervisors_voting"] == self.routers.len();
        let up = votes.filter(|vote| vote["opinion"] == "up").count();
        if !all_vote || up < NODES.len() * self.routers.len() {
            return Err(nodes.to_string().into());
        }
        // A killed supervisor's votes outlive it.
        for supervisor in 0..self.routers.len() {
            self.primary(supervisor).await?;
        }
        Ok(())
    }

    pub(crate) fn drop_packets(&mut self, node: usize) -> Result<()> {
        self.is_dropping = true;
        self.network.as_ref().ok_or("there is no network")?.drop_to(self.addresses[node].ip())
    }

    /// Ends any fault.
    pub(crate) async fn heal(&mut self, node: usize) -> Result<()> {
        if let Some(network) = self.network.as_ref().filter(|_| std::mem::take(&mut self.is_dropping)) {
            network.heal(self.addresses[node].ip())?;
        }
        for member in self.nodes.iter_mut().chain(&mut self.supervisors) {
            member.recover().await?;
        }
        Ok(())
    }
}
