//! All repositories: an index in memory, so that only changed ones are read again, and many new ones at once.

mod reader;
mod stalls;

use super::{Supervisor, reload::on_another_thread};
use crate::{
    config::Config,
    error::Error,
    rules::{
        election::ElectionFacts,
        ids::{NodeId, RepositoryId, VirtualStorage},
        inspection::{Note, Placement, RepositoryIndex, RepositoryState, StateCount},
    },
    store::{
        AddedRepository, Answer, InspectionStore, ListedRepository, NewRepository, Outcome, RepositoriesCount,
        RepositorySearch, StoreError, StoreErrorKind, StoreOp,
    },
};
use reader::{Notes, READ_LIMIT, Reader, in_time, read_all, read_some};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard, watch},
    time::timeout,
};

/// Maximum number of repositories that one call adds.
const ADDED_MAX: usize = 1_000;

/// The states of all repositories, as far as they have been read.
#[derive(Default)]
pub(super) struct Catalog {
    index: watch::Sender<RepositoryIndex>,
    /// Held by the one caller that reads the database.
    reader: Arc<Mutex<Reader>>,
    routed_calls: stalls::RoutedCalls,
}

impl Catalog {
    /// Waits for the caller that reads now. Only this wait has a deadline as a whole: a reader goes on while it makes progress.
    async fn reader(&self) -> Result<OwnedMutexGuard<Reader>, Error> {
        timeout(READ_LIMIT, Arc::clone(&self.reader).lock_owned()).await.map_err(|_| Error::Timeout(READ_LIMIT))
    }
}

/// Waits for a statement whose work grows with the repositories, so that `request_timeout` might never suffice.
pub(super) async fn at_length<T>(statement: Answer<'_, T>) -> Result<T, Error> {
    Ok(timeout(READ_LIMIT, statement).await.map_err(|_| Error::Timeout(READ_LIMIT))??)
}

/// Reads the states of all repositories from a database, without a supervisor. `config` has the nodes.
pub async fn read_repository_states(
    store: &dyn InspectionStore,
    config: &Config,
) -> Result<Vec<StateCount>, StoreError> {
    read_states(store, config, &Notes::new()).await
}

async fn read_states(
    store: &dyn InspectionStore,
    config: &Config,
    notes: &Notes,
) -> Result<Vec<StateCount>, StoreError> {
    let mut index = read_all(store).await?;
    if index.last().is_some() {
        if !notes.is_empty() {
            index.update([], read_some(store, &notes.keys().copied().collect(), notes).await?);
        }
        return Ok(index.states());
    }
    // A store of an earlier version may only know placements.
    let mut configured = BTreeMap::<_, BTreeSet<_>>::new();
    for (node, _) in config.nodes() {
        configured.entry(node.virtual_storage).or_default().insert(node.storage);
    }
    let state = |placement: Placement| {
        let storages = configured.entry(placement.virtual_storage.clone()).or_default();
        RepositoryState::like(placement, storages)
    };
    Ok(in_time(store.placements()).await?.into_iter().map(state).collect())
}

