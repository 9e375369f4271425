//! The replicas of all repositories while they are moved on paper, and the moves so far. Compact, for millions of repositories.

use super::PlacementFacts;
use crate::rules::{
    ids::{RepositoryId, Storage},
    inspection::RepositoryState,
    placement::{Move, MoveReason, NodeCondition, count},
};
use std::{borrow::Borrow, cmp::Reverse, collections::BTreeMap};

/// Added to each size, so that empty repositories are spread, too, and all by count if no size is known.
const BASE_WEIGHT: u64 = 1_024;

/// A rebalancing leaves out a node that has failed to copy so many repositories. A single failure may be the repository's.
const FAILED_MAX: usize = 3;

/// The position of a node in [`Layout::nodes`].
pub(super) type Place = usize;

pub(super) struct Node {
    pub(super) storage: Storage,
    pub(super) condition: NodeCondition,
    /// The place of the first node of its zone.
    pub(super) zone: Place,
    /// The weight of its replicas.
    pub(super) load: u64,
}

pub(super) struct Repository {
    pub(super) id: RepositoryId,
    pub(super) bytes: u64,
    pub(super) hosts: Vec<Place>,
    pub(super) primary: Option<Place>,
    /// Whether all hosts are up to date, and none is being replaced.
    pub(super) is_in_sync: bool,
    /// Whether an up-to-date replica is on a healthy node.
    pub(super) has_source: bool,
    /// Whether it has no assignments, and so a replica on every node.
    pub(super) is_everywhere: bool,
}

impl Repository {
    pub(super) fn weight(&self) -> u64 {
        self.bytes.saturating_add(BASE_WEIGHT)
    }
}

struct Change {
    from: Option<Place>,
    to: Option<Place>,
    reason: MoveReason,
}

pub(super) struct Layout {
    pub(super) nodes: Vec<Node>,
    /// The largest first, which gives the most even result with the fewest moves.
    pub(super) repositories: Vec<Repository>,
    pub(super) watermark: u8,
    places: BTreeMap<Storage, Place>,
    /// The replicas on record that are not assigned.
    surplus: Vec<(RepositoryId, Place)>,
    /// By the position of their repository.
    changes: BTreeMap<usize, Vec<Change>>,
}

impl Layout {
    pub(super) fn new(
        facts: PlacementFacts<'_>,
        repositories: impl Iterator<Item = (RepositoryId, impl Borrow<RepositoryState>)>,
    ) -> Self {
        let (nodes, places, surplus, changes) = Default::default();
        let mut layout = Self { nodes, repositories: Vec::new(), watermark: facts.watermark, places, surplus, changes };
        facts.nodes.iter().for_each(|(storage, condition)| _ = layout.add_node(storage, condition.clone()));
        let mut running = BTreeMap::new();
        running.extend(facts.running.iter().map(|one| (one.repository, one)));
        for (id, state) in repositories {
            let bytes = facts.sizes.get(&id).copied().unwrap_or(0);
            layout.add_repository(id, bytes, state.borrow(), running.get(&id).copied());
        }
        layout.repositories.sort_unstable_by_key(|repository| (Reverse(repository.bytes), repository.id));
        layout
    }

    fn add_node(&mut self, storage: &Storage, condition: NodeCondition) -> Place {
        let place = self.nodes.len();
        let zone = self.nodes.iter().position(|other| other.condition.zone == condition.zone).unwrap_or(place);
        self.nodes.push(Node { storage: storage.clone(), condition, zone, load: 0 });
        self.places.insert(storage.clone(), place);
        place
    }

    fn place(&mut self, storage: &Storage) -> Place {
        self.places.get(storage).copied().unwrap_or_else(|| self.add_node(storage, NodeCondition::default()))
    }

