//! What operators see of all repositories: how many can be written, what the failure of one more node would change, and
//! which primaries changed.

mod changes;
mod conditions;
mod demands;
mod index;
mod placements;
mod stalls;
#[cfg(test)]
mod tests;
mod totals;

pub use changes::ChangeSummary;
pub use conditions::{Assessment, Obstacle, ReplicaRole};
pub use demands::{DEMAND_TTL, InvalidWriteQuorum, WriteDemands};
pub use index::{RepositoryGroup, RepositoryState};
pub use placements::Placement;
pub use totals::{AccessCounts, Impact};
#[doc(hidden)]
pub use {
    changes::{ChangeGroup, merge, merge_groups},
    conditions::{Conditions, Elections},
    index::Note,
    index::RepositoryIndex,
    placements::{Availability, Forecast, availability, forecast, forecast_of, forecasts},
    stalls::{SlowWork, Stall, UnservedCalls},
    totals::{PlannedStop, StateCount},
};
