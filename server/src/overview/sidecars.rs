//! What sidecars report, as sentences.

use super::problem::{LISTED_MAX, problem};
use crate::{
    facts::{Facts, Reports},
    model::{Level, Problem},
    words::{count, duration, millis, quoted, size},
};
use quorate::rules::{
    election::ElectionFacts,
    ids::{NodeId, VirtualStorage},
    sidecar::{Condition, Details, Finding, needs_check},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long replicas may take to outvote their primary.
const VOTE_MAX: Duration = Duration::from_secs(60);
/// Lag that lasts longer is worth a warning.
const LAG_MAX: Duration = Duration::from_secs(60);
/// Doubts that last longer are worth a warning. Supervisors resolve most within a second.
const DOUBT_MAX: Duration = Duration::from_secs(3);

/// Each with the replica's node. Replicas that have outvoted their primary were right to differ from it, and are left out.
pub(crate) fn findings(reports: &Reports) -> impl Iterator<Item = (NodeId, &Finding)> {
    let all = || {
        let reported = reports.iter().filter_map(|(node, report)| Some((node, report.as_ref().ok()?)));
        reported.flat_map(|(by, report)| report.findings.iter().map(move |found| (&by.virtual_storage, found)))
    };
    let outvoted = all().filter(|(_, found)| matches!(found.condition, Condition::Outvoted { .. }));
    let outvoted: BTreeMap<_, _> = outvoted.map(|(of, found)| ((of, &found.path), found.age)).collect();
    let shown = all().filter(move |(of, found)| {
        let was_right = outvoted.get(&(*of, &found.path)).is_some_and(|age| age.abs_diff(found.age) < VOTE_MAX);
        !(was_right && matches!(found.condition, Condition::Diverged { .. }))
    });
    shown.map(|(of, found)| (NodeId::new(of.clone(), found.storage.clone()), found))
}

pub(crate) fn sentence(Finding { path, storage, condition, age }: &Finding) -> String {
    let age = duration(millis(*age));
    match condition {
        Condition::Blocked(why) => format!("{path} on {storage} serves no call for {age}: {why}"),
        Condition::Failing(why) if path.is_empty() => format!("{storage} has a problem for {age}: {why}"),
        Condition::Failing(why) => format!("{path} on {storage} fails for {age}: {why}"),
        Condition::Outvoted { method } => {
            let write = method.as_ref().map(|method| format!(" on {method}. Is that deterministic?"));
            let end = write.as_deref().unwrap_or(".");
            format!(
                "{path} on {storage} diverged {age} ago, as primary, and needed a snapshot: its replicas outvoted it{end}"
            )
        }
        Condition::Diverged { method: Some(method) } => format!(
            "{path} on {storage} diverged {age} ago, and needed a snapshot: {method} had another result there. Is it deterministic?"
        ),
        Condition::Diverged { method: None } => {
            format!("{path} on {storage} diverged {age} ago, and needed a snapshot: its data differed.")
        }
        Condition::Importing { bytes } => format!("{path} on {storage} imports a snapshot: {} in {age}.", size(*bytes)),
        Condition::Lagging { writes, bytes } => {
            format!("{path} on {storage} lags by {} ({}), for {age}.", count(*writes, "write", "writes"), size(*bytes))
        }
    }
}

/// The sidecars whose replicas may not serve although the database has them as up to date, each with the reason.
pub(crate) fn unreliable(reports: &Reports, details: &BTreeMap<NodeId, Details>) -> BTreeMap<NodeId, &'static str> {
    let reason = |node| match details.get(node) {
        None => Some("has no control stream"),
        Some(details) => (details.doubts.total > 0).then_some("has replicas in doubt"),
    };
    reports.keys().filter_map(|node| Some((node.clone(), reason(node)?))).collect()
}

/// A sentence for each up-to-date replica of a repository that is in doubt.
pub(crate) fn doubts(facts: &ElectionFacts, details: &BTreeMap<NodeId, Details>) -> impl Iterator<Item = String> {
    details.iter().filter(|(node, _)| needs_check(facts, node)).filter_map(|(node, details)| {
        let is = match details.doubts.contains(facts.repository) {
            Some(false) => return None,
            Some(true) => "is",
            None => "may be",
        };
        Some(format!("{} on {} {is} in doubt, until its primary has checked it.", facts.relative_path, node.storage))
    })
}

