//! What supervisors and routers have in common with sidecars, and how a supervisor responds to a sidecar's primary.
//! `sidecar/README.md` has the protocol.

mod checks;
mod control;
mod creation;
mod export;
mod identity;
mod mode;
mod programs;
mod report;
mod versions;

pub use checks::{Check, CheckKind, Doubts, needs_check};
pub use control::{BackupCall, Command, FromSidecar, Hello, Order, Reply, Request, RequestKind, ToSidecar};
pub use creation::{Creation, CreationRefusal, Holding, HoldingsQuery, Inventory, NodeData, first_replicas};
#[doc(hidden)]
pub use export::{ExportCondition, ExportHead, ExportStart};
pub use identity::{Lineage, RESPONDER_KEY, Responder, Roster, Sightings, Stamp, is_same_disk, wrong_node};
#[doc(hidden)]
pub use mode::{FILES_LOG_PREFIX, GIVEN_UP, storages_of_files, wrong_mode};
#[doc(hidden)]
pub use programs::{
    PROGRAM_FAILED, ProgramRun, ProgramState, ProgramVersion, Programs, SeedCall, check_port_name, flag_of_port,
    is_wake_due, last_served, next_in_turn,
};
pub use report::{Condition, Finding, Report, Totals, Usage};
pub use versions::{Details, SidecarMessage, SupervisorMessage, Versions};

use super::{
    election::{ElectionFacts, Refusal, SwitchoverRefusal, check_switchover},
    epoch::{Epoch, Era, FactsVersion},
    ids::{EpochLogId, RepositoryId, Storage, Voter},
    quorum::{ReplicaSet, WriteQuorum},
    settings::Settings,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The identity of a sidecar's epoch log begins with this. So the database knows which nodes are sidecars, also while they are down.
pub const LOG_PREFIX: &str = "sidecar-";

/// Metadata of a router's call: its [`Route`], as percent-encoded JSON.
pub const ROUTE_KEY: &str = "quorate-route";
/// Metadata of a write whose earlier attempt may have been applied: the milliseconds since its first attempt.
pub const AGE_KEY: &str = "quorate-request-age";
/// The number of those attempts that ended with [`Outcome::Crashed`].
pub const CRASHES_KEY: &str = "quorate-request-crashes";
/// Metadata of a call whose repository a router may just have created, and then discards if no write has an effect. A sidecar that does
/// not know the path asks its service whether it accepts it.
#[doc(hidden)]
pub const CREATED_KEY: &str = "quorate-created";
/// Metadata of a sidecar's response: its [`Outcome`]. In the trailers if the sidecar has ended a stream.
pub const OUTCOME_KEY: &str = "quorate-outcome";
/// Metadata of a read's response that the sidecar has to its end. A router passes it on only as a whole, so that it can retry the read.
pub const WHOLE_KEY: &str = "quorate-whole";
/// Metadata of a response that is confirmed message by message. A router holds none of it back, even if the call is a write.
#[doc(hidden)]
pub const STREAM_KEY: &str = "quorate-stream";
/// Metadata of a call whose router knows that the sidecar replicates files. Another router may have taken a write for a read.
#[doc(hidden)]
pub const FILES_KEY: &str = "quorate-files";
/// Precedes the method of a health check or of reflection for a repository's program, so that the fence checks the call like any other.
#[doc(hidden)]
pub const PROGRAM_PREFIX: &str = "/quorate.node.v1.Program";

/// Whether the node with this epoch log is a sidecar.
#[must_use]
pub fn is_sidecar(log: &EpochLogId) -> bool {
    log.as_str().starts_with(LOG_PREFIX)
}

/// What a sidecar tells the router about a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The response is the service's, and nothing is left to record.
    Confirmed,
    /// The attempt had no effect, and another may succeed.
    Refused,
    /// The attempt had no effect, and another would end the same way.
    Invalid,
    /// A write may have been applied: retry it under the same id.
    Interrupted,
    /// The same, because the service crashed during it.
    Crashed,
    /// An earlier attempt may have been applied, and no retry can tell.
    Unknown,
}

impl Outcome {
    /// The value of [`OUTCOME_KEY`].
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Outcome::Confirmed => "confirmed",
            Outcome::Refused => "refused",
            Outcome::Invalid => "invalid",
            Outcome::Interrupted => "interrupted",
            Outcome::Crashed => "crashed",
            Outcome::Unknown => "unknown",
        }
    }

    /// Reads such a value.
    #[must_use]
    pub fn of(value: &[u8]) -> Option<Self> {
        use Outcome::{Confirmed, Crashed, Interrupted, Invalid, Refused, Unknown};
        [Confirmed, Refused, Invalid, Interrupted, Crashed, Unknown]
            .into_iter()
            .find(|outcome| outcome.as_str().as_bytes() == value)
    }
}

/// An election, as the database recorded it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The repository that has the path. The log of another one says nothing about the data.
    pub repository: RepositoryId,
    /// The fencing token.
    pub epoch: Epoch,
    /// `None`: the repository was removed under this epoch, which ends it.
    pub primary: Option<Storage>,
}

impl Claim {
    /// `None`: the repository has no primary.
    #[must_use]
    pub fn of(facts: &ElectionFacts) -> Option<Self> {
        Some(Self { repository: facts.repository, epoch: facts.epoch?, primary: Some(facts.primary.clone()?) })
    }

