//! Replication by the nodes themselves.

use super::{CatchUpRequest, RemoveRequest, Repository, Source, generated::node_client::NodeClient, metadata};
use crate::{
    fencing,
    replication::{NoNodeProtocol, Removal, ReplicaTransfer, Replication, TransferError, TransferFuture},
    rules::ids::NodeId,
    transport::grpc::NodeChannel,
};
use tonic::{Code, Request, Response, Status, codec::CompressionEncoding};

/// Has each replica copied and removed by its own node, with `CatchUp` and `Remove` of the node protocol.
#[derive(Debug, Clone, Copy, Default)]
pub struct NodeTransfer;

impl ReplicaTransfer<NodeChannel> for NodeTransfer {
    fn transfer(&self, replication: Replication<NodeChannel>) -> TransferFuture<'_> {
        Box::pin(async move {
            let primary = replication.primary().ok_or("the repository has no primary yet")?;
            let log = replication.primary_log.as_ref().map(|log| metadata::encoded(log.as_str()));
            let source = replication.active_primary.unwrap_or(replication.source);
            let Replication { virtual_storage, relative_path, replica_path, generation, target, .. } = replication;
            let mut request = Request::new(CatchUpRequest {
                repository: Some(Repository {
                    virtual_storage: virtual_storage.into(),
                    path: relative_path.into(),
                    replica_path: replica_path.unwrap_or_default(),
                }),
                source: Some(Source::new(source.storage(), &source.address())),
                generation: generation.0,
            });
            fencing::attach(&primary, request.metadata_mut())?;
            if let Some(log) = log {
                request.metadata_mut().insert(fencing::PRIMARY_LOG_KEY, log);
            }
            // Errors are not counted against the target: the source may have caused them.
            let client = NodeClient::new(target.connection().get_ref().clone());
            let mut client = client.accept_compressed(CompressionEncoding::Gzip);
            done(client.catch_up(request).await, target.node())
        })
    }

    fn remove(&self, Removal { primary, replica_path, node, .. }: Removal<NodeChannel>) -> TransferFuture<'_> {
        Box::pin(async move {
            let mut request = Request::new(RemoveRequest {
                repository: Some(Repository {
                    virtual_storage: primary.virtual_storage.to_string(),
                    path: primary.relative_path.to_string(),
                    replica_path: replica_path.unwrap_or_default(),
                }),
            });
            fencing::attach(&primary, request.metadata_mut())?;
            let mut client = NodeClient::new(node.connection().get_ref().clone());
            done(client.remove(request).await, node.node())
        })
    }
}

fn done<T>(answer: Result<Response<T>, Status>, node: &NodeId) -> Result<(), TransferError> {
    match answer {
        Ok(_) => Ok(()),
        Err(status) if status.code() == Code::Unimplemented => Err(NoNodeProtocol { node: node.clone() }.into()),
        Err(status) => Err(status.into()),
    }
}
