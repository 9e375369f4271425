//! Runs the election rule and the write quorum on a repository's facts, and says what they decide and why.

use crate::{
    model::{Availability, Explanation, FullExplanation, PrimaryChange, Replica, RepositoryAccess, Verdict::Healthy},
    overview::verdict,
    words::{missed_writes, quoted},
};
use quorate::{
    rules::{
        election::{Decision, ElectionFacts, NoCandidate, PLANNED, Refusal, decide, refusals, verdicts},
        epoch::Generation,
        health::Verdict,
        ids::{NodeId, Storage, Voter},
        inspection::{Assessment, Conditions, Obstacle, ReplicaRole, RepositoryState},
    },
    store::{ElectionSnapshot, FailoverPause},
};

/// Why a replica whose node was removed cannot be primary.
const REMOVED: &str = "its node is not configured";

pub(crate) fn explain(
    snapshot: &ElectionSnapshot,
    state: RepositoryState,
    since: Option<PrimaryChange>,
    proposer: Option<&Voter>,
    pause: Option<&FailoverPause>,
    conditions: &Conditions,
    sidecars: Option<Vec<String>>,
) -> FullExplanation {
    let (facts, settings) = (&snapshot.facts, &snapshot.settings.settings);
    let (refused, known) = (refusals(facts, settings), verdicts(facts, settings));
    // The votes in `facts` can be ahead of this supervisor's verdicts. The election below goes by them, so the assessment must, too.
    let conditions =
        &[Verdict::Unhealthy, Verdict::Undecided].into_iter().fold(conditions.clone(), |conditions, verdict| {
            let storages = known.iter().filter(|(_, theirs)| **theirs == verdict);
            let nodes =
                storages.map(|(storage, _)| NodeId::new(facts.virtual_storage.clone(), storage.clone())).collect();
            conditions.with_verdict(&nodes, verdict)
        });
    let (found, roles) = (conditions.assess(&state), conditions.roles(&state));
    let behind = |generation: Generation| {
        let missing = facts.generation?.0.saturating_sub(generation.0);
        (generation.0 >= 0 && missing >= 0).then_some(missing)
    };
    let mut replicas: Vec<Replica> = facts
        .replicas
        .iter()
        .map(|replica| {
            let behind = behind(replica.generation);
            Replica {
                storage: replica.storage.to_string(),
                verdict: verdict(known.get(&replica.storage).copied().unwrap_or(Verdict::Undecided)),
                behind,
                refusal: match roles.get(&replica.storage) {
                    Some(ReplicaRole::Removed) => Some(REMOVED.to_owned()),
                    _ => refused.get(&replica.storage).map(|why| refusal(*why, behind, sidecars.is_some())),
                },
            }
        })
        .collect();
    replicas.sort_by_key(|replica| replica.refusal.is_some());
    let decision = proposer.map(|proposer| decide(facts, settings, proposer, 0));
    let (has_primary, headline) = match (&decision, pause) {
        (Some(Decision::Elect(election)), Some(pause)) if !PLANNED.contains(&election.why.as_str()) => {
            let by = format!("{}: {}", pause.actor, pause.reason);
            (false, format!("No writes: {} could take over, but automatic failover is paused by {by}", election.to))
        }
        (Some(decision), _) => headline(decision),
        (None, _) => (false, "This supervisor does not vote now, so it elects no primary.".to_owned()),
    };
    let writable = has_primary && found.obstacle.is_none();
    let mut availability = Availability::new(&found, &roles);
    if !writable {
        availability.access = availability.access.min(RepositoryAccess::ReadableOnly);
    }
    let mut fixes = match found.obstacle {
        Some(Obstacle::NoCopy) => recoveries(facts, &replicas, sidecars.is_some()),
        Some(Obstacle::NoFailover | Obstacle::NoCandidate) => takeovers(facts, &replicas, pause.is_some()),
        _ => Vec::new(),
    };
    if found.is_under_replicated && found.copies > 0 {
        fixes.extend(missing_copies(&state, &found, conditions, facts));
    }
    // The election knows best why there is no primary, unless a quorum is missing anyway.
    let is_about_election = !has_primary && found.obstacle != Some(Obstacle::NoQuorum);
    let headline = obstacle(&found, &state, conditions).filter(|_| !is_about_election).unwrap_or(headline);
    let explanation = Explanation {
        headline,
        writable,
        virtual_storage: facts.virtual_storage.to_string(),
        path: facts.relative_path.to_string(),
        repository: facts.repository.0,
        primary: facts.primary.as_ref().map(ToString::to_string),
        epoch: facts.epoch.map(|epoch| epoch.to_string()),
        since,
        replicas,
        fixes,
    };
    FullExplanation { explanation, availability: Some(availability), sidecars }
}

