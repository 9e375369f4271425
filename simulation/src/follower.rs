//! An application that follows all changes of primaries, and goes on from its position at another supervisor if its own one ends.

use crate::{node::lock, supervisor::Supervisors};
use quorate::{
    PrimaryEvent,
    rules::{epoch::Epoch, ids::RepositoryId},
    store::{ElectionStore as _, HistoryPosition},
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

/// Pause before it tries the next supervisor.
const PAUSE: Duration = Duration::from_millis(100);

/// Clones share what it knows.
#[derive(Clone)]
pub(crate) struct Follower {
    supervisors: Supervisors,
    position: Arc<Mutex<Option<HistoryPosition>>>,
    /// The changes that it has heard of, or has read after it was told that some are missing.
    known: Arc<Mutex<BTreeSet<(RepositoryId, Epoch)>>>,
}

impl Follower {
    pub(crate) fn new(supervisors: Supervisors) -> Self {
        Self { supervisors, position: Arc::default(), known: Arc::default() }
    }

    pub(crate) async fn run(self) {
        loop {
            self.follow().await;
            sleep(PAUSE).await;
        }
    }

    /// Follows the changes until its supervisor ends.
    async fn follow(&self) {
        let Some((_, running)) = self.supervisors.all().pop() else { return };
        let since = lock(&self.position).clone();
        let Ok(mut changes) = running.supervisor.primary_changes(since.as_ref()).await else { return };
        if since.is_none() {
            self.read_all().await;
        }
        while let Some(Ok(event)) = changes.next().await {
            match event {
                PrimaryEvent::Changed(change) => _ = lock(&self.known).insert((change.repository, change.epoch)),
                _ => self.read_all().await,
            }
            *lock(&self.position) = Some(changes.position().clone());
        }
    }

    async fn read_all(&self) {
        let recorded = self.recorded().await;
        *lock(&self.known) = recorded;
    }

    /// All changes, straight from the database.
    async fn recorded(&self) -> BTreeSet<(RepositoryId, Epoch)> {
        let mut recorded = BTreeSet::new();
        for (_, repository) in self.supervisors.repositories.iter() {
            let history = self.supervisors.database.primary_history(*repository, 1_000).await.unwrap_or_default();
            recorded.extend(history.into_iter().map(|change| (*repository, change.epoch)));
        }
        recorded
    }

    /// A change that it does not know.
    pub(crate) async fn missed(&self) -> Option<(RepositoryId, Epoch)> {
        let recorded = self.recorded().await;
        recorded.difference(&lock(&self.known)).next().copied()
    }
}
