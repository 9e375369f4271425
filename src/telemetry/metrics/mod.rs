//! All metrics with their names, labels and meanings. A test compares this list with `docs/reference/metrics.md`.
//!
//! A metric with Praefect's name and labels means the same as there. `virtual_storage` was added where a storage's name
//! alone would be ambiguous. Labels have a limited number of values: names of nodes, virtual storages and listeners, and words
//! from the code, but no repositories, paths, peers' addresses or error texts.

mod router;

pub use router::{
    ROUTED_ADDED, ROUTED_CALLS, ROUTED_CONNECTIONS, ROUTED_CONNECTIONS_REFUSED, ROUTED_REPEATS, ROUTED_WAITING,
};

/// Definition of a metric.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Metric {
    /// The full name. Exporters must not add a suffix.
    pub name: &'static str,
    /// How its values are stored.
    pub kind: Kind,
    /// Names of the labels, in the order of their values.
    pub labels: &'static [&'static str],
    /// The meaning in one sentence, without a full stop.
    pub help: &'static str,
}

const fn node_gauge(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, labels: &["virtual_storage", "storage"], help }
}

/// How the values of a metric are stored.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    /// A sum that only grows.
    Counter,
    /// The last value.
    Gauge,
    /// Durations in seconds, counted in buckets with these upper bounds.
    Histogram(&'static [f64]),
}

impl Kind {
    /// The name used by exporters.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram(_) => "histogram",
        }
    }
}