/// Why a repository cannot be written; `None`: it can.
fn obstacle(found: &Assessment, state: &RepositoryState, conditions: &Conditions) -> Option<String> {
    let why = match found.obstacle? {
        Obstacle::NoQuorum => {
            let (needed, lacking) = (found.needed, lacking(state, conditions));
            let lacking = if lacking.is_empty() { String::new() } else { format!(" ({})", lacking.join(", ")) };
            format!("the write quorum is {needed} copies, and it has {}{lacking}", found.copies)
        }
        Obstacle::NoCopy => "no healthy node has an up-to-date replica".to_owned(),
        Obstacle::NoCandidate => "all replicas that could become primary have priority 0".to_owned(),
        Obstacle::NoFailover => "it needs a new primary, and automatic failover is off".to_owned(),
        Obstacle::PrimaryUndecided => "the supervisors have no verdict about its primary".to_owned(),
        Obstacle::Blocked => "its primary's sidecar serves no call".to_owned(),
        Obstacle::Stalled => "its calls wait or fail inside quorate".to_owned(),
        Obstacle::Program => "its program does not run".to_owned(),
        _ => "the database is an older backup".to_owned(),
    };
    Some(format!("No writes: {why}."))
}

/// Why storages contribute no copy, as in `g3 is down`.
pub(crate) fn lacking(state: &RepositoryState, conditions: &Conditions) -> Vec<String> {
    let why = |(storage, role): (Storage, ReplicaRole)| {
        let why = match (role, conditions.verdict(&state.virtual_storage, &storage)) {
            (ReplicaRole::Unassigned, _) | (ReplicaRole::UpToDate, Some(Verdict::Healthy)) => return None,
            (_, None) => "is not configured",
            (_, Some(Verdict::Unhealthy)) => "is down",
            (_, Some(Verdict::Undecided)) => "has no verdict",
            (ReplicaRole::Learner, _) => "is a learner",
            _ => "is outdated",
        };
        Some(format!("{storage} {why}"))
    };
    conditions.roles(state).into_iter().filter_map(why).collect()
}

fn headline(decision: &Decision) -> (bool, String) {
    let no = |storage: &Storage, why: &str| {
        (false, format!("No writes: primary {storage} {why}, and no other replica can take over."))
    };
    match decision {
        Decision::Keep { storage, .. } => (true, format!("{storage} is primary and can be written to.")),
        Decision::Elect(election) => {
            let from = election.from.as_ref().map(|from| format!(" from {from}")).unwrap_or_default();
            (true, format!("The next lookup makes {} primary and takes over{from}.", election.to))
        }
        Decision::Demote { from, .. } => no(from, "cannot stay"),
        Decision::NoCandidate(NoCandidate::NeverElected) => {
            (false, "No writes: there is no primary, and no replica can become one.".to_owned())
        }
        Decision::NoCandidate(NoCandidate::PrimaryNotHealthy { storage, .. }) => no(storage, "is down"),
        Decision::NoCandidate(NoCandidate::PrimaryOutdated { storage, .. }) => no(storage, "is outdated"),
        Decision::NoCandidate(NoCandidate::PrimaryMarked { storage, .. }) => no(storage, "is marked for deletion"),
        Decision::Wait(why) => (false, format!("A new primary is due, but {why}.")),
    }
}

fn refusal(why: Refusal, behind: Option<i64>, is_sidecar: bool) -> String {
    match why {
        Refusal::Unhealthy => "its node is down".to_owned(),
        Refusal::Undecided => "the quorum has no verdict about its node".to_owned(),
        Refusal::Outdated => behind.and_then(|missing| u64::try_from(missing).ok()).map_or_else(
            || "its data was lost".to_owned(),
            |missing| format!("{} behind", missed_writes(missing, is_sidecar)),
        ),
        Refusal::Marked => "marked for deletion".to_owned(),
        Refusal::NeverPrimary => "its priority is 0".to_owned(),
    }
}

