//! The nodes with their votes.

use crate::{
    facts::{Facts, NodeFacts},
    model::{Node, Verdict, Vote},
    words::{millis, vote_reason},
};
use quorate::rules::{election::StorageAttributes, health};
use std::collections::BTreeMap;

/// All nodes, those with problems first.
pub(super) fn nodes(facts: &Facts) -> Vec<Node> {
    let mut primaries = BTreeMap::<_, u64>::new();
    for (state, repositories) in facts.states.iter().flat_map(|states| states.value.iter()) {
        *primaries.entry((&state.virtual_storage, state.primary.as_ref())).or_default() += repositories;
    }
    let is_counted = facts.states.is_some() && !facts.states_outdated;
    let shown = |of: &NodeFacts| {
        let attributes = facts.cluster.as_ref().and_then(|cluster| cluster.value.storages.get(&of.node));
        let StorageAttributes { priority, draining, .. } = attributes.copied().unwrap_or_default();
        let counted = primaries.get(&(&of.node.virtual_storage, Some(&of.node.storage))).copied().unwrap_or(0);
        Node {
            virtual_storage: of.node.virtual_storage.to_string(),
            storage: of.node.storage.to_string(),
            address: of.address.clone(),
            verdict: verdict(of.verdict),
            since_ms: of.since.map(millis),
            votes: votes(facts, of),
            probes: of.local.as_ref().map(|local| local.window.clone()).unwrap_or_default(),
            primaries: is_counted.then_some(counted),
            draining,
            priority,
            penalty_ms: millis(of.penalty),
        }
    };
    let mut nodes: Vec<Node> = facts.nodes.iter().map(shown).collect();
    nodes.sort_by_key(|node| (node.verdict, !node.draining, node.penalty_ms == 0));
    nodes
}

pub(crate) fn verdict(verdict: health::Verdict) -> Verdict {
    match verdict {
        health::Verdict::Healthy => Verdict::Healthy,
        health::Verdict::Unhealthy => Verdict::Unhealthy,
        health::Verdict::Undecided => Verdict::Undecided,
    }
}

/// The votes about a node; none if they are older than the verdict.
fn votes(facts: &Facts, of: &NodeFacts) -> Vec<Vote> {
    let read = facts.cluster.as_ref().map(|cluster| cluster.age).unwrap_or_default();
    if of.since.is_some_and(|since| since < read) {
        return Vec::new();
    }
    let supervisors = facts.cluster.iter().flat_map(|cluster| &cluster.value.supervisors);
    let vote = supervisors.filter_map(|supervisor| {
        let vote = supervisor.votes.get(&of.node)?;
        Some(Vote {
            supervisor: supervisor.name.to_string(),
            opinion: vote.opinion.as_str().to_owned(),
            reason: vote.reason.as_deref().map(vote_reason),
        })
    });
    vote.collect()
}
