//! An application's actor follows a failover, and the write of the former primary is refused: `cargo run --example failover`.
//!
//! Three supervisors run in this process, over real gRPC connections and one SQLite file. The storage nodes only serve health checks;
//! `examples/blobs` is a node with data, and `quorate dev --story` plays failovers with processes under load.

use actix::prelude::*;
use quorate::{
    Config, Error, Supervisor,
    config::{NodeConfig, VirtualStorageConfig},
    messages::{consensus::ConsensusChanged, election::GetPrimary},
    rules::{election::Target, health::Verdict, ids::Storage, settings::Profile},
    store::NewRepository,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};
use tokio::{
    net::TcpListener,
    runtime::Runtime,
    sync::watch,
    time::{sleep, timeout},
};
use tonic::transport::{Server, server::TcpIncoming};

type Failure = Box<dyn std::error::Error>;

const PATIENCE: Duration = Duration::from_secs(30);

/// A storage node on a runtime of its own. Shutting that down closes all its connections, as the death of a process does.
fn start_node(storage: &Storage) -> Result<(Runtime, NodeConfig), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let config = NodeConfig::new(storage.clone(), format!("tcp://{}", listener.local_addr()?));
    let (_, health) = tonic_health::server::health_reporter();
    runtime.spawn(Server::builder().add_service(health).serve_with_incoming(TcpIncoming::from(listener)));
    Ok((runtime, config))
}

/// An actor of the application. Whenever the consensus changes, it asks the elector for the primary of its repository.
struct Follower {
    elector: Recipient<GetPrimary>,
    repository: Target,
    primary: watch::Sender<Option<Storage>>,
}

impl Actor for Follower {
    type Context = Context<Self>;
}

impl Handler<ConsensusChanged> for Follower {
    /// One change at a time, so that no older primary replaces a newer one.
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, ConsensusChanged(consensus): ConsensusChanged, _: &mut Context<Self>) -> Self::Result {
        let healthy = consensus.nodes.values().filter(|node| node.verdict == Verdict::Healthy).count();
        let elector = self.elector.clone();
        let lookup = GetPrimary::of(self.repository.clone());
        let found = timeout(PATIENCE, async move {
            loop {
                match elector.send(lookup.clone()).await {
                    Ok(Err(error)) if error.is_retryable() => sleep(Duration::from_millis(10)).await,
                    reply => return Some(reply.ok()?.ok()?.storage.clone()),
                }
            }
        });
        AtomicResponse::new(Box::pin(found.into_actor(self).map(move |found, this, _| {
            let primary = found.ok().flatten();
            println!(
                "actor: {healthy} nodes are healthy, and the primary is {}",
                primary.as_ref().map_or("unknown", Storage::as_str)
            );
            this.primary.send_replace(primary);
        })))
    }
}

fn main() -> Result<(), Failure> {
    let (mut nodes, mut virtual_storage) = (BTreeMap::new(), VirtualStorageConfig::new("default".parse()?));
    for name in ["g1", "g2", "g3"] {
        let (runtime, config) = start_node(&name.parse()?)?;
        nodes.insert(config.storage.clone(), runtime);
        virtual_storage.nodes.push(config);
    }
    let directory = tempfile::tempdir()?;
    let mut config = Config::new(Profile::Default, format!("sqlite:{}", directory.path().join("quorate.db").display()));
    config.virtual_storages = vec![virtual_storage];
    System::new().block_on(fail_over(config, &mut nodes))
}

async fn fail_over(config: Config, nodes: &mut BTreeMap<Storage, Runtime>) -> Result<(), Failure> {
    // In production each instance of the application has one supervisor, and they share PostgreSQL.
    let start = async |name: &str| {
        Ok::<_, Failure>(Supervisor::start(Config { name: Some(name.parse()?), ..config.clone() }).await?)
    };
    let (s1, s2, s3) = (start("s1").await?, start("s2").await?, start("s3").await?);

    let mut replicas: BTreeSet<Storage> = nodes.keys().cloned().collect();
    let new = NewRepository::new("default".parse()?, "tenant-7".parse()?, replicas.iter().cloned().collect());
    s1.repository_create(&new).await?;
    let repository = Target::Path("default".parse()?, "tenant-7".parse()?);

    let (primary, mut followed) = watch::channel(None);
    let follower = Follower { elector: s2.elector(), repository: repository.clone(), primary }.start();
    s2.subscribe(follower.recipient()).await?;
    timeout(PATIENCE, followed.wait_for(Option::is_some)).await??;

    // A write: look up the primary, send it the data under its epoch (left out here), and have the database acknowledge it.
    let old = s1.route(&repository).await?;
    let epoch = old.epoch.ok_or("the primary has no epoch")?;
    let generation = s1.acknowledge_quorum(&old, &replicas).await?;
    println!("{} is primary under epoch {epoch}; a write is acknowledged as generation {generation}", old.storage);

    println!("{} dies", old.storage);
    let died = Instant::now();
    nodes.remove(&old.storage).ok_or("the primary is no node")?.shutdown_background();
    timeout(PATIENCE, followed.wait_for(|now| now.as_ref().is_some_and(|now| *now != old.storage))).await??;
    let new = s2.route(&repository).await?;
    println!("{} is primary after {:?}", new.storage, died.elapsed());

    // Fencing: a write that was still on its way to the old primary is never acknowledged, by any supervisor.
    match s3.acknowledge_quorum(&old, &replicas).await {
        Err(error @ Error::StaleEpoch(_)) => println!("a write under epoch {epoch} is refused: {error}"),
        other => return Err(format!("a write under the old epoch was not refused: {other:?}").into()),
    }
    let alone = s3.acknowledge_quorum(&new, &[new.storage.clone()].into()).await;
    println!("a write on {} alone is refused: {}", new.storage, alone.err().ok_or("one copy was enough")?);
    replicas.remove(&old.storage);
    println!("a write on both is acknowledged as generation {}", s3.acknowledge_quorum(&new, &replicas).await?);

    for supervisor in [s1, s2, s3] {
        supervisor.stop().await;
    }
    Ok(())
}

#[test]
fn the_primary_fails_over_and_its_write_is_refused() {
    main().unwrap();
}
