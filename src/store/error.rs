//! Errors of a store: the database cannot answer.

use crate::support::causes::{Causes, with_causes};
use std::{error::Error, fmt, sync::Arc};

macro_rules! operations {
    ($($op:ident => $name:literal,)+) => {
        /// A store operation: names the failed call in errors, and is the label of its metrics.
        ///
        /// Each method has a variant. Only methods that answer a part of another one's question, or more than it, share the
        /// other's: `health_facts_since`, `incumbent` and `write_acknowledge`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum StoreOp {
            $(#[doc = concat!("`", $name, "`")] $op,)+
        }

        impl StoreOp {
            /// The name used as metric label and log field.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $(StoreOp::$op => $name,)+
                }
            }
        }
    };
}

operations! {
    Connect => "connect",
    Migrate => "migrate",
    SettingsSeed => "settings_seed",
    SettingsUpdate => "settings_update",
    SupervisorRegister => "supervisor_register",
    SupervisorHeartbeat => "supervisor_heartbeat",
    SupervisorRemove => "supervisor_remove",
    SupervisorRecuse => "supervisor_recuse",
    PenaltyRaise => "penalty_raise",
    PenaltyLift => "penalty_lift",
    NodesWatch => "nodes_watch",
    VotesWrite => "votes_write",
    EpochsGiven => "epochs_given",
    EraRaise => "era_raise",
    SuspicionTell => "suspicion_tell",
    HealthFacts => "health_facts",
    ElectionFacts => "election_facts",
    PrimaryCas => "primary_cas",
    PrimaryHistory => "primary_history",
    SettleFacts => "settle_facts",
    SettleCas => "settle_cas",
    ShardFacts => "shard_facts",
    ShardCas => "shard_cas",
    ShardHistory => "shard_history",
    RepositoryCreate => "repository_create",
    RepositoryDelete => "repository_delete",
    RepositoryRename => "repository_rename",
    GenerationIncrement => "generation_increment",
    GenerationSet => "generation_set",
    ReplicaMark => "replica_mark",
    ReplicaDelete => "replica_delete",
    AuthoritativeSet => "authoritative_set",
    AssignmentsReplace => "assignments_replace",
    StorageUpdate => "storage_update",
    RepositoriesCount => "repositories_count",
    UpToDate => "up_to_date",
    ChangesListen => "changes_listen",
    ChangesSince => "changes_since",
    VoteReasonsWrite => "vote_reasons_write",
    ClusterDetails => "cluster_details",
    Placements => "placements",
    RecentChanges => "recent_changes",
    VacuumBlocker => "vacuum_blocker",
    PrimaryChanges => "primary_changes",
    FailoverPause => "failover_pause",
    PrimariesMove => "primaries_move",
    StoragesRecorded => "storages_recorded",
    RepositoriesPage => "repositories_page",
    EpochLogs => "epoch_logs",
    EpochLogsRecord => "epoch_logs_record",
    ReplicasLose => "replicas_lose",
    RepositoriesListed => "repositories_listed",
    ForgottenRecord => "forgotten_record",
    EraCompared => "era_compared",
    ReplicationsFind => "replications_find",
    ReplicationsClaim => "replications_claim",
    ReplicationsRenew => "replications_renew",
    ReplicationEnd => "replication_end",
    ReplicationsCount => "replications_count",
    OperationBegin => "operation_begin",
    OperationEnd => "operation_end",
    Operations => "operations",
    PauseSet => "pause_set",
    DrainFor => "drain_for",
    AdmitFirstRelease => "admit_first_release",
    PraefectRestore => "praefect_restore",
    Maintenance => "maintenance",
    WritesAcknowledge => "writes_acknowledge",
    CopyRecord => "copy_record",
    Labels => "labels",
    Events => "events",
    RepositoriesAdd => "repositories_add",
    RepositoryStates => "repository_states",
    RepositoriesSearch => "repositories_search",
    WriteDemands => "write_demands",
    Placement => "placement",
    PlacementChange => "placement_change",
    Moves => "moves",
    MovesAdvance => "moves_advance",
    Deletions => "deletions",
}

/// The kind of error; one for each case that callers handle differently.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreErrorKind {
    /// The database address is malformed, or points to a database that another application uses. Says what is wrong;
    /// never contains the address, which may hold a password.
    #[error("the database address is invalid: {0}")]
    InvalidUrl(String),
    /// The server does not answer.
    #[error("the database cannot be reached")]
    Unreachable,
    /// The user name or password was refused.
    #[error("the database refused the user or the password")]
    Authentication,
    /// The server has no such database, or the file's folder does not exist.
    #[error("the database does not exist")]
    DatabaseMissing,
    /// The server is too old.
    #[error("the database server is too old: {found}; {needed} or newer is needed")]
    TooOld {
        /// The server's version.
        found: String,
        /// The oldest supported version.
        needed: String,
    },
    /// Migrations are missing and running them is disabled. Holds their names.
    #[error("the database lacks migrations, and running them is disabled; missing: {}", .0.join(", "))]
    NotMigrated(Vec<String>),
    /// The database was migrated by a newer version of quorate. Holds the unknown migrations.
    #[error("the database was migrated by a newer version; unknown migrations: {}", .0.join(", "))]
    NewerSchema(Vec<String>),
    /// The database was created by Praefect, but its schema matches none of the releases 15.0 to 18.9. Holds every
    /// difference. Nothing was changed.
    #[error("the database schema matches no Praefect release from 15.0 to 18.9: {}", .0.join("; "))]
    SchemaDiffers(Vec<String>),
    /// The server does not accept writes (a standby, or a file without write permission).
    #[error("the database is read-only")]
    ReadOnly,
    /// Another process holds a database lock beyond the deadline.
    #[error("the database is locked by another process")]
    Locked,
    /// The database did not answer in time. The statement may have taken effect.
    #[error("the database did not answer in time")]
    Timeout,
    /// The connection was lost. The statement may have taken effect.
    #[error("the connection to the database was lost")]
    ConnectionLost,
    /// A row has an invalid value. Names the column, the value and what is allowed.
    #[error("the database has an invalid row: {0}")]
    BadRow(String),
    /// Any other error.
    #[error("the database reported an error")]
    Other,
}

