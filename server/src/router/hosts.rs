//! The storages that should have a repository, to which its primary copies each write.
//!
//! Outdated replicas are among them. Otherwise a replica that has just been copied would miss the writes until this supervisor knows
//! that it is up to date, and would never catch up with a repository that is written to all the time.

use quorate::{
    Error, Supervisor,
    rules::{election::Target, ids::Storage},
};
use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// Age from which the storages of a repository are read again. Assignments change seldom.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of repositories whose storages are kept.
const KEPT_MAX: usize = 100_000;

/// Age from which a repository without further writes is forgotten among those whose last write had too few copies.
const DOUBTED_FOR: Duration = Duration::from_secs(60);

type Known = HashMap<Target, (Instant, Arc<BTreeSet<Storage>>)>;

/// Clones share what is known.
#[derive(Clone)]
pub(super) struct Hosts {
    supervisor: Supervisor,
    known: Arc<Mutex<Known>>,
    /// Repositories whose last write had too few copies, and since when.
    doubted: Arc<Mutex<HashMap<Target, Instant>>>,
}

impl Hosts {
    pub(super) fn new(supervisor: Supervisor) -> Self {
        Self { supervisor, known: Arc::default(), doubted: Arc::default() }
    }

    /// The storages of a repository.
    pub(super) async fn of(&self, target: &Target) -> Result<Arc<BTreeSet<Storage>>, Error> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner).get(target).cloned();
        match known {
            Some((at, storages)) if at.elapsed() < AGE_MAX => Ok(storages),
            // While they cannot be read, the old ones will do.
            old => self.read(target.clone()).await.or_else(|error| old.map(|(_, storages)| storages).ok_or(error)),
        }
    }

    /// A write has had too few copies, or enough again. Until then the next ones look at the database first, so that they wait instead of
    /// being applied in vain.
    pub(super) fn doubt(&self, target: &Target, has_too_few: bool) {
        let mut doubted = self.doubted.lock().unwrap_or_else(PoisonError::into_inner);
        if has_too_few {
            doubted.retain(|_, since| since.elapsed() < DOUBTED_FOR);
            doubted.insert(target.clone(), Instant::now());
        } else if !doubted.is_empty() {
            doubted.remove(target);
        }
    }

    /// How many healthy nodes have all writes, if that is in doubt.
    pub(super) async fn up_to_date(&self, target: &Target) -> Option<usize> {
        let is_doubted = self.doubted.lock().unwrap_or_else(PoisonError::into_inner).contains_key(target);
        if is_doubted { self.supervisor.synced_nodes(target).await.ok().map(|nodes| nodes.len()) } else { None }
    }

    async fn read(&self, target: Target) -> Result<Arc<BTreeSet<Storage>>, Error> {
        let storages = Arc::new(self.supervisor.assignments(&target).await?);
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= KEPT_MAX {
            known.clear();
        }
        known.insert(target, (Instant::now(), Arc::clone(&storages)));
        Ok(storages)
    }
}
