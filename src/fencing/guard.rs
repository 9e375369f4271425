//! The epoch of a call, and its second check before a write is committed.

use super::{
    hold::Holds,
    metadata::Claim,
    refusal::FenceRefusal,
    running::RunningCall,
    store::{EpochStore, EpochStoreError},
};
use crate::rules::{
    epoch::Epoch,
    ids::{RepositoryId, Storage},
};
use std::{fmt, future::Future, sync::Arc, time::Duration};
use tonic::Status;

/// The permission of one call, from its request's extensions.
///
/// The epoch was valid when the call arrived. It may be outdated if the process or the disk stalled since. So call
/// [`check`](EpochGuard::check) again **while holding the lock that orders the repository's writes**, and write before
/// releasing it; adoption takes the same lock. Then either the write comes first and adoption replaces it, or the check
/// sees the new epoch.
///
/// A planned change of the primary waits for a write as long as its guard lives, so drop it when the write has ended.
#[derive(Clone)]
pub struct EpochGuard {
    claim: Claim,
    me: Storage,
    store: Arc<dyn EpochStore>,
    holds: Arc<Holds>,
    timeout: Duration,
    /// A write runs as long as a clone of its guard lives, which may be longer than its client waits.
    _write: Option<Arc<RunningCall>>,
}

impl fmt::Debug for EpochGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EpochGuard").field("claim", &self.claim).field("me", &self.me).finish_non_exhaustive()
    }
}

impl EpochGuard {
    pub(super) fn new(
        claim: Claim,
        me: Storage,
        store: Arc<dyn EpochStore>,
        holds: Arc<Holds>,
        timeout: Duration,
    ) -> Self {
        Self { claim, me, store, holds, timeout, _write: None }
    }

    /// The same guard, with which a write counts as running.
    pub(super) fn of_write(self, write: Arc<RunningCall>) -> Self {
        Self { _write: Some(write), ..self }
    }

    /// The guard of a call. Fails without an epoch, which only `FenceMode::Optional` and exempt paths allow.
    pub fn of<T>(request: &tonic::Request<T>) -> Result<Self, Status> {
        Self::find(request).cloned().ok_or_else(|| FenceRefusal::MissingEpoch.to_status())
    }

    /// The guard of a call, if it has one.
    #[must_use]
    pub fn find<T>(request: &tonic::Request<T>) -> Option<&Self> {
        request.extensions().get::<Self>()
    }

    /// The repository of the call.
    #[must_use]
    pub fn repository(&self) -> RepositoryId {
        self.claim.repository
    }

    /// The epoch of the call.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.claim.epoch
    }

    /// The primary of that epoch.
    #[must_use]
    pub fn primary(&self) -> &Storage {
        &self.claim.primary
    }

    /// The whole claim, to pass it on to other nodes.
    #[must_use]
    pub fn claim(&self) -> &Claim {
        &self.claim
    }

    /// Whether this node is the primary of the call's epoch.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.claim.primary == self.me
    }

    /// Whether this node must adopt the primary's state before it acknowledges writes under the call's epoch. Another
    /// call may have done so since the call arrived.
    #[must_use]
    pub fn adoption_due(&self) -> bool {
        match self.store.record(self.claim.repository) {
            Some(record) if record.epoch == self.claim.epoch => record.adoption_due(&self.me),
            // The epoch is outdated, so `check` refuses in any case.
            Some(_) | None => !self.is_primary(),
        }
    }

    /// Whether the call may still commit. Reads memory and never waits.
    pub fn check(&self) -> Result<(), Status> {
        match self.store.record(self.claim.repository) {
            Some(record) if record.epoch > self.claim.epoch => Err(FenceRefusal::StaleEpoch {
                repository: self.claim.repository,
                presented: self.claim.epoch,
                current: record.epoch,
                primary: record.primary,
            }
            .to_status()),
            Some(record) if record.epoch == self.claim.epoch && record.primary == self.claim.primary => Ok(()),
            // Cannot happen: the layer recorded this claim before it created the guard.
            Some(_) | None => Err(Status::internal("the epoch store lost a record")),
        }
    }

    /// Whether writes are held back since the call arrived.
    pub(crate) fn is_held(&self) -> bool {
        self.holds.is_held(&self.claim)
    }

    /// Records durably that this node adopted the primary's state. Fails if a higher epoch was accepted meanwhile,
    /// which makes the adopted state outdated.
    pub async fn adopted(&self) -> Result<(), Status> {
        self.check()?;
        bounded(self.timeout, self.store.adopted(self.claim.repository, self.claim.epoch)).await?;
        self.check()
    }
}

/// Limits the wait for a store's answer. Failures become `UNAVAILABLE`, because another node may succeed.
pub(super) async fn bounded<T>(
    timeout: Duration,
    answer: impl Future<Output = Result<T, EpochStoreError>>,
) -> Result<T, Status> {
    match tokio::time::timeout(timeout, answer).await {
        Ok(Ok(value)) => Ok(value),
        // Logged only: the text contains a path of this node.
        Ok(Err(error)) => {
            tracing::error!(error = &error as &dyn std::error::Error, "the epoch store failed");
            Err(Status::unavailable("the node's epoch store failed"))
        }
        Err(_) => Err(Status::unavailable("the node's epoch store did not answer in time")),
    }
}
