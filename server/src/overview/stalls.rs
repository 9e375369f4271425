//! The repositories whose calls wait or fail inside quorate, and the work that shows no progress.

use super::problem::{LISTED_MAX, problem};
use crate::{
    facts::{Facts, Reports},
    model::{Level, Problem},
    words::{duration, millis, quoted},
};
use quorate::rules::{
    election::ElectionFacts,
    epoch::Generation,
    ids::{NodeId, RepositoryId},
    inspection::{SlowWork, Stall},
    sidecar::{Condition, Details},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Work that shows no progress for longer is worth a warning.
const SLOW_MAX: Duration = Duration::from_secs(60);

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

/// Each with its node.
pub(crate) fn slow_work(details: &BTreeMap<NodeId, Details>) -> impl Iterator<Item = (&NodeId, &SlowWork)> {
    details.iter().flat_map(|(node, details)| details.slow_work.iter().map(move |slow| (node, slow)))
}

/// The number of repositories whose next write would wait for the first byte of a slow export.
pub(super) fn paused(facts: &Facts) -> u64 {
    slow_work(&facts.sidecar_details).filter(|(_, slow)| slow.work == "export").count() as u64
}

pub(crate) fn slow_sentence((node, SlowWork { path, work, awaited, age }): (&NodeId, &SlowWork)) -> String {
    format!("The {work} of {path} on {} has waited {} for {awaited}.", node.storage, duration(millis(*age)))
}

pub(super) fn slow_problems(facts: &Facts) -> impl Iterator<Item = Problem> {
    let mut all: Vec<_> = slow_work(&facts.sidecar_details).collect();
    all.sort_by_key(|(_, slow)| Reverse(slow.age));
    all.into_iter().take(LISTED_MAX).map(|(node, slow)| {
        let level = if slow.age < SLOW_MAX { Level::Ok } else { Level::Warning };
        problem(level, slow_sentence((node, slow)), format!("quorate explain {}", quoted(&slow.path)))
    })
}

pub(super) fn slow_moves(facts: &Facts) -> impl Iterator<Item = Problem> {
    let slow = facts.placement.iter().flat_map(|report| &report.slow_steps);
    slow.take(LISTED_MAX).map(|SlowWork { path, work, awaited, age }| {
        let text = format!("The {work} of {path} has waited {} for {awaited}.", duration(millis(*age)));
        problem(Level::Ok, text, "quorate moves".to_owned())
    })
}

/// How to get writes served while a repository that was added with several replicas waits for their first imports.
pub(crate) fn first_import_advice(facts: &ElectionFacts, reports: &Reports) -> Option<String> {
    let primary = facts.primary.as_ref()?;
    let others = facts.up_to_date().into_iter().filter(|storage| storage != primary);
    let is_importing = others
        .filter_map(|storage| reports.get(&NodeId::new(facts.virtual_storage.clone(), storage))?.as_ref().ok())
        .flat_map(|report| &report.findings)
        .any(|found| {
            matches!(found.condition, Condition::Importing { .. }) && found.path == facts.relative_path.as_str()
        });
    // The first confirmation raises the generation, so no acknowledged write is at stake.
    if !is_importing || facts.generation != Some(Generation(0)) {
        return None;
    }
    let repository = format!(
        "{} --virtual-storage {}",
        quoted(facts.relative_path.as_str()),
        quoted(facts.virtual_storage.as_str())
    );
    Some(format!(
        "Wait for the first imports, or accept writes on {primary} alone meanwhile: \
         quorate repo remove {repository} --expect {} && quorate repo add {repository} --replica {}",
        facts.epoch?,
        quoted(primary.as_str())
    ))
}
