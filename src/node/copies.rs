//! Copies of repositories from other nodes.

use super::{
    CatchUpReply, CatchUpRequest, ReconcileReply, ReconcileRequest, RemoveReply, RemoveRequest, Source,
    generated::{VersionReply, VersionRequest, node_client::NodeClient, node_server::Node},
    metadata::CallMetadata,
    peers::ReplicaChannel,
    storage_node::{Inner, StorageNode, StoredRepository, ended},
};
use crate::fencing::EpochGuard;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

/// How often the data is copied while its source is written to.
const ROUNDS: u32 = 3;
/// How long the source may take to name its version. It waits for a write in progress.
const VERSION_WITHIN: Duration = Duration::from_secs(10);
/// How long the source may leave pings unanswered. A copy has no deadline.
const SILENT_AFTER: Duration = Duration::from_secs(10);

/// The service `quorate.node.v1.Node`.
pub(super) struct Copies(pub(super) StorageNode);

#[tonic::async_trait]
impl Node for Copies {
    async fn catch_up(&self, request: Request<CatchUpRequest>) -> Result<Response<CatchUpReply>, Status> {
        let guard = EpochGuard::of(&request)?;
        let (metadata, _, CatchUpRequest { repository, source, .. }) = request.into_parts();
        let source = source.ok_or_else(|| Status::invalid_argument("`source` is missing"))?;
        let path = repository.unwrap_or_default().path;
        let call = CallMetadata { path, ..CallMetadata::of(metadata.into_headers()) };
        self.0.catch_up(guard, call, source).await?;
        Ok(Response::new(CatchUpReply {}))
    }

    async fn remove(&self, request: Request<RemoveRequest>) -> Result<Response<RemoveReply>, Status> {
        let guard = EpochGuard::of(&request)?;
        if guard.is_primary() {
            return Err(Status::failed_precondition(
                "the primary does not remove its data: its replicas would copy that",
            ));
        }
        let repository = request.into_inner().repository.unwrap_or_default();
        let repository = StoredRepository { id: guard.repository(), path: repository.path };
        let inner = Arc::clone(&self.0.inner);
        let replica = inner.replica(repository.id);
        let copying = replica.no_copy(guard.epoch()).await;
        let mut data = Arc::clone(&replica.data).lock_owned().await;
        let removal = async move {
            let _copying = copying;
            guard.check()?;
            inner.forget_version(repository.id, &mut data).await?;
            data.version = None;
            inner.service.remove(&repository).await
        };
        ended(tokio::spawn(removal).await)?;
        Ok(Response::new(RemoveReply {}))
    }

    async fn reconcile(&self, request: Request<ReconcileRequest>) -> Result<Response<ReconcileReply>, Status> {
        self.0.reconcile(request).await
    }

    async fn version(&self, request: Request<VersionRequest>) -> Result<Response<VersionReply>, Status> {
        let guard = EpochGuard::of(&request)?;
        let replica = self.0.inner.replica(guard.repository());
        let mut data = replica.data.lock().await;
        guard.check()?;
        if data.version.is_none() && replica.is_copying() {
            return Err(Status::unavailable("this replica is being copied itself"));
        }
        Ok(Response::new(VersionReply { version: data.named() }))
    }
}

impl StorageNode {
    /// Makes this node's data equal to the source's. A copy in progress is waited for, and goes on if the caller gives up.
    pub(super) async fn catch_up(&self, guard: EpochGuard, call: CallMetadata, source: Source) -> Result<(), Status> {
        if guard.is_primary() {
            return Err(Status::failed_precondition("the primary does not catch up with another node"));
        }
        let (inner, epoch) = (Arc::clone(&self.inner), guard.epoch());
        let replica = inner.replica(guard.repository());
        let mut failed = replica.no_copy(epoch).await;
        let (channel, cancel) = inner.peers.source(&source, call.for_copy(guard.claim()))?;
        let repository = StoredRepository { id: guard.repository(), path: call.path };
        replica.set_copier(epoch, cancel.clone());
        let copy = async move {
            let mut copy = pin!(inner.copy(&guard, &repository, &source, channel));
            let copied = tokio::select! {
                biased;
                copied = &mut copy => copied,
                () = inner.peers.until_silent(&source, SILENT_AFTER) => {
                    cancel.cancel();
                    // The service's function may be replacing the data.
                    copy.await
                }
            };
            *failed = copied.is_err().then(Instant::now);
            copied
        };
        ended(tokio::spawn(copy).await)
    }
}

impl Inner {
    async fn copy(
        &self,
        guard: &EpochGuard,
        repository: &StoredRepository,
        source: &Source,
        channel: ReplicaChannel,
    ) -> Result<(), Status> {
        guard.check()?;
        let mut wanted = version(&channel).await?;
        let replica = self.replica(repository.id);
        let mut data = replica.data.lock().await;
        // The source may have been frozen, and a later primary may have written here meanwhile.
        guard.check()?;
        // Two replicas can share a write that the new primary lacks, so only the primary's version proves that nothing is missing.
        if data.version.as_ref() != Some(&wanted) || *source.storage != *guard.primary().as_str() {
            self.forget_version(repository.id, &mut data).await?;
            data.version = None;
            drop(data);
            for _ in 0..ROUNDS {
                self.service.catch_up(repository, channel.clone()).await?;
                guard.check()?;
                let now = version(&channel).await?;
                if now == wanted {
                    let mut data = replica.data.lock().await;
                    (data.version, data.changed) = (Some(now), Instant::now());
                    break;
                }
                wanted = now;
            }
        }
        guard.adopted().await
    }
}

/// The version of the source's data.
async fn version(channel: &ReplicaChannel) -> Result<String, Status> {
    let mut client = NodeClient::new(channel.clone());
    let answer = timeout(VERSION_WITHIN, client.version(VersionRequest {})).await;
    let answer = answer.map_err(|_| Status::unavailable("the source did not name its version in time"))??;
    Ok(answer.into_inner().version)
}
