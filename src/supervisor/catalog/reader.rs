//! Reads repositories into the index, page by page. Each page has its own deadline, and an error or a cancelled caller costs one page.

use crate::{
    rules::{
        ids::RepositoryId,
        inspection::{Note, RepositoryGroup, RepositoryIndex},
    },
    store::{Answer, COUNT_LIMIT, FeedPosition, InspectionStore, StoreError, StoreErrorKind, StoreOp},
};
use futures_util::future::BoxFuture;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::{sync::watch, time::timeout};

/// Timeout for one long statement. Slightly longer than the store's own, which gives a more specific error.
pub(super) const READ_LIMIT: Duration = COUNT_LIMIT.saturating_add(Duration::from_secs(1));
/// Number of repositories in a page. The database sorts that many in memory.
const PAGE: u32 = 20_000;
/// The size down to which pages shrink while they time out.
const PAGE_MIN: u32 = 100;

pub(super) type Notes = BTreeMap<RepositoryId, Vec<Note>>;

/// What is left to read until the index is current.
pub(super) struct Reader {
    /// Every change before this position is in the index, or will be read by `scan` or through `stale`. `None` at first.
    position: Option<FeedPosition>,
    /// The notes that the index has once nothing is `stale`.
    notes: Notes,
    /// An unfinished read of all repositories, in order of id. It replaces the index at its end.
    scan: Option<RepositoryIndex>,
    /// The repositories to read again, after the scan.
    stale: BTreeSet<RepositoryId>,
    /// Number of repositories in the next page.
    page: u32,
}

impl Default for Reader {
    fn default() -> Self {
        Self { position: None, notes: Notes::new(), scan: None, stale: BTreeSet::new(), page: PAGE }
    }
}

impl Reader {
    /// Reads what has changed, or everything. Returns whether the store knows what has changed.
    pub(super) async fn refresh(
        &mut self,
        store: &dyn InspectionStore,
        index: &watch::Sender<RepositoryIndex>,
        notes: BoxFuture<'_, Notes>,
    ) -> Result<bool, StoreError> {
        let Some(changed) = in_time(store.repositories_changed(self.position.as_ref())).await? else {
            return Ok(false);
        };
        // After the changes, so that a new assignment is not counted without its move.
        let notes = notes.await;

        if let Some(ids) = changed.repositories.filter(|_| self.position.is_some()) {
            let differing = self.notes.keys().chain(notes.keys()).filter(|id| self.notes.get(id) != notes.get(id));
            self.stale.extend(ids.iter().chain(differing));
        } else {
            self.scan = Some(RepositoryIndex::default());
            self.stale = notes.keys().copied().collect();
        }
        // Changes during the read are found by the next one, because the position is from before.
        self.position = Some(changed.position);
        self.notes = notes;

        let read = self.read_rest(store, index).await;
        self.page = match &read {
            Ok(()) => PAGE,
            Err(error) if *error.kind() == StoreErrorKind::Timeout => (self.page / 4).max(PAGE_MIN),
            Err(_) => self.page,
        };
        read.map(|()| true)
    }

    async fn read_rest(
        &mut self,
        store: &dyn InspectionStore,
        index: &watch::Sender<RepositoryIndex>,
    ) -> Result<(), StoreError> {
        if let Some(scan) = &mut self.scan {
            complete(scan, store, self.page).await?;
            index.send_replace(std::mem::take(scan));
            self.scan = None;
        }

        while !self.stale.is_empty() {
            let ids = self.stale.iter().take(self.page as usize).copied().collect();
            let groups = read_some(store, &ids, &self.notes).await?;
            for id in &ids {
                self.stale.remove(id);
            }
            index.send_modify(|index| index.update(ids, groups));
        }
        Ok(())
    }
}

/// Reads the states of these repositories, with their notes. A later group overrides an earlier one.
pub(super) async fn read_some(
    store: &dyn InspectionStore,
    ids: &BTreeSet<RepositoryId>,
    notes: &Notes,
) -> Result<Vec<RepositoryGroup>, StoreError> {
    let mut groups = in_time(store.repository_groups(ids)).await?;
    let each = groups.iter().flat_map(|group| group.repositories.iter().map(|id| (*id, &group.state)));
    let apart =
        each.filter_map(|(id, state)| Some(RepositoryGroup::new(state.clone().with_notes(notes.get(&id)?), vec![id])));
    groups.extend(apart.collect::<Vec<_>>());
    Ok(groups)
}

