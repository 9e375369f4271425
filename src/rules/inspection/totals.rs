//! Sums over all repositories: what clients can do now, and what failed or stopped nodes would change.

use super::{Assessment, Conditions, Elections, Obstacle, ReplicaRole, RepositoryState, placements::spread};
use crate::rules::{
    health::Verdict,
    ids::{NodeId, Storage},
    quorum::Access,
};
use std::collections::{BTreeMap, BTreeSet};

/// A state, and the number of repositories in it.
pub type StateCount = (RepositoryState, u64);

/// Numbers of repositories by what clients can do with them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct AccessCounts {
    /// That can be read and written.
    pub writable: u64,
    /// That can only be read.
    pub readable_only: u64,
    /// That can be neither read nor written.
    pub unavailable: u64,
    /// With fewer copies than they should have, whatever their access.
    pub under_replicated: u64,
    /// That are [at risk](Assessment::is_at_risk).
    pub at_risk: u64,
    /// Those that cannot be written, by the reason and their access.
    pub obstacles: BTreeMap<(Obstacle, Access), u64>,
}

impl AccessCounts {
    /// All repositories.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.writable.saturating_add(self.readable_only).saturating_add(self.unavailable)
    }
}

/// What changes when some nodes are gone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Impact {
    /// Number of repositories that can be written now and could only be read then.
    pub readable_only: u64,
    /// Number of repositories that can be read now and could not be read then.
    pub unavailable: u64,
    /// Number of repositories that would become under-replicated.
    pub under_replicated: u64,
    /// Number of repositories whose primary is one of the nodes.
    pub primaries: u64,
    /// Expected number of primaries that would move to each other storage.
    pub moves: BTreeMap<Storage, u64>,
}

fn add(sum: &mut u64, repositories: u64, applies: bool) {
    *sum = sum.saturating_add(if applies { repositories } else { 0 });
}

impl Impact {
    /// Number of repositories that would lose writes or reads.
    #[must_use]
    pub fn affected(&self) -> u64 {
        self.readable_only.saturating_add(self.unavailable)
    }

    fn add_change(&mut self, before: &Assessment, after: &Assessment, repositories: u64) {
        let falls_to = |access| after.access == access && access < before.access;
        add(&mut self.readable_only, repositories, falls_to(Access::ReadableOnly));
        add(&mut self.unavailable, repositories, falls_to(Access::Unavailable));
        add(&mut self.under_replicated, repositories, after.is_under_replicated && !before.is_under_replicated);
    }

    fn add_primaries(&mut self, successors: &[&Storage], repositories: u64) {
        add(&mut self.primaries, repositories, true);
        spread(&mut self.moves, successors, repositories);
    }
}

/// Whether a storage of a repository is among these nodes.
fn among<'a>(nodes: &'a BTreeSet<NodeId>, state: &'a RepositoryState) -> impl Fn(&Storage) -> bool {
    |storage| nodes.contains(&NodeId::new(state.virtual_storage.clone(), storage.clone()))
}

/// The storages whose failure can change something for a repository.
fn relevant(state: &RepositoryState) -> impl Iterator<Item = &Storage> {
    state.up_to_date.iter().chain(state.primary.iter().filter(|primary| !state.up_to_date.contains(*primary)))
}

impl Conditions {
    /// Counts repositories by what clients can do with them.
    #[must_use]
    pub fn counts<'a>(&self, states: impl IntoIterator<Item = &'a StateCount>) -> AccessCounts {
        let (mut counts, mut assess) = (AccessCounts::default(), self.assessor());
        for (state, many) in states {
            let found = assess(state);
            add(&mut counts.writable, *many, found.access == Access::Writable);
            add(&mut counts.readable_only, *many, found.access == Access::ReadableOnly);
            add(&mut counts.unavailable, *many, found.access == Access::Unavailable);
            add(&mut counts.under_replicated, *many, found.is_under_replicated);
            add(&mut counts.at_risk, *many, found.is_at_risk());
            if let Some(obstacle) = found.obstacle {
                add(counts.obstacles.entry((obstacle, found.access)).or_default(), *many, true);
            }
        }
        counts
    }

    /// Predicts what changes if all of these nodes fail at once.
    #[must_use]
    pub fn impact(&self, failing: &BTreeSet<NodeId>, states: &[StateCount]) -> Impact {
        let mut impact = Impact::default();
        for (state, many) in states.iter().filter(|(state, _)| relevant(state).any(among(failing, state))) {
            let (subject, fails) = (self.subject(state), among(failing, state));
            impact.add_change(&subject.assess(|_| false), &subject.assess(&fails), *many);
            if state.primary.as_ref().is_some_and(&fails) {
                impact.add_primaries(&subject.successors(fails), *many);
            }
        }
        impact
    }

    /// Predicts for each healthy node what changes if it alone fails. Goes over the states once.
    #[must_use]
    pub fn impacts(&self, states: &[StateCount]) -> BTreeMap<NodeId, Impact> {
        let mut all: BTreeMap<NodeId, Impact> = self.healthy().map(|node| (node, Impact::default())).collect();
        let mut intact = BTreeMap::new();
        for (state, many) in states {
            let subject = self.subject(state);
            let (size, leads) = (subject.intact_size(), |storage: &Storage| state.primary.as_ref() == Some(storage));
            let mut without = |failed: Option<&Storage>| {
                let assess = || subject.assess(|storage| Some(storage) == failed);
                size.map_or_else(assess, |size| *intact.entry((size, failed.map(leads))).or_insert_with(assess))
            };
            let before = without(None);
            for storage in relevant(state) {
                let Some(impact) = all.get_mut(&NodeId::new(state.virtual_storage.clone(), storage.clone())) else {
                    continue;
                };
                impact.add_change(&before, &without(Some(storage)), *many);
                if leads(storage) {
                    impact.add_primaries(&subject.successors(|other| other == storage), *many);
                }
            }
        }
        all
    }
}

