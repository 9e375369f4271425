//! Moves and the load of nodes as the API shows them, and what `status` says about them.

use super::problem::{LISTED_MAX, problem};
use crate::{
    facts::Reports,
    model::{Level, Membership, NodeLoad, PendingDeletion, Placement, Problem, ReplicaMove},
    words::{count, millis, number, quoted, size},
};
use quorate::{
    placement::{Deletion, MoveProgress, MoveState, NodeUsage, PlacementReport},
    rules::{
        placement::{Delay, RebuildHalt},
        sidecar::Condition,
    },
    store::UnfinishedCopy,
};

/// Maximum number of moves that are shown, and of deletions.
const SHOWN_MAX: usize = 100;
/// Failed catch-ups after which a move counts as stuck.
const ATTEMPTS: u32 = 3;

pub(crate) fn placement(report: &PlacementReport, copies: &[UnfinishedCopy], sidecars: &Reports) -> Placement {
    let mut moves: Vec<ReplicaMove> = report.moves.iter().map(|one| shown(one, copies, sidecars)).collect();
    moves.sort_by_key(|one| !one.stuck);
    let deletions = report.deletions.iter().filter(|one| one.erases || one.error.is_some());
    let deletions: Vec<_> = deletions.take(SHOWN_MAX).map(|one| deletion(one, report)).collect();
    let of_moves =
        moves.iter().filter(|one| one.stuck).map(|one| format!("The move of {} is stuck: {}.", one.path, one.state));
    let failed = report.deletions.iter().filter_map(|one| {
        Some(format!("{} has not deleted its data of {}: {}.", one.node.storage, one.relative_path, failure(one)?))
    });
    let stuck = halted(report)
        .chain(unplaced(report))
        .chain(report.stalls.iter().take(LISTED_MAX).map(|why| format!("{why}.")))
        .chain(of_moves.take(LISTED_MAX))
        .chain(failed.take(LISTED_MAX))
        .collect();
    moves.truncate(SHOWN_MAX);
    let sum = |has_started| report.counts.iter().filter(|of| of.has_started == has_started).map(|of| of.moves).sum();
    Placement {
        rebuild: report.settings.rebuild,
        rebalance: report.settings.rebalance,
        rebalancing: report.settings.rebalance_once,
        nodes: report.nodes.iter().map(load).collect(),
        running: sum(true),
        waiting: sum(false),
        bytes: report.counts.iter().map(|of| of.bytes).sum(),
        moves,
        deletions,
        stuck,
    }
}

fn load(usage: &NodeUsage) -> NodeLoad {
    let NodeUsage { node, condition, replicas, primaries, bytes, deletions, .. } = usage.clone();
    let leaving = if usage.can_be_switched_off() { Membership::Decommissioned } else { Membership::Leaving };
    NodeLoad {
        virtual_storage: node.virtual_storage.into(),
        storage: node.storage.into(),
        zone: condition.zone.map(Into::into),
        membership: if condition.is_leaving { leaving } else { Membership::Active },
        disk_percent: condition.space.and_then(|space| space.used.checked_div(space.capacity / 100)),
        replicas,
        primaries,
        bytes,
        deletions,
    }
}

fn shown(of: &MoveProgress, copies: &[UnfinishedCopy], sidecars: &Reports) -> ReplicaMove {
    let MoveProgress { virtual_storage, relative_path, planned, state, age, .. } = of;
    let (state, stuck) = match state {
        MoveState::Delayed(why @ Delay::CatchUp(node)) => {
            let copy = copies.iter().find(|copy| copy.repository == planned.repository && copy.target.storage == *node);
            let reports =
                sidecars.iter().filter(|(of, _)| of.virtual_storage == *virtual_storage && of.storage == *node);
            let mut findings = reports.flat_map(|(_, report)| report).flat_map(|report| &report.findings);
            let imported = findings.find_map(|found| match found.condition {
                Condition::Importing { bytes } if found.path == relative_path.as_str() => Some(bytes),
                _ => None,
            });
            match (copy.and_then(|copy| Some((copy.attempts, copy.error.as_ref()?))), imported) {
                (Some((attempts, error)), None) => (
                    format!("{node} fails to catch up: {error} ({})", count(attempts.into(), "attempt", "attempts")),
                    attempts >= ATTEMPTS,
                ),
                (_, Some(bytes)) => (format!("{node} has received {}", size(bytes)), false),
                (None, None) => (why.to_string(), false),
            }
        }
        MoveState::Delayed(why) => (why.to_string(), true),
        MoveState::HandingOver => ("the primary changes when running writes have ended".to_owned(), false),
        MoveState::Finishing => ("finishing".to_owned(), false),
        _ => ("queued".to_owned(), false),
    };
    ReplicaMove {
        virtual_storage: virtual_storage.to_string(),
        path: relative_path.to_string(),
        from: planned.from.clone().map(Into::into),
        to: planned.to.clone().map(Into::into),
        reason: planned.reason.as_str().to_owned(),
        bytes: planned.bytes,
        age_ms: millis(*age),
        state: of.stall.clone().unwrap_or(state),
        stuck: stuck || of.stall.is_some(),
    }
}

