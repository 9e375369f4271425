//! The moves that are not a matter of taste: off dead and leaving nodes, and to another replication factor.

use super::{
    Goal, Obstacle, Plan, Unplaced,
    layout::{Layout, Place, Repository},
};
use crate::rules::placement::{MoveReason, count};
use std::collections::BTreeSet;

/// A repository that is on every node only loses its replica on one that leaves, if so many nodes stay, and so many zones or all.
const EVERYWHERE_MIN: u32 = 3;

/// Returns the replicas without a place.
pub(super) fn moves(layout: &mut Layout, goal: Goal<'_>) -> Plan {
    let mut plan = Plan::default();
    for position in 0..layout.repositories.len() {
        let Some(Repository { id, hosts, .. }) = layout.repositories.get(position) else { break };
        let repository = *id;
        let factor = goal.factor.filter(|(chosen, _)| chosen.contains(&repository)).map(|(_, factor)| factor);
        let gone: Vec<_> =
            hosts.iter().filter_map(|host| Some((*host, reason_to_leave(layout, goal, *host)?))).collect();
        if let Some(Err(obstacle)) = factor.map(|factor| resize(layout, goal, position, factor)) {
            plan.add_unplaced(Unplaced { repository, from: None, obstacle });
        }
        for (from, reason) in gone {
            let Some(of) = layout.repositories.get(position).filter(|of| of.hosts.contains(&from)) else { continue };
            match replacement(layout, of, from, reason) {
                Ok(to) => layout.apply(position, Some(from), to, reason),
                // Every node that could take it has its own already.
                Err(_) if of.is_everywhere && !layout.is(from, |node| node.is_leaving) => {}
                Err(obstacle) => plan.add_unplaced(Unplaced { repository, from: layout.storage(from), obstacle }),
            }
        }
    }
    plan
}

fn reason_to_leave(layout: &Layout, goal: Goal<'_>, host: Place) -> Option<MoveReason> {
    if layout.is(host, |node| node.is_leaving) {
        Some(MoveReason::Decommission)
    } else {
        (goal.rebuild && layout.is(host, |node| node.is_dead)).then_some(MoveReason::Rebuild)
    }
}

/// Where the replica on `from` goes. `None`: the repository does without it.
fn replacement(
    layout: &Layout,
    repository: &Repository,
    from: Place,
    reason: MoveReason,
) -> Result<Option<Place>, Obstacle> {
    let is_empty = |place: Place| layout.beside(repository, place, Some(from)) == 0;
    let is_dark = |place: Place| {
        let mut others = repository.hosts.iter().filter(|host| **host != from && layout.is(**host, |node| node.is_up));
        others.all(|host| layout.zone(*host) != layout.zone(place))
    };
    // The zone of a node that is down is lost already, and a copy in a crowded zone is better than none.
    let is_last_of_zone = layout.is(from, |node| node.is_up) && is_dark(from);
    if repository.is_everywhere && repository.has_source && layout.is(from, |node| node.is_leaving) {
        let staying = repository.hosts.iter().filter(|host| !layout.is(**host, |node| node.is_leaving));
        return if count(staying.clone()) < EVERYWHERE_MIN {
            Err(Obstacle::TooFewNodes)
        } else if is_last_of_zone && zones(layout, staying) < EVERYWHERE_MIN {
            Err(Obstacle::TooFewZones)
        } else {
            Ok(None)
        };
    }
    let to = target(layout, repository, Some(from), reason)?;
    if !is_last_of_zone || is_empty(to) {
        return Ok(Some(to));
    }
    // If the zone's other replicas are only down, the new one may join them.
    let keeps_zones = |place: &Place| is_empty(*place) || (is_dark(*place) && !is_empty(from));
    let mut fitting = layout.candidates(repository).filter(keeps_zones);
    let best = fitting
        .clone()
        .filter(|place| layout.has_room(*place, repository, reason))
        .min_by_key(|place| (layout.has_failed(*place, repository), layout.load(*place)));
    best.map(Some).ok_or_else(|| if fitting.next().is_some() { Obstacle::NoSpace } else { Obstacle::TooFewZones })
}

fn zones<'a>(layout: &Layout, hosts: impl Iterator<Item = &'a Place>) -> u32 {
    count(hosts.map(|host| layout.zone(*host)).collect::<BTreeSet<_>>())
}

fn target(
    layout: &Layout,
    repository: &Repository,
    from: Option<Place>,
    reason: MoveReason,
) -> Result<Place, Obstacle> {
    if !repository.has_source {
        return Err(Obstacle::NoSource);
    }
    layout.best_target(repository, from, reason).ok_or_else(|| {
        if layout.candidates(repository).next().is_some() { Obstacle::NoSpace } else { Obstacle::TooFewNodes }
    })
}

fn resize(layout: &mut Layout, goal: Goal<'_>, position: usize, factor: u32) -> Result<(), Obstacle> {
    while let Some(repository) = layout.repositories.get(position).filter(|of| count(&of.hosts) != factor) {
        if count(&repository.hosts) < factor {
            let to = target(layout, repository, None, MoveReason::Factor)?;
            layout.apply(position, None, Some(to), MoveReason::Factor);
        } else if repository.has_source {
            let needless = repository.hosts.iter().copied().max_by_key(|host| {
                let is_gone =
                    reason_to_leave(layout, goal, *host).is_some() || !layout.is(*host, |node| node.is_configured);
                (
                    is_gone,
                    layout.beside(repository, *host, None),
                    !layout.is(*host, |node| node.is_up),
                    layout.load(*host),
                )
            });
            layout.apply(position, needless, None, MoveReason::Factor);
        } else {
            return Err(Obstacle::NoSource);
        }
    }
    layout.assign(position);
    Ok(())
}
