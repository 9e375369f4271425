//! Remembers the names of supervisors, because one that stops in good order deletes its record.

use quorate::ClusterStatus;
use std::collections::BTreeSet;

/// Maximum number of names that are kept.
const KEPT_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Departures {
    present: BTreeSet<String>,
    /// The latest first.
    departed: Vec<String>,
}

impl Departures {
    /// Returns those that have left and not returned, the latest first.
    pub(super) fn observe(&mut self, cluster: &ClusterStatus) -> Vec<String> {
        let present: BTreeSet<String> = cluster.supervisors.iter().map(|one| one.name.to_string()).collect();
        self.departed.retain(|name| !present.contains(name));
        self.departed.splice(0..0, self.present.difference(&present).cloned());
        self.departed.truncate(KEPT_MAX);
        self.present = present;
        self.departed.clone()
    }
}
