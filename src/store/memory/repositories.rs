//! Repositories and their replicas.

use super::{
    MemoryStore,
    state::{DecisionRecord, State},
};
use crate::rules::{
    cache::replicas::Scope,
    election::Fence,
    epoch::{Epoch, FactsVersion, Generation},
    ids::{NodeId, RelativePath, RepositoryId, Storage, VirtualStorage, Voter},
};
use crate::store::{
    Acknowledged, Answer, AppliedWrite, Change, ChangeKind, Created, Deleted, NewRepository, Outcome, Refused,
    ReplicationStore, RepositoryPage, RepositoryStore, StorageChange, StoreOp, WriteResult,
    commit_rules::{Precondition, Repository, repository_edits},
    placement::PlacementStore,
};
use std::{collections::BTreeSet, ops::Bound};

impl MemoryStore {
    fn edit<'a, T: Send + 'a>(
        &'a self,
        op: StoreOp,
        id: RepositoryId,
        precondition: Precondition,
        rule: impl FnOnce(&mut Repository) -> Result<T, Refused> + Send + 'a,
    ) -> Answer<'a, Outcome<T>> {
        self.call(op, move |state| state.edit(id, &precondition, rule))
    }
}

impl RepositoryStore for MemoryStore {
    repository_edits!();

    fn writes_acknowledge<'a>(&'a self, writes: &'a [AppliedWrite]) -> Answer<'a, Option<Vec<Outcome<WriteResult>>>> {
        self.call(StoreOp::WritesAcknowledge, move |state| {
            let acknowledge = |write: &AppliedWrite| {
                let fence = Precondition::Fence(Some(write.fence.clone()));
                state.edit(write.repository, &fence, |row| row.acknowledge(write))
            };
            Some(writes.iter().map(acknowledge).collect())
        })
    }

    fn repository_create<'a>(&'a self, new: &'a NewRepository) -> Answer<'a, Outcome<Created>> {
        self.call(StoreOp::RepositoryCreate, move |state| state.create(new))
    }

    fn repository_delete<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
    ) -> Answer<'a, Outcome<Deleted>> {
        self.call(StoreOp::RepositoryDelete, move |state| {
            state.delete(repository, &Precondition::Fence(fence.cloned()))
        })
    }

    fn repository_discard(&self, repository: RepositoryId) -> Answer<'_, Outcome<Deleted>> {
        self.call(StoreOp::RepositoryDelete, move |state| state.delete(repository, &Precondition::Unwritten))
    }

    fn repository_rename<'a>(
        &'a self,
        repository: RepositoryId,
        fence: Option<&'a Fence>,
        to: &'a RelativePath,
    ) -> Answer<'a, Outcome<()>> {
        self.call(StoreOp::RepositoryRename, move |state| {
            let row = state.repositories.get(&repository);
            let taken = row.is_some_and(|row| state.path_is_taken(&row.virtual_storage, to, Some(repository)));
            state.edit(repository, &Precondition::Fence(fence.cloned()), |row| row.rename(to, taken))
        })
    }

    fn authoritative_set<'a>(
        &'a self,
        repository: RepositoryId,
        storage: &'a Storage,
        expected: FactsVersion,
        operator: &'a Voter,
    ) -> Answer<'a, Outcome<Epoch>> {
        self.call(StoreOp::AuthoritativeSet, move |state| {
            if let Some(rejection) = state.rejection(repository, &Precondition::Unchanged(expected)) {
                return rejection;
            }
            state.edit(repository, &Precondition::Nothing, |row| {
                row.make_authoritative(storage);
                Ok(())
            });
            let record = DecisionRecord {
                id: None,
                supervisor: operator.name.clone(),
                why: "authoritative".to_owned(),
                evidence: "{}".to_owned(),
            };
            let epoch = state.primary_set(repository, Some(storage.clone()), Some(record));
            epoch.map_or(Outcome::NotFound, Outcome::Done)
        })
    }

    fn repositories_page<'a>(
        &'a self,
        virtual_storage: &'a VirtualStorage,
        after: Option<RepositoryId>,
        limit: u32,
    ) -> Answer<'a, Option<RepositoryPage>> {
        self.call(StoreOp::RepositoriesPage, move |state| Some(state.page(virtual_storage, after, limit)))
    }

    fn storage_update<'a>(&'a self, node: &'a NodeId, change: StorageChange) -> Answer<'a, ()> {
        self.call(StoreOp::StorageUpdate, move |state| {
            let row = state.storages.entry(node.clone()).or_default();
            row.attributes.priority = change.priority.unwrap_or(row.attributes.priority);
            if let Some(draining) = change.draining {
                (row.attributes.draining, row.draining_until) = (draining, None);
            }
            state.count_rows(1);
            let scope = Scope::VirtualStorage(node.virtual_storage.clone());
            state.feed.add(Change { kind: ChangeKind::Primaries, scope });
        })
    }

    fn placement_store(&self) -> Option<&dyn PlacementStore> {
        Some(self)
    }

    fn replication_store(&self) -> Option<&dyn ReplicationStore> {
        Some(self)
    }
}

