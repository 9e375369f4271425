//! What clients can do with a repository, given the nodes, the write quorum, and whether a primary can be elected.

use super::{RepositoryState, WriteDemands};
use crate::rules::{
    election::StorageAttributes,
    health::{QuorumPolicy, Verdict},
    ids::{NodeId, Storage, VirtualStorage},
    quorum::{Access, ReplicaSet, WriteQuorum},
    settings::Settings,
};
use std::{
    cell::OnceCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Which primaries are elected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Elections {
    /// All that are due.
    #[default]
    All,
    /// First ones and planned ones: automatic failover is paused.
    Planned,
    /// None: `failover.enabled` is false.
    Off,
}

impl Elections {
    /// By the configuration's `failover.enabled`, and by whether automatic failover is paused.
    #[must_use]
    pub fn of(is_enabled: bool, is_paused: bool) -> Self {
        match (is_enabled, is_paused) {
            (false, _) => Elections::Off,
            (true, true) => Elections::Planned,
            (true, false) => Elections::All,
        }
    }
}

/// Why a repository cannot be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Obstacle {
    /// No healthy node has an up-to-date replica.
    NoCopy,
    /// Fewer healthy nodes have one than a write needs.
    NoQuorum,
    /// It needs a new primary, and all nodes that could take over have priority 0.
    NoCandidate,
    /// It needs a new primary, and automatic failover is paused or off.
    NoFailover,
    /// The supervisors have no verdict about its primary, which therefore stays and may not answer.
    PrimaryUndecided,
    /// The database is stale or does not answer.
    Database,
    /// Its primary is a sidecar, and says that it serves no call.
    Blocked,
    /// Nothing in its records explains it, but a router or its primary observes that calls wait or fail.
    Stalled,
    /// Its primary replicates files, and its program starts or has failed.
    Program,
}

/// What clients can do with one repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Assessment {
    /// Whether it can be written, only read, or neither.
    pub access: Access,
    /// Why it cannot be written; `None`: it can.
    pub obstacle: Option<Obstacle>,
    /// Whether it has fewer `copies` than `wanted`, whatever its access.
    pub is_under_replicated: bool,
    /// Number of up-to-date replicas on healthy nodes that a write would reach.
    pub copies: u32,
    /// Number of copies that a write needs.
    pub needed: u32,
    /// Number of copies that it should have.
    pub wanted: u32,
}

impl Assessment {
    /// Forecasts leave stalls and starts out: one may end at any time, and must not hide that a stop would cost the write quorum.
    fn with_stall_of(self, state: &RepositoryState) -> Self {
        if state.is_program_running == Some(false) && self.obstacle.is_none() {
            return Self { access: Access::Unavailable, obstacle: Some(Obstacle::Program), ..self };
        }
        if state.is_stalled && self.obstacle.is_none() {
            return Self { access: Access::Unavailable, obstacle: Some(Obstacle::Stalled), ..self };
        }
        self
    }

    /// Whether it can be written, and has lost so many copies that the next failure ends that.
    #[must_use]
    pub fn is_at_risk(&self) -> bool {
        self.access == Access::Writable && self.is_under_replicated && self.copies <= self.needed
    }
}

/// What a storage is to a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaRole {
    /// A member with all writes.
    UpToDate,
    /// A member that lacks writes.
    Outdated,
    /// It should have a replica, and has never had a complete one.
    Learner,
    /// It has a replica that is no longer wanted, and receives no writes.
    Unassigned,
    /// It has a replica or an assignment, and is not configured.
    Removed,
}

/// The configured nodes of one virtual storage.
#[derive(Debug, Clone, Default)]
struct Nodes {
    configured: BTreeSet<Storage>,
    states: BTreeMap<Storage, (Verdict, StorageAttributes)>,
}

const NO_NODES: &Nodes = &Nodes { configured: BTreeSet::new(), states: BTreeMap::new() };

/// Everything beside a repository's own records that decides what clients can do with it.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Conditions {
    /// What writers demand.
    pub demands: WriteDemands,
    /// Which primaries are elected.
    pub elections: Elections,
    /// Whether the database is stale or does not answer. It then acknowledges no write and records no election.
    pub is_database_unusable: bool,
    nodes: BTreeMap<VirtualStorage, Nodes>,
}

impl Conditions {
    /// Conditions with elections, a usable database and a write quorum of one. `nodes`: all configured ones. `storages`: those
    /// with settings of their own.
    #[must_use]
    pub fn new(
        nodes: impl IntoIterator<Item = (NodeId, Verdict)>,
        storages: &BTreeMap<NodeId, StorageAttributes>,
        settings: &Settings,
    ) -> Self {
        let mut conditions = Self::default();
        for (node, verdict) in nodes {
            let mut attributes = storages.get(&node).copied().unwrap_or_default();
            if settings.policy == QuorumPolicy::Half {
                // Elections ignore priorities under this policy.
                attributes.priority = 1;
            }
            let here = conditions.nodes.entry(node.virtual_storage).or_default();
            here.configured.insert(node.storage.clone());
            here.states.insert(node.storage, (verdict, attributes));
        }
        conditions
    }

