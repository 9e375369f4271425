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

pub use changes::{ChangeGroup, ChangeSummary, merge, merge_groups};
pub use conditions::{Assessment, Conditions, Elections, Obstacle, ReplicaRole};
pub use demands::{DEMAND_TTL, InvalidWriteQuorum, WriteDemands};
pub use index::{RepositoryGroup, RepositoryIndex, RepositoryState};
pub use placements::{Availability, Forecast, Placement, availability, forecast, forecast_of, forecasts};
pub use totals::{AccessCounts, Impact, PlannedStop, StateCount};
#[doc(hidden)]
pub use {
    index::Note,
    stalls::{SlowWork, Stall, UnservedCalls},
};
