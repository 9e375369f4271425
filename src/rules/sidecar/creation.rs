//! Where a new repository begins, given the data that sidecars have at its path.
//!
//! A service finds its data by the path. So an empty first primary would overwrite what a restored database has forgotten, and one with
//! left-over data would serve what was erased.

use super::{Claim, Position};
use crate::rules::{
    epoch::{Epoch, Era},
    ids::Storage,
};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Selects [`Holding`]s of a sidecar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldingsQuery {
    /// At these paths.
    Paths(Vec<String>),
    /// At these paths, without asking the service for its sizes.
    Logs(Vec<String>),
    /// The next page of all that have a log, in the order of their paths. The last page is empty.
    After(Option<String>),
    /// Data of the service without a log, up to one more than [`Inventory::PATHS_MAX`].
    Unlogged,
}

/// What one sidecar knows of a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// The path.
    pub path: String,
    /// The latest election or removal.
    pub claim: Option<Claim>,
    /// Where the log of its data ends.
    pub position: Option<Position>,
    /// Whether the data is what the log says.
    pub is_certain: bool,
    /// Whether the service reports a size for it.
    pub has_size: bool,
    /// Whether its claim is that of a lost database.
    #[serde(default)]
    pub predates_recovery: bool,
}

impl Holding {
    /// Whether the service has data there, as far as the sidecar knows.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.position.is_some() || self.has_size
    }

    /// The epoch under which its repository was removed.
    #[must_use]
    pub fn removed_at(&self) -> Option<Epoch> {
        self.claim.as_ref().filter(|claim| claim.primary.is_none()).map(|claim| claim.epoch)
    }

    fn epoch(&self) -> Option<Epoch> {
        self.claim.as_ref().map(|claim| claim.epoch)
    }
}

/// What a sidecar has that the database does not know. It is stored, so that repositories can be created while that node is down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The era in which the node has reported its data. `None`: it has not since its return.
    pub era: Option<Era>,
    /// The paths with such data. `None`: more than [`Inventory::PATHS_MAX`].
    pub unknown: Option<BTreeSet<String>>,
    /// Whether the node has returned after its removal, so that this data may have been erased.
    pub was_removed: bool,
}

impl Default for Inventory {
    /// In its first era a database has forgotten nothing.
    fn default() -> Self {
        Self { era: Some(Era(1)), unknown: Some(BTreeSet::new()), was_removed: false }
    }
}

impl Inventory {
    /// Maximum number of paths that are stored for a node.
    pub const PATHS_MAX: usize = 1_000;
    /// That of a removed node which an operator adds again.
    pub const RETURNED: Self = Self { era: None, unknown: None, was_removed: true };

    /// Notes a holding whose repository the database lacks.
    pub fn add_unknown(&mut self, holding: Holding) {
        let matters = holding.has_data() && (self.was_removed || holding.removed_at().is_none());
        if let Some(paths) = self.unknown.as_mut().filter(|_| matters) {
            paths.insert(holding.path);
        }
        self.unknown.take_if(|paths| paths.len() > Self::PATHS_MAX);
    }
}

/// What is known of one sidecar when repositories are created.
#[derive(Debug, Clone, Default)]
pub struct NodeData {
    /// As stored.
    pub inventory: Inventory,
    /// By path. `None`: it has not responded.
    pub holdings: Option<BTreeMap<String, Holding>>,
}

/// A repository that is about to be created.
#[derive(Debug, Clone, Copy)]
pub struct Creation<'a> {
    /// Its path.
    pub path: &'a str,
    /// The nodes that are to count as up to date.
    pub replicas: &'a [Storage],
    /// Whether an operator has named them as those with the data. Otherwise they are just its hosts.
    pub is_named: bool,
}

/// Why a repository is not created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CreationRefusal {
    /// This node may have data at the path, and has not said so.
    Unreported(Storage),
    /// These nodes have data of unknown origin.
    UnknownData(Vec<Storage>),
    /// These nodes have the latest data of a forgotten repository, and none of them is named.
    LaterData(Vec<Storage>),
    /// Only these nodes have the latest data. They were removed, so it may have been erased.
    MaybeErased(Vec<Storage>),
    /// These nodes have missed the erasure of the path.
    Erased(Vec<Storage>),
}

type Held<'a> = (&'a Storage, &'a Holding);

