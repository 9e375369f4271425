//! What clients can do with repositories: write, only read, or neither.

use super::{Explanation, Repository, WhatIf};
use quorate::rules::{
    ids::Storage,
    inspection::{Assessment, ReplicaRole, WriteDemands},
    quorum,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// What clients can do with a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RepositoryAccess {
    /// Neither read nor write.
    Unavailable,
    /// Only read: it has no write quorum, or no primary that can be written to.
    ReadableOnly,
    /// Read and write.
    Writable,
}

impl From<quorum::Access> for RepositoryAccess {
    fn from(access: quorum::Access) -> Self {
        match access {
            quorum::Access::Unavailable => Self::Unavailable,
            quorum::Access::ReadableOnly => Self::ReadableOnly,
            quorum::Access::Writable => Self::Writable,
        }
    }
}

/// All repositories by what clients can do with them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct AvailabilityCounts {
    /// That can be read and written.
    pub writable: u64,
    /// That can only be read.
    pub readable_only: u64,
    /// That can be neither read nor written.
    pub unavailable: u64,
    /// With fewer copies than they should have. Each is also in one of the three other counts.
    pub under_replicated: u64,
}

/// The write quorum that reports assume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct AssumedQuorum {
    /// `majority`, or a number of copies. There are several if routers differ, and a write must meet all.
    pub quorums: Vec<String>,
    /// The supervisors whose routers demand them. Empty: it is the setting `write_quorum`.
    pub routers: Vec<String>,
}

impl AssumedQuorum {
    pub(crate) fn of(demands: &WriteDemands) -> Self {
        Self {
            quorums: demands.in_force().iter().map(ToString::to_string).collect(),
            routers: demands.routers.keys().map(ToString::to_string).collect(),
        }
    }
}

/// What clients can do with one repository, and its copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Availability {
    /// Whether it can be written, only read, or neither.
    pub access: RepositoryAccess,
    /// Whether it has fewer `copies` than `wanted`.
    pub under_replicated: bool,
    /// Number of up-to-date replicas on healthy nodes that a write would reach.
    pub copies: u32,
    /// Number of copies that a write needs.
    pub needed: u32,
    /// Number of copies that it should have.
    pub wanted: u32,
    /// The storages that should have a replica and have never had a complete one. They count for no quorum.
    pub learners: Vec<String>,
    /// The storages with a replica that is no longer wanted. They receive no writes.
    pub unassigned: Vec<String>,
    /// The storages that have a replica or an assignment, and are not configured.
    pub removed: Vec<String>,
}

/// The names of the storages that have this role.
pub(crate) fn named(roles: &BTreeMap<Storage, ReplicaRole>, wanted: ReplicaRole) -> Vec<String> {
    roles.iter().filter(|(_, role)| **role == wanted).map(|(storage, _)| storage.to_string()).collect()
}

impl Availability {
    pub(crate) fn new(found: &Assessment, roles: &BTreeMap<Storage, ReplicaRole>) -> Self {
        Self {
            access: found.access.into(),
            under_replicated: found.is_under_replicated,
            copies: found.copies,
            needed: found.needed,
            wanted: found.wanted,
            learners: named(roles, ReplicaRole::Learner),
            unassigned: named(roles, ReplicaRole::Unassigned),
            removed: named(roles, ReplicaRole::Removed),
        }
    }
}

/// A [`Repository`] with later fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FullRepository {
    /// The repository.
    #[serde(flatten)]
    pub repository: Repository,
    /// What clients can do with it, and its copies. Supervisors of earlier versions leave it out.
    #[serde(default)]
    pub availability: Option<Availability>,
}

/// A [`RepositoryPage`](super::RepositoryPage) or a [`RepositoryList`](super::RepositoryList) with the later fields of its repositories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullPage<Position> {
    /// The repositories. May be empty although there are more.
    pub repositories: Vec<FullRepository>,
    /// The value of `after` for the next page; `None`: there are no more.
    pub next: Option<Position>,
}

/// An [`Explanation`] with later fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FullExplanation {
    /// The explanation.
    #[serde(flatten)]
    pub explanation: Explanation,
    /// What clients can do with the repository, and its copies. Supervisors of earlier versions leave it out.
    #[serde(default)]
    pub availability: Option<Availability>,
    /// What its sidecars report about lag, snapshots and divergence, a sentence each. `null`: its nodes are no sidecars. With sidecars
    /// `behind` counts changes of the in-sync set, not writes.
    #[serde(default)]
    pub sidecars: Option<Vec<String>>,
}

/// A [`WhatIf`] with later fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FullWhatIf {
    /// The forecast.
    #[serde(flatten)]
    pub what_if: WhatIf,
    /// Number of those in `unavailable` that could still be read. Not in the overview.
    #[serde(default)]
    pub readable_only: u64,
    /// Number of repositories that would become under-replicated. Not in the overview.
    #[serde(default)]
    pub under_replicated: u64,
    /// Whether the machine also runs the database. The numbers assume that the database stays up. Not in the overview.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_beside_database: bool,
}
