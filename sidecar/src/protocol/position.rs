//! The positions in a repository's log.
//!
//! Rule 1. Invariant: two logs with the same position have the same entries up to it.

use super::Position;
use serde::{Deserialize, Serialize};

/// The positions of a log, in the space of one position for each run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The position before the first entry.
    start: Position,
    /// The last position of each run after `start`.
    ends: Vec<Position>,
}

impl History {
    /// A log without entries.
    #[must_use]
    pub fn new(start: Position) -> Self {
        Self { start, ends: Vec::new() }
    }

    /// Adds the position of the next entry.
    pub fn push(&mut self, next: Position) {
        self.ends.pop_if(|end| end.run == next.run);
        self.ends.push(next);
    }

    /// The position before the oldest entry that can be replayed.
    #[must_use]
    pub fn start(&self) -> Position {
        self.start
    }

    /// The position after the last entry.
    #[must_use]
    pub fn head(&self) -> Position {
        self.ends.last().copied().unwrap_or(self.start)
    }

    /// The start, and the last position of each run.
    pub(super) fn run_ends(&self) -> impl Iterator<Item = Position> {
        std::iter::once(self.start).chain(self.ends.iter().copied())
    }

    pub(super) fn contains(&self, position: Position) -> bool {
        self.at(position.index) == Some(position)
    }

    /// Forgets the entries up to this index. Returns the new start, if it has moved.
    pub fn trim(&mut self, index: u64) -> Option<Position> {
        self.start = self.at(index.min(self.head().index)).filter(|start| *start != self.start)?;
        self.ends.retain(|end| end.index > index);
        Some(self.start)
    }

    pub(super) fn at(&self, index: u64) -> Option<Position> {
        if index <= self.start.index {
            return (index == self.start.index).then_some(self.start);
        }
        let end = self.ends.get(self.ends.partition_point(|end| end.index < index))?;
        Some(Position { index, ..*end })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, run: u64) -> Position {
        Position { epoch: "1.1".parse().unwrap(), index, run }
    }

    #[test]
    fn a_history_contains_its_own_positions_from_its_start_on() {
        let mut history = History::new(at(2, 7));
        [at(3, 7), at(4, 7), at(5, 8), at(6, 8)].into_iter().for_each(|next| history.push(next));
        let known = |history: &History| {
            let all = (0..9).flat_map(|index| [(index, 7), (index, 8)]);
            all.filter(|(index, run)| history.contains(at(*index, *run))).collect::<Vec<_>>()
        };
        assert_eq!(known(&history), [(2, 7), (3, 7), (4, 7), (5, 8), (6, 8)]);
        assert_eq!(history.ends.len(), 2);
        assert_eq!((history.trim(1), history.trim(2), history.trim(4)), (None, None, Some(at(4, 7))));
        assert_eq!(known(&history), [(4, 7), (5, 8), (6, 8)]);
        assert_eq!((history.trim(99), history.head()), (Some(at(6, 8)), at(6, 8)));
    }
}