fn names<'a>(holders: impl IntoIterator<Item = &'a Held<'a>>) -> Vec<Storage> {
    holders.into_iter().map(|(storage, _)| Storage::clone(storage)).collect()
}

/// The replicas that a new repository begins with, the best first. All other hosts import from them.
pub fn first_replicas(
    new: Creation<'_>,
    era: Era,
    nodes: &BTreeMap<Storage, NodeData>,
) -> Result<Vec<Storage>, CreationRefusal> {
    // Any one sidecar knows the highest epoch, and so shows a restore that nothing else has shown.
    let is_any_heard = nodes.values().any(|node| node.holdings.is_some());
    for (storage, NodeData { inventory, holdings }) in nodes {
        let may_hold = !is_any_heard || inventory.unknown.as_ref().is_none_or(|paths| paths.contains(new.path));
        if inventory.era != Some(era) || (holdings.is_none() && may_hold) {
            return Err(CreationRefusal::Unreported(storage.clone()));
        }
    }

    let all = nodes.iter().filter_map(|(storage, node)| Some((storage, node.holdings.as_ref()?.get(new.path)?)));
    let removed_at = all.clone().filter_map(|(_, held)| held.removed_at()).max();
    let erased_at = all.clone().filter(|(_, held)| !held.has_data()).filter_map(|(_, held)| held.removed_at()).max();
    let is_erased = |(_, held): &Held<'_>| held.claim.is_some() && held.epoch() < erased_at;
    let (erased, mut holders): (Vec<_>, Vec<_>) = all.filter(|(_, held)| held.has_data()).partition(is_erased);
    let erased = names(&erased);
    holders.sort_by_key(|(_, held)| Reverse((held.position.map(|at| (at.epoch, at.index)), held.is_certain)));

    let latest = names(latest(&holders));
    let was_removed = |storage: &Storage| nodes.get(storage).is_some_and(|node| node.inventory.was_removed);
    let may_be_erased = !latest.is_empty() && latest.iter().all(was_removed);
    let clean: Vec<Storage> = new.replicas.iter().filter(|storage| !erased.contains(storage)).cloned().collect();

    let epoch = holders.first().filter(|_| !latest.is_empty()).and_then(|(_, held)| held.epoch());
    let is_forgotten = epoch > removed_at && epoch.is_some_and(|epoch| epoch.era() < era);

    // A recovery has left it without a record, because it was removed, perhaps with its data, or the longest log may not be the latest.
    let is_ambiguous = holders.first().is_some_and(|(_, held)| held.predates_recovery);

    if new.is_named {
        if is_forgotten && !may_be_erased && !is_ambiguous {
            let named: Vec<Storage> = clean.into_iter().filter(|storage| latest.contains(storage)).collect();
            return if named.is_empty() { Err(CreationRefusal::LaterData(latest)) } else { Ok(named) };
        }
        return if clean.is_empty() && !erased.is_empty() { Err(CreationRefusal::Erased(erased)) } else { Ok(clean) };
    }

    if may_be_erased {
        return Err(CreationRefusal::MaybeErased(latest));
    }
    if !latest.is_empty() && !is_ambiguous && holders.iter().all(|(_, held)| held.claim.is_some()) {
        return Ok(if is_forgotten { with_runner_up(latest, &holders, new.replicas.len()) } else { latest });
    }

    let holders = names(&holders);
    let heard = nodes.iter().filter(|(_, node)| node.holdings.is_some()).map(|(storage, _)| storage);
    // An operator has copied the data to all nodes.
    let is_everywhere = latest.is_empty() && heard.clone().all(|node| holders.contains(node) && !was_removed(node));
    if !holders.is_empty() && !is_everywhere {
        return Err(CreationRefusal::UnknownData(holders));
    }
    if clean.is_empty() && !erased.is_empty() {
        return Ok(heard.filter(|storage| !erased.contains(storage)).take(new.replicas.len()).cloned().collect());
    }
    Ok(clean)
}

/// The holders whose logs have got furthest. `holders` has the best first.
fn latest<'a>(holders: &'a [Held<'a>]) -> impl Iterator<Item = &'a Held<'a>> {
    let end = |(_, held): &Held<'_>| Some((held.position?, held.is_certain));
    let best = holders.first().and_then(end);
    holders.iter().filter(move |holder| best.is_some() && end(holder) == best)
}