/// Counts as [`CensusStore::repositories_count`](crate::store::CensusStore::repositories_count) does.
fn count(placements: &[Placement], healthy: &BTreeSet<NodeId>) -> Vec<RepositoriesCount> {
    let mut counts = BTreeMap::new();
    for placement in placements {
        let is_available =
            |node: &_| healthy.contains(&NodeId::new(placement.virtual_storage.clone(), Clone::clone(node)));
        let key = (placement.virtual_storage.clone(), placement.primary.clone());
        let (all, unavailable): &mut (u64, u64) = counts.entry(key).or_default();
        *all = all.saturating_add(placement.repositories);
        if !placement.up_to_date.iter().any(is_available) {
            *unavailable = unavailable.saturating_add(placement.repositories);
        }
    }
    let count = |((virtual_storage, primary), (repositories, unavailable))| RepositoriesCount {
        virtual_storage,
        primary,
        repositories,
        unavailable,
    };
    counts.into_iter().map(count).collect()
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Brings the index up to date. `false`: the store has none.
    async fn refresh_catalog(&self) -> Result<bool, Error> {
        let Some(store) = self.inner.store.inspection_store() else { return Ok(false) };
        let catalog = &self.inner.catalog;
        Ok(catalog.reader().await?.refresh(store, &catalog.index, Box::pin(self.notes())).await?)
    }

    /// Goes over the current index on another thread. Meanwhile a refresh waits, without blocking its own thread.
    pub(super) async fn with_index<T: Send + 'static>(
        &self,
        work: impl FnOnce(&RepositoryIndex) -> T + Send + 'static,
    ) -> Result<T, Error> {
        if !self.refresh_catalog().await? {
            let index = read_all(self.inspection()?).await?;
            return on_another_thread(move || work(&index)).await;
        }
        let catalog = &self.inner.catalog;
        let reader = catalog.reader().await?;
        let index = catalog.index.subscribe();
        on_another_thread(move || {
            let _reader = reader;
            work(&index.borrow())
        })
        .await
    }

    /// The state of a repository that was just read.
    #[doc(hidden)]
    pub async fn repository_state(&self, facts: &ElectionFacts) -> RepositoryState {
        RepositoryState::of(facts).with_notes(&self.notes().await.remove(&facts.repository).unwrap_or_default())
    }

    async fn notes(&self) -> Notes {
        let mut notes = Notes::new();
        let mut add = |repository, note| notes.entry(repository).or_default().push(note);
        for (repository, storage) in self.inner.sidecars.blocked() {
            add(repository, Note::Blocked(storage));
        }
        for stall in self.stalls().await {
            if let Some(repository) = stall.repository {
                add(repository, Note::Stalled);
            }
        }
        // Without the database the report fails anyway.
        for program in timeout(self.inner.request_timeout, self.programs()).await.into_iter().flatten().flatten() {
            add(program.repository, Note::Program { is_running: program.is_running });
        }
        if let Some(store) = self.inner.store.placement_store() {
            // Without its move a repository only counts as under-replicated.
            for started in self.within(store.moves_next(None, 0)).await.unwrap_or_default() {
                add(started.planned.repository, Note::MovesTo(started.planned.copies));
            }
        }
        notes
    }

    /// The states of all repositories by primary and up-to-date replicas; `None`: the store has no index.
    pub(super) async fn indexed_placements(&self) -> Result<Option<Vec<Placement>>, Error> {
        let is_indexed = self.refresh_catalog().await?;
        Ok(is_indexed.then(|| self.inner.catalog.index.borrow().placements()))
    }

    /// Returns the states of all repositories, each with the number of repositories in it, for
    /// [`Conditions`](crate::rules::inspection::Conditions). The first call reads every repository, which takes some seconds for a
    /// million; later ones read only those that have changed, if the store can tell them.
    #[doc(hidden)]
    pub async fn repository_states(&self) -> Result<Vec<StateCount>, Error> {
        if self.refresh_catalog().await? {
            return Ok(self.inner.catalog.index.borrow().states());
        }
        // One read of all repositories at a time.
        let _reader = self.inner.catalog.reader().await?;
        Ok(read_states(self.inspection()?, &self.config(), &self.notes().await).await?)
    }

    /// Returns the current states of these repositories, without those that do not exist. Empty if the store does not know states.
    #[doc(hidden)]
    pub async fn repository_states_of(
        &self,
        ids: &BTreeSet<RepositoryId>,
    ) -> Result<BTreeMap<RepositoryId, RepositoryState>, Error> {
        let mut states = BTreeMap::new();
        if let Some(store) = self.inner.store.inspection_store().filter(|_| !ids.is_empty()) {
            for group in self.within(read_some(store, ids, &self.notes().await)).await? {
                states.extend(group.repositories.into_iter().map(|id| (id, group.state.clone())));
            }
        }
        Ok(states)
    }

    /// Counts all repositories by primary.
    pub(super) async fn count_repositories(&self, healthy: &BTreeSet<NodeId>) -> Result<Vec<RepositoriesCount>, Error> {
        match self.indexed_placements().await? {
            Some(placements) => Ok(count(&placements, healthy)),
            None => at_length(self.inner.store.repositories_count(healthy)).await,
        }
    }

    /// The nodes that the quorum considers healthy.
    #[doc(hidden)]
    #[must_use]
    pub fn quorum_healthy(&self) -> BTreeSet<NodeId> {
        self.inner.shared.quorum_healthy()
    }

    /// Returns the next `limit` repositories whose state is wanted, in order of id. Each state is asked about once, and only
    /// repositories that have changed since the last call are read, so this is quick among millions. The first call reads
    /// all. `None`: the store has no index; use [`Supervisor::repositories_after`].
    #[doc(hidden)]
    pub async fn repositories_in_state(
        &self,
        after: Option<RepositoryId>,
        limit: usize,
        wanted: impl FnMut(&RepositoryState) -> bool,
    ) -> Result<Option<Vec<RepositoryId>>, Error> {
        let is_indexed = self.refresh_catalog().await?;
        Ok(is_indexed.then(|| self.inner.catalog.index.borrow().find(after, limit, wanted)))
    }

    /// Returns these repositories with primary, epoch and replicas, at most 2,000, without those that do not exist.
    #[doc(hidden)]
    pub async fn repositories_by_id(&self, ids: &BTreeSet<RepositoryId>) -> Result<Vec<ListedRepository>, Error> {
        let Some(store) = self.inner.store.epoch_log_store() else {
            return Err(Error::Unsupported("this store does not list chosen repositories"));
        };
        let mut listed = self.within(store.repositories_listed(ids)).await?;
        listed.sort_by_key(|one| one.repository);
        Ok(listed)
    }

    /// Lists repositories in order of path. Errors: [`Error::VirtualStorageNotFound`], [`Error::Unsupported`] by a store of
    /// your own.
    pub async fn repositories_search(&self, search: &RepositorySearch) -> Result<Vec<ListedRepository>, Error> {
        if self.configured(&search.virtual_storage).is_empty() {
            return Err(Error::VirtualStorageNotFound(search.virtual_storage.clone()));
        }
        let store = self.inner.store.inspection_store();
        let store = store.ok_or(Error::Unsupported("this store has no `inspection_store`"))?;
        let found = self.within(store.repositories_search(search)).await?;
        found.ok_or(Error::Unsupported("this store does not list repositories by path"))
    }

    /// Creates up to 1,000 repositories of one virtual storage, each like [`Supervisor::repository_create`], in one
    /// transaction; SQLite commits every 100 ms, so that heartbeats go on.
    /// Repositories whose path exists stay as they are, so an interrupted import can be repeated. Ids are
    /// chosen by the database. Errors: those of `repository_create`.
    pub async fn repositories_add(
        &self,
        virtual_storage: &VirtualStorage,
        mut new: Vec<NewRepository>,
    ) -> Result<Vec<AddedRepository>, Error> {
        let config = self.config();
        let cluster = config.virtual_storages.iter().find(|cluster| cluster.name == *virtual_storage);
        let cluster = cluster.ok_or_else(|| Error::VirtualStorageNotFound(virtual_storage.clone()))?;
        let paths: BTreeSet<_> = new.iter().map(|one| &one.relative_path).collect();
        if paths.len() < new.len() || new.len() > ADDED_MAX {
            let what = format!("one call adds at most {ADDED_MAX} repositories with different paths");
            return Err(StoreError::with_source(StoreOp::RepositoriesAdd, StoreErrorKind::Other, what).into());
        }
        if new.iter().any(|one| one.primary.is_some()) {
            self.ensure_database_current()?;
        }
        let store = self.inner.store.operation_store();
        let store = store.ok_or(Error::Unsupported("this store has no `operation_store`"))?;
        self.ensure_erased(virtual_storage, &new.iter().map(|one| one.relative_path.clone()).collect::<Vec<_>>())
            .await?;
        self.place_on_existing_data(virtual_storage, &mut new).await?;
        self.assign_new(cluster, &mut new)?;
        let add = async || -> Result<Outcome<Vec<AddedRepository>>, StoreError> {
            match store.repositories_add(virtual_storage, &new).await? {
                Some(outcome) => Ok(outcome),
                None => {
                    let what = "this store adds each repository alone: call `repository_create`";
                    Err(StoreError::with_source(StoreOp::RepositoriesAdd, StoreErrorKind::Other, what))
                }
            }
        };
        let added = self.change(add).await?;
        // Also the known ones, because an interrupted call may have created them.
        let ids = added.iter().map(
            |(AddedRepository::Created { repository, .. } | AddedRepository::Known { repository, .. })| *repository,
        );
        self.queue_missing_replicas(virtual_storage, ids.zip(&new).collect()).await;
        Ok(added)
    }
}
