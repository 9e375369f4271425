//! How many replicas wait for a catch-up, and what to do if nobody makes it.

use super::problem::problem;
use crate::{
    facts::Facts,
    model::{Level, Problem},
    words::{count, duration, millis, quoted},
};
use quorate::{
    replication::{NoNodeProtocol, ReplicationFailure},
    rules::ids::NodeId,
    store::UnfinishedCopy,
};
use std::{collections::BTreeSet, time::Duration};

/// Attempts after which a failed copy is worth a warning. Earlier failures are usual while nodes are restarted.
const ATTEMPTS: u32 = 3;
/// Time after which any copy that had to be repeated is worth one.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// Replicas on nodes that are down wait for their node, which is reported already.
pub(super) fn waiting(facts: &Facts, healthy: &BTreeSet<NodeId>) -> Vec<Problem> {
    let Some(progress) = &facts.replication else { return Vec::new() };
    let queued: Vec<(&NodeId, u64)> =
        progress.queued.iter().filter(|(node, _)| healthy.contains(*node)).map(|(node, many)| (node, *many)).collect();
    let total = queued.iter().fold(0, |sum: u64, (_, many)| sum.saturating_add(*many));
    if total == 0 {
        return Vec::new();
    }
    let waits = count(total, "replica waits for a catch-up", "replicas wait for a catch-up");
    let failures = |node: &NodeId| {
        let is_of = |failure: &&ReplicationFailure| {
            failure.replica.target == node.storage && failure.replica.virtual_storage == node.virtual_storage
        };
        progress.last_failures.iter().rev().filter(is_of).collect::<Vec<_>>()
    };
    let lacks_protocol = |node: &NodeId| failures(node).iter().any(|failure| failure.error.is::<NoNodeProtocol>());
    let without: Vec<&str> =
        queued.iter().filter(|(node, _)| lacks_protocol(node)).map(|(node, _)| node.storage.as_str()).collect();
    if let [first, others @ ..] = without.as_slice() {
        let nodes =
            if others.is_empty() { format!("node {first} has") } else { format!("nodes {} have", without.join(", ")) };
        let text = format!(
            "{waits}; {nodes} no node protocol: copy them and run `quorate repo copied REPO --node {} --generation N`.",
            quoted(first)
        );
        return vec![problem(Level::Warning, text, format!("quorate repo outdated --node {}", quoted(first)))];
    }
    let (level, why) = unfinished(facts, healthy).unwrap_or((Level::Ok, String::new()));
    vec![problem(level, format!("{waits}{why}."), "quorate repo outdated".to_owned())]
}

/// The oldest copy that is stuck, or else the oldest one that is repeated.
fn unfinished(facts: &Facts, healthy: &BTreeSet<NodeId>) -> Option<(Level, String)> {
    let read = facts.unfinished_copies.as_ref()?;
    let age = |copy: &UnfinishedCopy| copy.age.saturating_add(read.age);
    let is_stuck =
        |copy: &&UnfinishedCopy| age(copy) >= STUCK_AFTER || (copy.error.is_some() && copy.attempts >= ATTEMPTS);
    let mut copies = read.value.iter().filter(|copy| healthy.contains(&copy.target));
    let (level, copy) = match copies.clone().find(is_stuck) {
        Some(stuck) => (Level::Warning, stuck),
        None => (Level::Ok, copies.next()?),
    };
    let why = match &copy.error {
        Some(error) => error,
        None if facts.sidecars.contains_key(&copy.target) => "the primary or the in-sync set has changed meanwhile",
        None => "it is written to faster than it is copied; see `copier.write_hold`",
    };
    let (attempts, since) = (count(copy.attempts.into(), "attempt", "attempts"), duration(millis(age(copy))));
    let (path, node) = (&copy.relative_path, &copy.target.storage);
    Some((level, format!("; {path} is not copied to {node} after {attempts} in {since}: {why}")))
}
