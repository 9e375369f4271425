//! The write quorum that reports assume: what the cluster's writers demand.

use crate::rules::{
    ids::SupervisorName,
    quorum::{ReplicaSet, WriteQuorum},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
    time::Duration,
};

/// How long a router's demand counts after its supervisor last stored it. Longer than a restart, so that reports do not fall back to
/// a weaker quorum meanwhile.
pub const DEMAND_TTL: Duration = Duration::from_secs(15 * 60);

/// What the writers of a cluster demand.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct WriteDemands {
    /// The demands of routers by their supervisors, none older than [`DEMAND_TTL`].
    pub routers: BTreeMap<SupervisorName, BTreeSet<WriteQuorum>>,
    /// The operator's setting, which applies without routers; `None`: it was never set.
    pub setting: Option<WriteQuorum>,
}

impl WriteDemands {
    /// The setting, by default the one copy that `Supervisor::acknowledge` accepts.
    #[must_use]
    pub fn without_routers(&self) -> WriteQuorum {
        self.setting.unwrap_or(WriteQuorum::AtLeast(1))
    }

    /// The quorums that a writable repository meets: those of the routers, or else the setting.
    #[must_use]
    pub fn in_force(&self) -> BTreeSet<WriteQuorum> {
        let of_routers: BTreeSet<WriteQuorum> = self.routers.values().flatten().copied().collect();
        if of_routers.is_empty() { [self.without_routers()].into() } else { of_routers }
    }

    /// The strictest quorum in force. It depends on the repository: a majority can be more or fewer than a fixed number.
    pub(super) fn strictest(&self, replicas: &ReplicaSet) -> WriteQuorum {
        let of_routers = self.routers.values().flatten().copied();
        of_routers.max_by_key(|quorum| replicas.needed(*quorum)).unwrap_or_else(|| self.without_routers())
    }
}

impl fmt::Display for WriteQuorum {
    /// `majority`, or the number of copies.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WriteQuorum::Majority => f.write_str("majority"),
            WriteQuorum::AtLeast(copies) => copies.max(&1).fmt(f),
        }
    }
}

/// A text that is no write quorum.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it must be `majority`, or a number of copies of at least 1")]
#[non_exhaustive]
pub struct InvalidWriteQuorum;

impl FromStr for WriteQuorum {
    type Err = InvalidWriteQuorum;
    fn from_str(text: &str) -> Result<Self, InvalidWriteQuorum> {
        match (text, text.parse()) {
            ("majority", _) => Ok(WriteQuorum::Majority),
            (_, Ok(copies @ 1..)) => Ok(WriteQuorum::AtLeast(copies)),
            _ => Err(InvalidWriteQuorum),
        }
    }
}
