//! The repositories whose calls wait or fail inside quorate.

use super::problem::{LISTED_MAX, problem};
use crate::{
    model::{Level, Problem},
    words::{duration, millis, quoted},
};
use quorate::rules::{ids::RepositoryId, inspection::Stall};
use std::collections::BTreeSet;

pub(crate) fn sentence(Stall { path, observer, step, age, .. }: &Stall) -> String {
    format!("Calls to {path} are stalled for {}: at {observer} they {step}.", duration(millis(*age)))
}

pub(crate) fn repositories(stalls: &[Stall]) -> BTreeSet<RepositoryId> {
    stalls.iter().filter_map(|stall| stall.repository).collect()
}

/// Several routers mostly observe the same, which is shown once.
pub(super) fn problems(stalls: &[Stall]) -> Vec<Problem> {
    let mut shown = BTreeSet::new();
    let distinct = stalls.iter().filter(|stall| shown.insert((&stall.path, &stall.step)));
    let describe =
        |stall: &Stall| problem(Level::Critical, sentence(stall), format!("quorate explain {}", quoted(&stall.path)));
    distinct.take(LISTED_MAX).map(describe).collect()
}
