//! Starts the processes of a cluster, and removes them with their files.

use super::{
    node::Node,
    plan::{DEFAULT_PATH, Nodes, Plan},
    ports::Ports,
    traffic::Traffic,
    wait::{Failure, until},
};
use crate::cli::{
    Exit,
    client::{Client, next_event},
    print::decode,
};
use hyper::body::Bytes;
use quorate::{
    Config,
    rules::{election::Target, ids::Storage, settings::Profile},
    store::{NewRepository, Outcome, Store},
};
use quorate_server::model::{self, Answer, ClusterChange, Lookup, Status, Verdict};
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::lookup_host,
    process::{Child, Command},
    signal::{
        ctrl_c,
        unix::{SignalKind, signal},
    },
};

pub(super) const VIRTUAL_STORAGE: &str = "default";
/// Distance between a supervisor's port and that of its router.
pub(super) const ROUTER_OFFSET: u16 = 10;
/// Name of the temporary directory, before the process id.
const PREFIX: &str = "quorate-dev-";
/// A start probes every node, which takes longer on a busy machine.
pub(super) const START_MAX: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether a variable sets one of the supervisors' timeouts, which a slow machine needs to raise.
fn is_timeout(variable: &str) -> bool {
    ["_TIMEOUT", "_TTL", "__STALL_LIMIT", "__HOLD"].iter().any(|end| variable.ends_with(end))
}

pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    /// `None`: the nodes run another service, to which only the user writes.
    pub(super) traffic: Option<Traffic>,
    /// Whether it runs with `--files`.
    pub(super) has_files: bool,
    pub(super) sockets: Vec<String>,
    pub(super) client: Client,
    pub(super) store: Arc<dyn Store>,
    supervisors: Vec<Child>,
    routers: Vec<u16>,
    ports: Ports,
    database: String,
    folder: Folder,
}

impl Cluster {
    /// Opens the database, so that a wrong address is reported at once. Then runs `live` until it ends or a signal arrives.
    pub(super) async fn run(
        plan: &Plan,
        live: impl AsyncFnOnce(&mut Cluster) -> Result<Exit, Failure>,
    ) -> Result<Exit, Failure> {
        let (mut terminated, folder) = (signal(SignalKind::terminate())?, Folder::new()?);
        let database =
            plan.database.clone().unwrap_or_else(|| format!("sqlite:{}", folder.0.join("quorate.db").display()));
        let store = quorate::open_store(&Config::new(Profile::Default, &database)).await?;
        let socket = |number| folder.0.join(format!("s{number}.sock")).display().to_string();
        let sockets: Vec<String> = (1..=plan.supervisors).map(socket).collect();
        let client = Client::local(sockets.clone(), REQUEST_TIMEOUT);
        let has_files = matches!(plan.nodes, Nodes::Files { .. });
        let mut cluster = Cluster {
            nodes: Vec::new(),
            traffic: None,
            has_files,
            sockets,
            client,
            store,
            supervisors: Vec::new(),
            routers: Vec::new(),
            ports: Ports::default(),
            database,
            folder,
        };
        // An interrupted story has not proven anything.
        let interrupted = Exit::well_if(plan.port.is_some());
        let ended = tokio::select! {
            ended = live(&mut cluster) => ended,
            _ = ctrl_c() => Ok(interrupted),
            _ = terminated.recv() => Ok(interrupted),
        };
        for supervisor in &mut cluster.supervisors {
            supervisor.kill().await?;
        }
        if has_files {
            // A mount by `fusermount3` goes a moment after its sidecar, and the directory cannot be removed before.
            for mut node in std::mem::take(&mut cluster.nodes) {
                let data = cluster.directory().join(node.storage.as_str());
                _ = node.kill().await;
                _ = until(REQUEST_TIMEOUT, "the data is removed", async || Ok(fs::remove_dir_all(&data)?)).await;
            }
        }
        if plan.database.is_some() {
            // This database is kept. Killed supervisors leave an SQLite log, which the last process to use it merges.
            cluster.store.close().await?;
        }
        ended
    }

