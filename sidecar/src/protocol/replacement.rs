//! The one rule before any data goes (rule 19). Every import and every deletion passes [`risk`], on the node that holds the data.
//!
//! Invariant: a replica's data is replaced or deleted only if what survives is proven to have every acknowledged write that it may have,
//! or after a copy was kept.

use super::{Position, provenance::Ancestry};
use serde::{Deserialize, Serialize};

/// The primary's data, which remains when a replica's goes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survivor {
    /// With its log.
    pub(super) ancestry: Ancestry,
    pub(super) last_write: Option<Position>,
    pub(super) acknowledged: Option<Position>,
    /// Whether it may lack acknowledged writes of which no replica knows that they were confirmed.
    pub(super) is_unproven: bool,
    /// Whether its primary has taken over after a restart, with data that may have suffered silently.
    pub(super) is_unverified: bool,
}

impl Survivor {
    /// Its snapshot cannot be checked after the import.
    pub(crate) fn mark_unverified(&mut self) {
        self.is_unverified = true;
    }

    /// A primary before version 4 tells only the position of its snapshot, and whether it has noticed that it lacks writes.
    pub(crate) fn of_former(position: Position, lacks_writes: bool) -> Self {
        Self {
            ancestry: Ancestry::from(position),
            last_write: Some(position),
            acknowledged: None,
            is_unproven: lacks_writes,
            is_unverified: false,
        }
    }
}

/// The data that would go.
#[derive(Debug, Clone, Copy)]
pub(super) struct Doomed {
    /// The last write that counts as acknowledged.
    pub(super) acknowledged: Option<Position>,
    /// The last write that it may have. `None`: unknown.
    pub(super) last_write: Option<Position>,
    /// Whether it differs from the primary's at one position.
    pub(super) is_disputing: bool,
    /// Whether its service has had a result there, rather than an error.
    pub(super) has_result: bool,
}

/// Why data may go only after a copy was kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Risk {
    /// The survivor is not known to have this acknowledged write.
    Lacks(Position),
    /// The data may have writes that the survivor lacks, and no write quorum has shown that they are unacknowledged.
    Unproven,
    /// The two differ, and no other replica has had the survivor's result.
    Disputed {
        /// Whether the doomed data has given a result, too. Otherwise its service has failed.
        has_result: bool,
    },
    /// The survivor has all acknowledged writes unless its service has silently lost some. Replicas differ like
    /// this after an ordinary power cut, so the copy is a precaution, and the data goes without it if there is no room.
    Unverified,
}

/// `None`: the survivor is proven to have every acknowledged write that the doomed data may have.
pub(super) fn risk(doomed: Doomed, survivor: &Survivor) -> Option<Risk> {
    if let Some(write) = doomed.acknowledged.filter(|write| survivor.ancestry.lacks(*write)) {
        return Some(Risk::Lacks(write));
    }
    // A write that a write quorum of in-sync replicas has lacked was never acknowledged.
    if !survivor.is_unproven {
        return survivor.is_unverified.then_some(Risk::Unverified);
    }
    if doomed.is_disputing {
        return Some(Risk::Disputed { has_result: doomed.has_result });
    }
    let is_contained =
        doomed.last_write.is_some_and(|write| survivor.last_write == Some(write) || survivor.ancestry.includes(write));
    (!is_contained).then_some(Risk::Unproven)
}

/// The result of [`Action::Keep`](super::Action::Keep).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kept {
    /// The export is on disk.
    Stored,
    /// None is needed, because the data has the digest of the snapshot.
    Equal,
    /// The service runs, and fails to export the data.
    Unreadable,
    /// There is no room, or the service does not respond.
    Failed,
}

impl Risk {
    /// Whether the data may go after this attempt to keep it.
    pub(crate) fn is_covered_by(self, kept: Kept) -> bool {
        match kept {
            Kept::Stored | Kept::Equal => true,
            // Of two that differ, the one that can be neither written nor read is the damaged one.
            Kept::Unreadable if self == (Risk::Disputed { has_result: false }) => true,
            Kept::Unreadable | Kept::Failed => self == Risk::Unverified,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_has_given_a_result_stays_although_its_export_fails() {
        assert!(!Risk::Disputed { has_result: true }.is_covered_by(Kept::Unreadable));
    }

    #[test]
    fn data_goes_without_a_copy_only_if_the_survivor_is_proven_to_have_its_acknowledged_writes() {
        let at = |index| Position { epoch: "1.1".parse().unwrap(), index, run: 0 };
        for (what, acknowledged, last_write, is_disputing, is_unproven, expected) in [
            ("it lags", Some(3), Some(4), false, true, None),
            ("an unconfirmed write", Some(5), Some(6), false, false, None),
            ("the same without a quorum", Some(5), Some(6), false, true, Some(Risk::Unproven)),
            ("a confirmed write", Some(6), Some(6), false, false, Some(Risk::Lacks(at(6)))),
            ("a lost log", None, None, false, false, None),
            ("the same without a quorum", None, None, false, true, Some(Risk::Unproven)),
            ("it is outvoted", Some(5), Some(5), true, false, None),
            ("one against one", Some(5), Some(5), true, true, Some(Risk::Disputed { has_result: true })),
        ] {
            let doomed = Doomed {
                acknowledged: acknowledged.map(at),
                last_write: last_write.map(at),
                is_disputing,
                has_result: true,
            };
            assert_eq!(risk(doomed, &Survivor::of_former(at(5), is_unproven)), expected, "{what}");
        }
    }
}
