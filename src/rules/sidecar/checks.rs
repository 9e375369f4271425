//! What a sidecar wants a repository's primary to find out about its replica. It asks a supervisor, which knows the primary or elects one.

use crate::rules::{
    election::ElectionFacts,
    ids::{NodeId, RepositoryId},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

/// One attempt to check a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The repository.
    pub repository: RepositoryId,
    /// What its primary is to do.
    pub kind: CheckKind,
}

/// The command that a [`Check`] leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CheckKind {
    /// The replica is in doubt. [`Command::Confirm`](super::Command::Confirm) repairs it, or drops it from the in-sync set.
    Confirm,
    /// [`Command::Verify`](super::Command::Verify).
    Verify,
}

impl CheckKind {
    /// Maximum number of these checks that are in progress on one control stream. A verification reads all data of its repository.
    #[must_use]
    pub const fn in_progress_max(self) -> usize {
        match self {
            Self::Confirm => 128,
            Self::Verify => 2,
        }
    }
}

/// Whether the database counts on this node's replica. Only then is it worth a [`Check`]: the copier repairs all others.
#[must_use]
pub fn needs_check(facts: &ElectionFacts, node: &NodeId) -> bool {
    facts.virtual_storage == node.virtual_storage && facts.up_to_date().contains(&node.storage)
}

/// The replicas of one sidecar that are in doubt, although the database may have them as up to date.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doubts {
    /// Their number.
    pub total: u64,
    /// Their repositories, [`Doubts::LISTED_MAX`] at most.
    pub listed: BTreeSet<RepositoryId>,
    /// For how long the oldest has been in doubt.
    pub age: Duration,
}

impl Doubts {
    /// Maximum number of repositories in a report.
    pub const LISTED_MAX: usize = 1_000;

    /// Whether the replica of this repository is among them. `None`: it is not listed, and neither are others.
    #[must_use]
    pub fn contains(&self, repository: RepositoryId) -> Option<bool> {
        let is_listed = self.listed.contains(&repository);
        (is_listed || self.listed.len() as u64 == self.total).then_some(is_listed)
    }
}
