//! What sidecars with `--files` report about their programs.

use super::problem::{LISTED_MAX, problem};
use crate::{
    model::{self, Level, Problem},
    words::{long_flags, millis, quoted},
};
use quorate::rules::{
    election::ElectionFacts,
    ids::{NodeId, VirtualStorage},
    sidecar::{Details, ProgramRun, ProgramState, ProgramVersion, Programs, last_served},
};
use std::collections::{BTreeMap, BTreeSet};

type Sidecars = BTreeMap<NodeId, Details>;

fn all(sidecars: &Sidecars) -> impl Iterator<Item = (&NodeId, &Programs)> {
    sidecars.iter().filter_map(|(node, details)| Some((node, details.programs.as_ref()?)))
}

pub(crate) fn runs(sidecars: &Sidecars) -> impl Iterator<Item = (&NodeId, &ProgramRun)> {
    all(sidecars).flat_map(|(node, programs)| programs.runs.iter().map(move |run| (node, run)))
}

pub(crate) fn virtual_storages(sidecars: &Sidecars) -> Vec<String> {
    let names: BTreeSet<_> = all(sidecars).map(|(node, _)| node.virtual_storage.to_string()).collect();
    names.into_iter().collect()
}

pub(crate) fn model(programs: &Programs) -> model::Programs {
    let run = |run: &ProgramRun| model::ProgramRun {
        path: run.path.clone(),
        state: run.state.as_str().to_owned(),
        failure: run.failure.clone(),
    };
    model::Programs {
        runs: programs.runs.iter().map(run).collect(),
        long_methods: programs.long_methods.iter().cloned().collect(),
        executable: programs.installed.as_ref().map(|version| version.executable.clone()),
        fingerprint: programs.installed.as_ref().map(|version| version.fingerprint.clone()),
        lacks_probe: programs.lacks_probe,
    }
}

/// The version that has last begun to serve in a virtual storage.
pub(crate) fn served_last<'a>(of: &VirtualStorage, sidecars: &'a Sidecars) -> Option<&'a ProgramVersion> {
    last_served(all(sidecars).filter(|(node, _)| node.virtual_storage == *of).map(|(_, programs)| programs))
}

/// As in `etcd (3fa2c1d09b7e)`.
pub(crate) fn name(ProgramVersion { executable, fingerprint }: &ProgramVersion) -> String {
    format!("{executable} ({fingerprint})")
}

/// `None` unless the node would start another program than the one that has last served.
fn difference(node: &NodeId, programs: &Programs, sidecars: &Sidecars) -> Option<Problem> {
    let served = served_last(&node.virtual_storage, sidecars)?;
    let installed = programs.installed.as_ref().filter(|installed| *installed != served)?;
    // Arguments may differ between nodes by design.
    let has_served = programs.served.as_ref().is_some_and(|(own, _)| own == installed);
    let text = format!(
        "{} would start the program {}, but {} has served last. {}",
        node.storage,
        name(installed),
        name(served),
        if has_served { "It has served there before." } else { "It has not served there since it was installed." }
    );
    let next = format!("quorate trial {}", quoted(node.storage.as_str()));
    Some(problem(if has_served { Level::Ok } else { Level::Warning }, text, next))
}

/// `None`: the node just leads no more.
fn sentence(node: &NodeId, run: &ProgramRun) -> Option<String> {
    let on = &node.storage;
    let what = match (run.state, &run.failure) {
        (ProgramState::Running, _) => format!("runs on {on}, and its files are replicated."),
        (ProgramState::Starting, None) => format!("starts on {on}."),
        (ProgramState::Starting, Some(why)) => format!("starts again on {on}: {why}"),
        (ProgramState::Stopped, why) => format!("has failed on {on}: {}", why.as_ref()?),
    };
    Some(format!("The program of {} {what}", run.path))
}

/// The state of a repository's program, and which one each of its nodes would start.
pub(crate) fn sentences(facts: &ElectionFacts, sidecars: &Sidecars) -> Vec<String> {
    let own = runs(sidecars).filter(|(_, run)| run.repository == facts.repository);
    let mut sentences: Vec<_> = own.filter_map(|(node, run)| sentence(node, run)).collect();

    let has_replica = |node: &NodeId| {
        node.virtual_storage == facts.virtual_storage
            && facts.replicas.iter().any(|replica| replica.storage == node.storage)
    };
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for (node, programs) in all(sidecars).filter(|(node, _)| has_replica(node)) {
        if let Some(installed) = &programs.installed {
            nodes.entry(name(installed)).or_default().push(node.storage.as_str());
        }
    }
    sentences.extend(nodes.iter().map(|(name, nodes)| format!("Its program on {} is {name}.", nodes.join(", "))));
    sentences
}

/// The counts of repositories say whether clients are affected.
pub(super) fn problems(sidecars: &Sidecars) -> Vec<Problem> {
    let mut down: Vec<_> = runs(sidecars).filter(|(_, run)| run.state != ProgramState::Running).collect();
    down.sort_by_key(|(_, run)| run.failure.is_none());
    let down = down.into_iter().filter_map(|(node, run)| {
        let level = if run.failure.is_some() { Level::Warning } else { Level::Ok };
        Some(problem(level, sentence(node, run)?, format!("quorate explain {}", quoted(&run.path))))
    });

    let methods: BTreeSet<_> = all(sidecars).flat_map(|(_, programs)| &programs.long_methods).collect();
    let long = all(sidecars).find(|(_, programs)| !programs.long_methods.is_empty()).map(|(node, _)| {
        let next = format!("quorate node {}", quoted(node.storage.as_str()));
        problem(Level::Ok, long_flags(methods.into_iter().take(LISTED_MAX)), next)
    });
    let slow: BTreeMap<_, _> = all(sidecars).flat_map(|(_, programs)| &programs.slow_methods).collect();
    let slow = slow.into_iter().take(LISTED_MAX).map(|(method, took)| {
        let text = format!(
            "Each write of {method} holds the other calls of its repository up, lately for {} ms, so that it is applied exactly once. \
             With --long {} on the sidecars no call waits for it, but a failover can leave its outcome unknown.",
            millis(*took),
            quoted(method)
        );
        problem(Level::Ok, text, None)
    });
    let differences = all(sidecars).filter_map(|(node, programs)| difference(node, programs, sidecars));
    down.take(LISTED_MAX).chain(differences.take(LISTED_MAX)).chain(long).chain(slow).collect()
}
