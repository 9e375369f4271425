//! Replicas that storage nodes copy themselves.

use quorate::{
    Config, Ports, Supervisor,
    fencing::{Claim, EpochGuard, FenceLayer, MemoryEpochStore},
    node::{CatchUpReply, CatchUpRequest, Node, NodeServer, NodeTransfer, RemoveReply, RemoveRequest},
    replication::{
        NoNodeProtocol, RemovalError, RemovalRefusal, RemovalScope, ReplicationEvent, ReplicationHandle,
        ReplicationOptions,
    },
    rules::{
        election::{Primary, Target},
        ids::Storage,
        settings::Profile,
    },
    store::{ChangeFeed, NewRepository, memory::MemoryStore},
    testing::{cluster, storage_node::StorageNode, wait},
    transport::{
        DialOptions, NodeAddress,
        grpc::{BytesCodec, GrpcTransport, NodeChannel, dial},
    },
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Code, Request, Response, Status, client::Grpc, transport::Server};

const LIMIT: Duration = Duration::from_secs(30);
/// A copy takes this long, or until a write was acknowledged meanwhile.
const COPY: Duration = Duration::from_millis(100);

/// A node that copies nothing, and keeps the requests.
#[derive(Clone, Default)]
struct Copies {
    asked: Arc<watch::Sender<Vec<(Claim, CatchUpRequest)>>>,
    acknowledged: Arc<watch::Sender<u64>>,
    removed: Arc<watch::Sender<Vec<(Claim, RemoveRequest)>>>,
}

#[tonic::async_trait]
impl Node for Copies {
    async fn catch_up(&self, request: Request<CatchUpRequest>) -> Result<Response<CatchUpReply>, Status> {
        let claim = EpochGuard::of(&request)?.claim().clone();
        self.asked.send_modify(|asked| asked.push((claim, request.into_inner())));
        let _ = timeout(COPY, self.acknowledged.subscribe().changed()).await;
        Ok(Response::new(CatchUpReply::default()))
    }

    async fn remove(&self, request: Request<RemoveRequest>) -> Result<Response<RemoveReply>, Status> {
        let claim = EpochGuard::of(&request)?.claim().clone();
        self.removed.send_modify(|removed| removed.push((claim, request.into_inner())));
        Ok(Response::new(RemoveReply::default()))
    }
}

