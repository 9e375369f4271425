//! The store as tasks use it: each access runs on another thread.

use super::{Batches, Store, Trim, Unreadable};
use crate::{
    payload::{Payload, damage::is_damage},
    reports::findings::Findings,
    runtime::{Clock, Tasks},
};
use futures_util::TryStreamExt as _;
use quorate::rules::ids::Storage;
use std::{
    io,
    sync::{Arc, Mutex, PoisonError},
};

/// The logs of all repositories.
pub(crate) struct Logs {
    pub(crate) store: Arc<Store>,
    pub(crate) batches: Batches,
    pub(crate) clock: Clock,
    /// Why the last sweep could not write to the store.
    failure: Mutex<Option<String>>,
    name: Storage,
    findings: Arc<Findings>,
}

impl Logs {
    pub(crate) fn start(store: Store, name: Storage, findings: Arc<Findings>, tasks: &Tasks) -> io::Result<Self> {
        let store = Arc::new(store);
        let clock = Clock::starting_at(store.time()?);
        let (batches, run_batches) = Batches::new(Arc::clone(&store));
        tasks.spawn(run_batches);
        if let Some(note) = store.damage_note() {
            findings.set_damaged("", &name, &note);
        }
        Ok(Self { store, batches, clock, failure: Mutex::default(), name, findings })
    }

    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = Arc::clone(&self.store);
        quorate::elsewhere(move || work(&store)).await?
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The node is down while there is an error.
    pub(crate) fn set_failure(&self, error: Option<io::Error>) {
        let failure = error.as_ref().map(|error| format!("its log cannot be written: {error}"));
        let mut reported = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(error) = error.filter(|_| *reported != failure) {
            tracing::error!(%error, "the log cannot be written");
        }
        *reported = failure;
    }

    /// Verifies the body of a row of the request table.
    pub(crate) async fn intact_or_lost(&self, path: &str, response: Payload) -> io::Result<Payload> {
        match response.file_chunks().try_for_each(|_| std::future::ready(Ok(()))).await {
            Err(error) if is_damage(&error) => {
                tracing::error!(%error, path, "a response in the request table is unreadable");
                let why = format!("a stored response is unreadable, so retries of its write end as unknown: {error}");
                self.findings.set_damaged(path, &self.name, &why);
                Ok(response.into_lost())
            }
            read => read.map(|()| response),
        }
    }

    /// Reports an unreadable entry. The result trims the log up to it, so that replicas which lack it import a snapshot.
    pub(crate) fn give_up(&self, path: &str, Unreadable { log, index, error }: Unreadable) -> Trim {
        tracing::error!(%error, path, index, "an entry of the log is unreadable");
        let why =
            format!("entry {index} of its log is unreadable, so replicas that lack it import a snapshot: {error}");
        self.findings.set_damaged(path, &self.name, &why);
        Trim { log, expired: 0, oversize: 0, excess: index }
    }
}
