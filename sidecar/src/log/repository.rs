//! One repository's log, as its task uses it: chooses the thread for each access to the store, and spares those that it can.

use super::{Change, Head, Lease, Logs, Store, Trim};
use crate::{
    options::ServiceLife,
    payload::{Payload, payloads},
    protocol::{Durable, Entry, RequestId, Stored},
};
use std::{io, ops::Range, sync::Arc};

pub(crate) struct Log {
    logs: Arc<Logs>,
    path: Arc<str>,
    service_life: ServiceLife,
    pub(crate) head: Head,
    lease: Option<Lease>,
    /// The entry that the current step has appended, unless it has files. Replicas get it next.
    appended: Option<Entry<Payload>>,
}

impl Log {
    pub(crate) fn new(logs: Arc<Logs>, path: Arc<str>, service_life: ServiceLife) -> Self {
        Self { logs, path, service_life, head: Head::default(), lease: None, appended: None }
    }

    /// Must precede all other accesses.
    pub(crate) async fn load(&mut self) -> io::Result<Stored> {
        self.lease = Some(self.logs.store.lease()?);
        let path = Arc::clone(&self.path);
        let stored;
        (self.head, stored) = self.logs.batches.run(move |store| store.load(&path)).await?;
        Ok(stored)
    }

    /// For work that may sync, or take long.
    pub(crate) async fn alone<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Store, &str, &mut Head) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.appended = None;
        let (path, mut head) = (Arc::clone(&self.path), std::mem::take(&mut self.head));
        let work = move |store: &Store| Ok((work(store, &path, &mut head)?, head));
        let done;
        (done, self.head) = self.logs.blocking(work).await?;
        Ok(done)
    }

    /// The change must have the head.
    async fn commit(&self, change: Change) -> io::Result<()> {
        self.logs.batches.commit(change).await?;
        self.logs.store.forget_intent(&self.path, &self.head)
    }

    pub(crate) async fn persist(&self, durable: &Durable) -> io::Result<()> {
        self.commit(self.logs.store.durable_change(&self.path, &self.head, durable)?).await
    }

    pub(crate) async fn find(&self, id: RequestId) -> io::Result<Option<Payload>> {
        let log = self.head.log;
        if !self.logs.store.may_have_response(log, id)? {
            return Ok(None);
        }
        match self.logs.batches.run(move |store| store.response(log, id)).await? {
            Some(response) => self.logs.intact_or_lost(&self.path, response).await.map(Some),
            None => Ok(None),
        }
    }

    pub(crate) async fn set_intent(&mut self, has_intent: bool) -> io::Result<()> {
        if self.head.has_intent() == has_intent {
            return Ok(());
        }
        // The handlers of an independent service can outlive the witness, and only the intent tells the next process to wait for them.
        let is_witness_enough = has_intent && self.service_life != ServiceLife::Independent;
        if is_witness_enough && self.logs.store.note_intent(&self.path, &mut self.head)? {
            return Ok(());
        }
        let change = Change::intent(&self.path, &mut self.head, has_intent)?;
        self.commit(change).await
    }

    pub(crate) async fn append(&mut self, mut entry: Entry<Payload>) -> io::Result<()> {
        if let Some(write) = &mut entry.write {
            if write.request.reservation.is_some() {
                write.request.reservation = None;
            }
            if write.digest.is_none() {
                // No replica executes a rejected write, and its caller may not even have credentials.
                write.request.clear_content();
            }
        }
        let change = Change::entry(&self.path, &mut self.head, self.logs.clock.now(), &entry)?;
        if payloads(&entry).any(|payload| payload.file.is_some()) {
            self.alone(move |store, _, head| store.keep_bodies(head.log, &entry)).await?;
        } else {
            self.appended = Some(entry);
        }
        self.commit(change).await
    }

    /// The inner error [gives up](Logs::give_up) an entry that is unreadable.
    pub(crate) async fn entries(&mut self, indexes: Range<u64>) -> io::Result<Result<Vec<Entry<Payload>>, Trim>> {
        let log = self.head.log;
        let entries = match &self.appended {
            _ if indexes.is_empty() => Ok(Vec::new()),
            Some(last) if indexes == (last.position.index..last.position.index + 1) => Ok(vec![last.clone()]),
            _ => self.logs.blocking(move |store| store.entries(log, indexes)).await?,
        };
        Ok(entries.map_err(|unreadable| self.logs.give_up(&self.path, unreadable)))
    }

    /// All effects of an input are carried out.
    pub(crate) fn end_step(&mut self) {
        self.appended = None;
    }
}
