//! The cluster that is measured, its faults, and requests to its supervisors.

use super::{
    Fault, Options,
    client::PATH,
    network::{Network, OUTSIDE},
};
use quorate_benches::{Result, postgres::server::Server};
use quorate_test_rig::{Site, http::Client, ports};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};
use tokio::{task::spawn_blocking, time::sleep};

pub(crate) const NODES: [&str; 3] = ["g1", "g2", "g3"];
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

pub(crate) fn supervisor_name(number: usize) -> String {
    format!("s{number}")
}

/// After its start no method blocks, because the client runs on the same thread.
pub(crate) struct Scene {
    pub(crate) routers: Vec<SocketAddr>,
    site: Site,
    database: Option<Server>,
    network: Option<Network>,
    is_dropping: bool,
    /// The process that is killed or frozen, and its signal.
    victim: Option<(String, Signal)>,
    /// The earlier binary of each supervisor that still runs it. These have the lowest numbers.
    earlier: Vec<String>,
    operations: AtomicU64,
}

impl Scene {
    pub(crate) async fn start(options: &Options) -> Result<Scene> {
        let mut scene = Scene {
            routers: Vec::new(),
            site: Site::new(),
            database: (!options.sqlite).then(|| Server::for_many_clients(true)),
            network: options.faults.contains(&Fault::Drop).then(Network::new).transpose()?,
            is_dropping: false,
            victim: None,
            earlier: Vec::new(),
            operations: AtomicU64::new(0),
        };
        if let Some(binary) = &options.earlier {
            scene.earlier = vec![binary.canonicalize()?.display().to_string(); options.supervisors.into()];
        }
        let url = match &mut scene.database {
            Some(server) => {
                server.control("start");
                server.url()
            }
            None => format!("sqlite:{}", scene.site.path("quorate.db").display()),
        };

        for (host, name) in (u32::from(OUTSIDE)..).zip(NODES) {
            if scene.network.is_some() {
                scene.site.set_address(name, (Ipv4Addr::from(host), ports::reserve()).into());
            }
            fs::create_dir(scene.site.path(name))?;
            scene.spawn_node(name);
        }
        for number in 0..options.supervisors.into() {
            let name = supervisor_name(number);
            let router = scene.site.address(&name);
            let settings = format!(
                "profile = '{}'\n[router]\nlisten = '{router}'\ncreate = true\nrepeatable = ['/quorate.blobs.v1.Blobs/Put']\n{}",
                options.profile,
                scene.site.virtual_storage("default", &NODES),
            );
            scene.site.configure_with(&name, Some(&url), &settings);
            scene.spawn_supervisor(number);
            scene.routers.push(router);
            until("the supervisor responds", async || scene.request(number, "GET", "status", &Value::Null).await)
                .await?;
        }

        for batch in (0..options.repositories).collect::<Vec<_>>().chunks(1_000) {
            let new = |number: &usize| json!({ "path": format!("idle/{number}"), "replicas": NODES, "primary": NODES[number % NODES.len()] });
            let import = json!({ "repositories": batch.iter().map(new).collect::<Vec<_>>() });
            until("the repositories are imported", async || scene.request(0, "POST", "repositories", &import).await)
                .await?;
        }
        Ok(scene)
    }

    fn spawn_node(&self, name: &str) {
        // `ip` replaces itself with the node.
        let prefix =
            self.network.as_ref().map(|network| format!("ip netns exec {} ", network.name())).unwrap_or_default();
        let line = format!("{prefix}quorate storage --name={name} --listen={} --data={name}", self.site.address(name));
        self.site.spawn(name, &mut self.site.command(&line));
    }

    fn spawn_supervisor(&mut self, number: usize) {
        let name = supervisor_name(number);
        self.site.other_binary = self.earlier.get(number).cloned();
        self.site.spawn(&name, &mut self.site.serve_command(&self.site.file(&name)));
        self.site.other_binary = None;
    }

    /// Stops or freezes a process until [`Scene::revive`].
    pub(crate) fn signal(&mut self, name: &str, signal: Signal) {
        self.site.signal(name, signal);
        self.victim = Some((name.to_owned(), signal));
    }

    /// Starts the process that got a signal again, or lets it continue.
    pub(crate) async fn revive(&mut self) -> Result<()> {
        let Some((name, signal)) = self.victim.take() else { return Ok(()) };
        if signal == Signal::STOP {
            self.site.signal(&name, Signal::CONT);
            return Ok(());
        }
        until("the process ends", async || if self.site.has_ended(&name) { Ok(()) } else { Err("it runs".into()) })
            .await?;
        match (0..self.routers.len()).find(|number| supervisor_name(*number) == name) {
            Some(number) => self.spawn_supervisor(number),
            None => self.spawn_node(&name),
        }
        Ok(())
    }

    /// Replaces one supervisor of the earlier binary, if any is left.
    pub(crate) async fn upgrade_one(&mut self) -> Result<()> {
        if self.earlier.pop().is_some() {
            self.signal(&supervisor_name(self.earlier.len()), Signal::TERM);
        }
        self.revive().await
    }

    /// Stops PostgreSQL as a crash does, and returns when it accepts connections again.
    pub(crate) async fn restart_database(&mut self) -> Result<()> {
        let mut server = self.database.take().ok_or("SQLite has no server to restart")?;
        let restarted = spawn_blocking(move || {
            server.control("restart -m immediate");
            server
        });
        self.database = Some(restarted.await?);
        Ok(())
    }

    /// Returns the `data` of the response.
    async fn request(&self, supervisor: usize, method: &str, path: &str, body: &Value) -> Result<Value> {
        let mut client = Client::connect(&self.site.socket(&supervisor_name(supervisor))).await?;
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
        self.network.as_ref().ok_or("there is no network")?.drop_to(self.site.address(NODES[node]).ip())
    }

    /// Ends any fault.
    pub(crate) async fn heal(&mut self, node: usize) -> Result<()> {
        if let Some(network) = self.network.as_ref().filter(|_| std::mem::take(&mut self.is_dropping)) {
            network.heal(self.site.address(NODES[node]).ip())?;
        }
        self.revive().await
    }
}
