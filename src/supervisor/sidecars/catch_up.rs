//! Orders a sidecar to catch up. Its only source is the primary, so a source that keeps failing calls for another primary.

use crate::{
    error::Error,
    replication::TransferError,
    rules::{
        election::{LeftPrimary, Target, WriteFailure, successor_of_failing},
        ids::{NodeId, Storage},
        sidecar::{Claim, Command, Route, SupervisorMessage, ToSidecar},
    },
    store::PrimaryChange,
    supervisor::{
        Supervisor,
        primaries::{Occasion, RunningWrite},
        repositories::random,
    },
};
use std::time::Duration;

/// The reason in the history of primaries.
const WHY: &str = "catch_up_failed";
/// The first attempt whose failure can replace the primary.
const ATTEMPTS: u32 = 2;
/// Number of earlier changes that are read.
const HISTORY: u32 = 100;

/// A catch-up has failed because of its source.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub(in crate::supervisor) struct SourceFailed {
    claim: Claim,
    error: Error,
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Returns when the database may record this replica as up to date under the claim. Nothing else may make it so.
    pub(in crate::supervisor) async fn catch_up(
        &self,
        claim: Option<Claim>,
        storage: &Storage,
    ) -> Result<(), TransferError> {
        let claim = claim.ok_or(Error::NoPrimary)?;
        let facts = self.repository(&Target::Id(claim.repository)).await?.facts;
        let route = Route { claim: claim.clone(), ..self.route_of(&facts).await? };
        let node = |storage: &Storage| NodeId::new(facts.virtual_storage.clone(), storage.clone());
        if !claim.primary.iter().chain([storage]).all(|storage| self.is_sidecar(&node(storage))) {
            return Err(Error::Unsupported("sidecars and other nodes cannot replicate to each other").into());
        }
        self.ensure_may_catch_up(&facts, &node(storage)).await?;

        let path = facts.relative_path.to_string();
        let healthy = self.quorum_healthy();
        let others = facts.up_to_date().into_iter().filter(|other| other != storage && healthy.contains(&node(other)));
        if others.count() < route.copies {
            self.inner.sidecars.announce_need(&node(storage), &path);
        }

        let command = |number| SupervisorMessage::V1(ToSidecar::Command(path, number, Command::CatchUp(route)));
        let (result, collected) = self.inner.sidecars.attempt(&node(storage), command).await;
        result.map_err(|why| {
            let error = Error::Sidecar { storage: storage.clone(), why };
            if collected.has_source_failed { SourceFailed { claim, error }.into() } else { error.into() }
        })
    }

    /// Hands the repository over to an in-sync replica that has not failed as a source lately. No write fails for it.
    pub(in crate::supervisor) async fn replace_source(&self, failed: &SourceFailed, attempt: u32) -> Result<(), Error> {
        if attempt < ATTEMPTS || !self.config().failover.enabled || self.maintenance().await?.pause.is_some() {
            return Ok(());
        }
        let Claim { repository, epoch, .. } = failed.claim;
        let left = |change: PrimaryChange| {
            let why = change.why.as_deref()?;
            let failure = if why == WHY { WriteFailure::Primary } else { WriteFailure::of(why)? };
            let age = Duration::from_micros(u64::try_from(change.age.0).unwrap_or(0));
            Some(LeftPrimary { storage: change.previous?, failure, age })
        };
        let earlier: Vec<_> = self.primary_history(repository, HISTORY).await?.into_iter().filter_map(left).collect();

        let read = self.repository(&Target::Id(repository)).await?;
        let proposer = self.voter().ok_or(Error::Stopped)?;
        let Some(to) = successor_of_failing(&read.facts, &read.settings.settings, &proposer, &earlier, random()) else {
            return Ok(());
        };
        let occasion = Occasion { why: WHY, writes: RunningWrite::Spare, renews: false };
        self.change_primary(read, &to, Some(epoch), occasion).await.map(drop)
    }
}
