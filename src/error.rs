//! The public error type. It has one variant for each case that callers may handle differently.
//!
//! Each error has a gRPC code and tells whether a retry can help. Praefect reports "no healthy primary right now" as
//! Internal, which clients cannot tell from a bug.

use crate::{
    config::ConfigError,
    rules::{
        election::{SwitchoverRefusal, WaitReason, assignment::InvalidReplicationFactor},
        epoch::{Epoch, reports::StaleDatabase},
        ids::{Incarnation, NodeId, Storage, VirtualStorage},
    },
    store::{Current, FailoverPause, Refused, StoreError, StoreErrorKind},
};
use std::time::Duration;

/// What can go wrong. Unless a variant says otherwise, nothing was changed.
///
/// The text contains the cause: `the store is unavailable: connect: the database cannot be reached: db:5432: Connection
/// refused (os error 111)`. Print it with `{error}`; `{error:#}` of `anyhow` would repeat the cause, which
/// [`source`](std::error::Error::source) also returns as a value. No text contains a password or a token.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration is invalid. Lists all problems. Nothing was started.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The calling thread cannot run actors. Nothing was started.
    #[error(
        "a supervisor needs an actix system: call it from `#[actix::main]`, `#[actix_web::main]` or \
         `actix::System::new().block_on(…)`, not from `#[tokio::main]` or a task of `tokio::spawn`"
    )]
    NoActixSystem,
    /// The virtual storage is not configured here.
    #[error("virtual storage {0:?} does not exist")]
    VirtualStorageNotFound(VirtualStorage),
    /// The node is not configured here.
    #[error("node {0} is not configured here")]
    NodeNotFound(NodeId),
    /// The repository does not exist.
    #[error("repository not found")]
    RepositoryNotFound,
    /// There is no primary: none was elected yet or the last was demoted, and no node is eligible.
    #[error("no primary: no storage has taken over")]
    NoPrimary,
    /// The recorded primary is down, or no supervisor is configured with its storage any more, and no other node is
    /// eligible. It stays recorded.
    #[error("primary {storage} is down, or no longer configured under this name, and no other storage has taken over")]
    PrimaryNotHealthy {
        /// The recorded primary.
        storage: Storage,
        /// Its epoch.
        epoch: Option<Epoch>,
    },
    /// The repository has a primary, but this supervisor's configuration lacks its node, so there is no connection to
    /// it. Other supervisors monitor it, otherwise another primary would be elected.
    #[error(
        "the primary is {0}, which is not configured here: add it to `[[virtual_storage]]` and reload, or remove it \
         from the other supervisors' configurations"
    )]
    PrimaryNotConfigured(NodeId),
    /// The recorded primary's replica is outdated, missing or about to be deleted, and no other node is eligible. An
    /// operator can accept the data loss with `authoritative_set`.
    #[error("primary {storage} is not up to date, and no other storage has taken over")]
    PrimaryOutdated {
        /// The recorded primary.
        storage: Storage,
        /// Its epoch.
        epoch: Option<Epoch>,
    },
    /// Each repository has its own primary (`failover.election_strategy = "per_repository"`), so ask for that one.
    #[error("virtual storage {0:?} has no primary of its own: each of its repositories has one")]
    PrimaryPerRepository(VirtualStorage),
    /// This supervisor considers none of the up-to-date nodes up. (Praefect:
    /// `no healthy nodes: primary gitaly is not healthy`.)
    #[error("no healthy nodes: none of those that are up to date is up: {}", names(up_to_date))]
    NoHealthyNodes {
        /// The storages that are up to date.
        up_to_date: Vec<Storage>,
    },
    /// An election is due, but this supervisor cannot decide it now.
    #[error("an election is due but cannot be decided yet: {0}")]
    ElectionPending(WaitReason),
    /// The primary is being moved, which waits for its running writes: at most 5 seconds. Retry.
    #[error("the primary is being moved, and its running writes have not ended yet")]
    WritesRunning,
    /// Too few healthy nodes have the latest data for a write to count. Reads go on.
    #[error("a write needs {needed} healthy nodes with the latest data, and there are {ready}")]
    NoWriteQuorum {
        /// Number of such nodes.
        ready: u32,
        /// Number that a write needs.
        needed: u32,
    },
    /// The primary is not eligible, and automatic failover is paused. [`Supervisor::resume_failover`](
    /// crate::Supervisor::resume_failover) ends the pause, and a switchover is possible meanwhile.
    #[error("automatic failover is paused for another {} s by {}: {}", .0.left.as_secs(), .0.actor, .0.reason)]
    FailoverPaused(FailoverPause),
    /// The storage cannot become primary.
    #[error("{to} cannot become primary: {why}")]
    SwitchoverRefused {
        /// The storage.
        to: Storage,
        /// The rule that forbids it.
        why: SwitchoverRefusal,
    },
    /// Gave up after three attempts, because other supervisors changed the repository (or the row of the virtual
    /// storage), or because the database server was replaced and a new era began.
    #[error("gave up after three attempts: the primary or the repository kept changing, or the database was replaced")]
    Contended,
    /// The write was made under an old epoch and does not count.
    #[error("stale epoch: the repository is now under {}", current(.0))]
    StaleEpoch(Current),
    /// The write was applied by too few up-to-date replicas and does not count.
    #[error("only {copies} up-to-date replicas applied the write, and it needs {needed}")]
    TooFewCopies {
        /// Number of up-to-date replicas that applied it.
        copies: u32,
        /// Number that it needs.
        needed: u32,
    },
    /// The database is stale: nodes know of later elections, so an older backup was restored. Restore the right backup,
    /// or continue with this database by calling [`Supervisor::repair`](crate::Supervisor::repair).
    #[error("the database is stale: {0}; restore the right backup, or start a new era with `repair`")]
    DatabaseBehind(StaleDatabase),
    /// A rule forbids the change.
    #[error("{0}")]
    Refused(Refused),
    /// The replication factor is out of range.
    #[error(transparent)]
    ReplicationFactor(#[from] InvalidReplicationFactor),
    /// The database does not answer. After a timeout or a lost connection the change may have been made.
    #[error("the store is unavailable: {0}")]
    StoreUnavailable(#[source] StoreError),
    /// A newer process uses this supervisor's name. This one has stopped voting.
    #[error("superseded by incarnation {by}: a newer process has the same `name`; each supervisor needs its own")]
    Superseded {
        /// The incarnation of the newer process.
        by: Incarnation,
    },
    /// Another running process uses this supervisor's name. Nothing was started.
    #[error("the supervisor's name is in use by incarnation {held_by}, which took it less than a minute ago")]
    NameInUse {
        /// The incarnation of that process.
        held_by: Incarnation,
    },
    /// The supervisor was not ready in time. It was stopped again.
    #[error("not ready after {waited:?}: {reason}")]
    NotReady {
        /// The time limit.
        waited: Duration,
        /// What was missing.
        reason: String,
    },
    /// No answer in time. The change may have been made.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// Too many concurrent requests.
    #[error("too many concurrent requests")]
    Busy,
    /// The nodes cannot do this, or a store or manager of your own lacks an optional method.
    #[error("not supported: {0}")]
    Unsupported(&'static str),
    /// A node still has the data of an erased repository at this path.
    #[error(
        "{storage} has not yet deleted the data of the last repository at {path}: wait for that, as `quorate moves` shows it, or \
         decommission and remove the node"
    )]
    BeingErased {
        /// The path.
        path: crate::rules::ids::RelativePath,
        /// One such node.
        storage: Storage,
    },
    /// A sidecar may have data at the path of a new repository, as after a restore of the database, and has not reported it.
    #[error(
        "{storage} may have data of {path} that the database does not know, and has not reported it: start the node, and run \
         `quorate add-node` if `quorate nodes` lacks it; or give its data up with `quorate remove-node`"
    )]
    DataUnreported {
        /// The path.
        path: crate::rules::ids::RelativePath,
        /// One such node.
        storage: Storage,
    },
    /// The replicas of a repository cannot change yet: these nodes were not compared with the database since it may have gone back. Start
    /// them, or give their writes up with [`Supervisor::authoritative_set`](crate::Supervisor::authoritative_set).
    #[error("the repository keeps its replicas: {}", crate::rules::placement::Delay::Uncompared(.0.clone()))]
    Uncompared(Vec<Storage>),
    /// Sidecars have data at the path of a new repository, and an operator must say what becomes of it.
    #[error("there is data of {path} on {}: {advice}", storages.iter().map(Storage::as_str).collect::<Vec<_>>().join(", "))]
    DataExists {
        /// The path.
        path: crate::rules::ids::RelativePath,
        /// The nodes with the data.
        storages: Vec<Storage>,
        /// What the operator can do.
        advice: &'static str,
    },
    /// A sidecar has not carried out a command, or not said so.
    #[error("the sidecar {storage} has failed: {why}")]
    Sidecar {
        /// Its storage.
        storage: Storage,
        /// The cause.
        why: String,
    },
    /// The supervisor was stopped, or the actor is being rebuilt.
    #[error("the supervisor has stopped, or is restarting")]
    Stopped,
}

