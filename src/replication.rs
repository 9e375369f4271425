//! Replication: outdated and missing replicas are brought up to date, with a transfer that the application implements.
//!
//! quorate moves no data itself. [`Supervisor::start_replication`] finds the replicas that need some, calls the
//! application's [`ReplicaTransfer`] for each, and records the new generation. All supervisors of a cluster share the
//! work, and no replica is copied by two at the same time.
//!
//! ```no_run
//! use quorate::{
//!     Error, Supervisor,
//!     replication::{ReplicaTransfer, Replication, ReplicationOptions, TransferFuture},
//! };
//! use std::sync::Arc;
//!
//! struct Copier;
//!
//! impl<C: Clone + Send + Sync + 'static> ReplicaTransfer<C> for Copier {
//!     fn transfer(&self, replication: Replication<C>) -> TransferFuture<'_> {
//!         Box::pin(async move {
//!             let (from, to) = (replication.source.address(), replication.target.address());
//!             println!("copy {} from {from} to {to}", replication.relative_path);
//!             // Call your storage nodes here. `?` accepts any error.
//!             Ok(())
//!         })
//!     }
//! }
//!
//! # async fn start(supervisor: &Supervisor) -> Result<(), Error> {
//! let replication = supervisor.start_replication(Arc::new(Copier), ReplicationOptions::default()).await?;
//! println!("waiting: {:?}", replication.progress().borrow().queued);
//! # Ok(())
//! # }
//! ```
//!
//! [`Supervisor::start_replication`]: crate::Supervisor::start_replication

pub use crate::{
    actors::{NoNodeProtocol, ReplicationEvent, ReplicationFailure, ReplicationProgress, TransferError},
    rules::replication::{CancelReason, CopyRefusal, RemovalRefusal, RemovalScope, ReplicationOptions},
};

use crate::{
    actors::{Change, ChildKey, Guardian, NodeHandle, ReplicationState},
    error::Error,
    rules::{
        election::{Fence, Primary},
        epoch::Generation,
        ids::{ClusterId, EpochLogId, RelativePath, RepositoryId, Storage, VirtualStorage},
    },
};
use actix::Addr;
use futures_util::future::{BoxFuture, ready};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{broadcast, watch},
    time::timeout,
};

/// The return type of [`ReplicaTransfer::transfer`].
pub type TransferFuture<'a> = BoxFuture<'a, Result<(), TransferError>>;

/// Copies the data of repositories between storage nodes. `C` is the connection for real traffic to a node.
///
/// Closures that take a [`Replication`] and return a future implement it, too.
pub trait ReplicaTransfer<C>: Send + Sync {
    /// Brings the target's replica up to date from the source: afterwards it has all writes up to
    /// [`Replication::generation`]. If the replica is missing, creates it.
    ///
    /// Dropping the future cancels the transfer, which happens after the deadline, when one of the nodes goes down, and
    /// at a stop. The same replica may be tried again later, possibly by another supervisor, so a partial copy must do
    /// no harm. The future runs on the supervisor's thread: do not block it.
    fn transfer(&self, replication: Replication<C>) -> TransferFuture<'_>;

    /// Removes the data of a replica that should no longer exist, for [`Supervisor::remove_replica`]. Succeeds if there is
    /// none. May be repeated at any time, also by another supervisor. Default: fails with [`NoNodeProtocol`].
    ///
    /// [`Supervisor::remove_replica`]: crate::Supervisor::remove_replica
    fn remove(&self, removal: Removal<C>) -> TransferFuture<'_> {
        Box::pin(ready(Err(NoNodeProtocol { node: removal.node.node().clone() }.into())))
    }
}

impl<C, F, R, E> ReplicaTransfer<C> for F
where
    F: Fn(Replication<C>) -> R + Send + Sync,
    R: Future<Output = Result<(), E>> + Send + 'static,
    E: Into<TransferError>,
{
    fn transfer(&self, replication: Replication<C>) -> TransferFuture<'_> {
        let transfer = self(replication);
        Box::pin(async move { transfer.await.map_err(Into::into) })
    }
}

