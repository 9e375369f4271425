//! Whether users are affected, by what, and what to do next.

use super::{
    copies, credentials, listeners, load, placement,
    problem::{LISTED_MAX, problem},
    programs, repositories, sidecars, stalls,
};
use crate::{
    facts::{Facts, NodeFacts},
    model::{Level, Placement, Problem, Repositories, Status, Supervisor, SupervisorState},
    words::{count, duration, millis, number, quoted, vote_reason},
};
use quorate::rules::{
    health::{Verdict, consensus::Opinion},
    ids::NodeId,
    inspection::AccessCounts,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// What was read so long ago is shown with its age.
const OLD: Duration = Duration::from_secs(5);

pub(super) fn status(
    facts: &Facts,
    healthy: &BTreeSet<NodeId>,
    supervisors: &[Supervisor],
    counts: Option<&AccessCounts>,
    moves: Option<&Placement>,
) -> Status {
    let failover = facts.failover && facts.stale.is_none() && pause(facts).is_none();
    // In a large cluster the counts are older than the stalls.
    let stalled = stalls::repositories(&facts.stalls).len() as u64;
    let repositories = counts.zip(facts.states.as_ref()).map(|(counts, states)| Repositories {
        total: counts.total(),
        unavailable: stalled.clamp(counts.total() - counts.writable, counts.total()),
        at_risk: counts.at_risk,
        age_ms: millis(states.age),
    });
    let mut problems = of_the_supervisor(facts);
    problems.extend(counts.into_iter().flat_map(|counts| repositories::problems(counts, !facts.sidecars.is_empty())));
    problems.extend(programs::problems(&facts.sidecar_details));
    problems.extend(stalls::problems(&facts.stalls));
    problems.extend(of_nodes(facts));
    problems.extend(listeners::problems(facts));
    problems.extend(load::problems(&facts.sidecar_details));
    problems.extend(sidecars::problems(facts, healthy));
    problems.extend(stalls::slow_problems(facts));
    problems.extend(stalls::slow_moves(facts).map(|found| dated(found, facts.placement_age)));
    problems.extend(of_supervisors(supervisors));
    problems
        .extend(missing_supervisors(facts).map(|text| problem(Level::Warning, text, "quorate supervisors".to_owned())));
    problems.extend(credentials::problems(facts));
    problems.extend(moves.into_iter().flat_map(placement::problems).map(|found| dated(found, facts.placement_age)));
    problems.extend(unread(facts));
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.level));
    // Before everything else: it explains why the rest lasts.
    problems.splice(0..0, pause(facts));
    problems.extend(drains(facts));
    problems.extend(copies::waiting(facts, healthy));
    Status {
        level: problems.iter().map(|problem| problem.level).max().unwrap_or(Level::Ok),
        headline: headline(facts, healthy, supervisors, repositories.as_ref()),
        problems,
        nodes_healthy: healthy.len(),
        nodes: facts.nodes.len(),
        supervisors_voting: supervisors.iter().filter(|one| one.state == SupervisorState::Voting).count(),
        supervisors: supervisors.len().max(expected_supervisors(facts)),
        database_ms: facts.database_latency.map(millis),
        failover,
        repositories,
    }
}

/// What is unknown is not ok. An outage of the database says that already.
fn unread(facts: &Facts) -> Option<Problem> {
    if facts.unread.is_empty() || facts.database_error.is_some() {
        return None;
    }
    let text = format!("Problems may be missing, because these are still being read: {}.", facts.unread.join(", "));
    Some(problem(Level::Warning, text, "quorate check".to_owned()))
}

fn dated(mut problem: Problem, age: Duration) -> Problem {
    if age >= OLD {
        problem.text += &format!(" That was {} ago.", duration(millis(age)));
    }
    problem
}

