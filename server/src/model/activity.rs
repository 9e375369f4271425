//! What one supervisor has observed over time.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Recent calls, the progress of rebuilds, and the largest repositories.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Activity {
    /// The time that each sample of `traffic` covers.
    pub interval_ms: u64,
    /// The calls through this supervisor's router in the last 15 minutes, the oldest first; `null`: it has no router.
    pub traffic: Option<Vec<TrafficSample>>,
    /// The dead and the leaving nodes whose replicas move to others.
    pub rebuilds: Vec<RebuildProgress>,
    /// Up to ten, the largest first. Empty until they are measured, which the first request starts, and if nodes report no sizes.
    pub largest: Vec<RepositorySize>,
}

/// The calls that have ended in one interval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TrafficSample {
    /// The time since the interval's end.
    pub age_ms: u64,
    /// Their number.
    pub calls: u64,
    /// Those with a status that blames the server, such as `UNAVAILABLE`, and unlike `NOT_FOUND`.
    pub errors: u64,
    /// Their p99 latency in microseconds, up to a tenth too high; `null`: there was no call.
    pub p99_us: Option<u64>,
}

/// A node whose replicas move to others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RebuildProgress {
    /// Its virtual storage.
    pub virtual_storage: String,
    /// Its storage name.
    pub storage: String,
    /// Whether it is being decommissioned. Otherwise it is dead.
    pub leaving: bool,
    /// The most replicas that it has had since this supervisor saw it down or leaving.
    pub total: u64,
    /// The replicas that it still has.
    pub left: u64,
    /// The time since that number has last fallen, or since the rebuild was first seen.
    pub unchanged_ms: u64,
}

/// The size of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RepositorySize {
    /// Its virtual storage.
    pub virtual_storage: String,
    /// Its path.
    pub path: String,
    /// The size of its largest replica.
    pub bytes: u64,
}