pub(super) async fn read_all(store: &dyn InspectionStore) -> Result<RepositoryIndex, StoreError> {
    let mut index = RepositoryIndex::default();
    complete(&mut index, store, PAGE).await?;
    Ok(index)
}

/// Adds the repositories after the index's last one.
async fn complete(index: &mut RepositoryIndex, store: &dyn InspectionStore, page: u32) -> Result<(), StoreError> {
    loop {
        let groups = in_time(store.repository_groups_after(index.last(), page)).await?;
        if groups.is_empty() {
            return Ok(());
        }
        index.update([], groups);
    }
}

pub(super) async fn in_time<T>(read: Answer<'_, T>) -> Result<T, StoreError> {
    let late = |elapsed| StoreError::with_source(StoreOp::RepositoryStates, StoreErrorKind::Timeout, elapsed);
    timeout(READ_LIMIT, read).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        rules::{
            ids::{NodeId, Voter},
            inspection::{ChangeSummary, Placement, RepositoryState},
        },
        store::{ChangedRepositories, ClusterDetails},
    };
    use std::future::{pending, ready};

    /// A database that takes the same time for each repository that it returns.
    struct Slow {
        repositories: i64,
        each: Duration,
    }

    impl InspectionStore for Slow {
        fn repositories_changed<'a>(&'a self, _: Option<&'a FeedPosition>) -> Answer<'a, Option<ChangedRepositories>> {
            Box::pin(ready(Ok(Some(ChangedRepositories::new(FeedPosition(String::new()), Some(BTreeSet::new()))))))
        }
        fn repository_groups_after(&self, after: Option<RepositoryId>, limit: u32) -> Answer<'_, Vec<RepositoryGroup>> {
            let rest = after.map_or(1, |after| after.0 + 1)..=self.repositories;
            let ids: Vec<_> = rest.take(limit as usize).map(RepositoryId).collect();
            Box::pin(async move {
                tokio::time::sleep(self.each * u32::try_from(ids.len()).unwrap()).await;
                let state = RepositoryState::new("v".parse().unwrap(), None, BTreeSet::new(), BTreeSet::new());
                Ok(if ids.is_empty() { Vec::new() } else { vec![RepositoryGroup::new(state, ids)] })
            })
        }
        fn vote_reasons_write<'a>(&'a self, _: &'a Voter, _: &'a BTreeMap<NodeId, String>) -> Answer<'a, bool> {
            Box::pin(pending())
        }
        fn cluster_details(&self) -> Answer<'_, ClusterDetails> {
            Box::pin(pending())
        }
        fn placements(&self) -> Answer<'_, Vec<Placement>> {
            Box::pin(pending())
        }
        fn recent_changes(&self, _: Duration) -> Answer<'_, Vec<ChangeSummary>> {
            Box::pin(pending())
        }
    }

    /// The number of callers with this much patience that it takes to count all repositories.
    async fn attempts(store: &Slow, patience: Duration) -> usize {
        let mut reader = Reader::default();
        let index = watch::Sender::<RepositoryIndex>::default();
        for attempt in 1..10 {
            if let Ok(Ok(true)) = timeout(patience, reader.refresh(store, &index, Box::pin(ready(Notes::new())))).await
            {
                assert_eq!(index.borrow().states()[0].1, store.repositories.unsigned_abs());
                return attempt;
            }
            assert_eq!(index.borrow().last(), None, "a part of the repositories is shown as all");
        }
        panic!("the count never ends");
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_count_ends_and_a_cancelled_one_is_resumed() {
        let store = Slow { repositories: 2 * i64::from(PAGE), each: Duration::from_secs(20) / PAGE };
        assert_eq!(attempts(&store, Duration::MAX).await, 1);
        assert_eq!(attempts(&store, Duration::from_secs(25)).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn pages_shrink_until_they_meet_their_deadline() {
        assert_eq!(attempts(&Slow { repositories: 2_000, each: Duration::from_millis(20) }, Duration::MAX).await, 3);
    }
}
