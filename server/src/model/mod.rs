//! The responses of the API. The command line and the page read the same ones.
//!
//! Within one `v` fields are added, never changed or removed. Durations are in milliseconds. Names of repositories, nodes
//! and supervisors, reasons and errors are users' text: escape them wherever they are shown.

mod activity;
mod additions;
mod availability;
mod backups;
mod copies;
mod import;
pub(crate) mod operations;
mod placement;
mod repositories;
mod sidecars;
mod zones;

pub use activity::{Activity, RebuildProgress, RepositorySize, TrafficSample};
pub use additions::{FullChange, FullNode, FullStatus, HistoryKind};
pub(crate) use availability::named;
pub use availability::{
    AssumedQuorum, Availability, AvailabilityCounts, FullExplanation, FullPage, FullRepository, FullWhatIf,
    RepositoryAccess,
};
pub use backups::{CompletedBackup, LastBackup};
pub use copies::{CopyAttempts, ManualCopy, OutdatedReplica, OutdatedReplicaPage, RecordedCopy, ReplicaRemoval};
pub use import::{FullImport, FullNewRepository, Import, ImportReport, NewRepository, RefusedRepository};
pub use placement::{
    Membership, NodeLoad, PendingDeletion, Placement, PlacementOperation, PlacementRequest, ReplicaMove,
};
pub use repositories::{
    Acknowledged, Acknowledgement, Explanation, Failure, FullFailure, Lookup, Primary, PrimaryChange, Replica,
    Repository, RepositoryList, RepositoryPage, RepositoryState, UpToDateReplica,
};
pub use sidecars::{ProgramOutput, ProgramRun, Programs, Resync, Trial, Verification};
pub use zones::{NodeZone, ZoneOperation, ZoneRequest};

/// The `reason` with which a sidecar of any release adds itself. Such a request may do less than an operator's.
#[doc(hidden)]
pub const JOIN_REASON: &str = "it joins by itself";

use operations::OperationRecord;
use quorate_router::RouterStatus;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The version of all responses.
pub const VERSION: u32 = 1;
/// The request header in which a client says for how many milliseconds it waits.
#[doc(hidden)]
pub const TIMEOUT_HEADER: &str = "quorate-timeout-ms";

/// Every response, with its origin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Answer<T> {
    /// The version of the format, 1.
    pub v: u32,
    /// The supervisor that responded.
    pub from: String,
    /// Where the response comes from.
    pub source: Source,
    /// Age of the votes in the response. Counts of repositories have an age of their own.
    pub age_ms: u64,
    /// The response.
    pub data: T,
}

/// Where a response comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// The supervisor's memory.
    Memory,
    /// The database, read for this response.
    Database,
    /// The supervisor's memory while the database does not answer: changes since then are missing.
    Failsafe,
}

/// How bad something is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Nothing to do.
    Ok,
    /// Users are not affected, but something needs attention.
    Warning,
    /// Users are affected.
    Critical,
}

/// Everything that the live page shows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Overview {
    /// Whether users are affected, by what, and what to do.
    pub status: Status,
    /// All nodes, those with problems first.
    pub nodes: Vec<Node>,
    /// All supervisors, those with problems first.
    pub supervisors: Vec<Supervisor>,
    /// The database.
    pub database: Database,
    /// What would happen if one more node failed: one entry per node, the worst first. Empty until all repositories
    /// have been counted.
    pub what_if: Vec<WhatIf>,
    /// The last changes of primaries, newest first.
    pub history: Vec<Change>,
}

/// Whether users are affected, by what, and what to do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// The worst level of all problems.
    pub level: Level,
    /// One sentence: whether users are affected.
    pub headline: String,
    /// What is wrong, worst first.
    pub problems: Vec<Problem>,
    /// Number of nodes that the quorum considers healthy.
    pub nodes_healthy: usize,
    /// Number of configured nodes.
    pub nodes: usize,
    /// Number of supervisors whose votes count.
    pub supervisors_voting: usize,
    /// Number of registered supervisors, and at least `consensus.expected_supervisors`.
    pub supervisors: usize,
    /// Duration of the last read of the database; `null` if it failed.
    pub database_ms: Option<u64>,
    /// Whether a failed primary is replaced automatically.
    pub failover: bool,
    /// The repositories; `null` until they have been counted.
    pub repositories: Option<Repositories>,
}

