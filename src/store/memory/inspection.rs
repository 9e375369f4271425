//! What operators ask.

use super::MemoryStore;
use crate::rules::{
    election::StorageAttributes,
    ids::{NodeId, RepositoryId, Voter},
    inspection::{ChangeGroup, ChangeSummary, Placement, RepositoryGroup, RepositoryState, merge_groups},
    time::{Age, micros},
};
use crate::store::{
    Answer, ClusterDetails, InspectionStore, StoreOp, SupervisorDetails, commit_rules::Repository,
    inspection::CHANGES_MAX,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Duration,
};

fn groups<'a>(rows: impl Iterator<Item = (&'a RepositoryId, &'a Repository)>) -> Vec<RepositoryGroup> {
    let mut groups = BTreeMap::<RepositoryState, Vec<RepositoryId>>::new();
    for (id, row) in rows {
        let up_to_date = &row.up_to_date() - &row.marked;
        let others = row.replicas.keys().filter(|storage| !up_to_date.contains(*storage)).cloned().collect();
        let state = RepositoryState::new(row.virtual_storage.clone(), row.primary.clone(), up_to_date, others);
        groups.entry(state.with_assignments(row.assignments.clone(), row.marked.clone())).or_default().push(*id);
    }
    groups.into_iter().map(|(state, ids)| RepositoryGroup::new(state, ids)).collect()
}

impl InspectionStore for MemoryStore {
    fn vote_reasons_write<'a>(&'a self, voter: &'a Voter, reasons: &'a BTreeMap<NodeId, String>) -> Answer<'a, bool> {
        self.call(StoreOp::VoteReasonsWrite, move |state| {
            let Some(row) = state.supervisors.get_mut(&voter.name).filter(|row| row.incarnation == voter.incarnation)
            else {
                return false;
            };
            let changed = reasons.iter().filter(|(node, why)| row.reasons.get(node) != Some(why)).count();
            let gone = row.reasons.keys().filter(|node| !reasons.contains_key(node)).count();
            row.reasons = reasons.clone();
            state.count_rows(changed.saturating_add(gone));
            true
        })
    }

    fn cluster_details(&self) -> Answer<'_, ClusterDetails> {
        self.call(StoreOp::ClusterDetails, |state| ClusterDetails {
            supervisors: state
                .supervisors
                .iter()
                .map(|(name, row)| SupervisorDetails {
                    name: name.clone(),
                    incarnation: row.incarnation,
                    version: Some(row.version.clone()),
                    address: row.address.clone(),
                    recused: row.recused.map(|reason| reason.as_str().to_owned()),
                    reasons: row.reasons.clone(),
                })
                .collect(),
            storages: state
                .storages
                .keys()
                .map(|node| (node.clone(), StorageAttributes { penalised: false, ..state.attributes(node) }))
                .collect(),
        })
    }

    fn placements(&self) -> Answer<'_, Vec<Placement>> {
        self.call(StoreOp::Placements, |state| {
            let mut counted = BTreeMap::<Placement, u64>::new();
            for row in state.repositories.values() {
                let up_to_date = row.up_to_date().into_iter().filter(|storage| !row.marked.contains(storage)).collect();
                let group = Placement {
                    virtual_storage: row.virtual_storage.clone(),
                    primary: row.primary.clone(),
                    replicas: u32::try_from(row.replicas.len()).unwrap_or(u32::MAX),
                    up_to_date,
                    repositories: 0,
                };
                let repositories = counted.entry(group).or_default();
                *repositories = repositories.saturating_add(1);
            }
            counted.into_iter().map(|(group, repositories)| Placement { repositories, ..group }).collect()
        })
    }

    fn repository_groups<'a>(&'a self, of: &'a BTreeSet<RepositoryId>) -> Answer<'a, Vec<RepositoryGroup>> {
        self.call(StoreOp::RepositoryStates, move |state| {
            groups(of.iter().filter_map(|id| state.repositories.get_key_value(id)))
        })
    }

    fn repository_groups_after(&self, after: Option<RepositoryId>, limit: u32) -> Answer<'_, Vec<RepositoryGroup>> {
        self.call(StoreOp::RepositoryStates, move |state| {
            let next = state.repositories.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
            groups(next.take(usize::try_from(limit).unwrap_or(usize::MAX)))
        })
    }

    fn recent_changes(&self, within: Duration) -> Answer<'_, Vec<ChangeSummary>> {
        self.call(StoreOp::RecentChanges, move |state| {
            let recent = state.changes.iter().rev().take(CHANGES_MAX);
            let recent = recent.take_while(|(_, change)| state.age(change.at) < Age(micros(within)));
            let groups = recent.filter(|(_, change)| change.previous.is_some()).map(|(id, change)| {
                let repository = state.repositories.get(id);
                let decision = change.decision.as_ref();
                let summary = ChangeSummary {
                    virtual_storage: repository.map(|row| row.virtual_storage.clone()),
                    previous: change.previous.clone(),
                    current: change.current.iter().cloned().collect(),
                    why: decision.map(|decision| decision.why.clone()),
                    supervisors: decision.map(|decision| decision.supervisor.clone()).into_iter().collect(),
                    repositories: 1,
                    relative_path: repository.map(|row| row.relative_path.clone()),
                    first: state.age(change.at),
                    last: state.age(change.at),
                    epoch: change.epoch,
                };
                ChangeGroup { summary, ids: Some([*id].into()) }
            });
            merge_groups(groups.collect())
        })
    }
}
