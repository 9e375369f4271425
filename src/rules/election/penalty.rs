//! Election penalties after a node became unhealthy (docs/concepts/elections.md).

use crate::rules::{
    ids::NodeId,
    time::{DatabaseTime, micros},
};
use std::{collections::BTreeMap, time::Duration};

/// The first penalty. Each further one lasts twice as long.
pub const FIRST: Duration = Duration::from_secs(10);
/// The longest penalty. If the last one started longer ago than this, the next is a first one again.
pub const LONGEST: Duration = Duration::from_secs(600);

/// The latest penalty of a storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Penalty {
    /// When it started; `None` if an operator set it.
    pub since: Option<DatabaseTime>,
    /// When it ends, or ended.
    pub until: DatabaseTime,
}

/// Returns the length of a penalty that starts now, after the `last` one.
#[must_use]
pub fn lasting(last: Option<Penalty>, now: DatabaseTime) -> Duration {
    let lately = |since: &DatabaseTime| now.0.saturating_sub(since.0) < micros(LONGEST);
    let before = last.and_then(|last| last.since.filter(lately).map(|since| last.until.0.saturating_sub(since.0)));
    let Some(before) = before else { return FIRST };
    u64::try_from(before.saturating_mul(2)).map_or(Duration::ZERO, Duration::from_micros).min(LONGEST)
}

/// The latest penalty of every storage that had one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Penalties {
    /// Database time of the read.
    pub at: DatabaseTime,
    /// The penalties, including those that have ended.
    pub last: BTreeMap<NodeId, Penalty>,
}

impl Penalties {
    /// Returns the remaining time of each penalty that has not ended.
    #[must_use]
    pub fn left(&self) -> BTreeMap<NodeId, Duration> {
        let left =
            |penalty: &Penalty| u64::try_from(penalty.until.0.saturating_sub(self.at.0)).ok().filter(|left| *left > 0);
        let lasting =
            |(node, penalty): (&NodeId, &Penalty)| Some((node.clone(), Duration::from_micros(left(penalty)?)));
        self.last.iter().filter_map(lasting).collect()
    }
}
