//! Port for elections of one primary per repository.

pub(super) mod history;
pub(super) mod shard;

use super::{Answer, FailoverPause, StoredSettings, operations::is_before};
use crate::rules::{
    election::{ElectionFacts, Incumbent, Target},
    epoch::{Epoch, Era, FactsVersion},
    ids::{DecisionId, RepositoryId, Storage, SupervisorName, VirtualStorage, Voter},
    time::{Age, DatabaseTime},
};
use history::{HistoryPage, HistoryPosition};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Facts for elections, and their commits.
pub trait ElectionStore: Send + Sync {
    /// Returns the facts of one repository in one snapshot; `None` if the repository does not exist. Takes no locks.
    fn election_facts<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<ElectionSnapshot>>;
    /// The same, but votes, supervisors and members may be left out, so it must decide no election.
    #[doc(hidden)]
    fn replica_facts<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<ElectionSnapshot>> {
        self.election_facts(target)
    }
    /// Prepares new connections for a failover, a few with each call. Changes no vote and no repository.
    #[doc(hidden)]
    fn warm_up<'a>(&'a self, _voter: &'a Voter) -> Answer<'a, ()> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Returns only what the facts say about the recorded primary, if that is cheaper to read. Takes no locks. `None`:
    /// no such repository, primary or replica, or the store has no such read (default); read the full facts then.
    fn incumbent<'a>(&'a self, target: &'a Target) -> Answer<'a, Option<Incumbent>> {
        let _ = target;
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Commits a decision if its facts are still current: same facts version, epoch and era, facts younger than
    /// `decision_ttl`, and a proposer that is live under its incarnation and not recused (not checked under policy
    /// `half`). A retry under the same decision id returns `Won` again.
    fn primary_cas<'a>(&'a self, proposal: &'a Proposal) -> Answer<'a, CasOutcome>;
    /// Returns the pause of automatic failover that is in force. Electors ask when all their commits were refused. `None` (default):
    /// there is none.
    fn failover_pause(&self) -> Answer<'_, Option<FailoverPause>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Returns the last changes of a repository's primary, newest first, at most `limit` (1 to 1,000).
    fn primary_history(&self, repository: RepositoryId, limit: u32) -> Answer<'_, Vec<PrimaryChange>>;
    /// The same for changes at least `until` ago. Default: those among the last 1,000.
    fn primary_history_until(
        &self,
        repository: RepositoryId,
        until: Duration,
        limit: u32,
    ) -> Answer<'_, Vec<PrimaryChange>> {
        Box::pin(async move {
            let all = self.primary_history(repository, 1_000).await?.into_iter();
            Ok(all
                .filter(|change| is_before(change.age, until))
                .take(usize::try_from(limit).unwrap_or(usize::MAX))
                .collect())
        })
    }
    /// Returns the changes of all repositories' primaries after a position, at most `limit` (1 to 1,000), or without a
    /// position only the current one. What is committed after a call is returned by a later one. An empty page means that
    /// there are no more changes yet. Takes no locks. `None` (default): the store has no such read.
    fn primary_changes<'a>(
        &'a self,
        since: Option<&'a HistoryPosition>,
        limit: u32,
    ) -> Answer<'a, Option<HistoryPage>> {
        let _ = (since, limit);
        Box::pin(std::future::ready(Ok(None)))
    }
}

/// Facts about one repository, from one read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElectionSnapshot {
    /// The facts.
    pub facts: ElectionFacts,
    /// The settings in force.
    pub settings: StoredSettings,
}

/// What must be unchanged since the facts were read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expected {
    /// The recorded epoch; `None`: there was none.
    pub epoch: Option<Epoch>,
    /// The era in force.
    pub era: Era,
    /// The facts version.
    pub facts_version: FactsVersion,
    /// When the facts were read.
    pub at: DatabaseTime,
}

/// A decision to be committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// Chosen by the proposer, so that a retry finds its own commit.
    pub decision: DecisionId,
    /// The repository.
    pub repository: RepositoryId,
    /// Its virtual storage. Used for metrics only; the repository's row decides.
    pub virtual_storage: VirtualStorage,
    /// The previous primary; `None` if none is recorded. Used for metrics only; `expected` decides.
    pub from: Option<Storage>,
    /// What must be unchanged.
    pub expected: Expected,
    /// The new primary; `None` demotes.
    pub to: Option<Storage>,
    /// The supervisor that proposes.
    pub proposer: Voter,
    /// The reason, as one word.
    pub why: String,
    /// Votes, candidates and why each of the others was not elected, as JSON.
    pub evidence: String,
}

/// Result of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum CasOutcome {
    /// The decision was committed.
    Won {
        /// The new epoch.
        #[serde(with = "raw_epoch")]
        epoch: Epoch,
    },
    /// The facts had changed. Nothing was changed: read again.
    Lost,
    /// The database is not the one that the era was recorded for. Nothing was changed: read again.
    EraChanged,
}

/// Serialises epochs as the integers that the database stores.
pub(crate) mod raw_epoch {
    use crate::rules::epoch::Epoch;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

    pub(crate) fn serialize<S: Serializer>(epoch: &Epoch, serializer: S) -> Result<S::Ok, S::Error> {
        epoch.to_i64().serialize(serializer)
    }
    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Epoch, D::Error> {
        Epoch::from_i64(i64::deserialize(deserializer)?).map_err(D::Error::custom)
    }
    #[cfg(any(feature = "postgres", feature = "sqlite"))]
    pub(crate) fn optional<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Epoch>, D::Error> {
        let raw: Option<i64> = Option::deserialize(deserializer)?;
        raw.map(|raw| Epoch::from_i64(raw).map_err(D::Error::custom)).transpose()
    }
}

/// One change of a repository's primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PrimaryChange {
    /// The epoch that started with it.
    pub epoch: Epoch,
    /// The previous primary.
    pub previous: Option<Storage>,
    /// The new primary.
    pub current: Option<Storage>,
    /// Time since the change.
    pub age: Age,
    /// The reason, as one word; `None` for a creation and for a change by a foreign writer.
    pub why: Option<String>,
    /// The supervisor that proposed it; `None` if `why` is.
    pub supervisor: Option<SupervisorName>,
    /// Evidence of the decision, as JSON; `None` if `why` is.
    pub evidence: Option<String>,
}
