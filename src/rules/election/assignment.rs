//! Chooses the storages that host a repository when its replication factor is set.

use crate::rules::{
    epoch::Generation,
    ids::{Storage, Zone},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// An invalid replication factor. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReplicationFactor {
    /// Less than 1.
    #[error("attempted to set replication factor {factor} but minimum is 1")]
    TooSmall {
        /// The refused factor.
        factor: u32,
    },
    /// More than the number of storages.
    #[error("attempted to set replication factor {factor} but virtual storage only contains {storages} storages")]
    TooLarge {
        /// The refused factor.
        factor: u32,
        /// Number of configured storages.
        storages: usize,
    },
}

/// Returns the assignments for a replication factor, without regard to the data that storages have. See [`plan_with_data`].
pub fn plan(
    factor: u32,
    configured: &BTreeSet<Storage>,
    assigned: &BTreeSet<Storage>,
    primary: Option<&Storage>,
    seed: u64,
) -> Result<BTreeSet<Storage>, InvalidReplicationFactor> {
    plan_with_data(factor, configured, assigned, primary, &BTreeMap::new(), seed)
}

/// Returns the assignments for a replication factor. The primary stays, then storages with newer data are preferred, and
/// among equals `seed` decides. `generations`: the data that storages have. Assignments to unconfigured storages are neither
/// counted nor changed. Unlike in Praefect, storages can be removed without a primary, too.
pub fn plan_with_data(
    factor: u32,
    configured: &BTreeSet<Storage>,
    assigned: &BTreeSet<Storage>,
    primary: Option<&Storage>,
    generations: &BTreeMap<Storage, Generation>,
    seed: u64,
) -> Result<BTreeSet<Storage>, InvalidReplicationFactor> {
    choose(factor, configured, assigned, primary, (generations, &BTreeMap::new(), &BTreeSet::new()), seed)
}

/// Returns the assignments of a new repository, as [`plan`] does. Among equals a storage in a zone that has the fewest of them
/// is chosen; all storages without a zone count as one zone.
pub fn plan_over_zones(
    factor: u32,
    configured: &BTreeSet<Storage>,
    assigned: &BTreeSet<Storage>,
    primary: Option<&Storage>,
    zones: &BTreeMap<Storage, Zone>,
    seed: u64,
) -> Result<BTreeSet<Storage>, InvalidReplicationFactor> {
    choose(factor, configured, assigned, primary, (&BTreeMap::new(), zones, &BTreeSet::new()), seed)
}

/// Like [`plan_with_data`] and [`plan_over_zones`]. Among equals the storages that are `down` come last.
pub(crate) fn choose(
    factor: u32,
    configured: &BTreeSet<Storage>,
    assigned: &BTreeSet<Storage>,
    primary: Option<&Storage>,
    (generations, zones, down): (&BTreeMap<Storage, Generation>, &BTreeMap<Storage, Zone>, &BTreeSet<Storage>),
    seed: u64,
) -> Result<BTreeSet<Storage>, InvalidReplicationFactor> {
    let want = usize::try_from(factor).unwrap_or(usize::MAX);
    if want == 0 {
        return Err(InvalidReplicationFactor::TooSmall { factor });
    }
    if want > configured.len() {
        return Err(InvalidReplicationFactor::TooLarge { factor, storages: configured.len() });
    }
    let mut order: Vec<&Storage> = configured.iter().collect();
    let offset = u64::try_from(order.len()).ok().and_then(|len| seed.checked_rem(len)).unwrap_or(0);
    let offset = usize::try_from(offset).unwrap_or(0);
    order.rotate_left(offset);
    let (mut chosen, mut in_zone) = (BTreeSet::new(), BTreeMap::<_, usize>::new());
    while chosen.len() < want {
        // Order: assigned storages before others, and in each group the primary first, then the newest data.
        let next = order.iter().filter(|storage| !chosen.contains(**storage)).min_by_key(|storage| {
            let zone = in_zone.get(&zones.get(**storage)).copied().unwrap_or(0);
            let (is_assigned, data) = (assigned.contains(**storage), generations.get(**storage));
            (
                !is_assigned,
                primary != Some(**storage),
                // Data that is left on an unassigned storage saves a copy, which is worth less than a zone.
                Reverse(data.filter(|_| is_assigned)),
                zone,
                Reverse(data),
                down.contains(**storage),
            )
        });
        let Some(next) = next else { break };
        let count = in_zone.entry(zones.get(*next)).or_default();
        *count = count.saturating_add(1);
        chosen.insert((*next).clone());
    }
    chosen.extend(assigned.difference(configured).cloned());
    Ok(chosen)
}

/// Returns the storages that should host a repository: the assigned and configured ones, or else all configured ones.
#[must_use]
pub fn hosts(configured: &BTreeSet<Storage>, assigned: &BTreeSet<Storage>) -> BTreeSet<Storage> {
    let known: BTreeSet<Storage> = assigned.intersection(configured).cloned().collect();
    if known.is_empty() { configured.clone() } else { known }
}