    pub(super) async fn start(&mut self, plan: &Plan) -> Result<(), Failure> {
        let folder = self.folder.0.clone();
        let mut free_port = || self.ports.reserve();
        for name in ["g1", "g2", "g3"] {
            let mut node = Node::new(name.parse()?, (free_port()?, free_port()?), &folder.join(name), plan)?;
            node.start().await?;
            self.nodes.push(node);
        }
        let mut routing = match plan.command.is_empty() {
            true => "idempotent = [\"/quorate.blobs.v1.Blobs/Put\"]".to_owned(),
            false => format!(
                "create = true\nidempotent = {:?}\npath_key = {:?}\nreads = {:?}",
                plan.idempotent, plan.path_key, plan.reads
            ),
        };
        if self.has_files {
            routing += &format!("\ndefault_path = {DEFAULT_PATH:?}");
        }
        for (index, socket) in (0..).zip(&self.sockets) {
            let above = |port: u16, offset| port.checked_add(offset).ok_or("--port is too high");
            let (port, router) = match plan.port {
                Some(first) => (above(first, index)?, above(first, index + ROUTER_OFFSET)?),
                None => (free_port()?, free_port()?),
            };
            for port in [port, router] {
                TcpListener::bind((Ipv4Addr::LOCALHOST, port))
                    .map_err(|error| format!("port {port}: {error}; choose others with --port"))?;
            }
            // Stock clients know one port, so each router takes it on a loopback address of its own.
            let host = Ipv4Addr::new(127, 0, 0, u8::try_from(index + 1)?);
            let mut routing = format!("{routing}\n");
            for listener in &plan.listeners {
                TcpListener::bind((host, listener.port))
                    .map_err(|error| format!("port {}: {error}; give --tcp or --expose another", listener.port))?;
                routing += &listener.table(host.into());
            }
            let name = format!("s{}", index + 1);
            let (file, log) = (folder.join(format!("{name}.toml")), folder.join(format!("{name}.log")));
            fs::write(&file, configuration(&name, &self.database, &self.nodes, socket, (port, router), &routing))?;
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["serve", "--with-parent", "--config"]).arg(&file);
            // The database's address in the environment would win over the file's.
            for (variable, _) in std::env::vars().filter(|(name, _)| name.starts_with("QUORATE_") && !is_timeout(name))
            {
                command.env_remove(variable);
            }
            let mut process =
                command.stdin(Stdio::null()).stderr(fs::File::create(&log)?).kill_on_drop(true).spawn()?;
            self.routers.push(router);
            let client = Client::local(vec![socket.clone()], REQUEST_TIMEOUT);
            let responds = until(START_MAX, "the supervisor responds", async || Ok(client.get("status").await?));
            let responds = tokio::select! {
                responds = responds => responds,
                exited = process.wait() => Err(format!("{name} did not start: {}", exited?).into()),
            };
            self.supervisors.push(process);
            responds.map_err(|error| format!("{error}\n{}", fs::read_to_string(&log).unwrap_or_default()))?;
        }
        Ok(())
    }

    /// Creates a repository and `idle` others, with their primaries spread over the nodes, and starts to write to the first.
    pub(super) async fn start_traffic(&mut self, path: &str, idle: usize) -> Result<(), Failure> {
        let storages: Vec<Storage> = self.nodes.iter().map(|node| node.storage.clone()).collect();
        let paths =
            std::iter::once(path.to_owned()).chain((1..=idle).map(|number| format!("group/project-{number:04}.git")));
        for (path, primary) in paths.zip(storages.iter().cycle()) {
            let mut new = NewRepository::new(VIRTUAL_STORAGE.parse()?, path.parse()?, storages.clone());
            new.primary = Some(primary.clone());
            match self.store.repository_create(&new).await? {
                Outcome::Done(_) => {}
                other => return Err(format!("{path} was not created: {other:?}").into()),
            }
        }
        let traffic = Traffic::start(path, &self.routers)?;
        until(START_MAX, "the first write is acknowledged", async || traffic.primary()).await?;
        self.traffic = Some(traffic);
        until(START_MAX, "the repositories are counted", async || {
            let status: Answer<Status> = decode(&self.client.get("status").await?)?;
            let total = status.data.repositories.map_or(0, |repositories| repositories.total);
            if total > idle as u64 { Ok(()) } else { Err(format!("{total} are counted").into()) }
        })
        .await
    }

    pub(super) fn directory(&self) -> &Path {
        &self.folder.0
    }

    pub(super) fn traffic(&self) -> Result<&Traffic, Failure> {
        self.traffic.as_ref().ok_or_else(|| "the nodes are your own, so only your clients know about writes".into())
    }

    pub(super) fn node(&mut self, name: &str) -> Result<&mut Node, Failure> {
        let node = self.nodes.iter_mut().find(|node| node.storage.as_str() == name);
        node.ok_or_else(|| format!("node {name:?} does not exist: it must be g1, g2 or g3").into())
    }

    /// The primary of the busy repository, as the database has it.
    pub(super) async fn lookup(&self) -> Result<model::Primary, Failure> {
        let (virtual_storage, path) = (Some(VIRTUAL_STORAGE.to_owned()), Some(self.traffic()?.path.clone()));
        let response = self.client.post("lookup", &Lookup { id: None, virtual_storage, path, latest: true }).await?;
        Ok(decode::<Answer<_>>(&response)?.data)
    }

    /// Returns when the quorum has this verdict about a node.
    pub(super) async fn verdict(&self, name: &str, verdict: Verdict) -> Result<(), Failure> {
        let (mut body, mut buffer) =
            (self.client.open("GET", "changes", Bytes::new(), "").await?.into_body(), Vec::new());
        loop {
            let event = next_event(&mut body, &mut buffer).await?;
            let Some(data) = event.lines().find_map(|line| line.strip_prefix("data: ")) else { continue };
            let change: ClusterChange = serde_json::from_str(data)?;
            if change.storage.as_deref() == Some(name) && change.verdict == Some(verdict) {
                return Ok(());
            }
        }
    }

    /// Fails unless the node is healthy and has all writes of the busy repository.
    pub(super) async fn in_sync(&self, name: &str) -> Result<(), Failure> {
        self.verdict(name, Verdict::Healthy).await?;
        let path = if self.has_files { DEFAULT_PATH } else { &self.traffic()?.path };
        let target = Target::Path(VIRTUAL_STORAGE.parse()?, path.parse()?);
        let known = self.store.up_to_date(&target).await?.ok_or("the repository is missing")?;
        if known.storages.contains(&name.parse::<Storage>()?) {
            Ok(())
        } else {
            Err(format!("{name} is lagging").into())
        }
    }

    /// Reads everything from a node. Returns the number of acknowledged writes, and of those that it lacks.
    pub(super) async fn verify(&self, name: &str) -> Result<(usize, usize), Failure> {
        self.traffic()?.verify(self.address(name).await?, &self.lookup().await?).await
    }

    /// That of a node of this cluster, or of one that was added to it.
    async fn address(&self, name: &str) -> Result<SocketAddr, Failure> {
        if let Some(node) = self.nodes.iter().find(|node| node.storage.as_str() == name) {
            return Ok(node.address);
        }
        let stored = self.store.placement_store().ok_or("there is no such node")?.placement().await?.nodes;
        let added = stored.into_iter().find_map(|(node, of)| of.address.filter(|_| node.storage.as_str() == name));
        let address = added.ok_or("there is no such node")?;
        let mut found = lookup_host(address.strip_prefix("tcp://").ok_or("only nodes at tcp:// can be read")?).await?;
        Ok(found.next().ok_or("its host has no address")?)
    }
}

