//! A highly available service for blobs: `quorate::node` keeps the replicas equal. The data lies in an embedded database.

use quorate::{
    config::Secret,
    node::{ReplicaChannel, ReplicaData, StorageNode, StoredRepository},
    rules::ids::Storage,
};
use std::{error::Error, net::SocketAddr, path::Path, sync::Arc};
use tokio::signal::unix::{SignalKind, signal};
use tokio_stream::Iter;
use tonic::{Request, Response, Status, transport::Server};

pub mod store;

/// Generated from `blobs.proto`.
#[allow(clippy::all, clippy::pedantic, reason = "generated")]
pub mod proto {
    include!("generated.rs");
}
use proto::{
    Blob, GetRequest, ListRequest, PutReply,
    blobs_client::BlobsClient,
    blobs_server::{self, BlobsServer},
};
pub use store::Store;

#[tonic::async_trait]
impl ReplicaData for Store {
    async fn catch_up(&self, repository: &StoredRepository, source: ReplicaChannel) -> Result<(), Status> {
        let mut list = BlobsClient::new(source).list(ListRequest {}).await?.into_inner();
        let mut blobs = Vec::new();
        while let Some(blob) = list.message().await? {
            blobs.push(blob);
        }
        self.replace(repository.id.0, blobs).await
    }
    async fn remove(&self, repository: &StoredRepository) -> Result<(), Status> {
        self.replace(repository.id.0, Vec::new()).await
    }
}

struct Blobs(StorageNode, Arc<Store>);

#[tonic::async_trait]
impl blobs_server::Blobs for Blobs {
    async fn put(&self, request: Request<Blob>) -> Result<Response<PutReply>, Status> {
        if request.get_ref().key.is_empty() {
            return Err(Status::invalid_argument("`key` is empty"));
        }
        let store = Arc::clone(&self.1);
        let apply = |repository: StoredRepository, blob| async move {
            store.put(repository.id.0, blob).await.map(|()| PutReply {})
        };
        self.0.write(request, apply, |replica, blob| async { BlobsClient::new(replica).put(blob).await }).await
    }

    async fn get(&self, request: Request<GetRequest>) -> Result<Response<Blob>, Status> {
        let (id, key) = (StorageNode::repository(&request)?.id.0, &request.get_ref().key);
        self.1.get(id, key)?.map(Response::new).ok_or_else(|| Status::not_found(format!("there is no blob {key:?}")))
    }

    type ListStream = Iter<std::vec::IntoIter<Result<Blob, Status>>>;
    async fn list(&self, request: Request<ListRequest>) -> Result<Response<Self::ListStream>, Status> {
        let id = StorageNode::repository(&request)?.id.0;
        let blobs: Vec<_> = self.1.list(id)?.into_iter().map(Ok).collect();
        Ok(Response::new(tokio_stream::iter(blobs)))
    }
}

/// Runs one node until SIGTERM. With `QUORATE_NODE_TOKEN` in the environment it accepts only calls that are signed with that token.
pub async fn serve(name: Storage, listen: SocketAddr, data: &Path) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut stopped = signal(SignalKind::terminate())?;
    let store = Arc::new(Store::open(&data.join("blobs")).await?);
    let node = StorageNode::open(name, data.join("epochs"), store.clone())?;
    let node = node.with_token(&Secret::new(std::env::var("QUORATE_NODE_TOKEN").unwrap_or_default()));
    let (health, checks) = tonic_health::server::health_reporter();
    health.set_service_status("", tonic_health::ServingStatus::Serving).await;
    let server = Server::builder().layer(node.layer()).add_routes(node.services()).add_service(checks);
    tokio::select! {
        served = server.add_service(BlobsServer::new(Blobs(node, store))).serve(listen) => Ok(served?),
        _ = stopped.recv() => Ok(()),
    }
}
