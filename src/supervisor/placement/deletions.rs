//! Erases repositories, and makes the deleter's calls to nodes.
//!
//! A call to delete can arrive late, as from a supervisor that was frozen. So a storage gets the same repository again only under a later
//! epoch than that of the call, which its fence then refuses.

use super::Supervisor;
use crate::{
    error::Error,
    replication::TransferError,
    rules::{
        election::{Primary, Target},
        epoch::forgotten::tombstone,
        ids::{RelativePath, RepositoryId, Storage, VirtualStorage},
        sidecar::Claim,
    },
    store::{Deleted, placement::Deletion},
    supervisor::{
        primaries::{Occasion, RunningWrite},
        removal::WRITES_STOP,
    },
};
use std::time::Duration;

/// The time for which routers may still send calls to a replica.
pub(super) const DELETION_DELAY: Duration = WRITES_STOP;
/// The primary that node libraries are told for an erased repository: none of them deletes as a primary.
const NOBODY: &str = "(erased)";

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Deletes a repository like [`Supervisor::repository_delete`], and has its data deleted on every node of its virtual storage, also on those
    /// that are down, once they return. That needs a [mover](Supervisor::start_mover). Until [`Supervisor::erasures`] is empty, no
    /// repository can have its path.
    pub async fn repository_erase(&self, target: &Target) -> Result<Deleted, Error> {
        self.ensure_database_current()?;
        let (store, facts) = (self.placement_store()?, self.repository(target).await?.facts);
        // A repository whose nodes are all down keeps its recorded primary.
        let fence = match facts.primary.clone() {
            Some(primary) => facts.led_by(primary, facts.epoch).fence(),
            None => self.primary(target).await?.fence(),
        };
        // A restored database, or a node that was added again, can leave data without a record.
        let (id, hosts) = (facts.repository, self.configured(&facts.virtual_storage));
        let delay = DELETION_DELAY.max(self.config().feed.ttl).max(self.inner.request_timeout.saturating_mul(3));
        let deleted = self.invalidating(id, || store.repository_erase(id, fence.as_ref(), &hosts, delay)).await?;
        if let Some(fence) = fence.filter(|_| self.has_sidecars(&facts.virtual_storage)) {
            // A primary that does not hear of it now does so with its deletion.
            _ = self
                .fence_removed(&facts, Claim { repository: id, epoch: fence.epoch, primary: Some(fence.primary) })
                .await;
        }
        _ = self.read_placement().await;
        Ok(deleted)
    }

    /// The nodes that have not yet deleted the data of an erased repository at this path, each with the last error.
    pub async fn erasures(
        &self,
        of: &VirtualStorage,
        path: &RelativePath,
    ) -> Result<Vec<(Storage, Option<String>)>, Error> {
        let unfinished = self.within(self.placement_store()?.deletions(Some((of, std::slice::from_ref(path))))).await?;
        Ok(unfinished.into_iter().map(|one| (one.node.storage, one.error)).collect())
    }

    /// Fails if a node could delete the data of a new repository at one of these paths, or show it that of an erased one.
    pub(in crate::supervisor) async fn ensure_erased(
        &self,
        of: &VirtualStorage,
        paths: &[RelativePath],
    ) -> Result<(), Error> {
        let Ok(store) = self.placement_store() else { return Ok(()) };
        let first = self.within(store.deletions(Some((of, paths)))).await?.into_iter().next();
        first.map_or(Ok(()), |one| Err(Error::BeingErased { path: one.relative_path, storage: one.node.storage }))
    }

    /// Returns when no deletion can hit a new replica on this storage any more.
    pub(in crate::supervisor) async fn reclaim(
        &self,
        repository: RepositoryId,
        storage: &Storage,
    ) -> Result<(), Error> {
        let Ok(store) = self.placement_store() else { return Ok(()) };
        if self.within(store.deletion_cancel(repository, storage)).await? {
            return Ok(());
        }
        let read = self.repository(&Target::Id(repository)).await?;
        let (primary, epoch) = (read.facts.primary.clone().ok_or(Error::NoPrimary)?, read.facts.epoch);
        self.change_primary(
            read,
            &primary,
            epoch,
            Occasion { why: "switchover", writes: RunningWrite::Spare, renews: true },
        )
        .await?;
        if self.within(store.deletion_cancel(repository, storage)).await? { Ok(()) } else { Err(Error::Contended) }
    }

    pub(super) async fn delete(
        &self,
        Deletion { repository, node, relative_path, replica_path, epoch, primary, .. }: &Deletion,
    ) -> Result<(), TransferError> {
        let claim = Claim { repository: *repository, epoch: epoch.ok_or(Error::NoPrimary)?, primary: primary.clone() };
        let primary = Primary {
            cluster: self.cluster().clone(),
            repository: Some(*repository),
            virtual_storage: node.virtual_storage.clone(),
            relative_path: relative_path.clone(),
            storage: primary.clone().map_or_else(|| Storage::new(NOBODY), Ok)?,
            epoch: *epoch,
        };
        if claim.primary.is_some() {
            self.leave_tombstone(&primary, *repository, &node.storage).await?;
        }
        self.remove_on(node, primary, Some(claim), replica_path.clone()).await
    }

    /// Has a node record a generation that it lacks. Those that have it record it first, so that it can be restored from them.
    async fn leave_tombstone(&self, primary: &Primary, id: RepositoryId, on: &Storage) -> Result<(), TransferError> {
        let facts = self.repository(&Target::Id(id)).await?.facts;
        self.ensure_compared(&facts).await?;
        let generation = facts.generation.filter(|_| facts.epoch == primary.epoch).ok_or(Error::Contended)?;
        let (buried, down) =
            (Primary { repository: Some(tombstone(id)), ..primary.clone() }, self.down(&facts.virtual_storage));
        for (of, storages) in [(primary, &facts.up_to_date() - &down), (&buried, [on.clone()].into())] {
            if self.record_generation(of, generation, storages).await.contains(&false) {
                return Err("a node has not recorded the repository's generation".into());
            }
        }
        Ok(())
    }
}
