//! Planned moves of many primaries: which repositories a drain leaves behind, and how to spread primaries again.

use super::{Batch, FailoverChange, FailoverFacts, FailoverRepository};
use crate::rules::{
    election::{Decision, ElectionFacts, Refusal, check_switchover, follow, refusal},
    ids::{RelativePath, RepositoryId, Storage, Voter},
    inspection::Placement,
    settings::Settings,
};
use std::collections::{BTreeMap, BTreeSet};

/// A repository that keeps its primary, because no other replica can take over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stranded {
    /// The repository.
    pub repository: RepositoryId,
    /// Its path.
    pub relative_path: RelativePath,
    /// Why each other replica cannot take over. `None`: it is draining, too, or not assigned. Empty: there is no other
    /// replica.
    pub refused: BTreeMap<Storage, Option<Refusal>>,
}

/// Returns the repositories of a batch that keep their primary, because no replica can take over.
#[must_use]
pub fn stranded(facts: &FailoverFacts, settings: &Settings, batch: &Batch) -> Vec<Stranded> {
    // A primary without a successor may only be demoted, and a planned move never does that.
    let elected = batch.due.iter().filter(|changes| !changes.demotes);
    let moved: BTreeSet<RepositoryId> =
        elected.flat_map(|changes| &changes.repositories).map(|change| change.repository).collect();
    let staying = facts.repositories.iter().filter(|led| !moved.contains(&led.repository));
    let why = |led| {
        let election = facts.election(led);
        let others = election.replicas.iter().filter(|replica| replica.storage != facts.node.storage);
        let refused = others.map(|replica| {
            let verdict = batch.verdicts.get(&replica.storage).copied();
            (replica.storage.clone(), refusal(replica, &election, settings, verdict))
        });
        let refused = refused.collect();
        Stranded { repository: election.repository, relative_path: election.relative_path, refused }
    };
    staying.map(why).collect()
}

/// Returns the changes that make `to` the primary of up to `limit` of these repositories, where that is allowed.
#[must_use]
pub fn reassign(
    facts: &FailoverFacts,
    settings: &Settings,
    proposer: &Voter,
    to: &Storage,
    limit: usize,
) -> Vec<FailoverChange> {
    let fitting = facts.repositories.iter().filter(|led| is_allowed(&facts.election(led), settings, proposer, to));
    fitting.take(limit).map(|led| change(led, to)).collect()
}

/// Returns the changes that give each of these repositories its `chosen` primary, where that is allowed.
#[cfg(feature = "runtime")]
pub(crate) fn hand_over(
    facts: &FailoverFacts,
    settings: &Settings,
    proposer: &Voter,
    chosen: &BTreeMap<RepositoryId, Storage>,
) -> Vec<FailoverChange> {
    let wanted = facts.repositories.iter().filter_map(|led| Some((led, chosen.get(&led.repository)?)));
    let fitting = wanted.filter(|(led, to)| is_allowed(&facts.election(led), settings, proposer, to));
    fitting.map(|(led, to)| change(led, to)).collect()
}

fn is_allowed(facts: &ElectionFacts, settings: &Settings, proposer: &Voter, to: &Storage) -> bool {
    check_switchover(facts, settings, proposer, to).is_ok()
}

/// Returns the changes that make the primary of the whole virtual storage the primary of these repositories, too.
#[must_use]
pub fn follow_all(
    facts: &FailoverFacts,
    settings: &Settings,
    proposer: &Voter,
    primary: &Storage,
) -> Vec<FailoverChange> {
    let follows = |led: &&FailoverRepository| {
        matches!(follow(&facts.election(led), primary, settings, proposer), Decision::Elect(_))
    };
    facts.repositories.iter().filter(follows).map(|led| change(led, primary)).collect()
}

fn change(led: &FailoverRepository, to: &Storage) -> FailoverChange {
    FailoverChange {
        repository: led.repository,
        epoch: led.epoch,
        facts_version: led.facts_version,
        to: Some(to.clone()),
    }
}