/// The last error of a deletion, with the number of its attempts.
fn failure(deletion: &Deletion) -> Option<String> {
    let error = deletion.error.as_ref()?;
    Some(if deletion.attempts > 1 { format!("{error} ({} attempts)", deletion.attempts) } else { error.clone() })
}

fn deletion(of: &Deletion, report: &PlacementReport) -> PendingDeletion {
    let is_up = report.nodes.iter().any(|usage| usage.node == of.node && usage.condition.is_up);
    let state = if is_up {
        failure(of).unwrap_or_else(|| "due within a minute".to_owned())
    } else {
        "the node is down".to_owned()
    };
    let (virtual_storage, node) = (of.node.virtual_storage.to_string(), of.node.storage.to_string());
    let (path, stuck) = (of.relative_path.to_string(), of.error.is_some());
    PendingDeletion { virtual_storage, path, node, erases: of.erases, state, stuck }
}

/// Dead nodes whose replicas would be rebuilt otherwise.
fn halted(report: &PlacementReport) -> impl Iterator<Item = String> {
    report.halts.iter().filter(|(_, why)| **why != RebuildHalt::Off).filter_map(|(of, why)| {
        let dead = report.nodes.iter().filter(|usage| usage.node.virtual_storage == *of && usage.replicas > 0);
        let dead = dead.filter(|usage| usage.condition.is_dead && !usage.condition.is_leaving).take(LISTED_MAX);
        let names: Vec<&str> = dead.map(|usage| usage.node.storage.as_str()).collect();
        (!names.is_empty()).then(|| format!("The replicas of {} are not rebuilt, because {why}.", names.join(", ")))
    })
}

fn unplaced(report: &PlacementReport) -> Option<String> {
    let (path, first) = report.named.first()?;
    let (many, on) =
        (count(report.unplaced, "replica has", "replicas have"), first.from.as_ref().map(|from| format!(" on {from}")));
    Some(format!("{many} no other place, such as that of {path}{}: {}.", on.unwrap_or_default(), first.obstacle))
}

pub(super) fn problems(of: &Placement) -> Vec<Problem> {
    let next = || "quorate moves".to_owned();
    let mut problems: Vec<_> = of.stuck.iter().map(|text| problem(Level::Warning, text.clone(), next())).collect();
    if of.running + of.waiting > 0 {
        let bytes = if of.bytes > 0 { format!(", with {}", size(of.bytes)) } else { String::new() };
        let text = format!(
            "{}, and {} more are queued{bytes}.",
            count(of.running, "replica moves", "replicas move"),
            number(of.waiting)
        );
        problems.push(problem(Level::Ok, text, next()));
    }
    problems.extend(of.nodes.iter().filter(|node| node.membership != Membership::Active).take(LISTED_MAX).map(
        |node| {
            let NodeLoad { storage, replicas, .. } = node;
            match node.membership {
                Membership::Leaving => problem(
                    Level::Ok,
                    format!("{storage} is leaving, and has {}.", count(*replicas, "replica", "replicas")),
                    next(),
                ),
                _ => problem(
                    Level::Ok,
                    format!("{storage} can be switched off."),
                    format!("quorate remove-node {}", quoted(storage)),
                ),
            }
        },
    ));
    let erasing = of.deletions.iter().find(|one| one.erases);
    problems
        .extend(erasing.map(|one| problem(Level::Ok, format!("The data of {} is being deleted.", one.path), next())));
    problems
}
