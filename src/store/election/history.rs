//! The changes of all repositories' primaries, in pages.

use crate::rules::{
    epoch::{Epoch, Given},
    ids::{ClusterId, RelativePath, RepositoryId, Storage, VirtualStorage},
    time::{Age, DatabaseTime, micros},
};
use serde::{Deserialize, Serialize};
use std::{fmt, time::Duration};

/// Changes are kept for 30 days. A position older than this no longer counts as complete; the day between covers
/// transactions that were running at the time.
const POSITION_TTL: Duration = Duration::from_secs(29 * 24 * 60 * 60);

/// A position in the history of all primaries. It can be stored as text and used again after a restart, with the same
/// database. A text that is no such position counts as one of another database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HistoryPosition(String);

impl HistoryPosition {
    /// Restores a position from its text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
    /// The text to store.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for HistoryPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A change of one repository's primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrimaryChanged {
    /// The repository.
    pub repository: RepositoryId,
    /// Its current virtual storage and path; `None` if it has been deleted.
    pub path: Option<(VirtualStorage, RelativePath)>,
    /// The previous primary; `None` if there was none.
    pub previous: Option<Storage>,
    /// The new primary; `None` if the previous one was demoted or the repository deleted.
    pub current: Option<Storage>,
    /// The epoch that started with it. Of two changes of one repository the one with the higher epoch is the later.
    pub epoch: Epoch,
    /// Time since the change.
    pub age: Age,
}

/// Why changes after a position may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HistoryGap {
    /// The position is older than the stored changes, which are kept for 30 days.
    Expired,
    /// The position belongs to another database, or the database was replaced, restored or repaired since.
    OtherDatabase,
}

/// Changes after a position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryPage {
    /// The changes, each with the position after it. Those of one repository are in the order of their epochs.
    pub changes: Vec<(HistoryPosition, PrimaryChanged)>,
    /// The position for the next page.
    pub position: HistoryPosition,
    /// Set if changes may be missing. `changes` is then empty, and `position` the current one.
    pub gap: Option<HistoryGap>,
}

/// A position for stores that have one writer at a time: epochs are then in order of commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::store) struct EpochPosition {
    pub(in crate::store) cluster: ClusterId,
    /// All changes up to this epoch have been read. As a number, because a cluster may not have issued any yet.
    pub(in crate::store) epoch: i64,
    /// When that was the case.
    pub(in crate::store) at: DatabaseTime,
}

impl EpochPosition {
    /// The position after the last epoch that was issued.
    pub(in crate::store) fn current(cluster: ClusterId, given: Given, at: DatabaseTime) -> Self {
        // The lowest epoch of the era, and from there to the number; an epoch cannot have the number 0.
        let first = Epoch::new(given.era, 1).map_or(0, Epoch::to_i64);
        Self { cluster, epoch: first.saturating_sub(1).saturating_add(given.number), at }
    }

    fn read(text: &HistoryPosition) -> Option<Self> {
        serde_json::from_str(text.as_str()).ok()
    }

    fn text(&self) -> HistoryPosition {
        HistoryPosition(serde_json::to_string(self).unwrap_or_default())
    }

    /// Why changes between `self` and the current position may be missing.
    fn gap(&self, current: &Self) -> Option<HistoryGap> {
        let era = |of: &Self| Epoch::from_i64(of.epoch.saturating_add(1)).map(Epoch::era).ok();
        if self.cluster != current.cluster || self.epoch > current.epoch || era(self) != era(current) {
            Some(HistoryGap::OtherDatabase)
        } else {
            is_expired(self.at, current.at).then_some(HistoryGap::Expired)
        }
    }

    /// The epoch after which changes have to be read; none have to be without a position of this kind.
    pub(in crate::store) fn epoch_of(since: Option<&HistoryPosition>) -> i64 {
        since.and_then(Self::read).map_or(i64::MAX, |since| since.epoch)
    }

    /// Creates the page after `since`. `changes` are those after its epoch, in order, read together with `self`, the
    /// current position. `until` is the epoch of the last one if there may be more.
    pub(in crate::store) fn page(
        self,
        since: Option<&HistoryPosition>,
        until: Option<i64>,
        changes: Vec<PrimaryChanged>,
    ) -> HistoryPage {
        let gap = since.and_then(|since| match Self::read(since) {
            Some(since) => since.gap(&self),
            None => Some(HistoryGap::OtherDatabase),
        });
        if since.is_none() || gap.is_some() {
            return HistoryPage { changes: Vec::new(), position: self.text(), gap };
        }
        let after = |epoch| Self { epoch, ..self.clone() }.text();
        let changes = changes.into_iter().map(|change| (after(change.epoch.to_i64()), change)).collect();
        HistoryPage { changes, position: until.map_or_else(|| self.text(), after), gap: None }
    }
}

/// Whether changes after `since` may have been deleted by `now`.
pub(in crate::store) fn is_expired(since: DatabaseTime, now: DatabaseTime) -> bool {
    now.0.saturating_sub(since.0) > micros(POSITION_TTL)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::epoch::Era;

    fn current(era: i64, number: i64, at: Duration) -> EpochPosition {
        let cluster = ClusterId::new("c").unwrap();
        EpochPosition::current(cluster, Given { era: Era(era), number }, DatabaseTime(micros(at)))
    }

    #[test]
    fn a_position_is_valid_while_its_changes_are_stored_in_the_same_database() {
        let day = Duration::from_secs(24 * 60 * 60);
        let start = current(1, 0, day);
        let gap = |now: EpochPosition| now.page(Some(&start.text()), None, Vec::new()).gap;
        assert_eq!(gap(current(1, 0, day)), None, "before the first epoch");
        assert_eq!(gap(current(1, 9, day * 30)), None);
        assert_eq!(gap(current(1, 9, day * 31)), Some(HistoryGap::Expired));
        assert_eq!(gap(current(2, 9, day)), Some(HistoryGap::OtherDatabase), "another era");
        let later = current(1, 9, day);
        let restored = current(1, 8, day).page(Some(&later.text()), None, Vec::new());
        assert_eq!(restored.gap, Some(HistoryGap::OtherDatabase), "an older backup");
    }
}
