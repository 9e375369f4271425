//! A write on the primary, and on a replica.

use super::{
    ReconcileReply, ReconcileRequest,
    forwarding::{AppliedWrite, InSync},
    metadata::{self, APPLIED, CallMetadata},
    peers::ReplicaChannel,
    reads::Arrival,
    refusal::{Refusal, not_applied},
    replica::{Data, Replica, new_version},
    storage_node::{Inner, StorageNode, StoredRepository, ended},
};
use crate::{
    fencing::{EpochGuard, declared_kind},
    rules::{health::error_tracker::Traffic, ids::RepositoryId},
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::OwnedMutexGuard,
    time::{Instant, timeout},
};
use tonic::{Request, Response, Status};

/// How long a write waits for each lock of its repository.
const LOCK_WITHIN: Duration = Duration::from_secs(10);

impl StorageNode {
    /// Applies a write, on the primary and on the replicas: the service's method does nothing else.
    ///
    /// `apply` changes this node's data, and is on disk when it returns. If it fails, it must have changed nothing. On the primary
    /// `forward` then calls the same method of each replica; its channel adds the client's metadata. Once `apply` has begun, the write
    /// runs to its end, even if the client gives up.
    ///
    /// Receive the messages of a request stream first, and pass them in a request with the same metadata and extensions
    /// ([`Request::from_parts`]). A stream that broke off is not applied.
    pub async fn write<M, R, T, A, F>(
        &self,
        request: Request<M>,
        apply: impl FnOnce(StoredRepository, M) -> A + Send + 'static,
        forward: impl Fn(ReplicaChannel, M) -> F + Send + 'static,
    ) -> Result<Response<R>, Status>
    where
        M: Clone + Send + 'static,
        R: Default + Send + 'static,
        T: Send + 'static,
        A: Future<Output = Result<R, Status>> + Send + 'static,
        F: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let guard = EpochGuard::of(&request)?;
        let arrival = request.extensions().get::<Arrival>().cloned().unwrap_or_default();
        arrival.ensure_whole()?;
        let (metadata, _, message) = request.into_parts();
        let mut call = CallMetadata::of(metadata.into_headers());
        let repository = StoredRepository { id: guard.repository(), path: call.path.clone() };
        let (inner, replica) = (Arc::clone(&self.inner), self.inner.replica(guard.repository()));
        if let Some((after, version)) = call.versions.take() {
            if guard.is_primary() {
                // It would count this node twice.
                return Err(Status::invalid_argument(
                    "a write was forwarded to its own primary: check the nodes' addresses",
                ));
            }
            let data = inner.within(Arc::clone(&replica.data).lock_owned()).await?;
            let apply = || apply(repository, message);
            return ended(
                tokio::spawn(async move { inner.apply_forwarded(&guard, data, &after, version, apply).await }).await,
            );
        }
        let mut in_sync = match inner.begin_write(&guard, &replica, &call).await {
            // The router may have reconciled the repository already.
            Ok(_) if arrival.is_abandoned() => return arrival.written(Err(Refusal::Abandoned.at(&inner.me))),
            Ok(in_sync) => in_sync,
            Err(refusal) => return arrival.written(Err(refusal)),
        };
        let deadline = arrival.deadline;
        let write = async move {
            if !in_sync.has_quorum(&call) {
                inner.catch_up_replicas(&guard, &call, &mut in_sync).await?;
            }
            let mut data = inner.within(replica.data.lock()).await?;
            // The call may have waited, and nothing was changed yet.
            guard.check().map_err(|status| not_applied(status, &inner.me))?;
            let (after, version, began) = (data.named(), new_version(), Instant::now());
            let own = message.clone();
            // After a panic no replica has the data of this node.
            let mut before = std::mem::take(&mut in_sync.storages);
            let reply = inner.change(guard.repository(), &mut data, version.clone(), || apply(repository, own)).await;
            let reply = reply.inspect_err(|_| std::mem::swap(&mut in_sync.storages, &mut before))?;
            drop(data);
            // The process may have been frozen. Then the write must not count.
            guard.check()?;
            let headers = Arc::new(call.for_write(guard.claim(), &after, &version));
            let write = AppliedWrite { call: &call, headers, began, deadline };
            in_sync.forward(&inner.peers, write, move |channel| forward(channel, message.clone())).await;
            Ok(inner.respond(reply, &call, &in_sync))
        };
        arrival.written(ended(tokio::spawn(write).await))
    }

    /// A write that changes nothing, and makes the replicas equal to this node.
    pub(super) async fn reconcile(
        &self,
        request: Request<ReconcileRequest>,
    ) -> Result<Response<ReconcileReply>, Status> {
        let guard = EpochGuard::of(&request)?;
        let call = CallMetadata::of(request.into_parts().0.into_headers());
        let mut in_sync = self.inner.begin_write(&guard, &self.inner.replica(guard.repository()), &call).await?;
        in_sync.storages.clear();
        self.inner.catch_up_replicas(&guard, &call, &mut in_sync).await?;
        guard.check().map_err(|status| not_applied(status, &self.inner.me))?;
        Ok(self.inner.respond(ReconcileReply {}, &call, &in_sync))
    }
}

