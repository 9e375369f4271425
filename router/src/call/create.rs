//! With `create = true` the first write creates its repository: a node takes no write without an epoch. If that write and those beside it
//! have had no effect, the repository is removed again.

use crate::background::Background;
use quorate::{
    Error, Supervisor,
    rules::{election::Target, ids::RepositoryId},
    store::Refused,
};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::watch;

/// The repositories with writes in progress.
pub(crate) struct Creations {
    supervisor: Supervisor,
    background: Background,
    writes: Mutex<HashMap<Target, Writes>>,
}

#[derive(Default)]
struct Writes {
    in_progress: usize,
    /// The repository, if one of them has created it.
    created: Option<RepositoryId>,
    may_have_effect: bool,
    /// Closed when its removal has ended.
    removal: Option<watch::Receiver<()>>,
}

impl Creations {
    pub(crate) fn new(supervisor: Supervisor, background: Background) -> Self {
        Self { supervisor, background, writes: Mutex::default() }
    }

    /// Goes on if the call is cancelled.
    pub(crate) async fn create(self: &Arc<Self>, target: &Target) -> Result<(), Error> {
        let Target::Path(virtual_storage, path) = target else { return Err(Error::RepositoryNotFound) };
        let new = self.supervisor.empty_repository(virtual_storage, path.clone())?;
        let creator = Creator::new(self, target);
        let creating = async move {
            match creator.creations.supervisor.repository_create(&new).await {
                Ok(created) => drop(creator.change(|writes| writes.created = Some(created.repository))),
                // Another call was faster.
                Err(Error::Refused(Refused::PathTaken)) => {}
                Err(error) => return Err(error),
            }
            Ok(())
        };
        self.background.run(creating).await.unwrap_or(Err(Error::Stopped))
    }

    fn all(&self) -> MutexGuard<'_, HashMap<Target, Writes>> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A write that may create its repository. The last one that is dropped removes it.
pub(crate) struct Creator {
    creations: Arc<Creations>,
    target: Target,
}

impl Creator {
    pub(crate) fn new(creations: &Arc<Creations>, target: &Target) -> Self {
        creations.all().entry(target.clone()).or_default().in_progress += 1;
        Self { creations: Arc::clone(creations), target: target.clone() }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Writes) -> T) -> Option<T> {
        self.creations.all().get_mut(&self.target).map(change)
    }

    /// Whether this router has created the repository, and would still discard it.
    pub(crate) fn is_tentative(&self) -> bool {
        self.change(|writes| writes.created.is_some() && !writes.may_have_effect).unwrap_or(false)
    }

    pub(crate) fn keep(&self) {
        self.change(|writes| writes.may_have_effect = true);
    }

    /// Returns when no removal is under way.
    pub(crate) async fn ready(&self) {
        if let Some(mut removal) = self.change(|writes| writes.removal.clone()).flatten() {
            let _ = removal.changed().await;
        }
    }
}

impl Drop for Creator {
    fn drop(&mut self) {
        let mut all = self.creations.all();
        let Some(writes) = all.get_mut(&self.target) else { return };
        if writes.in_progress > 1 {
            writes.in_progress -= 1;
        } else if let Some(created) = writes.created.take().filter(|_| !writes.may_have_effect) {
            let (ended, removal) = watch::channel(());
            writes.removal = Some(removal);
            drop(all);
            // Takes this write's place.
            let remover = Creator { creations: Arc::clone(&self.creations), target: self.target.clone() };
            self.creations.background.spawn(async move {
                match remover.creations.supervisor.repository_discard(created).await {
                    // Another router has written to it.
                    Ok(_) | Err(Error::Refused(Refused::FactsMoved) | Error::RepositoryNotFound) => {}
                    Err(error) => {
                        tracing::warn!(%error, repository_id = created.0, "an empty repository was not removed")
                    }
                }
                drop((ended, remover));
            });
        } else {
            all.remove(&self.target);
        }
    }
}
