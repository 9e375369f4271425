//! The facts about one repository, from one database read, and the reasons for decisions about it.

use crate::rules::{
    epoch::{Epoch, Era, FactsVersion, Generation},
    health::consensus::{MemberRow, SupervisorRow, VoteRow},
    ids::{ClusterId, RelativePath, RepositoryId, Storage, VirtualStorage},
    time::DatabaseTime,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

/// The facts for one decision, read by one statement as one snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElectionFacts {
    /// The cluster that the database belongs to.
    pub cluster: ClusterId,
    /// The repository.
    pub repository: RepositoryId,
    /// Its virtual storage.
    pub virtual_storage: VirtualStorage,
    /// Its path.
    pub relative_path: RelativePath,
    /// The current generation. `None`: no replica counts as up to date.
    pub generation: Option<Generation>,
    /// The recorded primary.
    pub primary: Option<Storage>,
    /// Its epoch.
    pub epoch: Option<Epoch>,
    /// The era of the database.
    pub era: Era,
    /// Raised by each change of the replicas, generations, deletion marks or assignments.
    pub facts_version: FactsVersion,
    /// Database time of the read.
    pub at: DatabaseTime,
    /// The replicas.
    pub replicas: Vec<ReplicaFacts>,
    /// The storages that should host the repository, including those without a replica.
    pub assignments: Vec<Storage>,
    /// The votes about the storages that hold a replica.
    pub votes: Vec<VoteRow>,
    /// All registered supervisors, including the proposer.
    pub supervisors: Vec<SupervisorRow>,
    /// The electorate of the virtual storage; only read under policy `half`.
    pub members: Vec<MemberRow>,
}

impl ElectionFacts {
    /// The replicas that have all writes, and are not marked for deletion.
    #[doc(hidden)]
    #[must_use]
    pub fn up_to_date(&self) -> BTreeSet<Storage> {
        let current =
            self.replicas.iter().filter(|replica| !replica.marked && Some(replica.generation) == self.generation);
        current.map(|replica| replica.storage.clone()).collect()
    }

    /// Returns the result of a lookup if `storage` is the primary.
    #[must_use]
    pub fn led_by(&self, storage: Storage, epoch: Option<Epoch>) -> Primary {
        Primary {
            cluster: self.cluster.clone(),
            repository: Some(self.repository),
            virtual_storage: self.virtual_storage.clone(),
            relative_path: self.relative_path.clone(),
            storage,
            epoch,
        }
    }
}

/// One replica of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaFacts {
    /// Its storage.
    pub storage: Storage,
    /// The generation of its data.
    pub generation: Generation,
    /// Whether it is marked for deletion.
    pub marked: bool,
    /// Whether its storage is assigned to the repository. Without any assignments this is `false` for every replica, so
    /// all candidates are equal.
    pub assigned: bool,
    /// The attributes of its storage.
    pub attributes: StorageAttributes,
}

/// Settings of one storage that affect elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageAttributes {
    /// Higher values are preferred; 0: never primary. Default 100.
    pub priority: i32,
    /// Whether primaries are being moved away from it. Default `false`.
    pub draining: bool,
    /// Whether it has an election penalty, so that other candidates are preferred. Default `false`.
    pub penalised: bool,
}

impl Default for StorageAttributes {
    fn default() -> Self {
        StorageAttributes { priority: 100, draining: false, penalised: false }
    }
}

/// The result of a primary lookup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primary {
    /// The cluster that issued the epoch.
    pub cluster: ClusterId,
    /// The repository. `None` if the elector only knows its virtual storage.
    pub repository: Option<RepositoryId>,
    /// Its virtual storage.
    pub virtual_storage: VirtualStorage,
    /// Its path.
    pub relative_path: RelativePath,
    /// The primary's storage.
    pub storage: Storage,
    /// The fencing token. `None` if the elector issues none; storage nodes with a fence then refuse writes.
    pub epoch: Option<Epoch>,
}

impl Primary {
    /// Returns the fence that an acknowledged write must include; `None` without an epoch.
    #[must_use]
    pub fn fence(&self) -> Option<Fence> {
        self.epoch.map(|epoch| Fence { epoch, primary: self.storage.clone() })
    }
}

/// The primary and epoch under which a write was made. The write counts only while both are current.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The epoch.
    pub epoch: Epoch,
    /// The primary of that epoch.
    pub primary: Storage,
}

/// Identifies a repository.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// By number.
    Id(RepositoryId),
    /// By virtual storage and path.
    Path(VirtualStorage, RelativePath),
}

