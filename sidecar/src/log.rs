//! One repository's log, as its task uses it: chooses the thread for each access to the store, and spares those that it can.

use crate::{
    engine::Shared,
    mailbox::Event,
    payload::Payload,
    protocol::{Entry, RequestId, Stored},
    store::{Head, Lease, Store, Trim, Unreadable, is_damage, payloads},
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
    /// Whether the current step has stored an intent that the protocol has not asked for yet.
    is_intent_early: bool,
}

impl Log {
    pub(crate) fn new(shared: Arc<Shared>, path: Arc<str>) -> Self {
        Self { shared, path, head: Head::default(), lease: None, appended: None, is_intent_early: false }
    }

    /// Must precede all other accesses.
    pub(crate) async fn load(&mut self) -> io::Result<Stored> {
        self.lease = Some(self.shared.store.lease()?);
        let stored;
        (self.head, stored) = self.alone(|store, path, _| store.load(path)).await?;
        Ok(stored)
    }

    /// For work that may sync, or take long.
    pub(crate) async fn alone<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Store, &str, &mut Head) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.appended = None;
        self.access(false, work).await
    }

    async fn access<T: Send + 'static>(
        &mut self,
        is_small: bool,
        work: impl FnOnce(&Store, &str, &mut Head) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (path, mut head) = (Arc::clone(&self.path), std::mem::take(&mut self.head));
        let work = move |store: &Store| Ok((work(store, &path, &mut head)?, head));
        let done;
        (done, self.head) =
            if is_small { self.shared.batches.run(work).await } else { self.shared.blocking(work).await }?;
        Ok(done)
    }

    /// A request that is not in the table is nearly always executed, so the same access stores its intent. That is safe: a needless
    /// intent can only make the replica uncertain, if the process dies before [`Log::end_step`].
    pub(crate) async fn find(&mut self, id: RequestId) -> io::Result<Option<Payload>> {
        let find = move |store: &Store, path: &str, head: &mut Head| match store.response(head.log, id)? {
            None if !head.has_intent() => store.set_intent(path, head, true).map(|()| (None, true)),
            row => Ok((row, false)),
        };
        let (row, has_stored_intent) = self.access(true, find).await?;
        self.is_intent_early |= has_stored_intent;
        match row {
            Some(response) => intact_or_lost(&self.shared, &self.path, response).await.map(Some),
            None => Ok(None),
        }
    }

    pub(crate) async fn set_intent(&mut self, has_intent: bool) -> io::Result<()> {
        self.is_intent_early = false;
        if self.head.has_intent() == has_intent {
            return Ok(());
        }
        self.access(true, move |store, path, head| store.set_intent(path, head, has_intent)).await
    }

    pub(crate) async fn append(&mut self, mut entry: Entry<Payload>) -> io::Result<()> {
        if let Some(write) = &mut entry.write {
            write.request.reservation = None;
            if write.digest.is_none() {
                // No replica executes a rejected write, and its caller may not even have credentials.
                write.request.clear_content();
            }
        }
        let (now, is_small) = (self.shared.now(), payloads(&mut entry).all(|payload| payload.file.is_none()));
        self.appended = is_small.then(|| entry.clone());
        self.access(is_small, move |store, path, head| store.append(path, head, now, entry)).await
    }

    /// `None`: one of them is unreadable, and is [given up](give_up).
    pub(crate) async fn entries(&mut self, indexes: Range<u64>) -> io::Result<Option<Vec<Entry<Payload>>>> {
        let entries = match &self.appended {
            _ if indexes.is_empty() => Ok(Vec::new()),
            Some(last) if indexes == (last.position.index..last.position.index + 1) => Ok(vec![last.clone()]),
            _ => self.access(false, |store, _, head| store.entries(head.log, indexes)).await?,
        };
        Ok(entries.map_err(|unreadable| give_up(&self.shared, &self.path, unreadable)).ok())
    }

    /// All effects of an input are carried out.
    pub(crate) async fn end_step(&mut self) -> io::Result<()> {
        self.appended = None;
        if self.is_intent_early { self.set_intent(false).await } else { Ok(()) }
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
