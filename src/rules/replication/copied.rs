//! Copies that were made without a supervisor's replication.

use crate::rules::{election::ElectionFacts, epoch::Generation, ids::Storage};

/// Why a copy cannot be recorded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CopyRefusal {
    /// The replica is the primary's, from which others are copied.
    #[error("{0} is the primary, which is never a copy of another node")]
    IsPrimary(Storage),
    /// The replica is a sidecar's.
    #[error("{0} is a sidecar, which only its primary can bring up to date: run `quorate repo resync` instead")]
    IsSidecar(Storage),
    /// The repository does not have this generation, so the copy cannot have it either.
    #[error("generation {} is not allowed: the repository has only reached {}", .copied.0, .latest.0)]
    NoSuchGeneration {
        /// The refused generation.
        copied: Generation,
        /// The repository's generation.
        latest: Generation,
    },
}

/// Checks whether a replica may count as a copy of this generation.
pub fn check_copy(facts: &ElectionFacts, storage: &Storage, copied: Generation) -> Result<(), CopyRefusal> {
    if facts.primary.as_ref() == Some(storage) {
        return Err(CopyRefusal::IsPrimary(storage.clone()));
    }
    let latest = facts.generation.unwrap_or(Generation(-1));
    if copied.0 < 0 || copied > latest {
        return Err(CopyRefusal::NoSuchGeneration { copied, latest });
    }
    Ok(())
}