/// Why a recorded primary is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// No primary is recorded.
    NoneRecorded,
    /// The quorum marked its node unhealthy.
    Unhealthy,
    /// Its replica is outdated.
    Outdated,
    /// Its replica was removed.
    ReplicaGone,
    /// Its replica is marked for deletion.
    Marked,
    /// It is not assigned, and there is an assigned candidate.
    Unassigned,
    /// Its priority was set to 0, and there is another candidate.
    NeverPrimary,
    /// It is draining, and there is a candidate that is not.
    Draining,
    /// It is not configured any more: no supervisor monitors it.
    NotConfigured,
    /// Its virtual storage has one primary for all repositories, which is another storage.
    VirtualStorage,
}

impl Reason {
    /// The name as stored, used as a metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::NoneRecorded => "none_recorded",
            Reason::Unhealthy => "unhealthy",
            Reason::Outdated => "outdated",
            Reason::ReplicaGone => "replica_gone",
            Reason::Marked => "marked",
            Reason::Unassigned => "unassigned",
            Reason::NeverPrimary => "never_primary",
            Reason::Draining => "draining",
            Reason::NotConfigured => "not_configured",
            Reason::VirtualStorage => "virtual_storage",
        }
    }
}

/// The reasons, as stored, for which a primary may change while automatic failover is paused: first elections, and what
/// operators asked for.
pub const PLANNED: [&str; 6] = ["none_recorded", "unassigned", "never_primary", "draining", "switchover", "balance"];

/// Why a replica is not a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The quorum marked its node unhealthy.
    Unhealthy,
    /// The quorum has no verdict about its node.
    Undecided,
    /// It is outdated.
    Outdated,
    /// It is marked for deletion.
    Marked,
    /// Its storage has priority 0.
    NeverPrimary,
}

/// The state of a repository without any candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoCandidate {
    /// No primary is recorded.
    NeverElected,
    /// The recorded primary is unhealthy.
    PrimaryNotHealthy {
        /// The recorded primary.
        storage: Storage,
        /// Its epoch.
        epoch: Option<Epoch>,
    },
    /// The recorded primary's replica is outdated or was removed.
    PrimaryOutdated {
        /// The recorded primary.
        storage: Storage,
        /// Its epoch.
        epoch: Option<Epoch>,
    },
    /// The recorded primary's replica is marked for deletion: a write to it would be lost.
    PrimaryMarked {
        /// The recorded primary.
        storage: Storage,
        /// Its epoch.
        epoch: Option<Epoch>,
    },
}

/// Why a supervisor may not commit a change now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitReason {
    /// It is not registered.
    NotRegistered,
    /// A newer process of its name is registered.
    Superseded,
    /// Its last heartbeat is older than `voter_ttl`.
    Lapsed,
    /// It is recused.
    Recused,
    /// At most half of the supervisors are live, and one registered recently: the others may return, too.
    OthersMayReturn,
    /// The virtual storage's last election was less than `vote_ttl` ago.
    TooSoon,
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            WaitReason::NotRegistered => "this supervisor is not registered",
            WaitReason::Superseded => "a newer process has registered under this supervisor's name",
            WaitReason::Lapsed => "this supervisor's last heartbeat is older than voter_ttl",
            WaitReason::Recused => "this supervisor is recused",
            WaitReason::OthersMayReturn => "at most half of the supervisors are live",
            WaitReason::TooSoon => "the last election of this virtual storage was less than vote_ttl ago",
        })
    }
}

/// Why a storage cannot become primary now. The text says what would make it possible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SwitchoverRefusal {
    /// It has no replica of the repository.
    NoReplica,
    /// Its replica is not a candidate.
    NotCandidate(Refusal),
    /// It is draining: its primaries would be moved away again.
    Draining,
    /// It is not assigned to the repository, but others are: the primary would be moved back.
    Unassigned,
    /// This supervisor may not change a primary now.
    Waits(WaitReason),
}

impl fmt::Display for SwitchoverRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SwitchoverRefusal::NoReplica => "it has no replica; choose a storage that has one",
            SwitchoverRefusal::NotCandidate(Refusal::Unhealthy) => "its node is down; start it first",
            SwitchoverRefusal::NotCandidate(Refusal::Undecided) => {
                "the supervisors have no verdict about its node; wait until a majority votes it up"
            }
            SwitchoverRefusal::NotCandidate(Refusal::Outdated) => {
                "its replica is outdated; wait until it has caught up"
            }
            SwitchoverRefusal::NotCandidate(Refusal::Marked) => "its replica is marked for deletion",
            SwitchoverRefusal::NotCandidate(Refusal::NeverPrimary) => "its priority is 0; raise it first",
            SwitchoverRefusal::Draining => "it is draining; undrain it first",
            SwitchoverRefusal::Unassigned => "it is not assigned to the repository; assign it first",
            SwitchoverRefusal::Waits(why) => return write!(f, "{why}; ask another supervisor"),
        })
    }
}