fn names(storages: &[Storage]) -> String {
    storages.iter().map(Storage::as_str).collect::<Vec<_>>().join(", ")
}

fn current(current: &Current) -> String {
    let epoch = current.epoch.map_or("no epoch".to_owned(), |epoch| epoch.to_string());
    let primary = current.primary.as_ref().map_or("no primary", Storage::as_str);
    format!("{epoch}, {primary}")
}

/// The gRPC status code of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i32)]
pub enum GrpcCode {
    /// INVALID_ARGUMENT.
    InvalidArgument = 3,
    /// DEADLINE_EXCEEDED.
    DeadlineExceeded = 4,
    /// NOT_FOUND.
    NotFound = 5,
    /// RESOURCE_EXHAUSTED.
    ResourceExhausted = 8,
    /// FAILED_PRECONDITION.
    FailedPrecondition = 9,
    /// ABORTED.
    Aborted = 10,
    /// INTERNAL.
    Internal = 13,
    /// UNAVAILABLE.
    Unavailable = 14,
}

impl GrpcCode {
    /// The name, as a metric's label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            GrpcCode::InvalidArgument => "invalid_argument",
            GrpcCode::DeadlineExceeded => "deadline_exceeded",
            GrpcCode::NotFound => "not_found",
            GrpcCode::ResourceExhausted => "resource_exhausted",
            GrpcCode::FailedPrecondition => "failed_precondition",
            GrpcCode::Aborted => "aborted",
            GrpcCode::Internal => "internal",
            GrpcCode::Unavailable => "unavailable",
        }
    }
}