    /// Whether a failed primary is replaced now.
    #[must_use]
    pub fn fails_over(&self) -> bool {
        self.elections == Elections::All && !self.is_database_unusable
    }

    /// The verdict about a node; `None`: it is not configured.
    #[must_use]
    pub fn verdict(&self, virtual_storage: &VirtualStorage, storage: &Storage) -> Option<Verdict> {
        self.nodes.get(virtual_storage)?.states.get(storage).map(|(verdict, _)| *verdict)
    }

    /// The healthy nodes.
    pub fn healthy(&self) -> impl Iterator<Item = NodeId> {
        self.nodes_that(|verdict, _| verdict == Verdict::Healthy)
    }

    pub(super) fn undecided(&self) -> impl Iterator<Item = NodeId> {
        self.nodes_that(|verdict, _| verdict == Verdict::Undecided)
    }

    /// The configured nodes that are draining.
    pub fn draining(&self) -> impl Iterator<Item = NodeId> {
        self.nodes_that(|_, attributes| attributes.draining)
    }

    fn nodes_that(&self, holds: fn(Verdict, StorageAttributes) -> bool) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().flat_map(move |(of, nodes)| {
            let wanted = nodes.states.iter().filter(move |(_, (verdict, attributes))| holds(*verdict, *attributes));
            wanted.map(move |(storage, _)| NodeId::new(of.clone(), storage.clone()))
        })
    }

    /// The same conditions with other verdicts about these nodes.
    #[must_use]
    pub fn with_verdict(mut self, nodes: &BTreeSet<NodeId>, verdict: Verdict) -> Self {
        for NodeId { virtual_storage, storage } in nodes {
            if let Some(known) = self.nodes.get_mut(virtual_storage).and_then(|here| here.states.get_mut(storage)) {
                known.0 = verdict;
            }
        }
        self
    }

    /// What clients can do with a repository in this state, once the elections that are due have happened.
    #[must_use]
    pub fn assess(&self, state: &RepositoryState) -> Assessment {
        self.subject(state).assess(|_| false).with_stall_of(state)
    }

    /// Like [`Conditions::assess`], and faster for many states.
    pub fn assessor(&self) -> impl FnMut(&RepositoryState) -> Assessment {
        let mut intact = BTreeMap::new();
        move |state| {
            let subject = self.subject(state);
            let assess = || subject.assess(|_| false);
            subject
                .intact_size()
                .map_or_else(assess, |size| *intact.entry(size).or_insert_with(assess))
                .with_stall_of(state)
        }
    }

    /// The storages that have or should have a replica of a repository in this state.
    #[must_use]
    pub fn roles(&self, state: &RepositoryState) -> BTreeMap<Storage, ReplicaRole> {
        let subject = self.subject(state);
        let (nodes, (replicas, _)) = (subject.nodes, subject.replicas());
        let hosts: BTreeSet<&Storage> = replicas.hosts().collect();
        let role = |storage: &Storage| match hosts.contains(storage) {
            false if nodes.configured.contains(storage) => ReplicaRole::Unassigned,
            false => ReplicaRole::Removed,
            true if replicas.learners().contains(storage) => ReplicaRole::Learner,
            true if state.up_to_date.contains(storage) => ReplicaRole::UpToDate,
            true => ReplicaRole::Outdated,
        };
        let all = state.up_to_date.iter().chain(&state.others).chain(state.assigned.iter().flatten());
        all.chain(hosts.iter().copied()).map(|storage| (storage.clone(), role(storage))).collect()
    }

    pub(super) fn subject<'a>(&'a self, state: &'a RepositoryState) -> Subject<'a> {
        let nodes = self.nodes.get(&state.virtual_storage).unwrap_or(NO_NODES);
        Subject { conditions: self, nodes, state, replicas: OnceCell::new() }
    }
}

/// A repository under some conditions, to be assessed with different nodes failed.
pub(super) struct Subject<'a> {
    conditions: &'a Conditions,
    nodes: &'a Nodes,
    state: &'a RepositoryState,
    replicas: OnceCell<(ReplicaSet, WriteQuorum)>,
}