/// A replica that needs data.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Replication<C> {
    /// The cluster, which the fences of its nodes know.
    pub cluster: ClusterId,
    /// The repository.
    pub repository: RepositoryId,
    /// Its virtual storage.
    pub virtual_storage: VirtualStorage,
    /// The path used by clients.
    pub relative_path: RelativePath,
    /// Its path on disk; `None` in rows of early Praefect versions.
    pub replica_path: Option<String>,
    /// The generation of the source's data, which is recorded for the target after the transfer.
    pub generation: Generation,
    /// The identity of the primary's epoch log, for the metadata `quorate-primary-log`. A primary with another log has lost its data.
    pub primary_log: Option<EpochLogId>,
    /// The epoch and primary under which the transfer counts. If another primary is elected meanwhile, the generation
    /// is not recorded. `None`: the repository has no primary.
    pub fence: Option<Fence>,
    /// An up-to-date node: the primary, unless that is outdated, sends enough already, or is not reached by this supervisor.
    pub source: NodeHandle<C>,
    /// The primary, if it is not `source` but may be applying writes. Copy from it instead if outdated replicas get writes, too:
    /// `source` may lack one that the target has applied and that is acknowledged later.
    pub active_primary: Option<NodeHandle<C>>,
    /// The node whose replica is outdated or missing.
    pub target: NodeHandle<C>,
    /// Number of this attempt, from 1.
    pub attempt: u32,
}

impl<C> Replication<C> {
    /// The repository's primary, for the metadata of calls to nodes with a fence (`fencing::attach`). `None` if there is
    /// none.
    #[must_use]
    pub fn primary(&self) -> Option<Primary> {
        self.fence.as_ref().map(|fence| Primary {
            cluster: self.cluster.clone(),
            repository: Some(self.repository),
            virtual_storage: self.virtual_storage.clone(),
            relative_path: self.relative_path.clone(),
            storage: fence.primary.clone(),
            epoch: Some(fence.epoch),
        })
    }
}

/// A replica that should no longer exist.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Removal<C> {
    /// The repository with its primary, for the metadata of calls to nodes with a fence (`fencing::attach`).
    pub primary: Primary,
    /// Its path on disk; `None` in rows of early Praefect versions.
    pub replica_path: Option<String>,
    /// The node that has the replica.
    pub node: NodeHandle<C>,
}

/// Why a replica was not removed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RemovalError {
    /// A rule forbids it. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] RemovalRefusal),
    /// The node failed, or did not answer. The replica is marked for deletion, and counts as lost.
    #[error(
        "{storage} did not remove the data: {source}. The replica stays marked for deletion: repeat the command, or remove only \
         the record, with `--record-only`"
    )]
    NodeFailed {
        /// The node's storage.
        storage: Storage,
        /// The cause.
        source: TransferError,
    },
    /// It failed. The replica may be marked for deletion.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// Why a copy was not recorded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// A rule forbids it.
    #[error(transparent)]
    Refused(#[from] CopyRefusal),
    /// It failed.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// A running replication. Dropping it changes nothing: replication ends with [`ReplicationHandle::stop`] or with the
/// supervisor. Clones control the same one.
#[derive(Clone)]
pub struct ReplicationHandle {
    state: Arc<ReplicationState>,
    guardian: Addr<Guardian>,
    actor: ChildKey,
    limit: Duration,
}

debug_fields!(ReplicationHandle { state });

impl ReplicationHandle {
    pub(crate) fn new(
        state: Arc<ReplicationState>,
        guardian: Addr<Guardian>,
        actor: ChildKey,
        limit: Duration,
    ) -> Self {
        Self { state, guardian, actor, limit }
    }

    /// The progress as a watch channel: the queue by node, running transfers, and results.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<ReplicationProgress> {
        self.state.progress()
    }

    /// Subscribes to each start and end of a transfer by this supervisor. A subscriber that falls behind by more than
    /// 1,024 events gets an error that says so.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<ReplicationEvent> {
        self.state.events()
    }

    /// Cancels the running transfers and releases their replicas, so that other supervisors can continue at once.
    /// Stopping twice is harmless.
    pub async fn stop(&self) {
        self.state.stop(self.limit).await;
        let end = Change { add: Vec::new(), remove: vec![self.actor.clone()] };
        let _ = timeout(self.limit, self.guardian.send(end)).await;
    }
}
