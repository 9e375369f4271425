//! Replaces a primary that passes its health checks and cannot write: a gray failure.
//!
//! One router's evidence is enough, because a needless change costs milliseconds. But the fault may lie in the request, and then follows
//! the primary to each node. So a storage that was left is not chosen again for a while, and the changes of a repository are limited.

use super::{ElectionFacts, check_switchover, consensus_of, pick};
use crate::rules::{
    health::Verdict,
    ids::{Storage, Voter},
    settings::Settings,
};
use std::{cmp::Reverse, time::Duration};

/// How long all writes must have failed.
const LASTING: Duration = Duration::from_secs(1);
/// The time for which earlier changes count, and their maximum number in it.
const WINDOW: (Duration, usize) = (Duration::from_secs(600), 6);

/// How a write has failed at its primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WriteFailure {
    /// Too few replicas applied it, although enough are healthy and up to date.
    Replication,
    /// The primary's service or disk failed.
    Primary,
    /// The router does not reach the primary's node.
    Unreachable,
}

impl WriteFailure {
    /// The reason in the history of primaries.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            WriteFailure::Replication => "replication_failed",
            WriteFailure::Primary => "writes_failed",
            WriteFailure::Unreachable => "unreachable",
        }
    }

    /// The failure for which a primary was changed with this reason.
    #[cfg(feature = "runtime")]
    pub(crate) fn of(why: &str) -> Option<Self> {
        let all = [WriteFailure::Replication, WriteFailure::Primary, WriteFailure::Unreachable];
        all.into_iter().find(|failure| failure.as_str() == why)
    }

    /// How long the storage is not chosen again. Failed replication may have been the fault of the replica that took over.
    fn exclusion(self) -> Duration {
        match self {
            WriteFailure::Replication | WriteFailure::Unreachable => Duration::from_secs(10),
            WriteFailure::Primary => WINDOW.0,
        }
    }
}

/// The writes that have failed under one epoch since the last that succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailedWrites {
    /// How the last one failed.
    pub failure: WriteFailure,
    /// Their number.
    pub count: u32,
    /// The time since the first was sent.
    pub lasting: Duration,
}

impl FailedWrites {
    /// Whether another primary is to be tried.
    #[must_use]
    pub fn is_conclusive(&self) -> bool {
        self.lasting >= LASTING && (self.failure != WriteFailure::Primary || self.count >= 3)
    }
}

/// Whether the primary is not voted down although no supervisor votes it up that has sent a heartbeat within half of `voter_ttl`. Supervisors
/// that were lost together with the primary would otherwise keep it in office. Its successor still needs a majority of unexpired votes.
#[must_use]
#[doc(hidden)]
pub fn is_kept_by_silent_voters(facts: &ElectionFacts, settings: &Settings) -> bool {
    let Some(primary) = &facts.primary else { return false };
    let recent = Settings { voter_ttl: settings.voter_ttl.checked_div(2).unwrap_or_default(), ..settings.clone() };
    let recent = consensus_of(facts, &recent, primary).tally;
    recent.up == 0 && recent.down > 0 && consensus_of(facts, settings, primary).verdict != Verdict::Unhealthy
}

/// An earlier change of a repository's primary after failed writes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct LeftPrimary {
    /// The primary that was replaced.
    pub storage: Storage,
    /// Why.
    pub failure: WriteFailure,
    /// The time since.
    pub age: Duration,
}

/// Returns the storage that is tried next; `None` if the primary stays. `seed` breaks ties.
#[must_use]
#[doc(hidden)]
pub fn successor_of_failing(
    facts: &ElectionFacts,
    settings: &Settings,
    proposer: &Voter,
    earlier: &[LeftPrimary],
    seed: u64,
) -> Option<Storage> {
    if earlier.iter().filter(|left| left.age < WINDOW.0).count() >= WINDOW.1 {
        return None;
    }
    let left = |storage: &Storage| earlier.iter().filter(|left| left.storage == *storage).min_by_key(|left| left.age);
    let possible = facts.replicas.iter().filter(|replica| {
        facts.primary.as_ref() != Some(&replica.storage)
            && left(&replica.storage).is_none_or(|left| left.age >= left.failure.exclusion())
            && check_switchover(facts, settings, proposer, &replica.storage).is_ok()
    });
    let ranked = possible.map(|replica| {
        let has_failed = left(&replica.storage).is_some_and(|left| left.age < WINDOW.0);
        ((has_failed, replica.attributes.penalised, Reverse(replica.attributes.priority)), &replica.storage)
    });
    let best = ranked.clone().map(|(rank, _)| rank).min()?;
    let equals: Vec<Storage> = ranked.filter(|(rank, _)| *rank == best).map(|(_, storage)| storage.clone()).collect();
    pick(&equals, seed).cloned()
}