impl Subject<'_> {
    fn replicas(&self) -> &(ReplicaSet, WriteQuorum) {
        self.replicas.get_or_init(|| {
            let recorded = self.state.recorded();
            let assigned = self.state.assigned.as_ref().unwrap_or(&recorded);
            let replicas = ReplicaSet::new(&self.nodes.configured, assigned, &recorded);
            let quorum = self.conditions.demands.strictest(&replicas);
            (replicas, quorum)
        })
    }

    /// The number of replicas, if exactly these are assigned, each could be primary, and one is. Such repositories differ only in the
    /// names of their storages, so one assessment serves all of a size. They are most of the states in a large cluster.
    pub(super) fn intact_size(&self) -> Option<usize> {
        let RepositoryState { primary, up_to_date, others, assigned, is_blocked, moves_to, .. } = self.state;
        let is_intact = assigned.is_none()
            && !is_blocked
            && self.state.is_program_running.is_none()
            && moves_to.is_none()
            && others.is_empty()
            && primary.as_ref().is_some_and(|primary| up_to_date.contains(primary))
            && self.candidates(|_| false).count() == up_to_date.len();
        is_intact.then_some(up_to_date.len())
    }

    /// The up-to-date replicas whose nodes have this verdict.
    fn up_to_date(&self, wanted: Verdict) -> impl Iterator<Item = (&Storage, StorageAttributes)> {
        self.state.up_to_date.iter().filter_map(move |storage| {
            let (verdict, attributes) = self.nodes.states.get(storage)?;
            (*verdict == wanted).then_some((storage, *attributes))
        })
    }

    /// The replicas that can become primary, with their ranks in an election.
    fn candidates(&self, fails: impl Fn(&Storage) -> bool) -> impl Iterator<Item = (&Storage, impl Ord + Copy)> {
        let healthy = self.up_to_date(Verdict::Healthy);
        healthy.filter(move |(storage, attributes)| attributes.priority > 0 && !fails(storage)).map(|(storage, of)| {
            let assigned = self.state.assigned.as_ref();
            (storage, (assigned.is_some_and(|all| !all.contains(storage)), of.draining, Reverse(of.priority)))
        })
    }

    /// The replicas of which one takes over from a failed primary. Penalties and the preferred zone are left out.
    pub(super) fn successors(&self, fails: impl Fn(&Storage) -> bool) -> Vec<&Storage> {
        let candidates: Vec<_> = self.candidates(fails).collect();
        let best = candidates.iter().map(|(_, rank)| *rank).min().filter(|_| self.conditions.fails_over());
        candidates.into_iter().filter(|(_, rank)| Some(*rank) == best).map(|(storage, _)| storage).collect()
    }

    /// Why the repository has no primary that can be written to, and gets none.
    fn without_primary(&self, ready: &BTreeSet<Storage>, fails: impl Fn(&Storage) -> bool) -> Option<Obstacle> {
        let primary = self.state.primary.as_ref();
        if primary.is_some_and(|primary| ready.contains(primary)) {
            return self.state.is_blocked.then_some(Obstacle::Blocked);
        }
        if self.up_to_date(Verdict::Undecided).any(|(storage, _)| Some(storage) == primary && !fails(storage)) {
            return Some(Obstacle::PrimaryUndecided);
        }
        if self.candidates(fails).next().is_none() {
            return Some(Obstacle::NoCandidate);
        }
        match self.conditions.elections {
            Elections::Planned if primary.is_some() => Some(Obstacle::NoFailover),
            Elections::Off => Some(Obstacle::NoFailover),
            Elections::All | Elections::Planned => self.conditions.is_database_unusable.then_some(Obstacle::Database),
        }
    }

    /// `fails`: whether a storage counts as down, whatever its verdict.
    pub(super) fn assess(&self, fails: impl Fn(&Storage) -> bool) -> Assessment {
        let (conditions, (replicas, quorum)) = (self.conditions, self.replicas());
        let ready = self.up_to_date(Verdict::Healthy).map(|(storage, _)| storage).filter(|storage| !fails(storage));
        let ready: BTreeSet<Storage> = ready.cloned().collect();
        // Without a primary no read can be promised: a replica serves one only after it has compared its data with the primary's.
        let (access, obstacle) = match (replicas.access(*quorum, &ready), self.without_primary(&ready, fails)) {
            (Access::Unavailable, _) => (Access::Unavailable, Some(Obstacle::NoCopy)),
            (_, Some(leaderless)) => (Access::Unavailable, Some(leaderless)),
            // Replicas of files serve no reads.
            (Access::ReadableOnly, None) if self.state.is_program_running.is_some() => {
                (Access::Unavailable, Some(Obstacle::NoQuorum))
            }
            (Access::ReadableOnly, None) => (Access::ReadableOnly, Some(Obstacle::NoQuorum)),
            (Access::Writable, None) if conditions.is_database_unusable => {
                (Access::ReadableOnly, Some(Obstacle::Database))
            }
            (Access::Writable, None) => (Access::Writable, None),
        };

        let copies = replicas.copies(&ready);
        let needed = replicas.needed(*quorum);
        // During a move both its source and its target are assigned.
        let wanted = replicas.wanted(*quorum).min(self.state.moves_to.unwrap_or(u32::MAX)).max(needed);
        Assessment { access, obstacle, is_under_replicated: copies < wanted, copies, needed, wanted }
    }
}
