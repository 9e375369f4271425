//! Whether the replicas of a repository may change while some nodes were not compared with the database.
//!
//! A database that has gone back can list a lagging replica as in sync. That replica serves nothing without a write quorum, but a copy of it,
//! or a smaller quorum, would give it one. So assignments, members and data stay as they are until the compared replicas intersect every
//! write quorum: one of them then has a record of each forgotten change of the in-sync set.

use super::count;
use crate::rules::{
    ids::Storage,
    quorum::{ReplicaSet, WriteQuorum},
};
use std::collections::BTreeSet;

/// What a supervisor has not compared in one virtual storage since the database may have gone back.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Uncompared {
    /// The configured nodes whose records were not read.
    pub(crate) storages: BTreeSet<Storage>,
    /// The write quorums of all routers. Empty: a majority.
    pub(crate) quorums: BTreeSet<WriteQuorum>,
}

impl Uncompared {
    /// The nodes that a change of this repository waits for; `None`: it may be made. `intact` are the replicas that are known to have kept
    /// their records.
    pub(crate) fn awaited(
        &self,
        members: &BTreeSet<Storage>,
        in_sync: &BTreeSet<Storage>,
        intact: &BTreeSet<Storage>,
    ) -> Option<Vec<Storage>> {
        let awaited = members & &self.storages;
        // An in-sync set is smaller than a write quorum only after a loss. So `accept-dataloss` ends the wait, on all supervisors.
        if awaited.is_disjoint(in_sync) {
            return None;
        }

        let replicas = ReplicaSet::new(members, members, members);
        let weakest = self.quorums.iter().map(|quorum| replicas.needed(*quorum)).min();
        let write_quorum = weakest.unwrap_or_else(|| replicas.needed(WriteQuorum::Majority));
        let unknown = members.iter().filter(|member| awaited.contains(*member) || !intact.contains(*member));
        (count(unknown) >= write_quorum).then(|| awaited.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{WriteQuorum::*, *};

    /// One storage for each digit.
    fn set(digits: &str) -> BTreeSet<Storage> {
        digits.chars().map(|digit| format!("g{digit}").parse().unwrap()).collect()
    }

    #[test]
    fn a_change_waits_until_the_compared_replicas_intersect_every_write_quorum() {
        for (what, members, in_sync, intact, uncompared, quorum, expected) in [
            ("one of three", "123", "123", "123", "34", Majority, ""),
            ("two of three", "123", "123", "123", "23", Majority, "23"),
            ("one of two", "12", "12", "12", "2", Majority, ""),
            ("two of four", "1234", "1234", "1234", "34", Majority, ""),
            ("three of five", "12345", "12345", "12345", "345", Majority, "345"),
            ("a weaker quorum", "12345", "12345", "12345", "45", AtLeast(2), "45"),
            ("a replica that may have caught up since", "123", "12", "123", "23", Majority, "23"),
            ("an empty disk", "123", "13", "13", "3", Majority, "3"),
            ("two empty disks", "123", "1", "1", "", Majority, ""),
            ("an accepted loss", "123", "1", "123", "23", Majority, ""),
        ] {
            let uncompared = Uncompared { storages: set(uncompared), quorums: [Majority, quorum].into() };
            let awaited = uncompared.awaited(&set(members), &set(in_sync), &set(intact));
            assert_eq!(awaited.unwrap_or_default(), Vec::from_iter(set(expected)), "{what}");
        }
    }
}