impl Inner {
    /// Waits for a lock.
    async fn within<T>(&self, lock: impl Future<Output = T>) -> Result<T, Status> {
        timeout(LOCK_WITHIN, lock).await.map_err(|_| Refusal::Busy.at(&self.me))
    }

    /// Takes the write lock, if this node may apply the call as the primary.
    async fn begin_write(
        &self,
        guard: &EpochGuard,
        replica: &Replica,
        call: &CallMetadata,
    ) -> Result<OwnedMutexGuard<InSync>, Status> {
        if declared_kind(&call.headers) == Some(Traffic::Read) || (call.copies.is_none() && call.primary.is_some()) {
            // The router would not have the database acknowledge it, so it could be lost.
            return Err(Status::failed_precondition(
                "the router takes this method for a read because of its name: add it to `writes` in the table `router`",
            ));
        }
        if !guard.is_primary() {
            return Err(Refusal::NotPrimary.at(&self.me));
        }
        let mut in_sync = self.within(Arc::clone(&replica.writes).lock_owned()).await?;
        guard.check().map_err(|status| not_applied(status, &self.me))?;
        if guard.is_held() {
            return Err(Refusal::Held.at(&self.me));
        }
        if in_sync.epoch != Some(guard.epoch()) {
            // A copy for an earlier primary must not replace data that has changed since.
            drop(self.within(replica.no_copy(guard.epoch())).await?);
            in_sync.epoch = Some(guard.epoch());
            in_sync.storages.clear();
        }
        Ok(in_sync)
    }

    /// Makes sure that enough replicas have the same data as this node.
    async fn catch_up_replicas(
        &self,
        guard: &EpochGuard,
        call: &CallMetadata,
        in_sync: &mut InSync,
    ) -> Result<(), Status> {
        in_sync.catch_up(&self.peers, guard.claim(), call).await;
        if in_sync.has_quorum(call) { Ok(()) } else { Err(Refusal::TooFewReplicas.at(&self.me)) }
    }

    fn respond<R>(&self, reply: R, call: &CallMetadata, in_sync: &InSync) -> Response<R> {
        let mut response = Response::new(reply);
        let applied = metadata::applied([self.me.as_str()].into_iter().chain(in_sync.of(call)));
        response.metadata_mut().insert(APPLIED, applied);
        response
    }

    /// Applies a write that the primary forwarded.
    async fn apply_forwarded<R, A>(
        &self,
        guard: &EpochGuard,
        mut data: OwnedMutexGuard<Data>,
        after: &str,
        version: String,
        apply: impl FnOnce() -> A,
    ) -> Result<Response<R>, Status>
    where
        R: Default,
        A: Future<Output = Result<R, Status>>,
    {
        guard.check()?;
        if data.version.as_ref() == Some(&version) {
            // Applied already. Only the first answer counts for the client.
            return Ok(Response::new(R::default()));
        }
        if data.version.as_deref() != Some(after) {
            return Err(Refusal::OutdatedReplica.at(&self.me));
        }
        let reply = self.change(guard.repository(), &mut data, version, apply).await?;
        guard.check()?;
        if guard.adoption_due() {
            // This replica had the primary's data, so nothing has to be copied.
            guard.adopted().await?;
        }
        Ok(Response::new(reply))
    }

    /// Runs the service's function that changes the data, which has this version afterwards.
    async fn change<R, A>(
        &self,
        repository: RepositoryId,
        data: &mut Data,
        version: String,
        apply: impl FnOnce() -> A,
    ) -> Result<R, Status>
    where
        A: Future<Output = Result<R, Status>>,
    {
        self.forget_version(repository, data).await?;
        // A function that panics leaves the data without a version.
        let before = data.version.take();
        let applied = apply().await;
        data.version = if applied.is_ok() { Some(version) } else { before };
        data.changed = Instant::now();
        applied
    }
}