impl Error {
    /// The gRPC status code of this error.
    #[must_use]
    pub fn grpc_code(&self) -> GrpcCode {
        match self {
            Error::Config(_)
            | Error::ReplicationFactor(_)
            | Error::VirtualStorageNotFound(_)
            | Error::PrimaryPerRepository(_)
            | Error::NodeNotFound(_) => GrpcCode::InvalidArgument,
            Error::RepositoryNotFound => GrpcCode::NotFound,
            Error::NoPrimary
            | Error::PrimaryNotHealthy { .. }
            | Error::NoHealthyNodes { .. }
            | Error::ElectionPending(_)
            | Error::WritesRunning
            | Error::NoWriteQuorum { .. }
            | Error::FailoverPaused(_)
            | Error::Superseded { .. }
            | Error::NameInUse { .. }
            | Error::NotReady { .. }
            | Error::DataUnreported { .. }
            | Error::Stopped => GrpcCode::Unavailable,
            Error::PrimaryOutdated { .. }
            | Error::PrimaryNotConfigured(_)
            | Error::Unsupported(_)
            | Error::Sidecar { .. }
            | Error::BeingErased { .. }
            | Error::DataExists { .. }
            | Error::Uncompared(_)
            | Error::StaleEpoch(_)
            | Error::DatabaseBehind(_)
            | Error::Refused(_)
            | Error::SwitchoverRefused { .. }
            | Error::NoActixSystem => GrpcCode::FailedPrecondition,
            Error::Contended | Error::TooFewCopies { .. } => GrpcCode::Aborted,
            Error::Busy => GrpcCode::ResourceExhausted,
            Error::Timeout(_) => GrpcCode::DeadlineExceeded,
            Error::StoreUnavailable(error) if error.is_transient() => GrpcCode::Unavailable,
            Error::StoreUnavailable(_) => GrpcCode::Internal,
        }
    }