/// `None` if the nodes that report have one version of their re-executed service.
pub(crate) fn mixed_versions(of: &VirtualStorage, details: &BTreeMap<NodeId, Details>) -> Option<String> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for (node, details) in details.iter().filter(|(node, _)| node.virtual_storage == *of) {
        nodes.entry(details.service_version.as_deref()).or_default().push(node.storage.as_str());
    }
    let versions = nodes.iter().map(|(version, nodes)| {
        let more = if nodes.len() > LISTED_MAX { ", …" } else { "" };
        format!("{} on {}{more}", version.unwrap_or("none declared"), nodes[..nodes.len().min(LISTED_MAX)].join(", "))
    });
    (nodes.len() > 1).then(|| {
        format!(
            "The service has different versions: {}. Responses, data and imports are not compared across them, until all nodes have one.",
            versions.take(LISTED_MAX).collect::<Vec<_>>().join("; ")
        )
    })
}

/// Whether all nodes are sidecars.
pub(super) fn are_all(facts: &Facts) -> bool {
    !facts.sidecars.is_empty() && facts.sidecars.len() == facts.nodes.len()
}

pub(super) fn problems(facts: &Facts, healthy: &BTreeSet<NodeId>) -> Vec<Problem> {
    let of_node =
        |node: &NodeId, text| problem(Level::Warning, text, format!("quorate node {}", quoted(node.storage.as_str())));
    let of_nodes = facts.sidecars.iter().filter_map(|(node, report)| match report {
        Ok(report) => Some(of_node(node, format!("{} does not serve: {}", node.storage, report.problem.as_ref()?))),
        // A node that is down is reported already, but one that refuses the stream is down because of that.
        Err(why) => (healthy.contains(node) || facts.says_it_does_not_serve(node))
            .then(|| of_node(node, format!("The sidecar {} has no control stream: {why}", node.storage))),
    });
    let with_sidecars: BTreeSet<_> = facts.sidecars.keys().map(|node| &node.virtual_storage).collect();
    let mixed = healthy
        .iter()
        .filter(|node| with_sidecars.contains(&node.virtual_storage) && !facts.sidecars.contains_key(node));
    let mixed = mixed.map(|node| {
        let text = format!(
            "{} is no sidecar, unlike others of {}: they cannot replicate to each other.",
            node.storage, node.virtual_storage
        );
        Problem { level: Level::Critical, ..of_node(node, text) }
    });
    let mut problems: Vec<Problem> = mixed.take(LISTED_MAX).chain(of_nodes.take(LISTED_MAX)).collect();
    let rollouts = with_sidecars.iter().filter_map(|of| mixed_versions(of, &facts.sidecar_details));
    problems.extend(rollouts.take(LISTED_MAX).map(|text| problem(Level::Warning, text, None)));
    if !facts.unrecovered.is_empty() {
        let paths = facts.unrecovered.join(", ");
        let text = format!("Sidecars have repositories of a lost database that are not recovered, such as {paths}.");
        problems.push(problem(Level::Critical, text, "quorate recover --dry-run".to_owned()));
    }
    let mut doubting: Vec<_> = facts.sidecar_details.iter().filter(|(_, details)| details.doubts.total > 0).collect();
    doubting.sort_by_key(|(_, details)| Reverse(details.doubts.age));
    problems.extend(doubting.into_iter().take(LISTED_MAX).map(|(node, Details { doubts, .. })| {
        let replicas = count(doubts.total, "replica", "replicas");
        let are = if doubts.total == 1 { "is" } else { "are" };
        let text = format!("{replicas} on {} {are} in doubt, for {}.", node.storage, duration(millis(doubts.age)));
        Problem { level: if doubts.age < DOUBT_MAX { Level::Ok } else { Level::Warning }, ..of_node(node, text) }
    }));
    let mut found: Vec<&Finding> =
        findings(&facts.sidecars).filter(|(node, _)| healthy.contains(node)).map(|(_, found)| found).collect();
    found.sort_by(|one, other| one.condition.cmp(&other.condition));
    problems.extend(found.iter().take(LISTED_MAX).map(|found| {
        let level = match found.condition {
            Condition::Blocked(_) => Level::Critical,
            Condition::Importing { .. } => Level::Ok,
            Condition::Lagging { .. } if found.age < LAG_MAX => Level::Ok,
            _ => Level::Warning,
        };
        let next = (!found.path.is_empty()).then(|| format!("quorate explain {}", quoted(&found.path)));
        problem(level, sentence(found), next)
    }));
    if let Some(more) = found.len().checked_sub(LISTED_MAX).filter(|more| *more > 0) {
        let text = format!("Sidecars report {} about replicas.", count(more as u64, "more thing", "more things"));
        problems.push(problem(Level::Ok, text, "quorate repo outdated".to_owned()));
    }
    problems
}