/// Returns the storages with an outdated replica that `planned` assigns again; none if all that they could copy from are `down`.
#[cfg(feature = "runtime")]
pub(crate) fn returning<'a>(
    facts: &'a super::ElectionFacts,
    planned: &BTreeSet<Storage>,
    down: &BTreeSet<Storage>,
) -> Vec<&'a Storage> {
    let (current, outdated): (Vec<_>, Vec<_>) =
        facts.replicas.iter().filter(|one| !one.marked).partition(|one| Some(one.generation) >= facts.generation);
    let is_new = |storage: &&Storage| planned.contains(*storage) && !facts.assignments.contains(storage);
    let can_return = current.iter().any(|one| !down.contains(&one.storage)) && !facts.assignments.is_empty();
    outdated.into_iter().map(|one| &one.storage).filter(is_new).filter(|_| can_return).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> BTreeSet<Storage> {
        names.iter().map(|name| Storage::new(*name).unwrap()).collect()
    }

    #[test]
    fn plan_matches_praefects_test_table() {
        let all = set(&["g1", "g2", "g3"]);
        let g1 = Storage::new("g1").unwrap();
        for seed in 0..10 {
            let plan = |factor, assigned: &[&str], primary| plan(factor, &all, &set(assigned), primary, seed);
            assert_eq!(plan(1, &[], Some(&g1)).unwrap(), set(&["g1"]), "primary first");
            assert_eq!(plan(1, &["g1", "g2", "g3"], Some(&g1)).unwrap(), set(&["g1"]), "keeps the primary");
            assert_eq!(plan(2, &["g1", "g2"], Some(&g1)).unwrap(), set(&["g1", "g2"]), "no-op");
            assert_eq!(plan(3, &["g1", "g2"], Some(&g1)).unwrap(), all);
            assert_eq!(plan(2, &["g1", "g2", "g3"], Some(&g1)).unwrap().len(), 2);
            assert!(plan(2, &["g1", "g2", "g3"], Some(&g1)).unwrap().contains(&g1));
            assert_eq!(plan(1, &["g2", "g3"], None).unwrap().len(), 1, "storages are removed without a primary, too");
            assert_eq!(
                plan(2, &["g1", "x"], Some(&g1)).unwrap().len(),
                3,
                "unconfigured storages are kept and not counted"
            );
        }
        let error = plan(4, &all, &set(&[]), None, 0).unwrap_err();
        assert_eq!(
            error.to_string(),
            "attempted to set replication factor 4 but virtual storage only contains 3 storages"
        );
        assert!(plan(0, &all, &set(&[]), None, 0).is_err());
    }

    #[test]
    fn storages_with_the_newest_data_are_kept_and_added_first() {
        let all = set(&["g1", "g2", "g3", "g4"]);
        let g1 = Storage::new("g1").unwrap();
        let data = [("g1", 5), ("g2", 3), ("g4", 5)].map(|(name, of)| (Storage::new(name).unwrap(), Generation(of)));
        for seed in 0..10 {
            let plan = |factor, assigned: &[&str]| {
                plan_with_data(factor, &all, &set(assigned), Some(&g1), &data.clone().into(), seed).unwrap()
            };
            assert_eq!(plan(2, &[]), set(&["g1", "g4"]));
            assert_eq!(plan(2, &["g1", "g2", "g4"]), set(&["g1", "g4"]), "the outdated one leaves");
            assert_eq!(plan(3, &["g1", "g3"]), set(&["g1", "g3", "g4"]), "data need not be copied");
        }
    }

    #[test]
    fn every_storage_can_be_chosen() {
        let all = set(&["g1", "g2", "g3"]);
        let picked: BTreeSet<_> = (0..3).flat_map(|seed| plan(1, &all, &set(&[]), None, seed).unwrap()).collect();
        assert_eq!(picked, all);
    }

    #[test]
    fn replicas_are_spread_over_zones() {
        let all = set(&["g1", "g2", "g3", "g4", "g5", "g6"]);
        let zones = [("g1", "a"), ("g2", "a"), ("g3", "a"), ("g4", "b"), ("g5", "c")];
        let zones = zones.map(|(name, zone)| (Storage::new(name).unwrap(), zone.parse().unwrap())).into();
        let none = BTreeSet::new();
        for seed in 0..20 {
            let plan = |factor, primary| plan_over_zones(factor, &all, &none, primary, &zones, seed).unwrap();
            let zones_of =
                |chosen: &BTreeSet<Storage>| chosen.iter().map(|one| zones.get(one)).collect::<BTreeSet<_>>();
            for factor in 1..=4 {
                let chosen = plan(factor, None);
                assert_eq!(zones_of(&chosen).len(), chosen.len(), "{chosen:?}");
            }
            let g1 = Storage::new("g1").unwrap();
            assert_eq!(
                plan(2, Some(&g1)).intersection(&set(&["g1", "g2", "g3"])).count(),
                1,
                "beside the primary's zone"
            );
            assert_eq!(plan(6, None), all);
        }
    }
}