/// One problem, and the next command to type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// How bad it is.
    pub level: Level,
    /// What is wrong.
    pub text: String,
    /// The command that shows or fixes it.
    pub command: Option<String>,
}

/// Counts of all repositories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Repositories {
    /// All repositories.
    pub total: u64,
    /// That cannot be written, including those that can still be read. `availability` tells them apart.
    pub unavailable: u64,
    /// That are under-replicated and have no copy to spare: the next failure stops their writes.
    pub at_risk: u64,
    /// Age of the counts.
    pub age_ms: u64,
}

/// One storage node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Node {
    /// Its virtual storage.
    pub virtual_storage: String,
    /// Its storage name.
    pub storage: String,
    /// Its address, without credentials.
    pub address: String,
    /// The quorum's verdict.
    pub verdict: Verdict,
    /// Time since this supervisor saw the verdict change; `null` if it has not changed since the supervisor started.
    pub since_ms: Option<u64>,
    /// The votes about the node, by supervisor.
    pub votes: Vec<Vote>,
    /// Results of this supervisor's last probes, oldest first. `true`: the node responded.
    pub probes: Vec<bool>,
    /// Number of repositories whose primary it is; `null` until they have been counted.
    pub primaries: Option<u64>,
    /// Whether its primaries are being moved away.
    pub draining: bool,
    /// Its election priority; 0: never primary.
    pub priority: i32,
    /// Time until its election penalty ends; 0: it has none.
    pub penalty_ms: u64,
}

/// The quorum's verdict about a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// A majority votes it down.
    Unhealthy,
    /// No majority for either side.
    Undecided,
    /// A majority votes it up.
    Healthy,
}

/// One supervisor's vote about a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Vote {
    /// The supervisor.
    pub supervisor: String,
    /// `up`, `down`, `misconfigured`, or `none`: no opinion.
    pub opinion: String,
    /// Why it does not vote `up`, as in `connection refused`.
    pub reason: Option<String>,
}

/// One supervisor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Supervisor {
    /// Its name.
    pub name: String,
    /// What it does.
    pub state: SupervisorState,
    /// Why it does not vote.
    pub reason: Option<String>,
    /// Its version.
    pub version: String,
    /// Time since its last heartbeat.
    pub heartbeat_ms: u64,
    /// Configured nodes that it does not probe: its configuration differs.
    pub missing_nodes: Vec<String>,
}

/// What a supervisor does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SupervisorState {
    /// Its heartbeat is overdue, so its votes do not count.
    Silent,
    /// It withholds its votes, because it cannot trust its own view.
    Recused,
    /// Its votes count.
    Voting,
}

/// The database, as this supervisor sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Database {
    /// Whether it responds.
    pub answers: bool,
    /// Duration of the last read; `null` if it failed.
    pub latency_ms: Option<u64>,
    /// The last error, without credentials.
    pub error: Option<String>,
    /// Whether it is an older backup than its nodes know: elections are off.
    pub stale: bool,
}

/// An [`Overview`], whose fields are fixed, with the fields that were added since. In a response all stand side by side.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FullOverview {
    /// The overview.
    #[serde(flatten)]
    pub overview: Overview,
    /// Whether the database has forgotten acknowledged writes.
    #[serde(default)]
    pub completeness: Completeness,
    /// Database servers that accept writes although they are out of date, each with the reason. They are not used.
    #[serde(default)]
    pub outdated_database_servers: Vec<String>,
    /// A forgotten transaction that makes the database slower; `null`: none is known.
    #[serde(default)]
    pub vacuum_blocker: Option<String>,
    /// What waits in the router of the supervisor that responded; `null`: it has none.
    #[serde(default)]
    pub router: Option<RouterStatus>,
    /// The name that operators gave the cluster; `null`: none.
    #[serde(default)]
    pub cluster: Option<String>,
    /// The zones of nodes that have one.
    #[serde(default)]
    pub zones: Vec<NodeZone>,
    /// The repositories by what clients can do; `null` until they have been counted.
    #[serde(default)]
    pub availability: Option<AvailabilityCounts>,
    /// The write quorum that the counts assume; `null` until it has been read.
    #[serde(default)]
    pub write_quorum: Option<AssumedQuorum>,
    /// What moves, and what each node holds; `null` until it has been read, and where replicas do not move.
    #[serde(default)]
    pub placement: Option<Placement>,
    /// The parts that have not been read lately, and may hide problems: `repositories`, `history`, `placement`, `recovery`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<String>,
    /// The nodes whose machines also run the database, by the hosts in their addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes_beside_database: Vec<String>,
    /// A sentence about the expected supervisors that are not registered; absent: there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_supervisors: Option<String>,
    /// Changed credential files that would stop the next start, of the supervisor that responded and of sidecars. At most 20.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unusable_credentials: Vec<String>,
    /// The lines of their token files that probably do not mean what they say, without their text. At most 20.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspect_token_lines: Vec<String>,
}