    fn add_repository(&mut self, id: RepositoryId, bytes: u64, state: &RepositoryState, running: Option<&Move>) {
        let mut hosts: Vec<Place> = state.assigned().map(|storage| self.place(storage)).collect();
        let is_everywhere = hosts.is_empty();
        if is_everywhere {
            hosts.extend((0..self.nodes.len()).filter(|place| self.is(*place, |node| node.is_configured)));
        }
        for storage in state.unassigned().filter(|storage| running.is_none_or(|of| of.from.as_ref() != Some(storage))) {
            let place = self.place(storage);
            self.surplus.push((id, place));
        }
        if let Some(Move { from, to, .. }) = running {
            let [from, to] = [from, to].map(|storage| storage.as_ref().map(|storage| self.place(storage)));
            hosts.retain(|host| ![from, to].contains(&Some(*host)));
            hosts.extend(to);
            from.and_then(|from| self.nodes.get_mut(from))
                .into_iter()
                .for_each(|node| node.condition.is_freeing = true);
            let space = to.and_then(|to| self.nodes.get_mut(to)?.condition.space.as_mut());
            space.into_iter().for_each(|space| space.used = space.used.saturating_add(bytes));
        }
        let is_up = |storage| self.places.get(storage).is_some_and(|place| self.is(*place, |node| node.is_up));
        let has_source = state.up_to_date.iter().any(is_up);
        let is_current =
            |host: &Place| self.nodes.get(*host).is_some_and(|node| state.up_to_date.contains(&node.storage));
        let is_in_sync = running.is_none() && hosts.iter().all(is_current);
        let primary = state.primary.as_ref().map(|storage| self.place(storage));
        let repository = Repository { id, bytes, hosts, primary, is_in_sync, has_source, is_everywhere };
        for host in &repository.hosts {
            self.nodes
                .get_mut(*host)
                .into_iter()
                .for_each(|node| node.load = node.load.saturating_add(repository.weight()));
        }
        self.repositories.push(repository);
    }

    pub(super) fn is(&self, place: Place, so: impl Fn(&NodeCondition) -> bool) -> bool {
        self.nodes.get(place).is_some_and(|node| so(&node.condition))
    }

    pub(super) fn load(&self, place: Place) -> u64 {
        self.nodes.get(place).map_or(0, |node| node.load)
    }

    pub(super) fn zone(&self, place: Place) -> Place {
        self.nodes.get(place).map_or(place, |node| node.zone)
    }

    pub(super) fn storage(&self, place: Place) -> Option<Storage> {
        self.nodes.get(place).map(|node| node.storage.clone())
    }

    /// The number of a repository's replicas in the zone of a node, without the one on `except`.
    pub(super) fn beside(&self, repository: &Repository, place: Place, except: Option<Place>) -> u32 {
        let zone = self.zone(place);
        count(repository.hosts.iter().filter(|host| Some(**host) != except && self.zone(**host) == zone))
    }

    pub(super) fn has_room(&self, place: Place, repository: &Repository, reason: MoveReason) -> bool {
        self.is(place, |node| node.has_room_for(reason, repository.bytes, self.watermark))
    }

    pub(super) fn has_failed(&self, place: Place, repository: &Repository) -> bool {
        self.is(place, |node| node.failed_copies.contains(&repository.id))
    }

    /// Whether only a move that is required may go there.
    pub(super) fn is_avoided(&self, place: Place, repository: &Repository) -> bool {
        self.has_failed(place, repository) || self.is(place, |node| node.failed_copies.len() >= FAILED_MAX)
    }

    /// The nodes that take replicas, and have none of this repository.
    pub(super) fn candidates(&self, repository: &Repository) -> impl Iterator<Item = Place> + Clone {
        let takes = |place: &Place| self.is(*place, NodeCondition::takes_replicas) && !repository.hosts.contains(place);
        (0..self.nodes.len()).filter(takes)
    }

    /// The best place for a new replica, which replaces the one on `from`.
    pub(super) fn best_target(
        &self,
        repository: &Repository,
        from: Option<Place>,
        reason: MoveReason,
    ) -> Option<Place> {
        let fitting = self.candidates(repository).filter(|place| self.has_room(*place, repository, reason));
        fitting.min_by_key(|place| {
            let crowd = self.beside(repository, *place, from);
            (self.has_failed(*place, repository), crowd, self.is_avoided(*place, repository), self.load(*place))
        })
    }