impl StoreErrorKind {
    #[cfg(any(feature = "postgres", feature = "sqlite"))]
    /// The error for a database in which another application uses names that our migrations need.
    pub(crate) fn taken(what: &str, remedy: &str) -> Self {
        StoreErrorKind::InvalidUrl(format!(
            "another application uses names that quorate needs in this database: {what}; nothing was changed there: {remedy}"
        ))
    }

    /// The name used as metric label; contains no text from the database.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            StoreErrorKind::InvalidUrl(_) => "invalid_url",
            StoreErrorKind::Unreachable => "unreachable",
            StoreErrorKind::Authentication => "authentication",
            StoreErrorKind::DatabaseMissing => "database_missing",
            StoreErrorKind::TooOld { .. } => "too_old",
            StoreErrorKind::NotMigrated(_) => "not_migrated",
            StoreErrorKind::NewerSchema(_) => "newer_schema",
            StoreErrorKind::SchemaDiffers(_) => "schema_differs",
            StoreErrorKind::ReadOnly => "read_only",
            StoreErrorKind::Locked => "locked",
            StoreErrorKind::Timeout => "timeout",
            StoreErrorKind::ConnectionLost => "connection_lost",
            StoreErrorKind::BadRow(_) => "bad_row",
            StoreErrorKind::Other => "other",
        }
    }
}

/// An error of a store operation, with its kind and cause.
///
/// The text contains the cause with the server's host and port, or the file.
#[derive(Debug)]
pub struct StoreError {
    op: StoreOp,
    kind: StoreErrorKind,
    cause: Option<Arc<dyn Error + Send + Sync>>,
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&with_causes(format!("{}: {}", self.op.as_str(), self.kind), self.cause()))
    }
}
impl Error for StoreError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.cause()
    }
}

impl StoreError {
    /// Creates an error without a cause.
    #[must_use]
    pub fn new(op: StoreOp, kind: StoreErrorKind) -> Self {
        Self { op, kind, cause: None }
    }
    /// Creates an error with a cause.
    #[must_use]
    pub fn with_source(op: StoreOp, kind: StoreErrorKind, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { op, kind, cause: Some(Arc::from(source.into())) }
    }
    /// The same error for another caller.
    pub(crate) fn same(&self) -> Self {
        Self { op: self.op, kind: self.kind.clone(), cause: self.cause.clone() }
    }
    /// Adds the server, or the file, as the first cause.
    #[cfg(any(feature = "postgres", feature = "sqlite"))]
    pub(crate) fn at(self, place: impl fmt::Display) -> Self {
        let at = At { place: place.to_string(), source: self.cause };
        Self { cause: Some(Arc::new(at)), ..self }
    }
    /// The same error for the operation that needed the failed one.
    #[cfg(feature = "postgres")]
    pub(crate) fn during(self, op: StoreOp) -> Self {
        Self { op, ..self }
    }
    /// The error of an operation that was not started, because the database is known to be down. `why`: the last error.
    pub(crate) fn known_down(op: StoreOp, why: &str) -> Self {
        let what = format!("repeated attempts to reach it have failed: {why}");
        Self::with_source(op, StoreErrorKind::Unreachable, what)
    }
    /// Which operation failed.
    #[must_use]
    pub fn op(&self) -> StoreOp {
        self.op
    }
    /// What went wrong.
    #[must_use]
    pub fn kind(&self) -> &StoreErrorKind {
        &self.kind
    }
    /// The cause: an error of the driver or the operating system, or a text.
    #[must_use]
    pub fn cause(&self) -> Option<&(dyn Error + 'static)> {
        self.cause.as_deref().map(|cause| cause as &(dyn Error + 'static))
    }
    /// The cause as text, or the kind if there is none.
    pub(crate) fn cause_text(&self) -> String {
        self.cause().map_or_else(|| self.kind.to_string(), |cause| Causes(cause).to_string())
    }
    /// Whether the connection was lost or failed to open. Includes refused passwords: a password may have been changed.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(
            self.kind,
            StoreErrorKind::ConnectionLost | StoreErrorKind::Unreachable | StoreErrorKind::Authentication
        )
    }
    /// Whether the same call may succeed later without an operator's action.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self.kind {
            StoreErrorKind::Unreachable
            | StoreErrorKind::ReadOnly
            | StoreErrorKind::Locked
            | StoreErrorKind::Timeout
            | StoreErrorKind::ConnectionLost => true,
            StoreErrorKind::InvalidUrl(_)
            | StoreErrorKind::Authentication
            | StoreErrorKind::DatabaseMissing
            | StoreErrorKind::TooOld { .. }
            | StoreErrorKind::NotMigrated(_)
            | StoreErrorKind::NewerSchema(_)
            | StoreErrorKind::SchemaDiffers(_)
            | StoreErrorKind::BadRow(_)
            | StoreErrorKind::Other => false,
        }
    }
}

/// Names the server or file that failed.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
#[derive(Debug, thiserror::Error)]
#[error("{place}")]
struct At {
    place: String,
    source: Option<Arc<dyn Error + Send + Sync>>,
}
