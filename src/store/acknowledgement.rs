//! Writes that storage nodes have applied, and what makes them count.

use super::Acknowledged;
use crate::rules::{
    election::Fence,
    ids::{RepositoryId, Storage},
    quorum::{ReplicaSet, WriteQuorum},
};
use std::collections::BTreeSet;

/// A write that storage nodes have applied. It counts once the database has acknowledged it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppliedWrite {
    /// The repository.
    pub repository: RepositoryId,
    /// The epoch and primary under which the write was made.
    pub fence: Fence,
    /// The storages that applied it, the primary among them.
    pub applied: BTreeSet<Storage>,
    /// How many copies it needs.
    pub copies: Copies,
    /// The configured storages, from which [`Copies::MajorityOf`] follows by [`rules::quorum`](crate::rules::quorum). Empty: not known.
    pub configured: BTreeSet<Storage>,
}

impl AppliedWrite {
    /// Creates a description.
    #[must_use]
    pub fn new(repository: RepositoryId, fence: Fence, applied: BTreeSet<Storage>, copies: Copies) -> Self {
        Self { repository, fence, applied, copies, configured: BTreeSet::new() }
    }

    /// The number of copies that it needs in a repository with these assignments and unmarked replicas.
    pub(super) fn needed(&self, assigned: &BTreeSet<Storage>, recorded: &BTreeSet<Storage>) -> u32 {
        match self.copies {
            Copies::AtLeast(copies) => copies,
            Copies::MajorityOf(configured) if self.configured.is_empty() => {
                let assigned = u32::try_from(assigned.len()).ok().filter(|assigned| *assigned > 0);
                (assigned.unwrap_or(configured) / 2).saturating_add(1)
            }
            Copies::MajorityOf(_) => {
                ReplicaSet::new(&self.configured, assigned, recorded).needed(WriteQuorum::Majority)
            }
        }
    }
}

/// How many up-to-date replicas must have applied a write, so that it counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Copies {
    /// This many.
    AtLeast(u32),
    /// The majority, among this number of configured storages. Without [`AppliedWrite::configured`]: more than half of the
    /// assigned storages, or of this number if there are none.
    MajorityOf(u32),
}

/// Whether an applied write counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WriteResult {
    /// It counts.
    Acknowledged(Acknowledged),
    /// It does not count, because too few up-to-date replicas applied it. Nothing was changed.
    TooFewCopies {
        /// Number of up-to-date replicas that applied it.
        copies: u32,
        /// Number that it needs.
        needed: u32,
    },
    /// Another transaction holds the repository. Repeat its writes without those of other repositories, which need not wait for it
    /// then.
    Locked,
}
