//! The metrics of the router.

use super::{ADDED_SECONDS, Kind, Metric};

/// Calls through the router.
pub const ROUTED_CALLS: Metric = Metric {
    name: "quorate_routed_calls_total",
    kind: Kind::Counter,
    labels: &["kind", "virtual_storage", "storage", "outcome"],
    help: "Calls that the router has completed, by kind (read, write), by the node that responded last (empty: none did) \
           and by outcome: ok, or the gRPC code of the error",
};
/// Repeated calls.
pub const ROUTED_REPEATS: Metric = Metric {
    name: "quorate_routed_repeats_total",
    kind: Kind::Counter,
    labels: &["kind"],
    help: "Calls that the router retried, because the node had failed or refused them, by kind",
};
/// Calls that wait in the router.
pub const ROUTED_WAITING: Metric = Metric {
    name: "quorate_routed_waiting",
    kind: Kind::Gauge,
    labels: &[],
    help: "Calls that wait in the router for a primary or an up-to-date replica",
};
/// The time that the router adds.
pub const ROUTED_ADDED: Metric = Metric {
    name: "quorate_routed_added_seconds",
    kind: Kind::Histogram(ADDED_SECONDS),
    labels: &["kind"],
    help: "Seconds of a call in the router itself, by kind: until the node that responded was called, and for the \
           acknowledgement of a write",
};
/// Open TCP connections.
pub const ROUTED_CONNECTIONS: Metric = Metric {
    name: "quorate_routed_connections",
    kind: Kind::Gauge,
    labels: &["listener"],
    help: "Open connections of a `[[router.tcp]]`, by its configured address",
};
/// TCP connections that have not reached the program.
pub const ROUTED_CONNECTIONS_REFUSED: Metric = Metric {
    name: "quorate_routed_connections_refused_total",
    kind: Kind::Counter,
    labels: &["listener"],
    help: "Connections of a `[[router.tcp]]` that were reset at its limit, or because no program took them",
};