impl FullOverview {
    /// Its status, with the later fields.
    #[must_use]
    pub fn status(&self) -> FullStatus {
        let (availability, write_quorum) = (self.availability.clone(), self.write_quorum.clone());
        FullStatus { availability, write_quorum, ..FullStatus::new(self.overview.status.clone(), self.cluster.clone()) }
    }
}

/// One event of the stream of changes. Only the fields of its kind are set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ClusterChange {
    /// What has changed.
    pub what: ChangeKind,
    /// The virtual storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_storage: Option<String>,
    /// Storage name of the node, or of the new primary. Without it a repository has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<String>,
    /// Of a node: the new verdict. End your calls to one that is `unhealthy`: it may never respond to them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    /// Of a primary: the repository's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository: Option<i64>,
    /// Of a primary: the repository's path. Without it the repository was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Of a primary: the epoch that began with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<String>,
    /// Of a primary: the storage that was primary before, if the stream continues from a position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
    /// When it happened, as in `2026-12-24T08:00:00Z`, if the stream continues from a position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// Of a pause: when it ends by itself. Without it the pause has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// Of a pause: who began it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// Of a pause: why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// What a [`ClusterChange`] is about.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ChangeKind {
    /// The quorum has another verdict about a node.
    Node,
    /// A repository has another primary.
    Primary,
    /// Automatic failover was paused, or an operator has ended the pause. Only in streams that continue from a position.
    Pause,
    /// Events are missing. Look up again what you have kept.
    #[default]
    Missed,
}

/// What the nodes know about writes and elections that the database has forgotten, as after the restore of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Completeness {
    /// Nodes with records, with which the database was compared.
    pub compared: Vec<String>,
    /// Nodes that may know more than the database: they have not been up since, or keep no records.
    pub unknown: Vec<String>,
    /// Number of repositories in which forgotten writes or elections were restored since the supervisor started.
    pub restored: u64,
    /// Ids of repositories of which acknowledged writes are lost, the first 100.
    pub lost: Vec<i64>,
    /// Some of the paths at which sidecars have a repository of a lost database, and `quorate recover` has made no record.
    #[serde(default)]
    pub unrecovered: Vec<String>,
}

/// What would happen if a node failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WhatIf {
    /// Its virtual storage.
    pub virtual_storage: String,
    /// The node.
    pub storage: String,
    /// Number of repositories whose primary it is.
    pub primaries: u64,
    /// Number of repositories that would lose their writes, or their last readable copy.
    pub unavailable: u64,
    /// Expected number of primaries that would move to each other storage.
    pub moves: Vec<Move>,
}

/// Where primaries would move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Move {
    /// The storage.
    pub to: String,
    /// Expected number of repositories.
    pub repositories: u64,
}

/// A change of one or many primaries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Change {
    /// Time since the change; of several, the last one.
    pub age_ms: u64,
    /// Time between the first and the last change.
    pub took_ms: u64,
    /// The virtual storage.
    pub virtual_storage: String,
    /// Number of repositories that changed.
    pub repositories: u64,
    /// The path of the repository, if it is one.
    pub path: Option<String>,
    /// The previous primary.
    pub from: Option<String>,
    /// The new primary; `null`: none, or several.
    pub to: Option<String>,
    /// All new primaries. Empty: the repositories have none since.
    pub targets: Vec<String>,
    /// The reason, as one word.
    pub why: Option<String>,
    /// The supervisors that made the change.
    pub supervisors: Vec<String>,
    /// The highest epoch; empty for an operation.
    pub epoch: String,
    /// Set for an operation of an operator. The fields about primaries are then empty.
    pub operation: Option<OperationRecord>,
}
