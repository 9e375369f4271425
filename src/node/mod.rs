//! For storage nodes: keeps the replicas of a gRPC service equal.
//!
//! A [`StorageNode`] stands between the server and the service. It refuses former primaries, forwards each write to the other nodes, and
//! has the service copy what this node missed. The service implements [`ReplicaData`] and passes its writes through
//! [`write`](StorageNode::write):
//!
//! ```no_run
//! use quorate::node::{ReplicaChannel, ReplicaData, StorageNode, StoredRepository};
//! use std::sync::Arc;
//! use tonic::{Request, Response, Status, transport::Server};
//!
//! # async fn call(_: ReplicaChannel, _: u64) -> Result<(), Status> { Ok(()) }
//! struct Store;
//!
//! #[tonic::async_trait]
//! impl ReplicaData for Store {
//!     async fn catch_up(&self, repository: &StoredRepository, source: ReplicaChannel) -> Result<(), Status> {
//!         // Read all data of the repository from the source, and replace this node's data by it at once.
//!         Ok(())
//!     }
//!     async fn remove(&self, repository: &StoredRepository) -> Result<(), Status> {
//!         Ok(())
//!     }
//! }
//!
//! /// A method of the service. It runs on the primary and on the replicas.
//! async fn put(node: &StorageNode, request: Request<u64>) -> Result<Response<()>, Status> {
//!     let apply = |repository: StoredRepository, number| async move { Ok(()) };
//!     node.write(request, apply, |replica, number| async move { call(replica, number).await }).await
//! }
//!
//! async fn serve() -> Result<(), Box<dyn std::error::Error>> {
//!     let node = StorageNode::open("g1".parse()?, "/var/lib/g1/epochs", Arc::new(Store))?;
//!     let server = Server::builder().layer(node.layer()).add_routes(node.services());
//!     // server.add_service(your health service and your own services)
//!     server.serve("0.0.0.0:2305".parse()?).await?;
//!     Ok(())
//! }
//! ```
//!
//! The example `blobs` is a whole service. `docs/guides/storage-nodes.md` says what a service must keep to.
//!
//! # The node protocol
//!
//! `proto/quorate/node/v1/node.proto` has the calls by which supervisors have nodes copy and remove replicas. `quorate serve` makes them
//! by itself. An application with its own supervisor starts that with [`NodeTransfer`]:
//!
//! ```no_run
//! # async fn start(supervisor: &quorate::Supervisor) -> Result<(), quorate::Error> {
//! use quorate::{node::NodeTransfer, replication::ReplicationOptions};
//! use std::sync::Arc;
//!
//! supervisor.start_replication(Arc::new(NodeTransfer), ReplicationOptions::default()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! A node without the library implements [`Node`] and adds a [`NodeServer`] to its server, behind the same
//! [`FenceLayer`](crate::fencing::FenceLayer) as its other services.

mod copies;
mod forwarding;
mod metadata;
mod peers;
mod reads;
mod refusal;
mod replica;
mod storage_node;
mod target;
mod transfer;
mod versions;
mod writes;

#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic, clippy::unwrap_used, reason = "generated")]
mod generated {
    include!("generated.rs");
}

pub use generated::{
    CatchUpReply, CatchUpRequest, ReconcileReply, ReconcileRequest, RemoveReply, RemoveRequest, Repository, Source,
    node_server::{Node, NodeServer},
};
pub use peers::{ReplicaChannel, ReplicaMetadata};
pub use reads::{ReadLayer, ReadService};
#[doc(hidden)] // For the sidecar.
pub use storage_node::require_token;
pub use storage_node::{ReplicaData, StorageNode, StoredRepository};
pub use transfer::NodeTransfer;