/// Plans how to spread the primaries of one virtual storage over these storages in proportion to their weights, with as few
/// moves as possible. Returns the number of repositories to move from one storage to another. A storage with less than its
/// share gets no more than that, and one without a weight keeps its primaries.
#[must_use]
pub fn balance(placements: &[Placement], weights: &BTreeMap<Storage, u64>) -> BTreeMap<(Storage, Storage), u64> {
    let mut held: BTreeMap<&Storage, u64> = weights.keys().map(|storage| (storage, 0)).collect();
    for placement in placements {
        if let Some(count) = placement.primary.as_ref().and_then(|primary| held.get_mut(primary)) {
            *count = count.saturating_add(placement.repositories);
        }
    }
    let (total, weight) = (held.values().sum::<u64>(), weights.values().sum::<u64>());
    let share = |storage: &Storage| {
        let share = u128::from(total).saturating_mul(u128::from(weights.get(storage).copied().unwrap_or(0)));
        let (whole, rest) = (share.checked_div(weight.into()), share.checked_rem(weight.into()));
        let whole = whole.and_then(|whole| u64::try_from(whole).ok()).unwrap_or(0);
        (whole, whole.saturating_add(u64::from(rest.unwrap_or(0) > 0)))
    };
    let mut surplus: BTreeMap<&Storage, u64> =
        held.iter().map(|(storage, held)| (*storage, held.saturating_sub(share(storage).1))).collect();
    let mut missing: BTreeMap<&Storage, u64> =
        held.iter().map(|(storage, held)| (*storage, share(storage).0.saturating_sub(*held))).collect();
    let mut moves = BTreeMap::new();
    // Repositories with the fewest choices first, so that the others can fill what is left.
    let mut groups: Vec<&Placement> = placements.iter().collect();
    groups.sort_by_key(|placement| placement.up_to_date.len());
    for placement in groups {
        let Some((from, surplus)) = placement.primary.as_ref().and_then(|from| Some((from, surplus.get_mut(from)?)))
        else {
            continue;
        };
        let mut left = placement.repositories;
        for to in placement.up_to_date.iter().filter(|to| *to != from) {
            let Some(missing) = missing.get_mut(to) else { continue };
            let moved = left.min(*surplus).min(*missing);
            if moved > 0 {
                (*surplus, *missing) = (surplus.saturating_sub(moved), missing.saturating_sub(moved));
                left = left.saturating_sub(moved);
                let sum: &mut u64 = moves.entry((from.clone(), to.clone())).or_default();
                *sum = sum.saturating_add(moved);
            }
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;

    fn storage(name: &str) -> Storage {
        name.parse().unwrap()
    }

    fn placed(primary: &str, up_to_date: &[&str], repositories: u64) -> Placement {
        Placement {
            virtual_storage: "v".parse().unwrap(),
            primary: Some(storage(primary)),
            replicas: 3,
            up_to_date: up_to_date.iter().map(|name| storage(name)).collect(),
            repositories,
        }
    }

    fn plan(placements: &[Placement], weights: &[(&str, u64)]) -> Vec<(String, String, u64)> {
        let weights = weights.iter().map(|(name, weight)| (storage(name), *weight)).collect();
        let moves = balance(placements, &weights).into_iter();
        moves.map(|((from, to), count)| (from.to_string(), to.to_string(), count)).collect()
    }

    fn moved(from: &str, to: &str, count: u64) -> (String, String, u64) {
        (from.to_owned(), to.to_owned(), count)
    }

    #[test]
    fn primaries_are_spread_evenly_with_as_few_moves_as_possible() {
        let all = ["g1", "g2", "g3"];
        let placements = [placed("g1", &all, 50), placed("g2", &all, 40)];
        let even = [("g1", 1), ("g2", 1), ("g3", 1)];
        assert_eq!(plan(&placements, &even), [moved("g1", "g3", 20), moved("g2", "g3", 10)]);
        assert_eq!(plan(&[placed("g1", &all, 34), placed("g2", &all, 33), placed("g3", &all, 33)], &even), []);
    }

    #[test]
    fn a_storage_with_twice_the_weight_gets_twice_the_primaries() {
        let placements = [placed("g1", &["g1", "g2"], 90)];
        assert_eq!(plan(&placements, &[("g1", 100), ("g2", 200)]), [moved("g1", "g2", 60)]);
    }

    #[test]
    fn only_up_to_date_replicas_take_over_and_the_least_flexible_move_first() {
        let placements = [placed("g1", &["g1", "g2", "g3"], 30), placed("g1", &["g1", "g2"], 30)];
        let moves = plan(&placements, &[("g1", 1), ("g2", 1), ("g3", 1)]);
        assert_eq!(moves, [moved("g1", "g2", 20), moved("g1", "g3", 20)]);
        assert_eq!(plan(&[placed("g1", &["g1"], 9)], &[("g1", 1), ("g2", 1)]), [], "there is no other replica");
        assert_eq!(plan(&[placed("g1", &["g1", "g2"], 9)], &[]), [], "no storage is healthy");
    }
}