/// A directory that is removed at the end.
struct Folder(PathBuf);

impl Folder {
    fn new() -> Result<Self, Failure> {
        let parent = std::env::temp_dir();
        // Those of clusters that were killed.
        for entry in fs::read_dir(&parent)?.flatten() {
            let name = entry.file_name().into_string().unwrap_or_default();
            let process = name.strip_prefix(PREFIX).and_then(|id| id.parse::<u32>().ok());
            if process.is_some_and(|id| !Path::new(&format!("/proc/{id}")).exists()) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        let path = parent.join(format!("{PREFIX}{}", std::process::id()));
        // The configurations in it may have the password of a database.
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn configuration(
    name: &str,
    database: &str,
    nodes: &[Node],
    socket: &str,
    (port, router): (u16, u16),
    routing: &str,
) -> String {
    let node =
        |node: &Node| format!("    {{ storage = \"{}\", address = \"tcp://{}\" }},\n", node.storage, node.address);
    // Debug form is valid TOML for text: quotes and backslashes are escaped.
    format!(
        "name = {name:?}\ndatabase.url = {database:?}\n\n[server]\nsocket = {socket:?}\nlisten = \"127.0.0.1:{port}\"\n\
         local_viewers = true\n\n[router]\nlisten = \"127.0.0.1:{router}\"\n{routing}\n\
         [[virtual_storage]]\nname = {VIRTUAL_STORAGE:?}\nnode = [\n{}]\n",
        nodes.iter().map(node).collect::<String>(),
    )
}
