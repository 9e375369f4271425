//! Repositories grouped by the state of their replicas. A million repositories are a few groups, so every question about
//! them is answered at once.
//!
//! A placement has no assignments, so these functions assume that a write needs one copy. Reports use
//! [`Conditions`](super::Conditions), which knows the write quorum.

use crate::rules::ids::{NodeId, Storage, VirtualStorage};
use std::collections::{BTreeMap, BTreeSet};

/// The number of repositories of one virtual storage with the same primary and the same up-to-date replicas.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placement {
    /// The virtual storage.
    pub virtual_storage: VirtualStorage,
    /// The recorded primary; `None` before the first election.
    pub primary: Option<Storage>,
    /// Number of replicas of each repository, outdated ones included.
    pub replicas: u32,
    /// The storages with an up-to-date replica that is not marked for deletion.
    pub up_to_date: BTreeSet<Storage>,
    /// Number of repositories.
    pub repositories: u64,
}

/// How many repositories can be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Availability {
    /// All repositories.
    pub total: u64,
    /// Without a healthy up-to-date replica, so that they cannot be written.
    pub unavailable: u64,
    /// With only one healthy up-to-date replica, although they have several replicas.
    pub at_risk: u64,
    /// Whose primary is not healthy although another storage can take over: they can be written after a failover.
    pub without_primary: u64,
}

/// What the failure of a node would change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Forecast {
    /// Number of repositories whose primary it is.
    pub primaries: u64,
    /// Number of repositories that can be written now and could not be written then.
    pub unavailable: u64,
    /// Expected number of primaries that would move to each other storage. Priorities and assignments are left out.
    pub moves: BTreeMap<Storage, u64>,
}

impl Placement {
    /// Whether the recorded primary is not healthy.
    fn needs_failover(&self, healthy: &BTreeSet<NodeId>) -> bool {
        let node = |storage: &Storage| NodeId::new(self.virtual_storage.clone(), storage.clone());
        self.primary.as_ref().is_some_and(|primary| !healthy.contains(&node(primary)))
    }

    /// The healthy storages that could be primary.
    fn candidates<'a>(&'a self, healthy: &'a BTreeSet<NodeId>) -> impl Iterator<Item = &'a Storage> {
        let node = |storage: &Storage| NodeId::new(self.virtual_storage.clone(), storage.clone());
        self.up_to_date.iter().filter(move |storage| healthy.contains(&node(storage)))
    }
}

/// Counts the repositories that can be written with one copy while exactly these nodes are healthy. For other write quorums see
/// [`Conditions::counts`](super::Conditions::counts).
#[must_use]
pub fn availability<'a>(
    placements: impl IntoIterator<Item = &'a Placement>,
    healthy: &BTreeSet<NodeId>,
) -> Availability {
    let mut counted = Availability::default();
    for placement in placements {
        let add = |count: &mut u64| *count = count.saturating_add(placement.repositories);
        add(&mut counted.total);
        let candidates = placement.candidates(healthy).count();
        if candidates > 0 && placement.needs_failover(healthy) {
            add(&mut counted.without_primary);
        }
        match candidates {
            0 => add(&mut counted.unavailable),
            1 if placement.replicas > 1 => add(&mut counted.at_risk),
            _ => {}
        }
    }
    counted
}

/// Predicts what changes if `node` fails while the other `healthy` nodes stay.
#[must_use]
pub fn forecast<'a>(
    node: &NodeId,
    placements: impl IntoIterator<Item = &'a Placement>,
    healthy: &BTreeSet<NodeId>,
) -> Forecast {
    forecast_of(&[node.clone()].into(), placements, healthy)
}

/// Predicts what changes if all of these nodes fail at once while the other `healthy` nodes stay.
#[must_use]
pub fn forecast_of<'a>(
    failing: &BTreeSet<NodeId>,
    placements: impl IntoIterator<Item = &'a Placement>,
    healthy: &BTreeSet<NodeId>,
) -> Forecast {
    let mut forecast = Forecast::default();
    for placement in placements {
        let fails =
            |storage: &Storage| failing.contains(&NodeId::new(placement.virtual_storage.clone(), storage.clone()));
        let leads = placement.primary.as_ref().is_some_and(fails);
        if leads || placement.up_to_date.iter().any(fails) {
            let (lost, remaining): (Vec<_>, Vec<_>) = placement.candidates(healthy).partition(|storage| fails(storage));
            forecast.add(placement, !lost.is_empty(), &remaining, leads);
        }
    }
    forecast
}

/// Predicts for each of the healthy nodes what changes if it alone fails. Goes over the placements once.
#[must_use]
pub fn forecasts<'a>(
    placements: impl IntoIterator<Item = &'a Placement>,
    healthy: &BTreeSet<NodeId>,
) -> BTreeMap<NodeId, Forecast> {
    let mut all: BTreeMap<NodeId, Forecast> = healthy.iter().map(|node| (node.clone(), Forecast::default())).collect();
    for placement in placements {
        let candidates: Vec<&Storage> = placement.candidates(healthy).collect();
        // A primary without an up-to-date replica has repositories that would not move.
        let primary = placement.primary.as_ref().filter(|primary| !candidates.contains(primary));
        for storage in candidates.iter().copied().chain(primary) {
            let node = NodeId::new(placement.virtual_storage.clone(), storage.clone());
            let Some(forecast) = all.get_mut(&node) else { continue };
            let remaining: Vec<&Storage> = candidates.iter().copied().filter(|other| *other != storage).collect();
            let leads = placement.primary.as_ref() == Some(storage);
            forecast.add(placement, remaining.len() < candidates.len(), &remaining, leads);
        }
    }
    all
}

