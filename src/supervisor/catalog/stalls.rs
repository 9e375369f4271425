//! Collects the [`Stall`]s of the cluster: this router's from memory, other routers' from the database, sidecars' from their reports.

use super::Supervisor;
use crate::{
    actors::{ChildSpec, StallReporter},
    error::Error,
    rules::{
        election::Target,
        health::error_tracker::Traffic,
        ids::{NodeId, RepositoryId, Storage},
        inspection::{Stall, UnservedCalls},
        time::Timestamp,
    },
};
use std::{
    collections::BTreeMap,
    sync::{
        Mutex, Once, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// How long a report waits for the database, which may be the very cause of a stall.
const READ_MAX: Duration = Duration::from_secs(2);
/// The time that each round of the reporter spends on reading ids at most.
const IDENTIFY_MAX: Duration = Duration::from_millis(200);

/// What the routers of one supervisor observe.
pub(super) struct RoutedCalls {
    unserved: Mutex<UnservedCalls>,
    /// Spares each call the lock while all repositories are served.
    has_unserved: AtomicBool,
    created: Instant,
    reporter: Once,
}

impl Default for RoutedCalls {
    fn default() -> Self {
        Self { unserved: Mutex::default(), has_unserved: false.into(), created: Instant::now(), reporter: Once::new() }
    }
}

impl RoutedCalls {
    fn with<T>(&self, change: impl FnOnce(&mut UnservedCalls, Timestamp) -> T) -> T {
        let mut unserved = self.unserved.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut unserved, Timestamp(self.created.elapsed()));
        self.has_unserved.store(!unserved.is_empty(), Ordering::Relaxed);
        result
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// For the router: a call has failed inside quorate, or still waits there. `step` is as in [`Stall::step`].
    #[doc(hidden)]
    pub fn note_unserved_call(&self, target: &Target, kind: Traffic, step: &str) {
        let calls = &self.inner.catalog.routed_calls;
        calls.with(|unserved, now| unserved.note(now, target, kind, step));
        calls.reporter.call_once(|| {
            let store = self.operation(async |this, has_stored| this.store_stalls(has_stored).await);
            self.start_children(vec![ChildSpec::new(
                "stall reporter",
                move || StallReporter::new(store.clone()),
                |_| {},
            )]);
        });
    }

    /// For the router: a call has got the service's response.
    #[doc(hidden)]
    pub fn note_served_call(&self, target: &Target, kind: Traffic) {
        let calls = &self.inner.catalog.routed_calls;
        if calls.has_unserved.load(Ordering::Relaxed) {
            calls.with(|unserved, _| unserved.note_served(target, kind));
        }
    }

    /// For the router: the step of a slow write at this sidecar. `None`: it may just take long in the service.
    #[doc(hidden)]
    #[must_use]
    pub fn step_at_sidecar(&self, target: &Target, node: &NodeId, repository: RepositoryId) -> Option<String> {
        let sidecars = &self.inner.sidecars;
        if !sidecars.may_have_write(node, repository) {
            return Some(format!("wait for {}, which has not taken them in", node.storage));
        }
        // Each new primary counts from zero. So the router repeats the sidecar's stall, and keeps it until a write is served.
        sidecars.stalled_step(node, repository).or_else(|| {
            let is_stalled = self.inner.catalog.routed_calls.with(|unserved, now| unserved.is_stalled(now, target));
            is_stalled.then(|| format!("wait for the response of {}", node.storage))
        })
    }

    /// The stalls that any router or primary observes, the oldest first. Without the database it lacks those of other routers.
    #[doc(hidden)]
    pub async fn stalls(&self) -> Vec<Stall> {
        let mut of_sidecars = self.inner.sidecars.stalls();
        let mut stalls = Vec::new();
        if self.database_error().is_none() {
            let read = async {
                let mut stored = self.operation_store()?.router_stalls().await?;
                stored.remove(self.inner.name.as_str());
                stalls.extend(stored.into_values().flatten());
                self.keep_those_of_primaries(&mut of_sidecars).await
            };
            _ = timeout(READ_MAX, read).await;
        }
        stalls.extend(self.own_stalls());
        stalls.extend(of_sidecars.into_iter().map(|(_, stall)| stall));
        stalls.sort_by_key(|stall| std::cmp::Reverse(stall.age));
        stalls
    }

    /// A sidecar that is stuck does not notice that it was replaced.
    async fn keep_those_of_primaries(&self, stalls: &mut Vec<(Storage, Stall)>) -> Result<(), Error> {
        let mut primaries = BTreeMap::new();
        for page in stalls.chunks(Stall::LISTED_MAX) {
            let ids = page.iter().filter_map(|(_, stall)| stall.repository).collect();
            for listed in self.repositories_by_id(&ids).await? {
                primaries.extend(listed.primary.map(|primary| (listed.repository, primary)));
            }
        }
        stalls.retain(|(storage, stall)| stall.repository.and_then(|id| primaries.get(&id)) == Some(storage));
        Ok(())
    }

    fn own_stalls(&self) -> Vec<Stall> {
        let observer = format!("the router of {}", self.inner.name);
        self.inner.catalog.routed_calls.with(|unserved, now| unserved.stalls(now, &observer))
    }

    /// Returns whether it has stored any.
    async fn store_stalls(&self, has_stored: bool) -> Result<bool, Error> {
        if (self.own_stalls().is_empty() && !has_stored) || self.database_error().is_some() {
            return Ok(false);
        }

        // Routers know repositories by their paths, and reports count them by their ids.
        let calls = &self.inner.catalog.routed_calls;
        let began = Instant::now();
        while began.elapsed() < IDENTIFY_MAX
            && let Some(target) = calls.with(|unserved, _| unserved.unidentified().next().cloned())
        {
            let repository = match self.repository(&target).await {
                Ok(read) => Some(read.facts.repository),
                Err(error) if error.is_retryable() => break,
                Err(_) => None,
            };
            calls.with(|unserved, _| unserved.identify(&target, repository));
        }

        let stalls = self.own_stalls();
        self.within(self.operation_store()?.router_stalls_set(&self.inner.name, &stalls)).await?;
        Ok(!stalls.is_empty())
    }
}
