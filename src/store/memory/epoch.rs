//! Records of the nodes' epoch logs, and lost replicas.

use super::{MemoryStore, state::State};
use crate::rules::{
    epoch::{Era, Generation, forgotten::Forgotten, log::EpochLog},
    ids::{NodeId, RepositoryId},
    sidecar::Inventory,
};
use crate::store::{
    Answer, EpochLogChange, EpochLogStore, LOST_AT_ONCE, ListedRepository, LostReplicas, Outcome, StoreOp,
    commit_rules::Precondition,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

impl EpochLogStore for MemoryStore {
    fn epoch_logs(&self) -> Answer<'_, BTreeMap<NodeId, EpochLog>> {
        self.call(StoreOp::EpochLogs, |state| state.epoch_logs.clone())
    }

    fn epoch_logs_record<'a>(&'a self, changes: &'a [EpochLogChange]) -> Answer<'a, BTreeMap<NodeId, EpochLog>> {
        self.call(StoreOp::EpochLogsRecord, move |state| {
            for EpochLogChange { node, seen, log } in changes {
                if state.epoch_logs.get(node) == seen.as_ref() {
                    state.epoch_logs.insert(node.clone(), log.clone());
                    state.count_rows(1);
                }
            }
            let on_record =
                |change: &EpochLogChange| Some((change.node.clone(), state.epoch_logs.get(&change.node)?.clone()));
            changes.iter().filter_map(on_record).collect()
        })
    }

    fn inventory<'a>(&'a self, node: &'a NodeId) -> Answer<'a, Option<Inventory>> {
        self.call(StoreOp::EpochLogs, move |state| state.inventories.get(node).cloned())
    }

    fn inventory_record<'a>(
        &'a self,
        node: &'a NodeId,
        inventory: &'a Inventory,
        highest: RepositoryId,
    ) -> Answer<'a, ()> {
        self.call(StoreOp::EpochLogsRecord, move |state| {
            state.repository_ids = state.repository_ids.max(highest.0);
            if state.epoch_logs.contains_key(node) {
                state.inventories.insert(node.clone(), inventory.clone());
            }
        })
    }

    fn replicas_lose<'a>(
        &'a self,
        node: &'a NodeId,
        after: RepositoryId,
        log: Option<&'a EpochLog>,
    ) -> Answer<'a, Option<LostReplicas>> {
        self.call(StoreOp::ReplicasLose, move |state| {
            let may = log.is_none_or(|log| state.epoch_logs.get(node) == Some(log));
            may.then(|| {
                state.claims_lose(node);
                state.mark_lost(node, after)
            })
        })
    }

    fn repositories_listed<'a>(
        &'a self,
        repositories: &'a BTreeSet<RepositoryId>,
    ) -> Answer<'a, Vec<ListedRepository>> {
        self.call(StoreOp::RepositoriesListed, move |state| {
            repositories.iter().filter_map(|id| Some(state.repositories.get(id)?.listed(*id))).collect()
        })
    }

    fn forgotten_record<'a>(&'a self, forgotten: &'a BTreeMap<RepositoryId, Forgotten>) -> Answer<'a, u64> {
        self.call(StoreOp::ForgottenRecord, move |state| {
            let mut changed = 0_u64;
            for (id, forgotten) in forgotten {
                let before = state.repositories.get(id).cloned();
                let elected = state.edit(*id, &Precondition::Nothing, |row| Ok(row.record_forgotten(forgotten)));
                if let Outcome::Done(Some(primary)) = elected {
                    state.primary_set(*id, primary, None);
                }
                changed = changed.saturating_add(u64::from(state.repositories.get(id) != before.as_ref()));
            }
            changed
        })
    }

    fn era_compared(&self, era: Era) -> Answer<'_, ()> {
        self.call(StoreOp::EraCompared, move |state| {
            if state.era() == era {
                state.uncompared_since = None;
            }
        })
    }
}

impl State {
    fn mark_lost(&mut self, node: &NodeId, after: RepositoryId) -> LostReplicas {
        let mut lost = LostReplicas { replicas: 0, next: None };
        for (id, row) in self.repositories.range_mut((Bound::Excluded(after), Bound::Unbounded)) {
            if lost.replicas == u64::from(LOST_AT_ONCE) {
                break;
            }
            let replica = row.replicas.get_mut(&node.storage).filter(|generation| generation.0 >= 0);
            if row.virtual_storage == node.virtual_storage
                && let Some(generation) = replica
            {
                *generation = Generation((-1_i64).saturating_sub(generation.0));
                row.raise_facts_version();
                self.touched_repositories.insert(*id);
                lost = LostReplicas { replicas: lost.replicas.saturating_add(1), next: Some(*id) };
            }
        }
        self.count_rows(usize::try_from(lost.replicas).unwrap_or(usize::MAX));
        lost
    }
}