/// The planned stop of some nodes, once their primaries have moved. Other draining nodes count as about to stop, too.
#[derive(Debug, Clone)]
pub struct PlannedStop {
    conditions: Conditions,
    /// The same if all nodes without a verdict serve. A stop must not harm what may be served now.
    at_best: Conditions,
    nodes: BTreeSet<NodeId>,
    others: BTreeSet<NodeId>,
    unreliable: BTreeSet<NodeId>,
}

impl PlannedStop {
    /// Plans the stop of these nodes.
    #[must_use]
    pub fn new(mut conditions: Conditions, nodes: BTreeSet<NodeId>) -> Self {
        // A pause or a stale database ends, and must not hide that a write quorum would be missing then.
        (conditions.elections, conditions.is_database_unusable) = (Elections::All, false);
        let undecided: BTreeSet<NodeId> = conditions.undecided().collect();
        let others = conditions.draining().filter(|node| !nodes.contains(node)).collect();
        Self {
            at_best: conditions.clone().with_verdict(&undecided, Verdict::Healthy),
            // Only the other nodes need a verdict to count.
            conditions: conditions.with_verdict(&(&undecided & &nodes), Verdict::Healthy),
            nodes,
            others,
            unreliable: BTreeSet::new(),
        }
    }

    /// Counts these nodes as stopped, too, because nothing shows that their replicas would serve.
    #[doc(hidden)]
    #[must_use]
    pub fn without_relying_on(mut self, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        self.unreliable.extend(nodes.into_iter().filter(|node| !self.nodes.contains(node)));
        self
    }

    /// The other draining nodes.
    #[must_use]
    pub fn others(&self) -> &BTreeSet<NodeId> {
        &self.others
    }

    fn stops(&self, state: &RepositoryState, storage: &Storage) -> bool {
        among(&self.nodes, state)(storage) || among(&self.others, state)(storage)
    }

    /// A repository now and afterwards, if the nodes contribute to a loss of its write quorum or its last copy.
    #[must_use]
    pub fn harm(&self, state: &RepositoryState) -> Option<[Assessment; 2]> {
        // A learner may become a member before it is stopped.
        let with_learners = || {
            state.assigned.as_ref()?;
            let roles = self.conditions.roles(state).into_iter();
            let mut learners = roles
                .filter(|(storage, role)| *role == ReplicaRole::Learner && among(&self.nodes, state)(storage))
                .peekable();
            learners.peek()?;
            let mut later = state.clone();
            later.up_to_date.extend(learners.map(|(storage, _)| storage));
            self.harm_to(&later)
        };
        self.harm_to(state).or_else(with_learners)
    }

    fn harm_to(&self, state: &RepositoryState) -> Option<[Assessment; 2]> {
        if !relevant(state).any(among(&self.nodes, state)) {
            return None;
        }
        let subject = self.conditions.subject(state);
        let is_unreliable = among(&self.unreliable, state);
        let now = self.at_best.subject(state).assess(|_| false);
        let after = subject.assess(|storage| self.stops(state, storage) || is_unreliable(storage));
        let contributes =
            || subject.assess(|storage| among(&self.others, state)(storage) || is_unreliable(storage)) != after;
        (after.access < now.access && contributes()).then_some([now, after])
    }

    /// The harm to all repositories, and where the primaries can move.
    #[must_use]
    pub fn impact(&self, states: &[StateCount]) -> Impact {
        let mut impact = Impact::default();
        for (state, many) in states {
            if let Some([now, after]) = self.harm(state) {
                impact.add_change(&now, &after, *many);
            }
            if state.primary.as_ref().is_some_and(among(&self.nodes, state)) {
                let subject = self.conditions.subject(state);
                impact.add_primaries(&subject.successors(|storage| self.stops(state, storage)), *many);
            }
        }
        impact
    }
}
