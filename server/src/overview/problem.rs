//! What all sources of problems in the status share.

use crate::model::{Level, Problem};

/// Maximum number of problems of one kind that are listed.
pub(super) const LISTED_MAX: usize = 5;

pub(super) fn problem(level: Level, text: String, command: impl Into<Option<String>>) -> Problem {
    Problem { level, text, command: command.into() }
}
