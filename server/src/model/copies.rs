//! Replicas that wait for a catch-up, copies that were made without a supervisor, and replicas to remove.

use super::Lookup;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A replica that waits for a catch-up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct OutdatedReplica {
    /// The repository's id.
    pub repository: i64,
    /// Its path.
    pub path: String,
    /// The storage whose replica is outdated or missing.
    pub node: String,
    /// The repository's generation, to record after a copy that begins now.
    pub generation: i64,
    /// The repository's epoch, as in `1.88120`.
    pub epoch: Option<String>,
    /// Number of writes that the replica lacks; `null`: it has no data.
    pub behind: Option<i64>,
    /// The configured storages with an up-to-date replica, the primary first.
    pub up_to_date: Vec<String>,
    /// Whether the storage has never had a complete replica, so that it counts for no quorum.
    #[serde(default)]
    pub learner: bool,
    /// The copies so far; `null`: none has ended.
    #[serde(default)]
    pub attempts: Option<CopyAttempts>,
}

/// The copies after which a replica was still not up to date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CopyAttempts {
    /// Their number.
    pub count: u32,
    /// Time since the first one began.
    pub age_ms: u64,
    /// The last error; `null`: each copy succeeded, and the repository was written to meanwhile.
    pub error: Option<String>,
}

/// A part of a list of outdated replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct OutdatedReplicaPage {
    /// The replicas, in order of their repositories' ids. May be empty although there are more.
    pub replicas: Vec<OutdatedReplica>,
    /// The value of `after` for the next page; `null`: there are no more.
    pub next: Option<i64>,
}

/// A copy that was made by hand or by a script.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ManualCopy {
    /// The repository.
    pub repository: Lookup,
    /// The storage that has the copy.
    pub node: String,
    /// The repository's generation before the copy began.
    pub generation: i64,
    /// Its epoch at that time. If another primary was elected since, the copy is refused. `null`: any.
    #[serde(default)]
    pub epoch: Option<String>,
    /// Why, for the history.
    #[serde(default)]
    pub reason: Option<String>,
}

/// A recorded copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RecordedCopy {
    /// The generation that the replica has now.
    pub generation: i64,
    /// Number of writes that were acknowledged since the copy began, and that the replica lacks. 0: it is up to date.
    pub behind: i64,
}

impl RecordedCopy {
    pub(crate) fn new(generation: i64, latest: i64) -> Self {
        RecordedCopy { generation, behind: latest.saturating_sub(generation) }
    }
}

/// A replica that should no longer exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicaRemoval {
    /// The repository.
    pub repository: Lookup,
    /// The storage that has the replica.
    pub node: String,
    /// Only removes the record. The files stay on the node.
    #[serde(default)]
    pub record_only: bool,
    /// Why, for the history. Needed unless `dry_run` is set.
    #[serde(default)]
    pub reason: Option<String>,
    /// Only if the repository is still under this epoch.
    #[serde(default)]
    pub expect: Option<String>,
    /// Only say what would happen.
    #[serde(default)]
    pub dry_run: bool,
}