fn headline(
    facts: &Facts,
    healthy: &BTreeSet<NodeId>,
    supervisors: &[Supervisor],
    repositories: Option<&Repositories>,
) -> String {
    if facts.stale.is_some() {
        return "No write is acknowledged and no primary is elected: the database is an older backup.".to_owned();
    }
    if facts.database_error.is_some() && sidecars::are_all(facts) {
        return "No failover: the database does not answer. Repositories in use are served while their replicas respond.".to_owned();
    }
    if facts.database_error.is_some() {
        return "No write is acknowledged: the database does not answer. Known primaries are still answered."
            .to_owned();
    }
    if !supervisors.is_empty() && supervisors.iter().all(|one| one.state != SupervisorState::Voting) {
        return "No supervisor votes, so no failed primary is replaced.".to_owned();
    }
    let Some(counted) = repositories else {
        let nodes = if healthy.len() == facts.nodes.len() { "All nodes are healthy." } else { "Some nodes are down." };
        return format!("{nodes} Repositories are being counted.");
    };
    let all = count(counted.total, "repository", "repositories");
    let paused = stalls::paused(facts);
    match counted.unavailable {
        0 if !facts.stalls.is_empty() => "Some calls are not served.".to_owned(),
        _ if counted.total == 0 => "There are no repositories yet.".to_owned(),
        0 if paused > 0 => format!("Writes to {} of {all} pause for an export.", number(paused)),
        0 if load::is_overloaded(&facts.sidecar_details) => "Some calls are refused because of overload.".to_owned(),
        0 if listeners::are_refusing(facts) => "Some TCP connections are refused.".to_owned(),
        0 => format!("{all} can be written."),
        unavailable if unavailable == counted.total => format!("None of {all} can be written."),
        unavailable => format!("{} of {all} cannot be written. All others are served.", number(unavailable)),
    }
}

fn of_the_supervisor(facts: &Facts) -> Vec<Problem> {
    let stale = facts.stale.as_ref().map(|why| {
        let text = format!(
            "The database is stale: {why}. Restore the right backup, or start a new era with `quorate repair`."
        );
        problem(Level::Critical, text, None)
    });
    let database = facts.database_error.as_ref().map(|error| {
        problem(Level::Critical, format!("The database does not answer: {error}"), "quorate check".to_owned())
    });
    let (restored, lost) = (facts.comparison.restored, facts.comparison.lost.len() as u64);
    let forgotten = (lost > 0).then(|| {
        let text = format!("Acknowledged writes of {} are lost.", count(lost, "repository", "repositories"));
        problem(Level::Critical, text, "quorate check".to_owned())
    });
    let forgotten = forgotten.or((restored > 0).then(|| {
        let restored = count(restored, "repository", "repositories");
        let text = format!("The database was older than its nodes know. Forgotten writes of {restored} were restored.");
        problem(Level::Warning, text, "quorate check".to_owned())
    }));
    let outdated = facts.outdated_servers.iter().take(LISTED_MAX).map(|server| {
        let text = format!(
            "A database server accepts writes although it is out of date, and is not used: {server}. Stop it, or make it a \
             standby."
        );
        problem(Level::Warning, text, None)
    });
    let ended = facts.ended.as_ref().map(|why| {
        problem(Level::Warning, format!("Supervisor {} has ended: {why}", facts.name), "quorate supervisors".to_owned())
    });
    let waiting = facts.router.as_ref().filter(|router| router.waiting > 0).map(|router| {
        let calls = count(router.waiting as u64, "call waits", "calls wait");
        let (since, of) = (duration(router.longest_ms), router.repositories.join(", "));
        let text = format!("{calls} in the router for a node that can answer, the first for {since}: {of}.");
        let path = router.repositories.first().map(|path| format!("quorate explain {}", quoted(path)));
        problem(Level::Warning, text, path)
    });
    let paused = (!facts.failover).then(|| {
        let text = "Automatic failover is off: `failover.enabled` is false.".to_owned();
        problem(Level::Warning, text, None)
    });
    [stale, database, forgotten, waiting, ended, paused].into_iter().flatten().chain(outdated).collect()
}

/// Automatic failover is paused. The end is computed from the time of the read.
pub(super) fn pause(facts: &Facts) -> Option<Problem> {
    let cluster = facts.cluster.as_ref()?;
    let pause = cluster.value.maintenance.pause.as_ref()?;
    let left = pause.left.checked_sub(cluster.age).filter(|left| !left.is_zero())?;
    let why = if pause.reason.is_empty() { String::new() } else { format!(": {}", pause.reason) };
    let text = format!("Automatic failover is paused for another {} by {}{why}", duration(millis(left)), pause.actor);
    Some(problem(Level::Warning, text, "quorate resume".to_owned()))
}

