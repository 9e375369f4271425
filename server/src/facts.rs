//! The state of a cluster at one time, as plain values.

use crate::words::{duration, millis, number};
use quorate::{
    ClusterStatus, Config,
    messages::health::NodeHealth,
    placement::PlacementReport,
    replication::ReplicationProgress,
    rules::{
        address::{AddressParts, NodeAddress},
        epoch::forgotten::DatabaseComparison,
        health::Verdict,
        ids::NodeId,
        inspection::{ChangeSummary, Stall, StateCount},
        labels::ClusterLabels,
        settings::Settings,
        sidecar::{Details, Report},
    },
    store::{Operation, UnfinishedCopy, VacuumBlocker},
};
use quorate_router::RouterStatus;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// Time covered by the list of changes.
pub(crate) const DAY: Duration = Duration::from_secs(86_400);

/// The last report of each sidecar, or why there is none.
pub(crate) type Reports = BTreeMap<NodeId, Result<Report, String>>;

/// A value and its age.
#[derive(Debug, Clone)]
pub struct Timed<T> {
    /// The value.
    pub value: T,
    /// Time since it was read.
    pub age: Duration,
}

/// When the reads of the database began.
#[derive(Debug, Clone, Copy)]
pub struct CompleteUntil {
    /// That of the votes.
    pub votes: Instant,
    /// The first of all, among them that of the changes, which can take long.
    pub all: Instant,
}

/// What a supervisor knows of its cluster.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// The supervisor's name.
    pub name: String,
    /// The configured nodes.
    pub nodes: Vec<NodeFacts>,
    /// Votes and settings, as last read from the database.
    pub cluster: Option<Timed<ClusterStatus>>,
    /// The supervisors that this one has seen leave, the latest first.
    pub departed: Vec<String>,
    /// The settings of the cluster.
    pub settings: Option<Settings>,
    /// All repositories; `None` until they have been counted.
    pub states: Option<Timed<Arc<Vec<StateCount>>>>,
    /// Whether primaries have moved since, or may have.
    pub states_outdated: bool,
    /// The changes of primaries of the last day.
    pub changes: Option<Timed<Vec<ChangeSummary>>>,
    /// The last operations that are not about records of repositories, of the same age.
    pub operations: Vec<Operation>,
    /// The last error of the database; `None` while it answers.
    pub database_error: Option<String>,
    /// The nodes whose machines also run the database.
    pub beside_database: BTreeSet<NodeId>,
    /// Database servers that accept writes although they are out of date, each with the reason.
    pub outdated_servers: Vec<String>,
    /// Duration of the last read.
    pub database_latency: Option<Duration>,
    /// A forgotten transaction that makes the database slower, and for how long it has been open.
    pub vacuum_blocker: Option<String>,
    /// Why the database is stale; `None`: it is not known to be.
    pub stale: Option<String>,
    /// What the database had forgotten.
    pub comparison: DatabaseComparison,
    /// Progress of replication; `None`: this supervisor has no replicas copied.
    pub replication: Option<ReplicationProgress>,
    /// The oldest replicas that were copied and are still not up to date.
    pub unfinished_copies: Option<Timed<Vec<UnfinishedCopy>>>,
    /// Whether failed primaries are replaced.
    pub failover: bool,
    /// Until when it is known to be complete; `None`: the database cannot be read.
    pub complete_until: Option<CompleteUntil>,
    /// Why the supervisor ended; `None` while it runs.
    pub ended: Option<String>,
    /// What waits in its router; `None`: it has none.
    pub router: Option<RouterStatus>,
    /// The name of the cluster and the zones of its nodes.
    pub labels: ClusterLabels,
    /// What the nodes report that are sidecars.
    pub sidecars: Reports,
    /// The rest of those reports.
    pub sidecar_details: BTreeMap<NodeId, Details>,
    /// The supervisor's credential files that have changed and cannot be used, each with the reason.
    pub unusable_credentials: Vec<String>,
    /// The lines of its token files that probably do not mean what they say.
    pub suspect_token_lines: Vec<String>,
    /// Some of the paths that a recovery has left without a record.
    pub unrecovered: Vec<String>,
    /// What moves; `None` until it has been read, and where replicas do not move.
    pub placement: Option<Arc<PlacementReport>>,
    /// Time since that was read.
    pub placement_age: Duration,
    /// The repositories whose calls wait or fail, the oldest first.
    pub stalls: Vec<Stall>,
    /// Time since those were read.
    pub stalls_age: Duration,
    /// The age of the oldest part that is being read again.
    pub superseded_age: Duration,
    /// The names of the parts that were never read, or whose last result is too old to go by.
    pub unread: Vec<&'static str>,
}

impl Facts {
    /// Whether a supervisor votes the node down for that reason, or because another node responds.
    pub(crate) fn says_it_does_not_serve(&self, node: &NodeId) -> bool {
        let supervisors = self.cluster.iter().flat_map(|cluster| &cluster.value.supervisors);
        supervisors
            .filter_map(|one| one.votes.get(node))
            .any(|vote| matches!(vote.reason.as_deref(), Some("not_serving" | "wrong_node")))
    }
}

/// As in `a transaction of user shop (process 4711) has been open for 8h 2m`.
pub(crate) fn vacuum_blocker(of: &VacuumBlocker) -> String {
    let since = match of.open_for {
        Some(open_for) => format!("for {}", duration(millis(open_for))),
        None => format!("since {} transactions", number(of.transactions)),
    };
    format!("{} has been open {since}", of.description)
}

/// The nodes whose address has the host of a database server.
pub(crate) fn beside_database(config: &Config) -> BTreeSet<NodeId> {
    let is_beside = |address: &str| match NodeAddress::new(address).as_ref().map(NodeAddress::place) {
        Ok(AddressParts::Tcp { host, .. } | AddressParts::Tls { host, .. } | AddressParts::Dns { host, .. }) => {
            config.database.url.names_host(host)
        }
        _ => false,
    };
    config.nodes().filter(|(_, node)| is_beside(&node.address)).map(|(node, _)| node).collect()
}

/// As in `10.0.0.1:5432: it is still on timeline 1, …`.
pub(crate) fn outdated_servers(reasons: BTreeMap<String, String>) -> Vec<String> {
    reasons.into_iter().map(|(server, why)| format!("{server}: {why}")).collect()
}

/// One configured node.
#[derive(Debug, Clone)]
pub struct NodeFacts {
    /// The node.
    pub node: NodeId,
    /// Its address.
    pub address: String,
    /// The quorum's verdict.
    pub verdict: Verdict,
    /// Time since the verdict changed; `None`: it has not, since the supervisor started.
    pub since: Option<Duration>,
    /// What this supervisor itself knows; `None`: not read.
    pub local: Option<NodeHealth>,
    /// Time until its election penalty ends.
    pub penalty: Duration,
}
