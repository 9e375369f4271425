//! A storage node. Unless it is a sidecar, it is `quorate::node` around a service that appends entries to a log for each repository.

use crate::{
    assumptions::Habits,
    disk::Disk,
    network::{Machine, Network, Process},
    records::{Entry, Records},
    sidecar,
    upload::{self, Upload},
};
use futures_util::{FutureExt as _, future::BoxFuture, stream};
use proto::{Blob, GetRequest, ListRequest, PutReply, blobs_client::BlobsClient, blobs_server};
use quorate::{
    fencing::EpochGuard,
    node::{ReplicaChannel, ReplicaData, StorageNode, StoredRepository},
    rules::{
        epoch::Epoch,
        ids::{NodeId, RepositoryId, VirtualStorage},
    },
    transport::{
        DialOptions,
        grpc::{BytesCodec, GrpcTransport},
    },
};
pub(crate) use quorate_blobs::proto;
use std::{
    collections::BTreeMap,
    convert::Infallible,
    error::Error,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::Duration,
};
use tokio::{task::JoinHandle, time::sleep};
use tokio_stream::{Iter, StreamExt as _, wrappers::ReceiverStream};
use tonic::{
    Code, Request, Response, Status, Streaming,
    body::Body,
    codegen::Bytes,
    server::{Grpc, NamedService},
    transport::Server,
};

/// The only one, to which all nodes belong.
pub(crate) fn virtual_storage() -> VirtualStorage {
    VirtualStorage::new("v").expect("a name")
}

pub(crate) fn node_id(number: usize) -> NodeId {
    NodeId::new(virtual_storage(), Machine::Node(number).to_string().parse().expect("a name"))
}

/// The entries of each repository, in the order in which they were applied.
pub(crate) type Logs = BTreeMap<i64, Vec<Entry>>;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A machine with a disk, on which a process may run.
pub(crate) struct Node {
    number: usize,
    pub(crate) disk: Disk,
    pub(crate) habits: Arc<Mutex<Habits>>,
    server: Option<JoinHandle<()>>,
    /// How many disks there were, for the names of their folders.
    disks: usize,
    repositories: Arc<[(String, RepositoryId)]>,
}

impl Node {
    pub(crate) fn new(
        number: usize,
        folder: &Path,
        repositories: Arc<[(String, RepositoryId)]>,
    ) -> Result<Self, std::io::Error> {
        let disk = Disk::empty(folder.join(format!("g{number}-0")))?;
        Ok(Self { number, disk, habits: Arc::default(), server: None, disks: 0, repositories })
    }

    pub(crate) fn machine(&self) -> Machine {
        Machine::Node(self.number)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.server.is_some()
    }

    pub(crate) fn start(&mut self, network: &Network, records: &Records) -> Result<(), Box<dyn Error>> {
        let (process, accepted) = network.start(self.machine());
        if records.has_sidecars() {
            let (logs, repositories) = (Arc::clone(&self.disk.logs), Arc::clone(&self.repositories));
            let service = sidecar::Service {
                number: self.number,
                logs,
                positions: Arc::clone(&self.disk.positions),
                habits: Arc::clone(&self.habits),
                repositories,
                process,
                records: records.clone(),
            };
            self.server = Some(sidecar::start(service, &self.disk, accepted)?);
            return Ok(());
        }
        let options = DialOptions { reconnect_pause_max: Duration::from_millis(100), ..DialOptions::default() };
        let transport = GrpcTransport::new(options)?.with_network(Arc::new(process.clone()));
        let service = Arc::new(Service {
            number: self.number,
            logs: Arc::clone(&self.disk.logs),
            epochs: Mutex::default(),
            habits: Arc::clone(&self.habits),
            process,
            records: records.clone(),
        });
        let random = Arc::new(Mutex::new(fastrand::Rng::with_seed(records.next_seed())));
        let name = node_id(self.number).storage;
        let versions = self.disk.folder.join("versions");
        let node = StorageNode::assemble(name, self.disk.epochs.clone(), versions, service.clone(), transport)?;
        let (health, checks) = tonic_health::server::health_reporter();
        self.server = Some(tokio::spawn(async move {
            health.set_service_status("", tonic_health::ServingStatus::Serving).await;
            let server = Server::builder().layer(node.layer()).add_routes(node.services()).add_service(checks);
            let blobs = Blobs { random, node, service };
            let server = server.add_service(blobs_server::BlobsServer::new(blobs.clone()));
            let connections = ReceiverStream::new(accepted).map(Ok::<_, std::io::Error>);
            // Ends when the machine dies.
            _ = server.add_service(blobs).serve_with_incoming(connections).await;
        }));
        Ok(())
    }

