//! A supervisor with its router, as one process of a history.

use crate::{
    database_calls::CheckedLink,
    network::{Machine, Network, Process},
    node::lock,
    records::Records,
};
use quorate::{
    ClusterStatus, Config, Ports, Supervisor,
    actors::FeedStatus,
    node::NodeTransfer,
    replication::ReplicationOptions,
    rules::ids::RepositoryId,
    store::memory::MemoryStore,
    transport::{DialOptions, grpc::GrpcTransport},
};
use quorate_router::{LocalRouter, RouterOptions};
use std::{
    collections::BTreeMap,
    error::Error,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    io::DuplexStream,
    sync::mpsc::Receiver,
    time::{Instant, sleep},
};

/// Pause before a supervisor that could not start is started again.
const RESTART: Duration = Duration::from_secs(1);

/// All supervisors. Clones share them.
#[derive(Clone)]
pub(crate) struct Supervisors {
    pub(crate) network: Network,
    pub(crate) records: Records,
    pub(crate) database: Arc<MemoryStore>,
    pub(crate) repositories: Arc<[(String, RepositoryId)]>,
    pub(crate) config: Config,
    pub(crate) router: RouterOptions,
    pub(crate) replication: ReplicationOptions,
    pub(crate) running: Arc<Mutex<BTreeMap<usize, Running>>>,
}

#[derive(Clone)]
pub(crate) struct Running {
    pub(crate) supervisor: Supervisor,
    pub(crate) router: LocalRouter,
}

impl Supervisors {
    /// A supervisor that runs and is not frozen.
    pub(crate) fn get(&self, number: usize) -> Option<Running> {
        let is_frozen = self.network.is_frozen(Machine::Supervisor(number));
        lock(&self.running).get(&number).filter(|_| !is_frozen).cloned()
    }

    pub(crate) fn all(&self) -> Vec<(usize, Running)> {
        let running = lock(&self.running).clone();
        running.into_iter().filter(|(number, _)| !self.network.is_frozen(Machine::Supervisor(*number))).collect()
    }

    /// Why not all supervisors vote and hear of changes.
    pub(crate) async fn not_working(&self) -> Option<String> {
        let is_deaf = |running: &Running| matches!(running.supervisor.feed_status(), FeedStatus::Deaf { .. });
        if let Some((number, _)) = self.all().iter().find(|(_, running)| is_deaf(running)) {
            return Some(format!("s{number} does not hear of changes"));
        }
        let Ok(Some(status)) = ClusterStatus::read(&*self.database).await else {
            return Some("the database knows no supervisors".to_owned());
        };
        status.supervisors.iter().find(|one| !one.is_live).map(|one| format!("{} does not vote", one.name))
    }

    /// Runs a supervisor until its machine is killed. As a service manager, starts it again if it ends by itself.
    pub(crate) async fn run(self, number: usize) {
        loop {
            let (process, accepted) = self.network.start(Machine::Supervisor(number));
            match self.start(number, &process).await {
                Err(error) => self.records.say(format_args!("s{number} cannot start: {error}")),
                // The machine was killed during the start, and may run another process by now.
                Ok(running) if !process.is_alive() => running.supervisor.stop().await,
                Ok(running) => {
                    self.records.say(format_args!("s{number} runs"));
                    lock(&self.running).insert(number, running.clone());
                    let ended = running.supervisor.until_ended();
                    tokio::select! {
                        biased;
                        () = process.ended() => {}
                        why = ended => self.records.say(format_args!("s{number} ends: {why}")),
                        () = accept(&running.router, accepted) => {}
                    }
                    lock(&self.running).remove(&number);
                    // If the machine is dead, this reaches neither the database nor a node.
                    running.supervisor.stop().await;
                }
            }
            if !process.is_alive() {
                return;
            }
            sleep(RESTART).await;
            if !process.is_alive() {
                return;
            }
        }
    }

    async fn start(&self, number: usize, process: &Process) -> Result<Running, Box<dyn Error>> {
        let mut config = self.config.clone();
        config.name = Some(format!("s{number}").parse()?);
        let transport = GrpcTransport::new(DialOptions::from(&config.health))?.with_network(Arc::new(process.clone()));
        let link = CheckedLink {
            process: process.clone(),
            database: self.database.clone(),
            repositories: self.repositories.clone(),
            records: self.records.clone(),
            before: Mutex::default(),
            calls: Mutex::new((Instant::now(), 0)),
        };
        let store = Arc::new(self.database.over(Arc::new(link)));
        let supervisor = Supervisor::assemble(config, Ports::new(store, transport)).await?;
        supervisor.start_replication(Arc::new(NodeTransfer), self.replication).await?;
        supervisor.start_mover()?;
        let router = LocalRouter::new(supervisor.clone(), self.router.clone())?;
        Ok(Running { supervisor, router })
    }
}

async fn accept(router: &LocalRouter, mut connections: Receiver<DuplexStream>) {
    while let Some(connection) = connections.recv().await {
        let router = router.clone();
        tokio::spawn(async move { router.serve(connection).await });
    }
}