/// Serves a node with the node protocol behind a fence. Returns its address.
async fn serve(name: &str, copies: &Copies) -> String {
    let fence = FenceLayer::new(name.parse().unwrap(), Arc::new(MemoryEpochStore::new()));
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_service_status("", tonic_health::ServingStatus::Serving).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    let server = Server::builder().layer(fence.clone()).add_service(fence.server()).add_service(health);
    let server = server.add_service(NodeServer::new(copies.clone()));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

/// A repository with primary `g1`, and a write that only `g1` has.
struct World {
    store: Arc<MemoryStore>,
    supervisor: Supervisor<NodeChannel>,
    primary: Primary,
    replication: ReplicationHandle,
}

impl World {
    async fn new(nodes: &[(&str, String)]) -> World {
        World::with(nodes, &["g1"], ReplicationOptions::default()).await
    }

    /// `applied`: the storages that have the write.
    async fn with(nodes: &[(&str, String)], applied: &[&str], options: ReplicationOptions) -> World {
        let store = Arc::new(MemoryStore::default());
        let mut config = Config::new(Profile::Default, "sqlite:unused");
        config.name = Some("s1".parse().unwrap());
        config.virtual_storages = cluster::at(nodes.iter().cloned());
        let transport = GrpcTransport::new(DialOptions::default()).unwrap();
        let supervisor = Supervisor::assemble(config, Ports::new(store.clone(), transport)).await.unwrap();
        let replicas = nodes.iter().map(|(name, _)| name.parse().unwrap()).collect();
        let mut new = NewRepository::new("v".parse().unwrap(), "a.git".parse().unwrap(), replicas);
        new.primary = Some("g1".parse().unwrap());
        supervisor.repository_create(&new).await.unwrap();
        let primary = supervisor.primary(&target()).await.unwrap();
        supervisor.acknowledge(&primary, &applied.iter().map(|name| name.parse().unwrap()).collect()).await.unwrap();
        let replication = supervisor.start_replication(Arc::new(NodeTransfer), options).await;
        World { store, supervisor, primary, replication: replication.unwrap() }
    }

    async fn until_up_to_date(&self, name: &str) {
        let storage: Storage = name.parse().unwrap();
        let is_current = async || self.store.up_to_date(&target()).await.unwrap().unwrap().storages.contains(&storage);
        wait::until_async("the replica is up to date", LIMIT, is_current).await;
    }
}

fn target() -> Target {
    Target::Path("v".parse().unwrap(), "a.git".parse().unwrap())
}

#[actix::test]
async fn a_node_is_asked_to_catch_up_under_the_current_epoch_and_one_without_the_protocol_is_named() {
    let (source, without, copies) = (StorageNode::start(), StorageNode::start(), Copies::default());
    let with = serve("g2", &copies).await;
    let nodes = [("g1", source.address().to_string()), ("g2", with), ("g3", without.address().to_string())];
    let world = World::new(&nodes).await;
    let mut events = world.replication.events();
    world.until_up_to_date("g2").await;
    let (claim, asked) = copies.asked.borrow()[0].clone();
    assert_eq!(claim, Claim::of(&world.primary).unwrap());
    let (repository, from) = (asked.repository.unwrap(), asked.source.unwrap());
    assert_eq!((repository.virtual_storage.as_str(), repository.path.as_str(), asked.generation), ("v", "a.git", 1));
    assert_eq!((from.storage.as_str(), from.address().unwrap()), ("g1", source.address()));
    let progress = world.replication.progress().borrow().clone();
    let failed = wait::within("g3 is named", LIMIT, async {
        if let Some(failure) = progress.last_failures.first() {
            return failure.clone();
        }
        loop {
            if let ReplicationEvent::Failed(failure) = events.recv().await.unwrap() {
                return failure;
            }
        }
    });
    let error = failed.await.error;
    assert_eq!(error.downcast_ref::<NoNodeProtocol>().unwrap().node.storage.as_str(), "g3");
    world.supervisor.stop().await;
}

#[actix::test]
async fn nodes_copy_from_a_busy_primary_because_another_replica_may_lack_its_last_write() {
    let (copies, mut nodes) = (Copies::default(), Vec::new());
    for name in ["g1", "g2", "g3", "g4"] {
        nodes.push((name, serve(name, &copies).await));
    }
    let mut options = ReplicationOptions::default();
    options.per_node = 1;
    let world = World::with(&nodes, &["g1", "g2"], options).await;
    world.until_up_to_date("g3").await;
    world.until_up_to_date("g4").await;
    let sources = copies.asked.borrow().clone().into_iter().map(|(_, asked)| asked.source.unwrap().storage);
    // On a busy machine a copy can be cancelled and repeated.
    let sources: Vec<_> = sources.collect();
    assert!(sources.len() >= 2 && sources.iter().all(|source| source == "g1"), "{sources:?}");
    world.supervisor.stop().await;
}

#[actix::test]
async fn a_node_removes_a_replica_under_the_current_epoch_and_one_without_the_protocol_keeps_it() {
    let (source, without, copies) = (StorageNode::start(), StorageNode::start(), Copies::default());
    let with = serve("g2", &copies).await;
    let nodes = [("g1", source.address().to_string()), ("g2", with), ("g3", without.address().to_string())];
    let world = World::new(&nodes).await;
    world.until_up_to_date("g2").await;
    let facts = async || world.supervisor.repository(&target()).await.unwrap().facts;
    let before = facts().await;
    let assigned = [world.primary.storage.clone()].into();
    world.supervisor.assignments_replace(before.repository, before.facts_version, &assigned).await.unwrap();
    let remove = async |name: &str| {
        let storage = name.parse().unwrap();
        world.supervisor.remove_replica(&target(), &storage, RemovalScope::DataAndRecord).await
    };
    let refused = remove("g3").await.unwrap_err();
    assert!(matches!(refused, RemovalError::Refused(RemovalRefusal::NoNodeProtocol(_))), "{refused}");
    let kept = facts().await.replicas.into_iter().map(|replica| (replica.storage, replica.generation, replica.marked));
    let recorded = before.replicas.into_iter().map(|replica| (replica.storage, replica.generation, false));
    assert_eq!(kept.collect::<Vec<_>>(), recorded.collect::<Vec<_>>(), "nothing was changed");
    remove("g2").await.unwrap();
    let (claim, removed) = copies.removed.borrow()[0].clone();
    assert_eq!((claim, removed.repository.unwrap().path.as_str()), (Claim::of(&world.primary).unwrap(), "a.git"));
    assert!(facts().await.replicas.iter().all(|replica| replica.storage.as_str() != "g2"));
    world.supervisor.stop().await;
}

/// Writes to the primary without a pause. Its fence holds the calls back, and then no service takes them.
async fn write_without_a_pause(address: String, primary: Primary, on: Supervisor<NodeChannel>, copies: Copies) {
    let connection = dial(&NodeAddress::new(address).unwrap(), None, DialOptions::default()).unwrap();
    loop {
        let mut client = Grpc::new(connection.clone());
        client.ready().await.unwrap();
        let mut request = Request::new(Vec::new().into());
        Claim::of(&primary).unwrap().attach(request.metadata_mut());
        let path = http::uri::PathAndQuery::from_static("/my.Store/Put");
        let done = client.unary(request, path, BytesCodec).await.map(drop);
        assert_eq!(done.unwrap_err().code(), Code::Unimplemented);
        on.acknowledge(&primary, &[primary.storage.clone()].into()).await.unwrap();
        copies.acknowledged.send_modify(|number| *number += 1);
    }
}

#[actix::test]
async fn the_primarys_fence_holds_writes_back_until_a_replica_has_caught_up() {
    let copies = Copies::default();
    let nodes = [("g1", serve("g1", &copies).await), ("g2", serve("g2", &copies).await)];
    let address = nodes[0].1.clone();
    let world = World::new(&nodes).await;
    let (primary, supervisor) = (world.primary.clone(), world.supervisor.clone());
    let writing = actix::spawn(write_without_a_pause(address, primary, supervisor, copies.clone()));
    wait::within("a write", LIMIT, copies.acknowledged.subscribe().changed()).await.unwrap();
    world.until_up_to_date("g2").await;
    let mut acknowledged = copies.acknowledged.subscribe();
    wait::within("writes go on", LIMIT, acknowledged.changed()).await.unwrap();
    assert!(copies.asked.borrow().len() > 2, "the first copies were outdated again");
    writing.abort();
    world.supervisor.stop().await;
}