    /// A stable name of the variant, for programs: `stale_epoch`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Error::Config(_) => "invalid_configuration",
            Error::NoActixSystem => "no_actix_system",
            Error::VirtualStorageNotFound(_) => "virtual_storage_not_found",
            Error::NodeNotFound(_) => "node_not_found",
            Error::RepositoryNotFound => "repository_not_found",
            Error::NoPrimary => "no_primary",
            Error::PrimaryNotHealthy { .. } => "primary_not_healthy",
            Error::PrimaryNotConfigured(_) => "primary_not_configured",
            Error::PrimaryOutdated { .. } => "primary_outdated",
            Error::PrimaryPerRepository(_) => "primary_per_repository",
            Error::NoHealthyNodes { .. } => "no_healthy_nodes",
            Error::ElectionPending(_) => "election_pending",
            Error::WritesRunning => "writes_running",
            Error::NoWriteQuorum { .. } => "no_write_quorum",
            Error::FailoverPaused(_) => "failover_paused",
            Error::SwitchoverRefused { .. } => "switchover_refused",
            Error::Contended => "contended",
            Error::StaleEpoch(_) => "stale_epoch",
            Error::TooFewCopies { .. } => "too_few_copies",
            Error::DatabaseBehind(_) => "stale_database",
            Error::Refused(_) => "refused",
            Error::ReplicationFactor(_) => "replication_factor",
            Error::StoreUnavailable(_) => "database_unavailable",
            Error::Superseded { .. } => "superseded",
            Error::NameInUse { .. } => "name_in_use",
            Error::NotReady { .. } => "not_ready",
            Error::Timeout(_) => "timeout",
            Error::Busy => "busy",
            Error::Unsupported(_) => "unsupported",
            Error::BeingErased { .. } => "being_erased",
            Error::DataUnreported { .. } => "data_unreported",
            Error::Uncompared(_) => "uncompared",
            Error::DataExists { .. } => "data_exists",
            Error::Sidecar { .. } => "sidecar_failed",
            Error::Stopped => "stopped",
        }
    }

    /// Whether a retry can succeed without a change by an operator or the caller. `false` once this supervisor was
    /// superseded: it never answers again, but the newer process does.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        if matches!(self, Error::Superseded { .. } | Error::ElectionPending(WaitReason::Superseded)) {
            return false;
        }
        match self.grpc_code() {
            GrpcCode::Unavailable | GrpcCode::Aborted | GrpcCode::ResourceExhausted | GrpcCode::DeadlineExceeded => {
                true
            }
            GrpcCode::InvalidArgument | GrpcCode::NotFound | GrpcCode::FailedPrecondition | GrpcCode::Internal => false,
        }
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        Error::StoreUnavailable(error)
    }
}

/// Access to the underlying store error.
impl Error {
    /// The kind of the store error, if the store failed.
    #[must_use]
    pub fn store_kind(&self) -> Option<&StoreErrorKind> {
        if let Error::StoreUnavailable(error) = self { Some(error.kind()) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        store::StoreOp,
        transport::{DialError, FileProblem},
    };
    use std::io;

    #[test]
    fn the_text_contains_the_cause_which_is_also_the_source() {
        let refused = || io::Error::new(io::ErrorKind::ConnectionRefused, "Connection refused");
        let store = || StoreError::with_source(StoreOp::HealthFacts, StoreErrorKind::Unreachable, refused());
        let file = || FileProblem { setting: "tls_ca", path: "ca.pem".into(), source: refused() };
        let (certificate, key) = ("c.pem".into(), "k.pem".into());
        let errors: [(Box<dyn std::error::Error>, &str); 5] = [
            (Box::new(store()), "health_facts: the database cannot be reached: Connection refused"),
            (
                Box::new(Error::from(store())),
                "the store is unavailable: health_facts: the database cannot be reached: Connection refused",
            ),
            (Box::new(file()), "tls_ca: ca.pem cannot be used: Connection refused"),
            (
                Box::new(DialError::Files { problems: vec![file()] }),
                "tls_ca: ca.pem cannot be used: Connection refused",
            ),
            (
                Box::new(DialError::Identity { certificate, key, source: Box::new(refused()) }),
                "the client certificate in c.pem and the key in k.pem cannot be used together: Connection refused",
            ),
        ];
        for (error, expected) in errors {
            assert_eq!(error.to_string(), expected);
            let mut sources = std::iter::successors(error.source(), |error| error.source());
            let has_several = error.downcast_ref().is_some_and(|error| matches!(error, DialError::Files { .. }));
            assert!(has_several || sources.any(|source| source.is::<io::Error>()), "{error:?}");
        }
    }

    #[test]
    fn a_superseded_supervisor_cannot_be_asked_again() {
        let by = Incarnation(7);
        assert!(!Error::Superseded { by }.is_retryable());
        assert_eq!(Error::Superseded { by }.grpc_code(), GrpcCode::Unavailable, "clients ask another supervisor");
        assert!(!Error::ElectionPending(WaitReason::Superseded).is_retryable());
        for waits in [WaitReason::NotRegistered, WaitReason::Recused, WaitReason::TooSoon] {
            assert!(Error::ElectionPending(waits).is_retryable());
        }
        assert!(Error::NoPrimary.is_retryable() && Error::Stopped.is_retryable());
    }
}