    /// Starts a process on another disk, which gets all new connections. Returns the one that ran until now, and goes on.
    pub(crate) fn start_clone(
        &mut self,
        disk: Disk,
        network: &Network,
        records: &Records,
    ) -> Result<Option<JoinHandle<()>>, Box<dyn Error>> {
        let original = self.server.take();
        network.outlive(self.machine());
        self.disk = disk;
        self.start(network, records)?;
        Ok(original)
    }

    /// Ends the process at once. What it still does reaches neither the disk nor another machine.
    pub(crate) fn kill(&mut self, network: &Network) -> Result<(), std::io::Error> {
        network.kill(self.machine());
        if let Some(server) = self.server.take() {
            server.abort();
        }
        let folder = self.next_folder();
        self.disk = self.disk.copy(folder)?;
        Ok(())
    }

    pub(crate) fn next_folder(&mut self) -> PathBuf {
        self.disks += 1;
        self.disk.folder.with_file_name(format!("g{}-{}", self.number, self.disks))
    }
}

/// The service's data, as the node library sees it.
struct Service {
    number: usize,
    logs: Arc<Mutex<Logs>>,
    /// The epoch of the last write to each repository.
    epochs: Mutex<BTreeMap<i64, Epoch>>,
    habits: Arc<Mutex<Habits>>,
    process: Process,
    records: Records,
}

#[tonic::async_trait]
impl ReplicaData for Service {
    async fn catch_up(&self, repository: &StoredRepository, source: ReplicaChannel) -> Result<(), Status> {
        let log = read(BlobsClient::new(source).list(ListRequest {}).await?).await?;
        self.process.work().await;
        self.records.say(format_args!("g{} copies {} entries of repository {}", self.number, log.len(), repository.id));
        self.records.copied(self.number, &log);
        self.records.count("snapshots");
        let before = lock(&self.logs).insert(repository.id.0, log.clone()).unwrap_or_default();
        if self.process.is_alive() && !log.starts_with(&before) {
            before
                .iter()
                .filter(|entry| !log.contains(entry))
                .for_each(|entry| self.records.removed(self.number, *entry));
        }
        Ok(())
    }
    async fn remove(&self, repository: &StoredRepository) -> Result<(), Status> {
        self.records.deletes(self.number, repository.id.0).await;
        lock(&self.logs).remove(&repository.id.0);
        Ok(())
    }
}

impl Service {
    /// Applies a write.
    async fn append(
        self: Arc<Self>,
        repository: StoredRepository,
        entry: Entry,
        guard: EpochGuard,
        attempt: String,
    ) -> Result<(), Status> {
        self.process.work().await;
        if !self.process.is_alive() {
            return Err(Status::unavailable("this process is dead"));
        }
        if let Some(later) =
            lock(&self.epochs).insert(repository.id.0, guard.epoch()).filter(|last| *last > guard.epoch())
        {
            self.records
                .broken(format_args!("g{} applies write {entry} after one of the later epoch {later}", self.number));
        }
        self.records.attempt_applied(&attempt);
        self.records.copied(self.number, &[entry]);
        let mut logs = lock(&self.logs);
        let log = logs.entry(repository.id.0).or_default();
        if guard.is_primary() {
            self.records.applied(entry, self.number, guard.epoch(), log);
        }
        // As each service must whose writes can be repeated.
        if !self.records.repeats() || !log.contains(&entry) {
            log.push(entry);
        }
        Ok(())
    }
}

/// The name that a client has given this attempt of its write.
fn attempt<M>(request: &Request<M>) -> String {
    request.metadata().get("quorate-request-id").and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned()
}

/// Reads a log, which is one message.
pub(crate) async fn read(answer: Response<Streaming<Blob>>) -> Result<Vec<Entry>, Status> {
    let blob = answer.into_inner().message().await?.ok_or_else(|| Status::data_loss("the answer is empty"))?;
    Ok(decoded(&blob.data))
}

pub(crate) fn decoded(data: &[u8]) -> Vec<Entry> {
    data.as_chunks().0.iter().copied().map(Entry::from_le_bytes).collect()
}