/// Draining nodes. Nothing is wrong with them, but an operator may have forgotten them.
fn drains(facts: &Facts) -> Vec<Problem> {
    let Some(cluster) = &facts.cluster else { return Vec::new() };
    // The record of a drain outlasts the removal of its node.
    let is_draining = |node: &&NodeId| cluster.value.storages.get(*node).is_some_and(|attributes| attributes.draining);
    let goes_on = |node: &&NodeId| cluster.value.maintenance.drains.get(*node).is_none_or(|limit| *limit > cluster.age);
    let shown =
        facts.nodes.iter().map(|of| &of.node).filter(is_draining).filter(goes_on).take(LISTED_MAX).map(|node| {
            let limit = cluster.value.maintenance.drains.get(node);
            let left =
                limit.map(|limit| format!(" for another {}", duration(millis(limit.saturating_sub(cluster.age)))));
            let text = format!("{} is draining{}.", node.storage, left.unwrap_or_default());
            problem(Level::Ok, text, format!("quorate undrain {}", quoted(node.storage.as_str())))
        });
    shown.map(|drain| dated(drain, cluster.age)).collect()
}

fn of_nodes(facts: &Facts) -> Vec<Problem> {
    let down: Vec<&NodeFacts> = facts.nodes.iter().filter(|node| node.verdict != Verdict::Healthy).collect();
    let mut problems: Vec<Problem> = down.iter().take(LISTED_MAX).map(|node| of_node(facts, node)).collect();
    if let Some(more) = down.len().checked_sub(LISTED_MAX).filter(|more| *more > 0) {
        problems.push(problem(
            Level::Warning,
            format!("{more} more nodes are not healthy."),
            "quorate nodes".to_owned(),
        ));
    }
    problems
}

/// As in `g1 is down for 4m 12s (connection refused; s1 s2 s3 agree).`
fn of_node(facts: &Facts, of: &NodeFacts) -> Problem {
    let state = if of.verdict == Verdict::Unhealthy { "is down" } else { "has no verdict" };
    let since = of.since.map(|since| format!(" for {}", duration(millis(since)))).unwrap_or_default();
    // The supervisors by the reason of their vote.
    let mut reasons = BTreeMap::<String, Vec<String>>::new();
    for supervisor in facts.cluster.iter().flat_map(|cluster| &cluster.value.supervisors) {
        let vote = supervisor.votes.get(&of.node);
        if let Some(vote) = vote.filter(|vote| matches!(vote.opinion, Opinion::Down | Opinion::Misconfigured)) {
            let reason = vote.reason.as_deref().map_or_else(|| "votes it down".to_owned(), vote_reason);
            reasons.entry(reason).or_default().push(supervisor.name.to_string());
        }
    }
    let said: Vec<String> = reasons.iter().map(|(reason, by)| format!("{reason}: {}", by.join(" "))).collect();
    let said = if said.is_empty() { String::new() } else { format!(" ({})", said.join("; ")) };
    let storage = of.node.storage.as_str();
    let text = format!("{storage} {state}{since}{said}.");
    problem(Level::Warning, text, format!("quorate node {}", quoted(storage)))
}

fn expected_supervisors(facts: &Facts) -> usize {
    facts.settings.as_ref().and_then(|settings| settings.expected_supervisors).unwrap_or(0) as usize
}

/// As in `1 of 3 expected supervisors is not running: s3 has stopped.`
pub(super) fn missing_supervisors(facts: &Facts) -> Option<String> {
    let expected = expected_supervisors(facts);
    let missing =
        expected.checked_sub(facts.cluster.as_ref()?.value.supervisors.len()).filter(|missing| *missing > 0)?;
    let stopped = facts.departed.iter().take(missing).map(|name| format!("{name} has stopped"));
    let stopped = stopped.reduce(|first, next| format!("{first}, {next}")).map(|all| format!(": {all}"));
    let is = if missing == 1 { "is" } else { "are" };
    Some(format!("{missing} of {expected} expected supervisors {is} not running{}.", stopped.unwrap_or_default()))
}

fn of_supervisors(supervisors: &[Supervisor]) -> Vec<Problem> {
    let command = || "quorate supervisors".to_owned();
    let silent = supervisors.iter().filter(|one| one.state != SupervisorState::Voting).take(LISTED_MAX).map(|one| {
        let why = one.reason.clone().unwrap_or_default();
        problem(Level::Warning, format!("Supervisor {} does not vote: {why}.", one.name), command())
    });
    let voting = supervisors.iter().filter(|one| one.state == SupervisorState::Voting);
    let differs = voting.filter(|one| !one.missing_nodes.is_empty()).take(LISTED_MAX).map(|one| {
        let text = format!("Supervisor {} does not probe {}.", one.name, one.missing_nodes.join(", "));
        problem(Level::Warning, text, command())
    });
    silent.chain(differs).collect()
}