/// From the fastest probe on one machine to the longest timeout.
const SECONDS: &[f64] = &[0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// From a lookup in memory to the longest hold.
const ADDED_SECONDS: &[f64] =
    &[0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.05, 0.25, 1.0, 10.0];

/// From a crash that is detected at once to an outage without lookups for a while.
const FAILOVER_SECONDS: &[f64] = &[0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 30.0, 60.0, 300.0];

/// From a small repository on a fast network to the default deadline of a transfer.
const TRANSFER_SECONDS: &[f64] = &[0.01, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3_600.0];

/// Praefect's. Praefect does not set it in its default mode.
pub const NODE_LAST_HEALTHCHECK_UP: Metric = Metric {
    name: "gitaly_praefect_node_last_healthcheck_up",
    kind: Kind::Gauge,
    labels: &["virtual_storage", "gitaly_storage"],
    help: "1 if the node responded to its last probe with SERVING, else 0; probes that failed for a local reason \
           are ignored",
};
/// Praefect's. Praefect does not set it in its default mode.
pub const NODE_LATENCY: Metric = Metric {
    name: "gitaly_praefect_node_latency",
    kind: Kind::Histogram(SECONDS),
    labels: &["virtual_storage", "gitaly_storage"],
    help: "Duration of a probe of the node in seconds, whatever the result",
};
/// Praefect's, without the suffix `_total`.
pub const READ_DISTRIBUTION: Metric = Metric {
    name: "gitaly_praefect_read_distribution",
    kind: Kind::Counter,
    labels: &["virtual_storage", "storage"],
    help: "Number of reads that were routed to the node",
};
/// Praefect's, which does not set it in its default mode. The meaning depends on the strategy.
pub const PRIMARIES: Metric = Metric {
    name: "gitaly_praefect_primaries",
    kind: Kind::Gauge,
    labels: &["virtual_storage", "gitaly_storage"],
    help: "With strategy per_repository the number of repositories whose primary the storage is, as last \
           counted by `repositories_count`; with sql and local 1 for the virtual storage's primary and 0 for \
           the others",
};
/// Praefect's.
pub const UNAVAILABLE_REPOSITORIES: Metric = Metric {
    name: "gitaly_praefect_unavailable_repositories",
    kind: Kind::Gauge,
    labels: &["virtual_storage"],
    help: "Repositories without a replica that is healthy, up to date and not marked for deletion, as last \
           counted by `repositories_count`; absent if the count failed",
};
/// Repositories by access.
pub const REPOSITORIES: Metric = Metric {
    name: "quorate_repositories",
    kind: Kind::Gauge,
    labels: &["virtual_storage", "access"],
    help: "Repositories by what clients can do (writable, readable_only, unavailable), as last counted by \
           `repositories_count`; absent if the count failed",
};
/// Repositories that lack copies.
pub const UNDER_REPLICATED: Metric = Metric {
    name: "quorate_repositories_under_replicated",
    kind: Kind::Gauge,
    labels: &["virtual_storage"],
    help: "Repositories with fewer up-to-date replicas on healthy nodes than they should have, as last counted by \
           `repositories_count`; absent if the count failed",
};
/// Praefect's. As there, a lookup that bypasses the cache counts as a miss.
pub const SYNCED_ACCESS: Metric = Metric {
    name: "gitaly_praefect_uptodate_storages_cache_access_total",
    kind: Kind::Counter,
    labels: &["virtual_storage", "type"],
    help: "Accesses to the cache of up-to-date storages: hit, miss, populate (entry stored) and evict (entry \
           removed)",
};
/// Praefect's, with the two states of its later versions.
pub const LISTENER_RECONNECTS: Metric = Metric {
    name: "gitaly_praefect_notifications_reconnects_total",
    kind: Kind::Counter,
    labels: &["state"],
    help: "Changes of the connection for notifications from the database, by new state: connected, disconnected",
};
/// Probes by result.
pub const PROBES: Metric = Metric {
    name: "quorate_probes_total",
    kind: Kind::Counter,
    labels: &["virtual_storage", "storage", "evidence"],
    help: "Probes by result, including those that failed for a local reason",
};
/// The quorum's verdict.
pub const NODE_VERDICT: Metric = Metric {
    name: "quorate_node_verdict",
    kind: Kind::Gauge,
    labels: &["virtual_storage", "storage", "verdict"],
    help: "1 for the quorum's current verdict about the node (healthy, unhealthy, undecided), 0 for the others",
};
/// The votes behind the verdict.
pub const NODE_VOTES: Metric = Metric {
    name: "quorate_node_votes",
    kind: Kind::Gauge,
    labels: &["virtual_storage", "storage", "vote"],
    help: "Votes about the node as last read from the database: up, down, misconfigured, and none for \
           supervisors without a vote",
};
/// The size of the quorum.
pub const QUORUM_SIZE: Metric = Metric {
    name: "quorate_quorum_size",
    kind: Kind::Gauge,
    labels: &["virtual_storage", "storage"],
    help: "Number of up votes needed to consider the node healthy",
};
/// The published revision.
pub const CONSENSUS_REVISION: Metric = Metric {
    name: "quorate_consensus_revision",
    kind: Kind::Gauge,
    labels: &[],
    help: "Number of the last published consensus, which grows by one per change",
};
/// Whether this supervisor abstains.
pub const RECUSED: Metric = Metric {
    name: "quorate_recused",
    kind: Kind::Gauge,
    labels: &["reason"],
    help: "1 while this supervisor abstains because it cannot trust its own view, by reason (stalled, \
           clock_jumped, blind), else 0",
};
/// Whether the database is stale.
pub const STALE_DATABASE: Metric = Metric {
    name: "quorate_database_behind",
    kind: Kind::Gauge,
    labels: &[],
    help: "1 while the database is stale: an older backup was restored and nodes know later epochs, so that no \
           primary is elected and no write is acknowledged until a repair; else 0",
};
/// Replicas of nodes that lost their data.
pub const REPLICAS_LOST: Metric = Metric {
    name: "quorate_replicas_lost_total",
    kind: Kind::Counter,
    labels: &["virtual_storage", "storage"],
    help: "Replicas that this supervisor recorded as lost because their node lost its data; each is used again \
           after it was repaired",
};
/// Election penalties.
pub const NODE_PENALTY: Metric = Metric {
    name: "quorate_node_penalty_seconds",
    kind: Kind::Gauge,
    labels: &["virtual_storage", "storage"],
    help: "Seconds left of the election penalty that a node gets when the quorum marks it unhealthy; a \
           penalised node is elected only if there is no other candidate; 0: no penalty",
};
/// A pause of automatic failover.
pub const FAILOVER_PAUSE: Metric = Metric {
    name: "quorate_failover_pause_seconds",
    kind: Kind::Gauge,
    labels: &[],
    help: "Seconds left of the pause of automatic failover, as last read by `repositories_count`; no \
           failed primary is replaced meanwhile; 0: there is none",
};
/// Duration of rounds and heartbeats.
pub const ROUND: Metric = Metric {
    name: "quorate_round_seconds",
    kind: Kind::Histogram(SECONDS),
    labels: &[],
    help: "Seconds from a heartbeat (in profile praefect from the start of a round) until all votes were read",
};
/// Lookups of primaries, as seen by their callers.
pub const LOOKUP: Metric = Metric {
    name: "quorate_lookup_seconds",
    kind: Kind::Histogram(SECONDS),
    labels: &["outcome"],
    help: "Duration of a lookup of a primary in seconds, by outcome: ok, or the gRPC code of the error",
};
/// Successful lookups by source.
pub const ANSWERS: Metric = Metric {
    name: "quorate_lookup_answers_total",
    kind: Kind::Counter,
    labels: &["source"],
    help: "Successful lookups of a primary by source: fresh, memory (cached), failsafe (cached while the \
           database is down), behind (the database is stale)",
};
/// Elections by reason.
pub const ELECTIONS: Metric = Metric {
    name: "quorate_elections_total",
    kind: Kind::Counter,
    labels: &["virtual_storage", "outcome", "reason"],
    help: "Changes of a primary proposed by this supervisor, by outcome (elected, demoted, lost, era_changed, \
           failed) and by the reason for which the previous primary was replaced",
};
/// Duration of failovers.
pub const FAILOVER: Metric = Metric {
    name: "quorate_failover_seconds",
    kind: Kind::Histogram(FAILOVER_SECONDS),
    labels: &["virtual_storage"],
    help: "Seconds from this supervisor's first failed probe of a node until it elected the first new primary \
           instead; once per node and outage",
};
/// Repositories moved by bulk failover.
pub const BULK_FAILOVERS: Metric = Metric {
    name: "quorate_settled_total",
    kind: Kind::Counter,
    labels: &["virtual_storage"],
    help: "Repositories of dead nodes that this supervisor failed over in bulk, without waiting for a lookup; \
           also counted as elections",
};
/// Bulk failovers in progress.
pub const BULK_FAILOVER_NODES: Metric = Metric {
    name: "quorate_settling",
    kind: Kind::Gauge,
    labels: &["virtual_storage"],
    help: "Dead nodes whose repositories this supervisor is failing over in bulk, or is about to; 0 when none \
           are left",
};
/// Duration of batches of bulk failover.
pub const BULK_FAILOVER_BATCH: Metric = Metric {
    name: "quorate_settle_batch_seconds",
    kind: Kind::Histogram(SECONDS),
    labels: &[],
    help: "Duration of one batch of a bulk failover in seconds: read, decide and commit, including batches \
           without changes",
};
/// Replicas that need data.
pub const REPLICATIONS_QUEUED: Metric = Metric {
    name: "quorate_replications_queued",
    kind: Kind::Gauge,
    labels: &["virtual_storage", "storage"],
    help: "Replicas on the node that are outdated or missing, as last counted by this supervisor; absent without \
           replication",
};
/// Replication lag in writes.
pub const SIDECAR_LAG_WRITES: Metric = node_gauge(
    "quorate_sidecar_lag_writes",
    "Log entries that out-of-sync replicas lack, over the repositories whose primary is this sidecar",
);
/// Replication lag in bytes.
pub const SIDECAR_LAG_BYTES: Metric = node_gauge("quorate_sidecar_lag_bytes", "The size of those entries");
/// The size of a log.
pub const SIDECAR_LOG_BYTES: Metric =
    node_gauge("quorate_sidecar_log_bytes", "The size of the entries in the sidecar's log");
/// The limit of a log.
pub const SIDECAR_LOG_LIMIT_BYTES: Metric = node_gauge(
    "quorate_sidecar_log_limit_bytes",
    "The size to which it trims them: --log-size, or less if its disk has little room",
);
/// Free space.
pub const SIDECAR_DISK_FREE_BYTES: Metric =
    node_gauge("quorate_sidecar_disk_free_bytes", "Free space on the disk of its --data");
/// Saturated resources.
pub const SIDECAR_OVERLOADED: Metric = Metric {
    labels: &["virtual_storage", "storage", "resource"],
    ..node_gauge("quorate_sidecar_overloaded", "1 while calls are refused for the load on this resource")
};
/// Snapshots in progress.
pub const SIDECAR_IMPORTS: Metric = node_gauge("quorate_sidecar_imports", "Snapshots that the sidecar is importing");
/// Progress of snapshots.
pub const SIDECAR_IMPORT_BYTES: Metric =
    node_gauge("quorate_sidecar_import_bytes", "Bytes that it has received of them");
/// Replicas that have diverged.
pub const SIDECAR_DIVERGED: Metric = node_gauge(
    "quorate_sidecar_diverged",
    "Its replicas that differed from the others in the last hour, and needed a snapshot",
);
/// Programs of a sidecar that replicates files.
pub const SIDECAR_PROGRAMS: Metric = Metric {
    name: "quorate_sidecar_programs",
    kind: Kind::Gauge,
    labels: &["virtual_storage", "storage", "state"],
    help: "Programs of a sidecar with --files: starting, running, or stopped after a failure",
};
/// Their methods that were found to be long.
pub const SIDECAR_LONG_METHODS: Metric = node_gauge(
    "quorate_sidecar_long_methods",
    "Methods that have outlasted its --settle, and that --long does not list",
);
/// Expiry of a sidecar's certificates. The daemon records it.
pub const SIDECAR_CERTIFICATE_EXPIRY: Metric = Metric {
    name: "quorate_sidecar_certificate_expiry_timestamp_seconds",
    kind: Kind::Gauge,
    labels: &["virtual_storage", "storage", "setting"],
    help: "Unix time at which the sidecar's certificate chain expires, or the last CA of a file",
};
/// Expiry of the daemon's certificates.
pub const CERTIFICATE_EXPIRY: Metric = Metric {
    name: "quorate_certificate_expiry_timestamp_seconds",
    kind: Kind::Gauge,
    labels: &["setting"],
    help: "Unix time at which a certificate chain of the daemon expires, or the last CA of a file",
};
/// Moves of replicas.
pub const PLACEMENT_MOVES: Metric = Metric {
    name: "quorate_placement_moves",
    kind: Kind::Gauge,
    labels: &["state"],
    help: "Moves of replicas in the cluster, by state: queued, started",
};
/// What those moves copy.
pub const PLACEMENT_MOVE_BYTES: Metric = Metric {
    name: "quorate_placement_move_bytes",
    kind: Kind::Gauge,
    labels: &["state"],
    help: "The reported sizes of the replicas that those moves copy",
};
/// Replicas without a place.
pub const PLACEMENT_UNPLACED: Metric = Metric {
    name: "quorate_placement_unplaced_replicas",
    kind: Kind::Gauge,
    labels: &[],
    help: "Replicas that must move and that no node can take, by this supervisor's last plan",
};
/// When the data was last backed up.
pub const LAST_BACKUP: Metric = Metric {
    name: "quorate_last_backup_timestamp_seconds",
    kind: Kind::Gauge,
    labels: &["virtual_storage"],
    help: "Unix time of the oldest snapshot in the last complete backup of all repositories; 0: none was recorded \
           within a year; absent without sidecars",
};
/// Transfers by outcome.
pub const REPLICATIONS: Metric = Metric {
    name: "quorate_replications_total",
    kind: Kind::Counter,
    labels: &["virtual_storage", "storage", "outcome"],
    help: "Transfers to the node that this supervisor ran, by outcome: copied, failed, cancelled",
};
/// Duration of transfers.
pub const REPLICATION: Metric = Metric {
    name: "quorate_replication_seconds",
    kind: Kind::Histogram(TRANSFER_SECONDS),
    labels: &["virtual_storage", "outcome"],
    help: "Duration of a transfer of a replica's data in seconds, by outcome: copied, failed, cancelled",
};
/// Duration of store operations.
pub const STORE_OPERATION: Metric = Metric {
    name: "quorate_store_operation_seconds",
    kind: Kind::Histogram(SECONDS),
    labels: &["operation"],
    help: "Duration of a database operation in seconds, including failed ones",
};
/// Failed store operations.
pub const STORE_ERRORS: Metric = Metric {
    name: "quorate_store_errors_total",
    kind: Kind::Counter,
    labels: &["operation", "kind"],
    help: "Database operations that failed, by kind of error",
};
/// Rebuilt actors.
pub const ACTOR_RESTARTS: Metric = Metric {
    name: "quorate_actor_restarts_total",
    kind: Kind::Counter,
    labels: &["actor"],
    help: "Number of times that an actor ended and was rebuilt",
};
/// Skipped revisions.
pub const SKIPPED_REVISIONS: Metric = Metric {
    name: "quorate_skipped_revisions_total",
    kind: Kind::Counter,
    labels: &[],
    help: "Intermediate revisions that were not sent to slow subscribers",
};

#[doc(hidden)]
pub use crate::renamed::metrics::*;

/// All metrics, in the order of the documentation.
pub const ALL: &[&Metric] = &[
    &NODE_LAST_HEALTHCHECK_UP,
    &NODE_LATENCY,
    &READ_DISTRIBUTION,
    &PRIMARIES,
    &UNAVAILABLE_REPOSITORIES,
    &REPOSITORIES,
    &UNDER_REPLICATED,
    &SYNCED_ACCESS,
    &LISTENER_RECONNECTS,
    &PROBES,
    &NODE_VERDICT,
    &NODE_VOTES,
    &QUORUM_SIZE,
    &CONSENSUS_REVISION,
    &RECUSED,
    &STALE_DATABASE,
    &REPLICAS_LOST,
    &NODE_PENALTY,
    &FAILOVER_PAUSE,
    &ROUND,
    &LOOKUP,
    &ANSWERS,
    &ELECTIONS,
    &FAILOVER,
    &BULK_FAILOVERS,
    &BULK_FAILOVER_NODES,
    &BULK_FAILOVER_BATCH,
    &REPLICATIONS_QUEUED,
    &REPLICATIONS,
    &REPLICATION,
    &SIDECAR_LAG_WRITES,
    &SIDECAR_LAG_BYTES,
    &SIDECAR_LOG_BYTES,
    &SIDECAR_LOG_LIMIT_BYTES,
    &SIDECAR_DISK_FREE_BYTES,
    &SIDECAR_OVERLOADED,
    &SIDECAR_IMPORTS,
    &SIDECAR_IMPORT_BYTES,
    &SIDECAR_DIVERGED,
    &SIDECAR_PROGRAMS,
    &SIDECAR_LONG_METHODS,
    &SIDECAR_CERTIFICATE_EXPIRY,
    &CERTIFICATE_EXPIRY,
    &PLACEMENT_MOVES,
    &PLACEMENT_MOVE_BYTES,
    &PLACEMENT_UNPLACED,
    &LAST_BACKUP,
    &STORE_OPERATION,
    &STORE_ERRORS,
    &ACTOR_RESTARTS,
    &SKIPPED_REVISIONS,
    &ROUTED_CALLS,
    &ROUTED_REPEATS,
    &ROUTED_WAITING,
    &ROUTED_ADDED,
    &ROUTED_CONNECTIONS,
    &ROUTED_CONNECTIONS_REFUSED,
];