impl Forecast {
    /// Adds the repositories of a placement. `loses`: whether an up-to-date replica on a healthy node goes, `leads`: whether
    /// the primary does.
    fn add(&mut self, placement: &Placement, loses: bool, remaining: &[&Storage], leads: bool) {
        let repositories = placement.repositories;
        if remaining.is_empty() && loses {
            self.unavailable = self.unavailable.saturating_add(repositories);
        }
        if !leads {
            return;
        }
        self.primaries = self.primaries.saturating_add(repositories);
        spread(&mut self.moves, remaining, repositories);
    }
}

/// Adds primaries to `moves`, in equal parts for the successors.
pub(super) fn spread(moves: &mut BTreeMap<Storage, u64>, successors: &[&Storage], repositories: u64) {
    let parts = u64::try_from(successors.len()).unwrap_or(u64::MAX);
    let (Some(each), Some(rest)) = (repositories.checked_div(parts), repositories.checked_rem(parts)) else { return };
    // The first ones take the rest, so that the sum is exact.
    for (position, storage) in (0u64..).zip(successors) {
        let moved = each.saturating_add(u64::from(position < rest));
        if moved > 0 {
            let sum = moves.entry((*storage).clone()).or_default();
            *sum = sum.saturating_add(moved);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn storage(name: &str) -> Storage {
        name.parse().unwrap()
    }
    fn node(name: &str) -> NodeId {
        NodeId::new("v".parse().unwrap(), storage(name))
    }
    fn placement(primary: &str, up_to_date: &[&str], repositories: u64) -> Placement {
        Placement {
            virtual_storage: "v".parse().unwrap(),
            primary: Some(storage(primary)),
            replicas: 3,
            up_to_date: up_to_date.iter().map(|name| storage(name)).collect(),
            repositories,
        }
    }
    fn healthy(names: &[&str]) -> BTreeSet<NodeId> {
        names.iter().map(|name| node(name)).collect()
    }

    #[test]
    fn repositories_count_by_their_healthy_up_to_date_replicas() {
        let all =
            [placement("g1", &["g1", "g2", "g3"], 100), placement("g1", &["g1"], 10), placement("g3", &["g3"], 1)];
        let counted = availability(&all, &healthy(&["g1", "g2"]));
        assert_eq!(counted, Availability { total: 111, unavailable: 1, at_risk: 10, without_primary: 0 });
        let counted = availability(&all, &healthy(&["g2", "g3"]));
        assert_eq!(counted, Availability { total: 111, unavailable: 10, at_risk: 1, without_primary: 100 });
    }

    #[test]
    fn a_repository_that_has_only_one_replica_is_not_at_risk() {
        let single = Placement { replicas: 1, ..placement("g1", &["g1"], 5) };
        assert_eq!(availability([&single], &healthy(&["g1"])), Availability { total: 5, ..Availability::default() });
    }

    #[test]
    fn a_forecast_moves_the_primaries_and_counts_what_is_lost() {
        let all =
            [placement("g1", &["g1", "g2", "g3"], 101), placement("g1", &["g1"], 10), placement("g2", &["g1"], 4)];
        let expected =
            Forecast { primaries: 111, unavailable: 14, moves: [(storage("g2"), 51), (storage("g3"), 50)].into() };
        assert_eq!(forecast(&node("g1"), &all, &healthy(&["g1", "g2", "g3"])), expected);
    }

    #[test]
    fn what_is_lost_already_is_not_lost_again() {
        let down = forecast(&node("g1"), &[placement("g1", &["g1"], 10)], &healthy(&["g2"]));
        assert_eq!(down, Forecast { primaries: 10, ..Forecast::default() });
    }

    #[test]
    fn the_forecasts_of_all_nodes_are_those_of_each() {
        let all = [
            placement("g1", &["g1", "g2", "g3"], 101),
            placement("g1", &["g2"], 10),
            placement("g2", &["g1", "g3"], 4),
            placement("g3", &["g3"], 7),
        ];
        let up = healthy(&["g1", "g2", "g3"]);
        for (node, predicted) in forecasts(&all, &up) {
            assert_eq!(predicted, forecast(&node, &all, &up), "{node}");
        }
    }

    #[test]
    fn nodes_that_fail_together_do_not_take_over_from_each_other() {
        let all = [placement("g1", &["g1", "g2"], 10), placement("g2", &["g1", "g2", "g3"], 6)];
        let up = healthy(&["g1", "g2", "g3"]);
        let expected = Forecast { primaries: 16, unavailable: 10, moves: [(storage("g3"), 6)].into() };
        assert_eq!(forecast_of(&healthy(&["g1", "g2"]), &all, &up), expected);
    }
}