pub(crate) fn encoded(log: &[Entry]) -> Vec<u8> {
    log.iter().flat_map(|entry| entry.to_le_bytes()).collect()
}

pub(crate) fn entry(blob: &Blob) -> Result<Entry, Status> {
    blob.key.parse().map_err(|_| Status::invalid_argument("the key is no number"))
}

#[derive(Clone)]
struct Blobs {
    /// Decides which messages come twice.
    random: Arc<Mutex<fastrand::Rng>>,
    node: StorageNode,
    service: Arc<Service>,
}

#[tonic::async_trait]
impl blobs_server::Blobs for Blobs {
    async fn put(&self, request: Request<Blob>) -> Result<Response<PutReply>, Status> {
        let (entry, guard) = (entry(request.get_ref())?, EpochGuard::of(&request)?);
        let service = Arc::clone(&self.service);
        let attempt = attempt(&request);
        let apply = move |repository, _| {
            service.append(repository, entry, guard, attempt).map(|done| done.map(|()| PutReply {}))
        };
        let random = self.random.clone();
        let forward = move |replica: ReplicaChannel, blob: Blob| {
            let is_twice = lock(&random).u8(..) < 16;
            async move {
                if is_twice {
                    // As a proxy may that repeats a call.
                    let (replica, blob) = (replica.clone(), blob.clone());
                    tokio::spawn(async move { BlobsClient::new(replica).put(blob).await });
                }
                BlobsClient::new(replica).put(blob).await
            }
        };
        self.node.write(request, apply, forward).await
    }

    async fn get(&self, _: Request<GetRequest>) -> Result<Response<Blob>, Status> {
        Err(Status::unimplemented("logs are read as a whole"))
    }

    type ListStream = Iter<std::vec::IntoIter<Result<Blob, Status>>>;
    async fn list(&self, request: Request<ListRequest>) -> Result<Response<Self::ListStream>, Status> {
        let id = StorageNode::repository(&request)?.id.0;
        self.service.process.work().await;
        let log = lock(&self.service.logs).get(&id).cloned().unwrap_or_default();
        let data = encoded(&log);
        Ok(Response::new(tokio_stream::iter(vec![Ok(Blob { key: String::new(), data })])))
    }
}

impl Blobs {
    async fn upload(self, upload: Upload, request: Request<Streaming<Bytes>>) -> Result<Response<()>, Status> {
        let (guard, attempt) = (EpochGuard::of(&request)?, attempt(&request));
        let (metadata, extensions, mut messages) = request.into_parts();
        let mut parts = Vec::new();
        self.service.process.work().await;
        while let Some(part) = messages.message().await? {
            parts.push(part);
        }
        let service = self.service;
        let apply = move |repository, parts: Vec<Bytes>| async move {
            if parts != upload.parts() && service.process.is_alive() {
                let (number, parts) = (service.number, parts.len());
                service
                    .records
                    .broken(format_args!("g{number} applies {parts} parts that are not those of {upload:?}"));
            }
            sleep(upload.takes()).await;
            service.append(repository, upload.entry, guard, attempt).await
        };
        // The library adds the description, which is metadata of the client.
        let forward = |replica, parts| upload::send(replica, Request::new(stream::iter(parts)));
        self.node.write(Request::from_parts(metadata, extensions, parts), apply, forward).await
    }
}

impl NamedService for Blobs {
    const NAME: &'static str = upload::SERVICE;
}

impl tower::Service<http::Request<Body>> for Blobs {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let blobs = self.clone();
        let method = tower::service_fn(move |request: Request<Streaming<Bytes>>| {
            let blobs = blobs.clone();
            async move {
                let upload =
                    Upload::of(request.metadata()).ok_or_else(|| Status::invalid_argument("no description"))?;
                let responds_early = upload.responds_early && !lock(&blobs.service.habits).never_responds_early;
                // The status is the last item of a stream, with `quorate-applied` as its metadata.
                let ended = blobs.upload(upload, request).map(|written| {
                    Err(written
                        .map_or_else(|status| status, |done| Status::with_metadata(Code::Ok, "", done.into_parts().0)))
                });
                let ended = if responds_early { ended.boxed() } else { std::future::ready(ended.await).boxed() };
                let early = stream::iter(responds_early.then(|| Ok(Bytes::new())));
                Ok::<_, Status>(Response::new(early.chain(ended.into_stream())))
            }
        });
        Box::pin(async move { Ok(Grpc::new(BytesCodec).streaming(method, request).await) })
    }
}
