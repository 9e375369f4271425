//! Replaces the primary of a repository whose writes fail although its node is healthy.

use super::switchover::{Occasion, RunningWrite};
use crate::{
    error::Error,
    rules::election::{
        FailedWrites, LeftPrimary, Primary, Target, WriteFailure, is_kept_by_silent_voters, successor_of_failing,
    },
    store::PrimaryChange,
    supervisor::{Supervisor, repositories::random},
};
use std::time::Duration;

/// Number of earlier changes that are read.
const HISTORY: u32 = 100;

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Makes another replica the primary, because writes under this one have failed. Returns the new primary; `None` if nothing was
    /// changed: the evidence is not [conclusive](FailedWrites::is_conclusive), the epoch is over, failover is paused or disabled, no
    /// replica can take over, or they have been tried lately. Errors: those of [`Supervisor::switchover`].
    pub async fn replace_failing_primary(
        &self,
        primary: &Primary,
        failed: FailedWrites,
    ) -> Result<Option<Primary>, Error> {
        let id = primary.repository.ok_or(Error::RepositoryNotFound)?;
        if !failed.is_conclusive() || !self.config().failover.enabled {
            return Ok(None);
        }
        let read = self.repository(&Target::Id(id)).await?;
        // One supervisor's view does not outweigh the votes of others that are alive.
        if failed.failure == WriteFailure::Unreachable
            && !is_kept_by_silent_voters(&read.facts, &read.settings.settings)
        {
            return Ok(None);
        }
        // The store enforces a pause. This only saves the attempts.
        if read.facts.epoch != primary.epoch || self.maintenance().await.is_ok_and(|now| now.pause.is_some()) {
            return Ok(None);
        }
        let left = |change: PrimaryChange| {
            let failure = WriteFailure::of(change.why.as_deref()?)?;
            let age = Duration::from_micros(u64::try_from(change.age.0).unwrap_or(0));
            Some(LeftPrimary { storage: change.previous?, failure, age })
        };
        let earlier: Vec<_> = self.primary_history(id, HISTORY).await?.into_iter().filter_map(left).collect();
        let proposer = self.voter().ok_or(Error::Stopped)?;
        let Some(to) = successor_of_failing(&read.facts, &read.settings.settings, &proposer, &earlier, random()) else {
            return Ok(None);
        };
        // Writes that wait for replicas in vain would only delay the change.
        let writes = if failed.failure == WriteFailure::Primary { RunningWrite::Await } else { RunningWrite::Ignore };
        let occasion = Occasion { why: failed.failure.as_str(), writes, renews: false };
        self.change_primary(read, &to, primary.epoch, occasion).await.map(Some)
    }
}
