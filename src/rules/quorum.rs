//! The write quorum: how many up-to-date replicas must apply a write, and what a repository can do with those that it has.
//!
//! Routers, stores and reports all ask here. PostgreSQL has a copy, `quorate_write_quorum`, which the tests of stores compare with it.
//!
//! | storage | has a replica on record | counts |
//! |---|---|---|
//! | member: configured, and assigned | yes, up to date or not | for the majority |
//! | learner: configured, and assigned | no, because no copy to it was ever complete | for nothing. It receives data |
//! | removed: assigned, but not configured | yes | only so far that two copies stay needed |
//!
//! Without assignments every storage is assigned. A replica that is marked for deletion is not on record.

use super::{election::assignment, ids::Storage};
use std::collections::BTreeSet;

/// How many copies writers demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteQuorum {
    /// More than half of the members.
    Majority,
    /// This many, however many members there are.
    AtLeast(u32),
}

impl From<Option<u32>> for WriteQuorum {
    /// A configured number of copies, or by default a majority.
    fn from(copies: Option<u32>) -> Self {
        copies.map_or(WriteQuorum::Majority, WriteQuorum::AtLeast)
    }
}

/// What clients can do with a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Nothing that can be promised: no healthy node has all writes, or none of them can be primary.
    Unavailable,
    /// Only read: there is no write quorum.
    ReadableOnly,
    /// Read and write.
    Writable,
}

/// The storages of one repository, by what they count for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaSet {
    members: BTreeSet<Storage>,
    learners: BTreeSet<Storage>,
    removed: u32,
    assigned: u32,
}

impl ReplicaSet {
    /// `recorded`: the storages with a replica that is not marked for deletion.
    #[must_use]
    pub fn new(configured: &BTreeSet<Storage>, assigned: &BTreeSet<Storage>, recorded: &BTreeSet<Storage>) -> Self {
        let (members, learners) =
            assignment::hosts(configured, assigned).into_iter().partition(|host| recorded.contains(host));
        let removed = recorded.difference(configured).filter(|one| assigned.is_empty() || assigned.contains(*one));
        Self { members, learners, removed: count(removed), assigned: count(assigned) }
    }

    /// The storages that receive writes: members and learners.
    pub fn hosts(&self) -> impl Iterator<Item = &Storage> {
        self.members.union(&self.learners)
    }

    /// The hosts that have never had a complete replica.
    #[must_use]
    pub fn learners(&self) -> &BTreeSet<Storage> {
        &self.learners
    }

    /// How many up-to-date replicas must apply a write.
    #[must_use]
    pub fn needed(&self, quorum: WriteQuorum) -> u32 {
        match quorum {
            WriteQuorum::AtLeast(copies) => copies.max(1),
            WriteQuorum::Majority => {
                let members = count(&self.members);
                (members / 2).saturating_add(1).max(members.saturating_add(self.removed).min(2))
            }
        }
    }

    /// How many replicas the repository should have.
    #[must_use]
    pub fn wanted(&self, quorum: WriteQuorum) -> u32 {
        count(self.hosts()).max(self.assigned).max(self.needed(quorum))
    }

    /// How many copies a write gets. `ready`: the healthy storages with all writes. One that is not assigned gets a write only as the
    /// primary, which it is only if no member is ready.
    #[must_use]
    pub fn copies(&self, ready: &BTreeSet<Storage>) -> u32 {
        count(self.members.intersection(ready)).max(u32::from(!ready.is_empty()))
    }

    /// What clients can do, once one of the `ready` storages is the primary.
    #[must_use]
    pub fn access(&self, quorum: WriteQuorum, ready: &BTreeSet<Storage>) -> Access {
        match self.copies(ready) {
            0 => Access::Unavailable,
            copies if copies < self.needed(quorum) => Access::ReadableOnly,
            _ => Access::Writable,
        }
    }

    /// Whether fewer replicas are `ready` than the repository should have.
    #[must_use]
    pub fn is_under_replicated(&self, quorum: WriteQuorum, ready: &BTreeSet<Storage>) -> bool {
        self.copies(ready) < self.wanted(quorum)
    }
}

fn count(all: impl IntoIterator) -> u32 {
    u32::try_from(all.into_iter().count()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Access::*, WriteQuorum::*, *};

    /// One storage for each digit.
    fn set(digits: &str) -> BTreeSet<Storage> {
        digits.chars().map(|digit| format!("g{digit}").parse().unwrap()).collect()
    }

    #[test]
    fn a_write_needs_a_majority_of_the_members_and_removed_nodes_never_leave_a_single_copy() {
        for (what, configured, assigned, recorded, needed, wanted) in [
            ("three", "123", "", "123", 2, 3),
            ("one by choice", "123", "1", "123", 1, 1),
            ("four", "1234", "", "1234", 3, 4),
            ("added nodes", "12345", "", "123", 2, 5),
            ("a raised factor", "123", "123", "1", 1, 3),
            ("its first new replica", "123", "123", "12", 2, 3),
            ("a replaced node", "124", "", "123", 2, 3),
            ("its complete successor", "124", "1234", "1234", 2, 4),
            ("a removed node that is assigned", "124", "123", "123", 2, 3),
            ("two of three removed", "1", "", "123", 2, 2),
            ("two of three replaced", "145", "", "123", 2, 3),
            ("removed and no longer assigned", "1", "1", "123", 1, 1),
        ] {
            let replicas = ReplicaSet::new(&set(configured), &set(assigned), &set(recorded));
            assert_eq!((replicas.needed(Majority), replicas.wanted(Majority)), (needed, wanted), "{what}");
            assert_eq!(replicas.needed(AtLeast(3)), 3, "{what}");
        }
    }

    #[test]
    fn access_follows_the_members_that_are_ready() {
        let replicas = ReplicaSet::new(&set("12345"), &set("1234"), &set("1235"));
        assert_eq!(replicas.learners(), &set("4"));
        for (ready, quorum, access) in [
            ("123", Majority, Writable),
            ("12", Majority, Writable),
            ("1", Majority, ReadableOnly),
            ("15", Majority, ReadableOnly),
            ("5", Majority, ReadableOnly),
            ("", Majority, Unavailable),
            ("5", AtLeast(1), Writable),
            ("12", AtLeast(3), ReadableOnly),
        ] {
            assert_eq!(replicas.access(quorum, &set(ready)), access, "{ready} {quorum:?}");
            assert!(replicas.is_under_replicated(quorum, &set(ready)));
        }
        assert!(!ReplicaSet::new(&set("123"), &set(""), &set("123")).is_under_replicated(Majority, &set("123")));
    }
}
