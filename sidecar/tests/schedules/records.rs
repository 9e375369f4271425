//! What clients were told, and the promises that hold at all times.
//!
//! Each response shows a whole list, so a history is linearizable exactly if all lists are prefixes of one, each has all that was shown
//! before its call began, and a write's own value ends its list.

use crate::{client::Attempt, service::Values, world::World};
use quorate::rules::ids::RepositoryId;
use std::collections::{BTreeMap, BTreeSet};

pub type Counts = BTreeMap<&'static str, u64>;

/// One repository, from its creation to its removal.
#[derive(Default)]
struct Lifetime {
    /// The longest list that a response has shown.
    shown: Values,
    /// The writes that ended with the service's error.
    failed: BTreeSet<u64>,
    is_removed: bool,
}

struct Began {
    lifetime: RepositoryId,
    shown: usize,
    was_removed: bool,
}

#[derive(Default)]
pub struct Records {
    pub counts: Counts,
    /// After faults that may lose data: the responses, which are then collected and not checked.
    pub served: Option<Vec<Values>>,
    /// The calls that are verifications.
    pub verifications: BTreeSet<u64>,
    lifetimes: BTreeMap<RepositoryId, Lifetime>,
    calls: BTreeMap<u64, Began>,
    executed: BTreeSet<u64>,
    without_effect: BTreeSet<u64>,
}

impl Records {
    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub fn counted(&self, what: &'static str) -> u64 {
        self.counts.get(what).copied().unwrap_or(0)
    }

    pub fn begin_lifetime(&mut self, repository: RepositoryId) {
        self.lifetimes.insert(repository, Lifetime::default());
    }

    pub fn existing(&mut self, values: Values) {
        self.lifetimes.last_entry().unwrap().get_mut().shown = values;
    }

    pub fn end_lifetime(&mut self) {
        self.lifetimes.last_entry().unwrap().get_mut().is_removed = true;
    }

    pub fn shown(&self) -> &Values {
        &self.lifetimes.last_key_value().unwrap().1.shown
    }

    pub fn began(&mut self, call: u64, lifetime: RepositoryId) {
        let Lifetime { shown, is_removed, .. } = &self.lifetimes[&lifetime];
        self.calls.insert(call, Began { lifetime, shown: shown.len(), was_removed: *is_removed });
    }

    pub fn executed(&mut self, value: u64) {
        assert!(!self.without_effect.contains(&value), "a write is executed after its client was told \"no effect\"");
        self.executed.insert(value);
    }

    pub fn had_no_effect(&mut self, value: u64) {
        assert!(!self.executed.contains(&value), "a client is told \"no effect\" after its write was executed");
        self.without_effect.insert(value);
    }
}

impl World {
    /// A response leaves a primary. `is_ok` is `None` for a read.
    pub fn responded(&mut self, Attempt { call, .. }: Attempt, is_ok: Option<bool>, seen: &Values) {
        self.records.count("responses");
        if let Some(served) = &mut self.records.served {
            return served.push(seen.clone());
        }
        let began = &self.records.calls[&call];
        let Lifetime { shown, failed, .. } = self.records.lifetimes.get_mut(&began.lifetime).unwrap();
        assert!(!began.was_removed, "a removed repository serves a call");
        assert!(seen.starts_with(shown) || shown.starts_with(seen), "two responses contradict each other");
        assert!(seen.len() >= began.shown, "a response lacks a write that was shown before its call began");
        assert!(is_ok != Some(true) || seen.last() == Some(&call), "a write gets another one's response");
        for (at, value) in seen.iter().enumerate().skip(shown.len()) {
            assert!(!seen[..at].contains(value), "a write is applied twice");
            assert!(!failed.contains(value), "a write that failed is applied");
        }
        if seen.len() > shown.len() {
            *shown = seen.clone();
        }
        if is_ok == Some(false) {
            assert!(!shown.contains(&call), "a write that was applied fails");
            failed.insert(call);
        }
        self.check_replicas();
    }

    /// A write has ended with an ambiguous status.
    pub fn check_all_or_none(&self, value: u64) {
        let is_current = self.primary().is_some() && self.records.calls[&value].lifetime == self.claim().repository;
        let in_sync = self.database.rows.in_sync().map(|node| &self.nodes[node]).filter(|node| !node.has_lost_data);
        let copies = in_sync.map(|node| node.disk.data.values.iter().filter(|own| **own == value).count());
        let copies = Vec::from_iter(copies.collect::<BTreeSet<_>>());
        let is_settled = matches!(copies[..], [] | [0] | [1]);
        assert!(
            is_settled || !is_current || self.database.reports.is_some(),
            "a write is on some in-sync replicas only"
        );
    }

    /// Compares the disks that claim one position. No response need have shown a difference.
    pub fn check_disks(&self) {
        let at_rest = self.nodes.iter().filter(|node| !node.memory.is_executing && !node.is_down);
        let mut by_position = BTreeMap::new();
        for (position, node) in at_rest.filter_map(|node| Some((node.state().position()?, node))) {
            let values = &node.disk.data.values;
            assert!(values.iter().collect::<BTreeSet<_>>().len() == values.len(), "a disk has a write twice");
            assert!(*by_position.entry(position).or_insert(values) == values, "disks differ at one position");
        }
    }

    pub fn check_replicas(&mut self) {
        let shown = self.records.shown().clone();
        if self.database.reports.is_some() || self.primary().is_none() {
            return;
        }
        for node in self.database.rows.in_sync() {
            let node = &self.nodes[node];
            let has_all = node.has_lost_data || node.disk.data.values.starts_with(&shown);
            assert!(has_all, "a replica that can be elected lacks an acknowledged write");
        }
        let holders = self.nodes.iter().filter(|node| node.has_lost_data || node.disk.data.values.starts_with(&shown));
        assert!(
            self.records.counted("deleted replicas") > 0
                || holders.count() >= self.database.rows.replicas.len().div_ceil(2),
            "an acknowledged write is on too few nodes"
        );
    }
}