    /// Whether the database was replaced since this election, and has neither it nor a later one.
    #[must_use]
    pub fn is_forgotten(&self, facts: &ElectionFacts) -> bool {
        self.epoch.era() < facts.era && facts.epoch <= Some(self.epoch) && Claim::of(facts).as_ref() != Some(self)
    }

    /// Whether it replaces the other one.
    #[must_use]
    pub fn is_after(&self, other: &Claim) -> bool {
        (self.epoch, self.primary.is_none()) > (other.epoch, other.primary.is_none())
    }
}

/// What a router or a copier has read from the database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The election.
    pub claim: Claim,
    /// Orders the routes of one election. Routes of one version differ if configurations do.
    pub version: (Era, FactsVersion),
    /// The nodes that receive writes.
    pub hosts: BTreeSet<Storage>,
    /// The write quorum.
    pub copies: usize,
    /// `router.copies`. `None`: the write quorum is a majority.
    pub demanded: Option<u32>,
}

impl Route {
    /// The route to a repository with these replicas.
    #[must_use]
    pub fn new(claim: Claim, version: (Era, FactsVersion), replicas: &ReplicaSet, quorum: WriteQuorum) -> Self {
        let demanded = match quorum {
            WriteQuorum::Majority => None,
            WriteQuorum::AtLeast(copies) => Some(copies),
        };
        let (hosts, copies) = (replicas.hosts().cloned().collect(), replicas.needed(quorum) as usize);
        Self { claim, version, hosts, copies, demanded }
    }

    /// What a primary goes on with after a call with the `other` route. `None`: nothing changes.
    #[must_use]
    pub fn updated(&self, other: Route) -> Option<Route> {
        if other.version != self.version {
            return (other.version > self.version).then_some(other);
        }
        // While a configuration is rolled out, routers take turns. Their hosts must not.
        let is_known = other.hosts.is_subset(&self.hosts) && other.copies == self.copies;
        (!is_known).then(|| Route { hosts: self.hosts.union(&other.hosts).cloned().collect(), ..other })
    }
}

/// A place in the log. Two replicas at the same position have the same data. Later epochs sort last, then longer logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The epoch under which the last entry was written.
    pub epoch: Epoch,
    /// The number of entries.
    pub index: u64,
    /// A random number that the writing primary drew when it began. It writes no index twice under one number.
    pub run: u64,
}

/// Why a replica's data may not be what its log says. It ends with an import. The gravest sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Doubt {
    /// As primary it gave a response that a majority contradicted.
    Outvoted,
    /// Its response differed from the primary's, or an operator asked for a resync.
    Diverged,
    /// The service or the machine crashed at the wrong time: the data may have writes that the log lacks.
    Uncertain,
}

/// What a replica has. The better source for the others sorts last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// No log. The service may have data all the same, so two blank replicas are not equal.
    Blank,
    /// No log either, but the data of a repository at this path that a restored database has forgotten. Its log ended here.
    Inherited(Position),
    /// Every write that it has confirmed, but no position.
    Doubtful(Doubt),
    /// Exactly the writes up to this position.
    At(Position),
}

impl State {
    /// `None` unless it is certain.
    #[must_use]
    pub fn position(self) -> Option<Position> {
        match self {
            State::At(position) => Some(position),
            State::Blank | State::Inherited(_) | State::Doubtful(_) => None,
        }
    }
}

/// What becomes of a primary's request to hand over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandOver {
    /// The wanted replica gets a new epoch.
    Elect,
    /// The primary is recorded as outdated, because an election would prefer it to the wanted replica, and undo the change.
    StepAside,
    /// The primary asks again.
    Wait,
}

/// Decides about a primary that is no fit source, and asks for `wanted`, which may be itself.
#[must_use]
pub fn hand_over(facts: &ElectionFacts, settings: &Settings, proposer: &Voter, wanted: &Storage) -> HandOver {
    use SwitchoverRefusal::{Draining, NotCandidate, Unassigned};
    match check_switchover(facts, settings, proposer, wanted) {
        Ok(()) => HandOver::Elect,
        Err(Draining | Unassigned | NotCandidate(Refusal::NeverPrimary)) if facts.primary.as_ref() == Some(wanted) => {
            HandOver::Elect
        }
        Err(Draining | Unassigned) => HandOver::StepAside,
        Err(_) => HandOver::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_takes_the_latest_route_and_the_hosts_of_all_configurations() {
        let route = |version, hosts: &str, copies| Route {
            claim: Claim { repository: RepositoryId(1), epoch: "1.1".parse().unwrap(), primary: None },
            version: (Era(1), FactsVersion(version)),
            hosts: hosts.chars().map(|name| name.to_string().parse().unwrap()).collect(),
            copies,
            demanded: None,
        };
        for (other, expected) in [
            (route(4, "abcde", 3), None),
            (route(5, "ab", 2), None),
            (route(5, "abd", 2), Some(route(5, "abcd", 2))),
            (route(5, "abc", 1), Some(route(5, "abc", 1))),
            (route(6, "a", 1), Some(route(6, "a", 1))),
        ] {
            assert_eq!(route(5, "abc", 2).updated(other), expected);
        }
    }
}
