//! Spreads primaries over the nodes that have a replica, by weight and in proportion to their priorities.
//!
//! Each handover lowers the sum of the squared loads, each divided by its priority, so the search ends.

use super::{
    Handovers,
    layout::{Layout, Place},
    rebalance::TOLERANCE,
};

/// The weight of the repositories that a node leads.
#[derive(Clone, Copy, Default)]
struct Share {
    load: u64,
    /// 0: the node neither gets primaries nor gives any.
    priority: u64,
}

impl Share {
    /// The load per priority, scaled so that rounding hides no repository.
    fn level(self) -> u128 {
        u128::from(self.load).saturating_mul(1 << 48).checked_div(self.priority.into()).unwrap_or(0)
    }

    fn plus(self, weight: u64) -> Self {
        Self { load: self.load.saturating_add(weight), ..self }
    }

    fn minus(self, weight: u64) -> Self {
        Self { load: self.load.saturating_sub(weight), ..self }
    }
}

struct Shares(Vec<Share>);

impl Shares {
    fn of(&self, place: Place) -> Share {
        self.0.get(place).copied().unwrap_or_default()
    }

    fn set(&mut self, place: Place, share: Share) {
        self.0.get_mut(place).into_iter().for_each(|known| *known = share);
    }

    /// The level that all would have.
    fn mean(&self) -> u128 {
        let add = |sum: Share, one: &Share| Share {
            priority: sum.priority.saturating_add(one.priority),
            ..sum.plus(one.load)
        };
        self.0.iter().filter(|one| one.priority > 0).fold(Share::default(), add).level()
    }
}

pub(super) fn handovers(layout: &Layout) -> Handovers {
    let priorities =
        layout.nodes.iter().map(|node| if node.condition.takes_replicas() { node.condition.priority } else { 0 });
    let mut shares = Shares(priorities.map(|priority| Share { load: 0, priority: priority.into() }).collect());
    let mut primaries: Vec<Option<Place>> = layout.repositories.iter().map(|of| of.primary).collect();
    for (primary, weight) in layout.repositories.iter().filter_map(|of| Some((of.primary?, of.weight()))) {
        shares.set(primary, shares.of(primary).plus(weight));
    }
    let mean = shares.mean();
    // First only towards the mean, which needs the fewest. Then between any two nodes, for those that share no repository with an idle one.
    for aims_at_mean in [true, false] {
        let is_worth_it = |from: Share, to: Share, weight: u64| {
            let is_uneven = from.level().saturating_sub(to.level()) > mean.checked_div(TOLERANCE.into()).unwrap_or(0);
            let margin = weight.saturating_sub(weight / 3);
            let stays_off_mean = from.minus(weight).level() >= mean && to.plus(weight).level() <= mean;
            if aims_at_mean {
                is_uneven && stays_off_mean
            } else {
                is_uneven && to.plus(margin).level() <= from.minus(margin).level()
            }
        };
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for (repository, primary) in layout.repositories.iter().zip(&mut primaries) {
                let Some(from) =
                    primary.as_mut().filter(|from| repository.is_in_sync && shares.of(**from).priority > 0)
                else {
                    continue;
                };
                let weight = repository.weight();
                let candidates = repository.hosts.iter().copied().filter(|to| shares.of(*to).priority > 0);
                let better = candidates.filter(|to| is_worth_it(shares.of(*from), shares.of(*to), weight));
                if let Some(to) = better.min_by_key(|to| shares.of(*to).plus(weight).level()) {
                    shares.set(*from, shares.of(*from).minus(weight));
                    shares.set(to, shares.of(to).plus(weight));
                    (*from, has_changed) = (to, true);
                }
            }
        }
    }
    let mut handovers = Handovers::new();
    for (repository, primary) in
        layout.repositories.iter().zip(primaries).filter(|(of, primary)| of.primary != *primary)
    {
        if let [Some(from), Some(to)] = [repository.primary, primary].map(|place| layout.storage(place?)) {
            handovers.entry(from).or_default().insert(repository.id, to);
        }
    }
    handovers
}