    /// Moves a replica of the repository at this position. One that moves twice makes one move.
    pub(super) fn apply(&mut self, position: usize, from: Option<Place>, to: Option<Place>, reason: MoveReason) {
        let Some(repository) = self.repositories.get_mut(position) else { return };
        repository.hosts.retain(|host| Some(*host) != from);
        repository.hosts.extend(to);
        let operations: [fn(u64, u64) -> u64; 2] = [u64::saturating_sub, u64::saturating_add];
        for (place, operation) in [from, to].into_iter().zip(operations) {
            let Some(node) = place.and_then(|place| self.nodes.get_mut(place)) else { continue };
            node.load = operation(node.load, repository.weight());
            node.condition.space.iter_mut().for_each(|space| space.used = operation(space.used, repository.bytes));
        }
        let changes = self.changes.entry(position).or_insert_with(|| Vec::with_capacity(1));
        let mut new = Change { from, to, reason };
        while let Some(at) = changes
            .iter()
            .position(|old| (old.to.is_some() && old.to == new.from) || (old.from.is_some() && old.from == new.to))
        {
            let old = changes.remove(at);
            let (from, to) =
                if old.to.is_some() && old.to == new.from { (old.from, new.to) } else { (new.from, old.to) };
            new = Change { from, to, reason: old.reason.min(new.reason) };
        }
        changes.extend((new.from != new.to).then_some(new));
    }

    /// Keeps a repository without assignments off nodes that are added later. Any other move of it does that, too.
    pub(super) fn assign(&mut self, position: usize) {
        if let Some(repository) = self.repositories.get_mut(position).filter(|of| of.is_everywhere) {
            repository.is_everywhere = false;
            self.changes
                .entry(position)
                .or_insert_with(|| vec![Change { from: None, to: None, reason: MoveReason::Factor }]);
        }
    }

    pub(super) fn has_changes(&self) -> bool {
        self.changes.values().any(|changes| !changes.is_empty())
    }

    /// Unassigned replicas are removed from nodes that leave, and `with_surplus` from all.
    pub(super) fn into_moves(mut self, with_surplus: bool) -> Vec<Move> {
        let mut surplus = BTreeMap::<_, Vec<_>>::new();
        for (id, place) in &self.surplus {
            let reason = self.is(*place, |node| node.is_leaving).then_some(MoveReason::Decommission);
            let reason = reason.or(with_surplus.then_some(MoveReason::Surplus));
            reason.into_iter().for_each(|reason| surplus.entry(*id).or_default().push((*place, reason)));
        }
        let (mut moves, mut changes) = (Vec::new(), std::mem::take(&mut self.changes));
        for (position, repository) in self.repositories.iter().enumerate() {
            let mut changes = changes.remove(&position).unwrap_or_default();
            changes.sort_by_key(|change| (change.reason, change.to.is_none()));
            let new = |from: Option<Place>, to: Option<Place>, reason, copies| {
                let [from, to] = [from, to].map(|place| self.storage(place?));
                Move { repository: repository.id, from, to, reason, bytes: repository.bytes, copies }
            };
            // From the last one backwards, because only the number of hosts after all of them is known.
            let (mut copies, first) = (count(&repository.hosts), moves.len());
            for Change { from, to, reason } in changes.into_iter().rev() {
                moves.push(new(from, to, reason, copies));
                copies = copies.saturating_add(count(from)).saturating_sub(count(to));
            }
            moves.get_mut(first..).into_iter().for_each(<[Move]>::reverse);
            let needless = surplus.get(&repository.id).into_iter().flatten();
            let needless = needless.filter(|(place, _)| repository.has_source && !repository.hosts.contains(place));
            let copies = copies.min(count(&repository.hosts));
            moves.extend(needless.map(|(place, reason)| new(Some(*place), None, *reason, copies)));
        }
        moves.sort_by_key(|one| one.reason);
        moves
    }
}
