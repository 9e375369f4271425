//! Spreads replicas over zones, takes them off full disks, and evens the nodes out.
//!
//! Each move lowers the first of these that it changes, so a rebalancing ends: the crowding of zones, the bytes beyond the watermark, and
//! the sum of the squared loads.

use super::layout::{Layout, Place, Repository};
use crate::rules::placement::{MoveReason, NodeCondition};
use std::{cmp::Reverse, collections::BTreeSet};

/// Two nodes are even if their loads differ by at most the mean divided by this.
pub(super) const TOLERANCE: u64 = 20;

/// Returns whether anything has moved.
pub(super) fn moves(layout: &mut Layout) -> bool {
    let (mut has_moved, has_zones) = (false, layout.nodes.iter().any(|node| node.zone > 0));
    for position in 0..layout.repositories.len() {
        while let Some((from, to, reason)) =
            layout.repositories.get(position).and_then(|of| misplaced(layout, of, has_zones))
        {
            layout.apply(position, Some(from), Some(to), reason);
            has_moved = true;
        }
    }
    let mut loads = Loads::new(layout);
    // First straight to the mean. Only then between any two nodes, which zones and full disks can make necessary.
    for aims_at_mean in [true, false] {
        while loads.round(layout, aims_at_mean) {
            has_moved = true;
        }
    }
    has_moved
}

/// A repository with a replica on a node that is down or drained has enough to cope with.
fn may_move(layout: &Layout, repository: &Repository) -> bool {
    let is_settled = repository.hosts.iter().all(|host| layout.is(*host, NodeCondition::takes_replicas));
    is_settled && repository.has_source && !repository.is_everywhere
}

/// A replica in a crowded zone or on a full disk, and a better place.
fn misplaced(layout: &Layout, repository: &Repository, has_zones: bool) -> Option<(Place, Place, MoveReason)> {
    let better = |from: Place| {
        let crowd = layout.beside(repository, from, Some(from));
        let is_full =
            repository.bytes > 0 && !layout.is(from, |node| node.is_freeing || node.has_room(0, layout.watermark));
        if !is_full && (crowd == 0 || !has_zones) {
            return None;
        }
        let to = layout
            .best_target(repository, Some(from), MoveReason::Balance)
            .filter(|to| !layout.is_avoided(*to, repository))?;
        let there = layout.beside(repository, to, Some(from));
        let reason = (there < crowd).then_some(MoveReason::Zone);
        Some((from, to, reason.or((is_full && there == crowd).then_some(MoveReason::Watermark))?))
    };
    let hosts = repository.hosts.iter().filter(|_| may_move(layout, repository));
    hosts.filter_map(|from| better(*from)).min_by_key(|(from, _, reason)| (*reason, Reverse(layout.load(*from))))
}

/// The nodes that take part, and the repositories that each can give away.
struct Loads {
    places: Vec<Place>,
    mean: u64,
    /// By place: positions of repositories, so the largest first if sorted.
    replicas: Vec<Vec<usize>>,
}

impl Loads {
    fn new(layout: &Layout) -> Self {
        let places: Vec<Place> =
            (0..layout.nodes.len()).filter(|place| layout.is(*place, NodeCondition::takes_replicas)).collect();
        let sum = places.iter().fold(0, |sum: u64, place| sum.saturating_add(layout.load(*place)));
        let mean = u64::try_from(places.len()).ok().and_then(|nodes| sum.checked_div(nodes)).unwrap_or(0);
        let mut replicas = vec![Vec::new(); layout.nodes.len()];
        for (position, repository) in layout.repositories.iter().enumerate().filter(|(_, of)| may_move(layout, of)) {
            for host in &repository.hosts {
                replicas.get_mut(*host).into_iter().for_each(|list| list.push(position));
            }
        }
        Self { places, mean, replicas }
    }

    /// Each node, from the fullest on, gives to the emptiest ones. Returns whether anything has moved.
    fn round(&mut self, layout: &mut Layout, aims_at_mean: bool) -> bool {
        let (mut has_moved, mut sources) = (false, self.places.clone());
        sources.sort_by_key(|place| Reverse(layout.load(*place)));
        for from in sources {
            let (mut targets, mut closed_zones) = (self.places.clone(), BTreeSet::new());
            targets.sort_by_key(|place| layout.load(*place));
            for to in targets {
                let (high, low) = (layout.load(from), layout.load(to));
                let gap = high.saturating_sub(low);
                let to_mean = high.saturating_sub(self.mean).min(self.mean.saturating_sub(low));
                let amount = if aims_at_mean { to_mean } else { gap / 2 };
                if gap <= self.mean / TOLERANCE || amount == 0 || closed_zones.contains(&layout.zone(to)) {
                    continue;
                }
                match self.transfer(layout, (from, to), amount, !aims_at_mean) {
                    Some(moved) => has_moved |= moved,
                    None => _ = closed_zones.insert(layout.zone(to)),
                }
            }
        }
        has_moved
    }

    /// Moves the largest replicas that fit into `amount`. If none does and it `may_overshoot`, moves the smallest one that is worth it.
    /// `None`: no replica may go to the target's zone.
    fn transfer(
        &mut self,
        layout: &mut Layout,
        (from, to): (Place, Place),
        amount: u64,
        may_overshoot: bool,
    ) -> Option<bool> {
        let own = self.replicas.get_mut(from)?;
        own.sort();
        let weight =
            |layout: &Layout, position: &usize| layout.repositories.get(*position).map_or(0, Repository::weight);
        let keeps_zones =
            |layout: &Layout, of: &Repository| layout.beside(of, to, Some(from)) <= layout.beside(of, from, Some(from));
        let fits = |layout: &Layout, position: &usize| {
            let fits = |of: &Repository| {
                keeps_zones(layout, of)
                    && !of.hosts.contains(&to)
                    && !layout.is_avoided(to, of)
                    && layout.has_room(to, of, MoveReason::Balance)
            };
            layout.repositories.get(*position).is_some_and(fits)
        };
        // The index from which on none weighs more than `most`.
        let up_to =
            |layout: &Layout, rest: &[usize], most| rest.partition_point(|position| weight(layout, position) > most);
        own.iter().filter_map(|position| layout.repositories.get(*position)).find(|of| keeps_zones(layout, of))?;
        let (mut left, mut moved, mut rest) = (amount, Vec::new(), own.as_slice());
        while let Some((position, later)) = rest.split_first() {
            if weight(layout, position) > left {
                rest = rest.split_at(up_to(layout, rest, left)).1;
                continue;
            }
            rest = later;
            if fits(layout, position) {
                left = left.saturating_sub(weight(layout, position));
                layout.apply(*position, Some(from), Some(to), MoveReason::Balance);
                moved.push(*position);
            }
        }
        if may_overshoot && moved.is_empty() {
            let larger = own.iter().take(up_to(layout, own, amount)).rev();
            let mut worth_it =
                larger.take_while(|position| weight(layout, position) <= amount.saturating_add(amount / 2));
            moved.extend(worth_it.find(|position| fits(layout, position)));
            moved.iter().for_each(|position| layout.apply(*position, Some(from), Some(to), MoveReason::Balance));
        }
        if !moved.is_empty() {
            own.retain(|position| moved.binary_search(position).is_err());
            self.replicas.get_mut(to)?.extend(&moved);
        }
        Some(!moved.is_empty())
    }
}
