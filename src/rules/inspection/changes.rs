//! Changes of primaries, grouped so that a failover of thousands is one entry.

use crate::rules::{
    epoch::Epoch,
    ids::{RelativePath, RepositoryId, Storage, SupervisorName, VirtualStorage},
    time::Age,
};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum time between two changes of one group, in microseconds.
const GAP: i64 = 10_000_000;

/// Changes of primaries with the same previous primary and the same reason, close together in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeSummary {
    /// The virtual storage; `None`: the repositories were deleted since.
    pub virtual_storage: Option<VirtualStorage>,
    /// The previous primary; `None`: there was none.
    pub previous: Option<Storage>,
    /// The new primaries. Empty: the repositories have none since.
    pub current: BTreeSet<Storage>,
    /// The reason, as one word; `None`: changed by another program.
    pub why: Option<String>,
    /// The supervisors that made the changes.
    pub supervisors: BTreeSet<SupervisorName>,
    /// Number of repositories. A repository that moved several times during a failover of thousands may count several
    /// times.
    pub repositories: u64,
    /// The path of one of the repositories; `None`: it was deleted since.
    pub relative_path: Option<RelativePath>,
    /// Age of the first change.
    pub first: Age,
    /// Age of the last change.
    pub last: Age,
    /// The highest epoch.
    pub epoch: Epoch,
}

impl ChangeSummary {
    fn is_continued_by(&self, earlier: &ChangeSummary) -> bool {
        earlier.last.0.saturating_sub(self.first.0) <= GAP
    }

    fn add(&mut self, earlier: ChangeSummary) {
        self.current.extend(earlier.current);
        self.supervisors.extend(earlier.supervisors);
        self.repositories = self.repositories.saturating_add(earlier.repositories);
        self.first = self.first.max(earlier.first);
        self.epoch = self.epoch.max(earlier.epoch);
    }
}

/// Changes within a few seconds, as a store groups them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeGroup {
    /// What changed.
    pub summary: ChangeSummary,
    /// The repositories, if they are few.
    pub ids: Option<BTreeSet<RepositoryId>>,
}

impl ChangeGroup {
    fn add(&mut self, earlier: ChangeGroup) {
        self.summary.add(earlier.summary);
        self.ids = self.ids.take().zip(earlier.ids).map(|(mut ids, others)| {
            ids.extend(others);
            ids
        });
        if let Some(ids) = &self.ids {
            self.summary.repositories = u64::try_from(ids.len()).unwrap_or(u64::MAX);
        }
    }
}

/// Merges groups that belong together. Returns them newest first.
#[must_use]
pub fn merge_groups(mut groups: Vec<ChangeGroup>) -> Vec<ChangeSummary> {
    groups.sort_by_key(|group| group.summary.last);
    let mut merged: Vec<ChangeGroup> = Vec::new();
    // Of the entries with the same key only the last one can be continued, because the groups are in order of time.
    let mut last = BTreeMap::new();
    for group in groups {
        let ChangeSummary { virtual_storage, previous, why, .. } = &group.summary;
        let (next, key) = (merged.len(), (virtual_storage.clone(), previous.clone(), why.clone()));
        let position = last.entry(key).or_insert(next);
        if let Some(later) = merged.get_mut(*position).filter(|later| later.summary.is_continued_by(&group.summary)) {
            later.add(group);
        } else {
            *position = next;
            merged.push(group);
        }
    }
    merged.into_iter().map(|group| group.summary).collect()
}

/// The same for groups without ids.
#[must_use]
pub fn merge(groups: Vec<ChangeSummary>) -> Vec<ChangeSummary> {
    merge_groups(groups.into_iter().map(|summary| ChangeGroup { summary, ids: None }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::epoch::Era;
    use std::time::Duration;

    fn changes(previous: &str, current: &str, (first, last): (u64, u64), repositories: u64) -> ChangeSummary {
        ChangeSummary {
            virtual_storage: Some("v".parse().unwrap()),
            previous: Some(previous.parse().unwrap()),
            current: [current.parse().unwrap()].into(),
            why: Some("unhealthy".to_owned()),
            supervisors: ["s1".parse().unwrap()].into(),
            repositories,
            relative_path: None,
            first: Age::of(Duration::from_secs(first)),
            last: Age::of(Duration::from_secs(last)),
            epoch: Epoch::new(Era(1), 1).unwrap(),
        }
    }

    #[test]
    fn a_failover_that_takes_minutes_is_one_entry() {
        let groups = vec![
            changes("g1", "g2", (300, 260), 7),
            changes("g1", "g3", (250, 190), 5),
            changes("g1", "g2", (180, 170), 1),
        ];
        let merged = merge(groups);
        assert_eq!(merged.len(), 1);
        assert_eq!((merged[0].repositories, merged[0].current.len()), (13, 2));
        assert_eq!((merged[0].first, merged[0].last), (Age(300_000_000), Age(170_000_000)));
    }

    #[test]
    fn a_repository_that_moves_often_counts_once() {
        let moves = (0..9).map(|number| ChangeGroup {
            summary: changes("g1", "g2", (100 - number, 100 - number), 1),
            ids: Some([RepositoryId(7)].into()),
        });
        let merged = merge_groups(moves.collect());
        assert_eq!((merged.len(), merged[0].repositories), (1, 1));
    }

    #[test]
    fn another_node_or_a_long_pause_begins_a_new_entry() {
        let groups = vec![
            changes("g1", "g2", (300, 300), 1),
            changes("g2", "g1", (295, 295), 1),
            changes("g1", "g2", (100, 90), 1),
        ];
        let ages: Vec<i64> = merge(groups).iter().map(|group| group.last.0 / 1_000_000).collect();
        assert_eq!(ages, [90, 295, 300]);
    }
}
