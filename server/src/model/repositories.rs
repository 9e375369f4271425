//! Answers about repositories and their primaries.

use super::Verdict;
use quorate::rules::{election, ids::RepositoryId};
use serde::{Deserialize, Serialize};
use std::{fmt::Display, str::FromStr};
use utoipa::ToSchema;

/// Which repository: its id, or its virtual storage and path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Lookup {
    /// The repository's id.
    pub id: Option<i64>,
    /// Its virtual storage. Can be left out if there is only one.
    pub virtual_storage: Option<String>,
    /// Its path.
    pub path: Option<String>,
    /// Reads the database instead of the cache, after a write was refused because of its epoch.
    #[serde(default)]
    pub latest: bool,
}

/// A repository's primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Primary {
    /// The cluster that gave the epoch. Fences of storage nodes check it.
    pub cluster: String,
    /// The virtual storage.
    pub virtual_storage: String,
    /// The repository's path.
    pub path: String,
    /// The repository's id; `null` if the virtual storage has one primary for all repositories.
    pub repository: Option<i64>,
    /// The storage that is primary.
    pub storage: String,
    /// The address of its node, without credentials.
    pub address: Option<String>,
    /// The epoch, as in `1.88120`. Writes carry it.
    pub epoch: Option<String>,
}

/// A node to read from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct UpToDateReplica {
    /// The storage, which has all acknowledged writes.
    pub storage: String,
    /// The address of its node, without credentials.
    pub address: String,
    /// The repository's primary. Calls to nodes with a fence carry its epoch, reads included.
    pub primary: Primary,
}

/// A write that storage nodes have applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Acknowledgement {
    /// The primary that a lookup returned before the write.
    pub primary: Primary,
    /// The storages that applied the write.
    pub acknowledged: Vec<String>,
}

/// An acknowledged write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Acknowledged {
    /// The repository's generation after the write.
    pub generation: i64,
}

/// Why a repository has the primary that it has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// One sentence: whether the repository can be written, and why not.
    pub headline: String,
    /// Whether it can be written.
    pub writable: bool,
    /// The virtual storage.
    pub virtual_storage: String,
    /// The path.
    pub path: String,
    /// The repository's id.
    pub repository: i64,
    /// The recorded primary.
    pub primary: Option<String>,
    /// Its epoch.
    pub epoch: Option<String>,
    /// The last change of the primary.
    pub since: Option<PrimaryChange>,
    /// The replicas, candidates first.
    pub replicas: Vec<Replica>,
    /// What would help: sentences and commands.
    pub fixes: Vec<String>,
}

/// One replica of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replica {
    /// Its storage.
    pub storage: String,
    /// The quorum's verdict about its node.
    pub verdict: Verdict,
    /// Number of writes that it lacks; `null`: its data was lost, or it has more than the repository.
    pub behind: Option<i64>,
    /// Why it cannot be primary; `null`: it can.
    pub refusal: Option<String>,
}

/// A change of one repository's primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PrimaryChange {
    /// Time since the change.
    pub age_ms: u64,
    /// The previous primary.
    pub from: Option<String>,
    /// The new primary.
    pub to: Option<String>,
    /// The reason, as one word.
    pub why: Option<String>,
    /// The supervisor that made it.
    pub supervisor: Option<String>,
    /// The epoch that began with it.
    pub epoch: String,
}

/// A part of a list of repositories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RepositoryPage {
    /// The repositories, in order of id. May be empty although there are more.
    pub repositories: Vec<Repository>,
    /// The value of `after` for the next page; `null`: there are no more.
    pub next: Option<i64>,
}

/// A part of a list of repositories in order of path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RepositoryList {
    /// The repositories. May be empty although there are more.
    pub repositories: Vec<Repository>,
    /// The value of `after` for the next page; `null`: there are no more.
    pub next: Option<String>,
}

impl RepositoryList {
    /// Describes a page.
    #[must_use]
    pub fn new(repositories: Vec<Repository>, next: Option<String>) -> Self {
        Self { repositories, next }
    }
}

/// One repository of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Repository {
    /// Its id.
    pub repository: i64,
    /// Its path.
    pub path: String,
    /// Whether it can be written.
    pub state: RepositoryState,
    /// The recorded primary.
    pub primary: Option<String>,
    /// The primary's epoch.
    pub epoch: Option<String>,
    /// The configured storages with an up-to-date replica.
    pub up_to_date: Vec<String>,
    /// Those of them whose node is healthy.
    pub healthy: Vec<String>,
    /// The storages with an outdated replica, without unassigned and removed ones.
    pub outdated: Vec<String>,
}

/// Whether a repository can be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RepositoryState {
    /// It cannot be written. `availability.access` says whether it can be read.
    Unavailable,
    /// It is under-replicated and has no copy to spare: the next failure stops its writes.
    AtRisk,
    /// It can be written, and has a copy to spare or all that it should have.
    Ok,
}

/// An error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Failure {
    /// What is wrong, and what is allowed.
    pub error: String,
    /// Whether the same request may succeed later.
    pub retryable: bool,
}

/// A [`Failure`], whose fields are fixed, with the fields that were added since. In a response all stand side by side.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FullFailure {
    /// The error.
    #[serde(flatten)]
    pub failure: Failure,
    /// What is wrong, as one word that never changes, such as `stale_epoch`.
    #[serde(default)]
    pub code: String,
    /// With `stale_epoch`: the primary to which the write can be retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<Primary>,
}

impl FullFailure {
    pub(crate) fn new(failure: Failure, code: String, primary: Option<Primary>) -> FullFailure {
        FullFailure { failure, code, primary }
    }
}

impl From<&election::Primary> for Primary {
    /// Without the address, which only a supervisor knows.
    fn from(of: &election::Primary) -> Primary {
        Primary {
            cluster: of.cluster.to_string(),
            virtual_storage: of.virtual_storage.to_string(),
            path: of.relative_path.to_string(),
            repository: of.repository.map(|id| id.0),
            storage: of.storage.to_string(),
            address: None,
            epoch: of.epoch.map(|epoch| epoch.to_string()),
        }
    }
}

impl TryFrom<&Primary> for election::Primary {
    type Error = String;
    /// The primary as the library has it, for fences. The error names the field, the value and what is allowed.
    fn try_from(of: &Primary) -> Result<election::Primary, String> {
        fn parsed<T: FromStr<Err: Display>>(field: &str, value: &str) -> Result<T, String> {
            value.parse().map_err(|error| format!("primary.{field} {value:?} is not allowed: {error}"))
        }
        Ok(election::Primary {
            cluster: parsed("cluster", &of.cluster)?,
            repository: of.repository.map(RepositoryId),
            virtual_storage: parsed("virtual_storage", &of.virtual_storage)?,
            relative_path: parsed("path", &of.path)?,
            storage: parsed("storage", &of.storage)?,
            epoch: of.epoch.as_deref().map(|epoch| parsed("epoch", epoch)).transpose()?,
        })
    }
}