/// How a repository with an up-to-date replica on a healthy node gets a primary.
fn takeovers(facts: &ElectionFacts, replicas: &[Replica], paused: bool) -> Vec<String> {
    let Some(candidate) = replicas.iter().find(|replica| replica.refusal.is_none()) else {
        let is_ready = |replica: &&Replica| replica.verdict == Healthy && replica.behind == Some(0);
        let raise = |replica: &Replica| format!("quorate priority {} 100", quoted(&replica.storage));
        return replicas.iter().find(is_ready).map(raise).into_iter().collect();
    };
    let switchover =
        format!("quorate switchover {} --to {}", quoted(facts.relative_path.as_str()), quoted(&candidate.storage));
    [switchover].into_iter().chain(paused.then(|| "Or for all repositories: quorate resume".to_owned())).collect()
}

/// The advice for a node that may well be running.
fn no_verdict(storage: &str) -> String {
    format!("{storage} has no verdict, because supervisors are missing or disagree: quorate supervisors")
}

/// How an under-replicated repository gets the copies that it lacks.
fn missing_copies(
    state: &RepositoryState,
    found: &Assessment,
    conditions: &Conditions,
    facts: &ElectionFacts,
) -> Vec<String> {
    let (path, roles) = (quoted(facts.relative_path.as_str()), conditions.roles(state));
    let is_host = |role: &&ReplicaRole| !matches!(role, ReplicaRole::Unassigned | ReplicaRole::Removed);
    let lacks_hosts = roles.values().filter(is_host).count() < found.wanted as usize;
    let fix = |(storage, role): (&Storage, &ReplicaRole)| {
        let node = quoted(storage.as_str());
        Some(match (role, conditions.verdict(&state.virtual_storage, storage)) {
            (ReplicaRole::Unassigned, _) | (ReplicaRole::UpToDate, Some(Verdict::Healthy)) => return None,
            (_, None) if !lacks_hosts => return None,
            (_, None) if facts.assignments.is_empty() => format!(
                "{storage} is not configured. Add a node, or do without it: quorate repo remove-replica {path} --node {node} --record-only"
            ),
            (_, None) if facts.assignments.contains(storage) => {
                format!(
                    "{storage} is assigned, but not configured. Replace it: quorate replication-factor {path} --copies N"
                )
            }
            (_, None) => return None,
            (_, Some(Verdict::Healthy)) => {
                format!("{storage} waits for a catch-up: quorate repo outdated --node {node}")
            }
            (_, Some(Verdict::Undecided)) => no_verdict(storage.as_str()),
            (_, Some(Verdict::Unhealthy)) => format!("Start {storage}."),
        })
    };
    let mut fixes: Vec<String> = roles.iter().filter_map(fix).collect();
    if fixes.is_empty() {
        fixes.push(format!(
            "It has fewer replicas than a write needs: quorate replication-factor {path} --copies {}",
            found.needed
        ));
    }
    fixes
}

/// What would give the repository an up-to-date replica on a healthy node, the harmless ways first.
fn recoveries(facts: &ElectionFacts, replicas: &[Replica], are_sidecars: bool) -> Vec<String> {
    let path = quoted(facts.relative_path.as_str());
    let is_current = |replica: &&Replica| replica.behind == Some(0);
    let down = replicas
        .iter()
        .filter(is_current)
        .filter(|replica| replica.refusal.as_deref() == Some(REMOVED) || replica.verdict != Healthy);
    let start = |replica: &Replica| {
        let storage = &replica.storage;
        if replica.refusal.as_deref() == Some(REMOVED) {
            format!("{storage} has all writes, but is not configured: add it to the configurations again.")
        } else if replica.verdict == verdict(Verdict::Undecided) {
            no_verdict(storage)
        } else {
            format!("Start {storage}, which has all writes.")
        }
    };
    let mut fixes: Vec<String> = down.map(start).collect();
    let least =
        replicas.iter().filter(|replica| replica.verdict == Healthy && replica.behind.is_some_and(|lost| lost > 0));
    if let Some(replica) = least.min_by_key(|replica| replica.behind) {
        let lost = replica.behind.and_then(|lost| u64::try_from(lost).ok()).unwrap_or(0);
        let lost = missed_writes(lost, are_sidecars);
        let epoch = facts.epoch.map(|epoch| format!(" --expect {epoch}")).unwrap_or_default();
        let keep = quoted(&replica.storage);
        fixes.push(format!("Or give up {lost}: quorate accept-dataloss {path} --keep {keep}{epoch} --reason …"));
    }
    if fixes.is_empty() && facts.primary.is_none() {
        fixes.push("Create a replica, or bring one up to date.".to_owned());
    }
    fixes
}