impl State {
    fn path_is_taken(
        &self,
        virtual_storage: &VirtualStorage,
        path: &RelativePath,
        except: Option<RepositoryId>,
    ) -> bool {
        self.repositories.iter().any(|(id, row)| {
            Some(*id) != except && row.virtual_storage == *virtual_storage && row.relative_path == *path
        })
    }

    fn page(&self, of: &VirtualStorage, after: Option<RepositoryId>, limit: u32) -> RepositoryPage {
        let limit = usize::try_from(limit.clamp(1, 1_000)).unwrap_or(1_000);
        let rows = self.repositories.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let listed = rows.filter(|(_, row)| row.virtual_storage == *of).take(limit).map(|(id, row)| row.listed(*id));
        let repositories: Vec<_> = listed.collect();
        let next = repositories.last().filter(|_| repositories.len() == limit).map(|last| last.repository);
        RepositoryPage { repositories, next }
    }

    fn create(&mut self, new: &NewRepository) -> Outcome<Created> {
        if self.path_is_taken(&new.virtual_storage, &new.relative_path, None) {
            return Outcome::Refused(Refused::PathTaken);
        }
        if new.id.is_some_and(|id| self.repositories.contains_key(&id)) {
            return Outcome::Refused(Refused::IdTaken);
        }
        let id = new.id.unwrap_or(RepositoryId(self.repository_ids.saturating_add(1)));
        // An id that a caller chose is not given again either.
        self.repository_ids = self.repository_ids.max(id.0);
        let row = Repository {
            virtual_storage: new.virtual_storage.clone(),
            relative_path: new.relative_path.clone(),
            replica_path: Some(new.replica_path.clone().unwrap_or_else(|| new.relative_path.as_str().to_owned())),
            generation: Some(Generation(0)),
            primary: None,
            epoch: None,
            // Above the versions of all deleted repositories: a repository created again under its id never reaches a
            // version that it had before.
            facts_version: FactsVersion(self.last_facts_version.0.saturating_add(1)),
            replicas: new.replicas.iter().map(|storage| (storage.clone(), Generation(0))).collect(),
            marked: BTreeSet::new(),
            assignments: new.assignments.iter().cloned().collect(),
        };
        self.count_rows(row.replicas.len().saturating_add(row.assignments.len()).saturating_add(1));
        self.repositories.insert(id, row);
        self.touched_repositories.insert(id);
        let epoch = new.primary.clone().and_then(|primary| self.primary_set(id, Some(primary), None));
        Outcome::Done(Created { repository: id, epoch })
    }

    pub(super) fn delete(&mut self, id: RepositoryId, precondition: &Precondition) -> Outcome<Deleted> {
        if let Some(rejection) = self.rejection(id, precondition) {
            return rejection;
        }
        self.primary_set(id, None, None);
        let Some(row) = self.repositories.remove(&id) else { return Outcome::NotFound };
        self.replications.retain(|_, queued| queued.repository != id);
        self.last_facts_version = self.last_facts_version.max(row.facts_version);
        self.count_rows(row.replicas.len().saturating_add(row.assignments.len()).saturating_add(1));
        Outcome::Done(Deleted { replica_path: row.replica_path, storages: row.replicas.into_keys().collect() })
    }
}
