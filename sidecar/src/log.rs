//! One repository's log, as its task uses it: chooses the thread for each access to the store, and spares those that it can.

use crate::{
    engine::Shared,
    mailbox::Event,
    options::ServiceLife,
    payload::Payload,
    protocol::{Durable, Entry, RequestId, Stored},
    store::{Change, Head, Lease, Store, Trim, Unreadable, is_damage, payloads},
};
use futures_util::TryStreamExt as _;
use std::{io, ops::Range, sync::Arc};

pub(crate) struct Log {
    shared: Arc<Shared>,
    path: Arc<str>,
    pub(crate) head: Head,
    lease: Option<Lease>,
    /// The entry that the current step has appended, unless it has files. Replicas get it next.
    appended: Option<Entry<Payload>>,
}

impl Log {
    pub(crate) fn new(shared: Arc<Shared>, path: Arc<str>) -> Self {
        Self { shared, path, head: Head::default(), lease: None, appended: None }
    }

    /// Must precede all other accesses.
    pub(crate) async fn load(&mut self) -> io::Result<Stored> {
        self.lease = Some(self.shared.store.lease()?);
        let path = Arc::clone(&self.path);
        let stored;
        (self.head, stored) = self.shared.batches.run(move |store| store.load(&path)).await?;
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
        (done, self.head) = self.shared.blocking(work).await?;
        Ok(done)
    }

    /// The change must have the head.
    async fn commit(&self, change: Change) -> io::Result<()> {
        self.shared.batches.commit(change).await?;
        self.shared.store.forget_intent(&self.path, &self.head)
    }

    pub(crate) async fn persist(&self, durable: &Durable) -> io::Result<()> {
        self.commit(self.shared.store.durable_change(&self.path, &self.head, durable)?).await
    }

    pub(crate) async fn find(&self, id: RequestId) -> io::Result<Option<Payload>> {
        let log = self.head.log;
        if !self.shared.store.may_have_response(log, id)? {
            return Ok(None);
        }
        match self.shared.batches.run(move |store| store.response(log, id)).await? {
            Some(response) => intact_or_lost(&self.shared, &self.path, response).await.map(Some),
            None => Ok(None),
        }
    }

    pub(crate) async fn set_intent(&mut self, has_intent: bool) -> io::Result<()> {
        if self.head.has_intent() == has_intent {
            return Ok(());
        }
        // The handlers of an independent service can outlive the witness, and only the intent tells the next process to wait for them.
        let is_witness_enough = has_intent && self.shared.options.service_life != ServiceLife::Independent;
        if is_witness_enough && self.shared.store.note_intent(&self.path, &mut self.head)? {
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
        let change = Change::entry(&self.path, &mut self.head, self.shared.now(), &entry)?;
        if payloads(&entry).any(|payload| payload.file.is_some()) {
            self.alone(move |store, _, head| store.keep_bodies(head.log, &entry)).await?;
        } else {
            self.appended = Some(entry);
        }
        self.commit(change).await
    }

    /// `None`: one of them is unreadable, and is [given up](give_up).
    pub(crate) async fn entries(&mut self, indexes: Range<u64>) -> io::Result<Option<Vec<Entry<Payload>>>> {
        let log = self.head.log;
        let entries = match &self.appended {
            _ if indexes.is_empty() => Ok(Vec::new()),
            Some(last) if indexes == (last.position.index..last.position.index + 1) => Ok(vec![last.clone()]),
            _ => self.shared.blocking(move |store| store.entries(log, indexes)).await?,
        };
        Ok(entries.map_err(|unreadable| give_up(&self.shared, &self.path, unreadable)).ok())
    }

    /// All effects of an input are carried out.
    pub(crate) fn end_step(&mut self) {
        self.appended = None;
    }
}

/// Trims the log up to an unreadable entry, so that replicas which lack it import a snapshot.
pub(crate) fn give_up(shared: &Arc<Shared>, path: &str, Unreadable { log, index, error }: Unreadable) {
    tracing::error!(%error, path, index, "an entry of the log is unreadable");
    let why = format!("entry {index} of its log is unreadable, so replicas that lack it import a snapshot: {error}");
    shared.findings.set_damaged(path, &shared.name, &why);
    shared.repositories.mailbox(shared, path).post(Event::Trim(Trim { log, expired: 0, oversize: 0, excess: index }));
}

/// Verifies the body of a row of the request table.
pub(crate) async fn intact_or_lost(shared: &Shared, path: &str, response: Payload) -> io::Result<Payload> {
    match response.file_chunks().try_for_each(|_| std::future::ready(Ok(()))).await {
        Err(error) if is_damage(&error) => {
            tracing::error!(%error, path, "a response in the request table is unreadable");
            let why = format!("a stored response is unreadable, so retries of its write end as unknown: {error}");
            shared.findings.set_damaged(path, &shared.name, &why);
            Ok(response.into_lost())
        }
        read => read.map(|()| response),
    }
}
