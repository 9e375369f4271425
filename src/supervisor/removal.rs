//! Removes replicas that should no longer exist.

use super::Supervisor;
use crate::{
    error::Error,
    replication::{NoNodeProtocol, Removal, RemovalError, TransferError},
    rules::{
        election::{ElectionFacts, Primary, Target, assignment},
        epoch::Generation,
        ids::{NodeId, Storage},
        replication::{RemovalRefusal, RemovalScope, check_removal},
        sidecar::{Claim, Command},
    },
    store::Refused,
};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Maximum time for a node to remove the data of one replica.
const REMOVAL_MAX: Duration = Duration::from_secs(600);
/// How long writes may still be sent to a storage that is no longer assigned. Routers read assignments again after ten seconds.
pub(super) const WRITES_STOP: Duration = Duration::from_secs(12);
/// The generation of a replica whose data may be gone. It is neither elected nor read from.
pub(super) const LOST: Generation = Generation(-1);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Returns the facts about a repository if [`Supervisor::remove_replica`] would remove its replica on this storage, and
    /// otherwise the error. Changes nothing.
    #[doc(hidden)]
    pub async fn check_removal(
        &self,
        target: &Target,
        storage: &Storage,
        scope: RemovalScope,
    ) -> Result<ElectionFacts, RemovalError> {
        self.ensure_database_current()?;
        self.ensure_configured(target)?;
        let facts = self.repository(target).await?.facts;
        let node = NodeId::new(facts.virtual_storage.clone(), storage.clone());
        let handle = self.node(&node);
        if handle.is_none() && facts.replicas.iter().all(|replica| replica.storage != *storage) {
            return Err(Error::NodeNotFound(node).into());
        }
        let assigned = facts.assignments.iter().cloned().collect();
        check_removal(&facts, &assignment::hosts(&self.configured(&facts.virtual_storage), &assigned), storage)?;
        self.ensure_compared(&facts).await?;
        let storage = storage.clone();
        match (scope, handle) {
            (RemovalScope::RecordOnly, _) => Ok(facts),
            (_, None) => Err(RemovalRefusal::NotConfigured(storage).into()),
            (_, Some(node)) if !node.is_healthy() => Err(RemovalRefusal::NodeDown(storage).into()),
            _ if self.inner.replications.transfer().is_none() => Err(RemovalRefusal::NoReplication(storage).into()),
            _ => Ok(facts),
        }
    }

    /// Removes a replica that should no longer exist, as after [`Supervisor::replication_factor_set`]: marks it for deletion, has
    /// its node remove the data with [`ReplicaTransfer::remove`](crate::replication::ReplicaTransfer::remove) of the running
    /// replication, and removes the record. Also removes data without a record. Repeat it after an error or an interruption.
    ///
    /// First waits until the replica is no longer used: for `feed.ttl`, and for 12 s if the repository is written to. Errors:
    /// [`RemovalError::Refused`] if the repository needs the replica or the node cannot remove it, [`Error::NodeNotFound`],
    /// [`Error::RepositoryNotFound`], and those of [`Supervisor::primary`].
    pub async fn remove_replica(
        &self,
        target: &Target,
        storage: &Storage,
        scope: RemovalScope,
    ) -> Result<(), RemovalError> {
        let facts = self.check_removal(target, storage, scope).await?;
        // If an election is due, this replica could win it.
        let primary = self.primary(target).await?;
        if primary.storage == *storage {
            return Err(RemovalRefusal::IsPrimary(storage.clone()).into());
        }
        let (id, fence) = (facts.repository, primary.fence());
        let recorded = facts.replicas.iter().find(|replica| replica.storage == *storage);
        if scope == RemovalScope::DataAndRecord {
            if recorded.is_some() {
                self.replica_mark(id, storage).await?;
                // Marked replicas are still read from. Also, nothing else says later that the data may be gone.
                self.generation_set(id, fence.as_ref(), storage, LOST).await?;
                self.until_unused(target, facts.generation).await?;
            }
            let removed = self.remove_data(target, storage, primary).await;
            if let (Err(RemovalError::Refused(_)), Some(replica)) = (&removed, recorded) {
                // Nothing was removed. A record that is made anew has no mark.
                self.replica_delete(id, fence.as_ref(), storage).await?;
                self.generation_set(id, fence.as_ref(), storage, replica.generation).await?;
            }
            removed?;
        }
        match self.replica_delete(id, fence.as_ref(), storage).await {
            // There was none, or the same removal ran twice.
            Err(Error::Refused(Refused::ReplicaNotFound)) => Ok(()),
            deleted => Ok(deleted?),
        }
    }

    /// Waits until neither reads nor writes are sent to a replica that is marked for deletion. A later write would create its data
    /// again.
    async fn until_unused(&self, target: &Target, generation: Option<Generation>) -> Result<(), Error> {
        let cached = self.config().feed.ttl;
        sleep(cached).await;
        if self.repository(target).await?.facts.generation != generation {
            sleep(WRITES_STOP.saturating_sub(cached)).await;
        }
        Ok(())
    }

    /// Has a node remove its data of a repository. Only refusals mean that it did nothing.
    async fn remove_data(&self, target: &Target, storage: &Storage, primary: Primary) -> Result<(), RemovalError> {
        let node = NodeId::new(primary.virtual_storage.clone(), storage.clone());
        self.node(&node).ok_or_else(|| RemovalRefusal::NotConfigured(storage.clone()))?;
        self.inner.replications.transfer().ok_or_else(|| RemovalRefusal::NoReplication(storage.clone()))?;
        let known = self.within(self.inner.store.up_to_date(target)).await?;
        let claim = primary.repository.zip(primary.epoch).map(|(repository, epoch)| Claim {
            repository,
            epoch,
            primary: Some(primary.storage.clone()),
        });
        let removed =
            timeout(REMOVAL_MAX, self.remove_on(&node, primary, claim, known.and_then(|known| known.replica_path)))
                .await;
        match removed.unwrap_or_else(|_| Err(format!("no answer within {REMOVAL_MAX:?}").into())) {
            Ok(()) => Ok(()),
            Err(error) if error.is::<NoNodeProtocol>() => Err(RemovalRefusal::NoNodeProtocol(storage.clone()).into()),
            Err(source) => Err(RemovalError::NodeFailed { storage: storage.clone(), source }),
        }
    }

    /// Calls a node to delete its data. A sidecar gets `claim`, and any other node `primary`.
    pub(super) async fn remove_on(
        &self,
        id: &NodeId,
        primary: Primary,
        claim: Option<Claim>,
        replica_path: Option<String>,
    ) -> Result<(), TransferError> {
        if self.is_sidecar(id) {
            return Ok(self
                .command_at(id, primary.relative_path.as_str(), Command::Remove(claim.ok_or(Error::NoPrimary)?))
                .await?);
        }
        let node = self.node(id).ok_or_else(|| Error::NodeNotFound(id.clone()))?;
        let transfer = self.inner.replications.transfer().ok_or("this supervisor runs no replication")?;
        transfer.remove(Removal { primary, replica_path, node }).await
    }
}
