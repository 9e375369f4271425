//! What a sidecar tells operators. Only reports and placement depend on it.

use crate::rules::{
    ids::{EpochLogId, RepositoryId, Storage},
    placement::Space,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

/// The state of one sidecar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The identity of its epoch log.
    pub log: EpochLogId,
    /// Why it does not serve.
    pub problem: Option<String>,
    /// A limited number, the gravest first.
    pub findings: Vec<Finding>,
    /// Of all findings, listed or not.
    pub totals: Totals,
    /// The repositories with [`Condition::Blocked`], listed or not.
    pub blocked: BTreeSet<RepositoryId>,
    /// How full it is.
    pub usage: Usage,
}

/// What a sidecar has last measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The size of all its repositories. `None`: the service does not tell.
    pub bytes: Option<u64>,
    /// The file system of its log, which is taken to be that of the data.
    pub space: Option<Space>,
}

/// Something about one replica: the sidecar's own, or another of a repository whose primary it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The repository.
    pub path: String,
    /// The replica.
    pub storage: Storage,
    /// What it is.
    pub condition: Condition,
    /// The time since it began or happened.
    pub age: Duration,
}

/// The content of a [`Finding`]. The gravest sorts first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Condition {
    /// The repository has served no call for seconds, for this reason.
    Blocked(String),
    /// The last snapshot, or the last attempt of a write, has failed for this reason.
    Failing(String),
    /// As primary it had a result that a majority contradicted, so it imports a snapshot or has done so.
    Outvoted {
        /// The write that showed it. `None`: a verification did.
        method: Option<String>,
    },
    /// Its data or its response differed from the primary's, so it imports a snapshot or has done so.
    Diverged {
        /// The write that showed it. `None`: a verification did.
        method: Option<String>,
    },
    /// It has received this much of a snapshot.
    Importing {
        /// In bytes.
        bytes: u64,
    },
    /// It is out of sync, and lacks at least this much of the primary's log.
    Lagging {
        /// The number of entries.
        writes: u64,
        /// Their size.
        bytes: u64,
    },
}

/// For metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// The entries that other replicas lack.
    pub lag_writes: u64,
    /// Their size.
    pub lag_bytes: u64,
    /// The imports in progress.
    pub imports: u64,
    /// What they have received.
    pub import_bytes: u64,
    /// The replicas that have diverged lately.
    pub diverged: u64,
}
