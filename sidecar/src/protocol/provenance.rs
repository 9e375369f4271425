//! Where a replica's data comes from, and what is proven of it (rules 19 to 21).
//!
//! Invariant: the ancestry names only positions whose writes the data has.

use super::{History, Position};
use quorate::rules::epoch::Generation;
use serde::{Deserialize, Serialize};

/// Maximum number of runs that an [`Ancestry`] remembers. Each takeover begins one.
const RUNS_MAX: usize = 32;

/// The positions through which the data has passed. Unlike a [`History`] it outlasts trimming, imports and new histories, as the timeline
/// history of PostgreSQL does.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ancestry {
    /// The last position of each run, sorted.
    ends: Vec<Position>,
    /// No position before this one counts as lacking: it is forgotten, or an operator has given its write up.
    pub(super) horizon: Option<Position>,
}

fn is_same_run(one: Position, other: Position) -> bool {
    (one.epoch, one.run) == (other.epoch, other.run)
}

impl Ancestry {
    /// For data of whose past only this position is known.
    pub(super) fn from(position: Position) -> Self {
        Self { ends: vec![position], horizon: Some(position) }
    }

    pub(super) fn add(&mut self, position: Position) {
        if self.includes(position) {
            return;
        }
        self.ends.retain(|end| !is_same_run(*end, position));
        self.ends.insert(self.ends.partition_point(|end| *end < position), position);
        if self.ends.len() > RUNS_MAX {
            let oldest = self.ends.remove(0);
            self.horizon = self.horizon.max(Some(Position { index: oldest.index + 1, run: 0, ..oldest }));
        }
    }

    pub(super) fn add_log(&mut self, history: &History) {
        for end in history.run_ends() {
            self.add(end);
        }
    }

    /// For data that may be damaged.
    pub(super) fn disown(&mut self) {
        self.ends.clear();
    }

    pub(super) fn includes(&self, position: Position) -> bool {
        self.ends.iter().any(|end| is_same_run(*end, position) && end.index >= position.index)
    }

    pub(super) fn lacks(&self, position: Position) -> bool {
        Some(position) >= self.horizon && !self.includes(position)
    }
}

/// What a replica stores beside its [`Durable`](super::Durable). A **write** here is an entry that has changed the data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Provenance {
    /// Complete together with the log.
    pub(super) ancestry: Ancestry,
    /// The last write that is known of the data. Never after the end of the log.
    pub(super) last_write: Option<Position>,
    /// The last write that is known to be confirmed. Never after `last_write`.
    pub(super) acknowledged: Option<Position>,
    /// The service's position, if that is before a write which it has applied. Only beside a doubt about the data.
    pub(super) data_end: Option<Position>,
    /// The node's [continuity](super::Replica::set_continuity) when this replica was last seen to have all confirmed entries.
    pub(super) checked_in: Option<u64>,
    /// Whether a primary has gone on with this data without a write quorum as witness. Ends when all hosts are in sync.
    pub(super) is_unproven: bool,
    /// Whether the data may be that of a log which the node has lost. Any of its writes may then be acknowledged.
    pub(crate) has_lost_log: bool,
    /// Whether its result of an entry has differed from the primary's.
    pub(super) is_disputing: bool,
    /// Whether an export of the data, as it is, was kept.
    pub(crate) is_kept: bool,
}

impl Provenance {
    /// An operator has given up all writes before this position that the data lacks.
    pub(super) fn waive_before(&mut self, position: Position) {
        self.ancestry.horizon = self.ancestry.horizon.max(Some(position));
        self.is_unproven = false;
    }
}

/// What a replica tells of its [`Provenance`] with each message, since version 4.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Testimony {
    pub(super) last_write: Option<Position>,
    /// For [`Context::acknowledged`](super::Context::acknowledged).
    pub acknowledged: Option<Position>,
    pub(super) data_end: Option<Position>,
    /// The digest of its data, if a takeover has nothing else to compare it by.
    pub(super) digest: Option<u64>,
    /// The last generation that it has stored. A database with a lower one has lost commits.
    pub(super) generation: Option<Generation>,
    /// Whether it is certain, and its disk cannot have gone back since it had all confirmed entries.
    pub(super) is_current: bool,
    pub(super) is_unproven: bool,
    /// Whether its data is that of a lost log, which may have had a doubt.
    pub(super) has_lost_log: bool,
    pub(super) is_disputing: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ancestry_lacks_what_follows_the_end_of_a_run_unless_that_is_forgotten() {
        let at = |run: u64, index| Position { epoch: format!("1.{run}").parse().unwrap(), index, run };
        let mut ancestry = Ancestry::default();
        for run in 1..=RUNS_MAX as u64 + 2 {
            ancestry.add(at(run, 3));
            ancestry.add(at(run, 5));
        }
        assert_eq!(ancestry.ends.len(), RUNS_MAX);
        let lacking = [at(1, 6), at(2, 5), at(2, 6), at(3, 4), at(3, 6)].map(|position| ancestry.lacks(position));
        assert_eq!(lacking, [false, false, true, false, true]);
    }
}
