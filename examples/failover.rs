//! Three embedded supervisors fail over from a dead node, and refuse the write of the former primary: `cargo run --example failover`.
//!
//! Everything runs in this process, over real gRPC connections and one SQLite file. The storage nodes only serve health checks;
//! `examples/blobs` is a node with data, and `quorate dev --story` plays failovers with processes under load.

use actix::prelude::*;
use quorate::{
    Config, Error, Supervisor,
    config::{NodeConfig, VirtualStorageConfig},
    messages::consensus::ConsensusChanged,
    rules::{
        election::Target,
        epoch::Epoch,
        health::Verdict,
        ids::{NodeId, Storage},
        settings::Profile,
    },
    store::NewRepository,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};
use tokio::{net::TcpListener, runtime::Runtime};
use tonic::transport::{Server, server::TcpIncoming};

type Failure = Box<dyn std::error::Error>;

/// A storage node on a runtime of its own. Shutting that down closes all its connections, as the death of a process does.
fn start_node(storage: &Storage) -> Result<(Runtime, NodeConfig), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let config = NodeConfig::new(storage.clone(), format!("tcp://{}", listener.local_addr()?));
    let (_, health) = tonic_health::server::health_reporter();
    runtime.spawn(Server::builder().add_service(health).serve_with_incoming(TcpIncoming::from(listener)));
    Ok((runtime, config))
}

/// An actor of the application that follows the verdicts about one node.
struct Observer(NodeId, Option<Verdict>);

impl Actor for Observer {
    type Context = Context<Self>;
}

impl Handler<ConsensusChanged> for Observer {
    type Result = ();

    fn handle(&mut self, ConsensusChanged(consensus): ConsensusChanged, _: &mut Context<Self>) {
        let verdict = consensus.verdict(&self.0);
        if self.1.replace(verdict) != Some(verdict) {
            println!("verdict: {} is {}", self.0.storage, verdict.as_str());
        }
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

    // A write: look up the primary, send it the data under its epoch (left out here), and have the database acknowledge it.
    let old = s1.await_primary(&repository, None, Duration::from_secs(30)).await?;
    let epoch = old.epoch.ok_or("the primary has no epoch")?;
    let generation = s1.acknowledge(&old, &replicas).await?;
    println!("{} is primary under epoch {epoch}; a write is acknowledged as generation {generation}", old.storage);

    let observer = Observer(NodeId::new(old.virtual_storage.clone(), old.storage.clone()), None).start();
    s2.subscribe(observer.recipient()).await?;

    println!("{} dies", old.storage);
    let died = Instant::now();
    nodes.remove(&old.storage).ok_or("the primary is no node")?.shutdown_background();
    let later = Epoch::from_i64(epoch.to_i64() + 1)?;
    let new = s2.await_primary(&repository, Some(later), Duration::from_secs(30)).await?;
    println!("{} is primary after {:?}", new.storage, died.elapsed());

    // Fencing: a write that was still on its way to the old primary is never acknowledged, by any supervisor.
    match s3.acknowledge(&old, &replicas).await {
        Err(error @ Error::StaleEpoch(_)) => println!("a write under epoch {epoch} is refused: {error}"),
        other => return Err(format!("a write under the old epoch was not refused: {other:?}").into()),
    }
    replicas.remove(&old.storage);
    println!("a write on {} is acknowledged as generation {}", new.storage, s3.acknowledge(&new, &replicas).await?);

    for supervisor in [s1, s2, s3] {
        supervisor.stop().await;
    }
    Ok(())
}

#[test]
fn the_primary_fails_over_and_its_write_is_refused() {
    main().unwrap();
}