/// A single first replica would acknowledge writes alone. The next best can be a second one, because sidecars compare the
/// ends of their logs before a forgotten repository serves. After a removal they do not.
fn with_runner_up(mut latest: Vec<Storage>, holders: &[Held<'_>], wanted: usize) -> Vec<Storage> {
    if let [(_, best), (storage, second), ..] = holders
        && latest.len() < wanted.min(2)
        && second.position.is_some()
        && second.claim.as_ref().map(|claim| claim.repository) == best.claim.as_ref().map(|claim| claim.repository)
    {
        latest.push(Storage::clone(storage));
    }
    latest
}

#[cfg(test)]
mod tests {
    use super::{CreationRefusal::*, *};
    use crate::rules::ids::RepositoryId;

    /// One storage for each digit.
    fn storages(digits: &str) -> Vec<Storage> {
        digits.chars().map(|digit| format!("g{digit}").parse().unwrap()).collect()
    }

    /// A number is the length of a log of the era before.
    fn node(description: &str) -> NodeData {
        let epoch: Epoch = "1.5".parse().unwrap();
        let claim = Claim { repository: RepositoryId(7), epoch, primary: storages("1").pop() };
        let mut held = Holding {
            path: "p".to_owned(),
            claim: None,
            position: None,
            is_certain: true,
            has_size: false,
            predates_recovery: false,
        };
        let mut inventory = Inventory { era: Some(Era(2)), ..Inventory::default() };
        for word in description.split('+') {
            match word {
                "empty" | "down" => {}
                "left" => held.predates_recovery = true,
                "size" => held.has_size = true,
                "erased" => held.claim = Some(Claim { epoch: epoch.next().unwrap(), primary: None, ..claim.clone() }),
                "removed" => held.claim = Some(Claim { primary: None, ..claim.clone() }),
                "returned" => inventory.was_removed = true,
                "unreported" => inventory.era = Some(Era(1)),
                index => {
                    held.claim = Some(claim.clone());
                    held.position = Some(Position { epoch, index: index.parse().unwrap(), run: 0 });
                }
            }
        }
        inventory.add_unknown(held.clone());
        NodeData { inventory, holdings: (!description.contains("down")).then(|| [(held.path.clone(), held)].into()) }
    }

    #[test]
    fn a_new_repository_begins_with_the_latest_data_and_never_with_erased_data() {
        let unreported = |digit| Err(Unreported(storages(digit).remove(0)));
        for (nodes, replicas, is_named, expected) in [
            ("empty empty down", "123", false, Ok("123")),
            ("down down", "12", false, unreported("1")),
            ("empty empty unreported", "12", true, unreported("3")),
            ("empty 3 4+down", "12", false, unreported("3")),
            ("empty empty 4+removed+down", "12", false, Ok("12")),
            ("empty empty 3 4 4", "123", false, Ok("45")),
            ("empty 2 3 4", "123", false, Ok("43")),
            ("4+removed down 2", "123", false, Ok("1")),
            ("empty 3 4", "1", false, Ok("3")),
            ("empty 3 4", "12", true, Err(LaterData(storages("3")))),
            ("empty 3 4", "13", true, Ok("3")),
            ("empty 4+removed 4", "1", false, Ok("23")),
            ("empty 4+removed 4", "1", true, Ok("1")),
            ("empty size empty", "123", false, Err(UnknownData(storages("2")))),
            ("empty size 4", "123", false, Err(UnknownData(storages("32")))),
            ("empty size empty", "1", true, Ok("1")),
            ("empty 3+left 4+left", "123", false, Err(UnknownData(storages("32")))),
            ("empty 3+left 4+left", "2", true, Ok("2")),
            ("empty 4+removed+left", "12", false, Err(UnknownData(storages("2")))),
            ("size size size", "123", false, Ok("123")),
            ("erased erased 4+returned", "123", false, Ok("12")),
            ("erased erased 4+returned", "3", false, Ok("1")),
            ("erased erased 4+returned", "3", true, Err(Erased(storages("3")))),
            ("empty empty 4+returned", "12", false, Err(MaybeErased(storages("3")))),
            ("empty empty 4+returned", "1", true, Ok("1")),
            ("erased erased 4+removed+returned+down", "123", false, unreported("3")),
        ] {
            let data = storages("12345").into_iter().zip(nodes.split(' ').map(node)).collect();
            let new = Creation { path: "p", replicas: &storages(replicas), is_named };
            assert_eq!(first_replicas(new, Era(2), &data), expected.map(storages), "{nodes}, {new:?}");
        }
    }
}
