//! Streams that read the database page by page, so that their memory is bounded.

use super::Supervisor;
use crate::rules::backoff::Backoff;
use crate::{
    error::Error,
    manager::{PrimaryChanges, PrimaryEvent, RepositoryList},
    rules::ids::{RepositoryId, VirtualStorage},
    store::{Change, ChangeKind, HistoryPage, HistoryPosition, ListedRepository, RepositoryPage, Store},
};
use futures_util::{future::pending, stream};
use std::{collections::VecDeque, sync::Arc, time::Duration};
use tokio::{
    sync::broadcast::{Receiver, error::RecvError},
    time::{sleep, timeout},
};

/// Maximum number of rows that a stream reads and holds at once.
const PAGE: u32 = 1_000;
/// Pauses before a failed read is repeated.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Attempts to read a page of a list.
const ATTEMPTS_MAX: u32 = 5;
/// Longest time between two reads without a notification. Keeps the position younger than the stored changes.
const POLL_MAX: Duration = Duration::from_secs(60);
/// Time between a notification and the read, so that many elections at once are read together.
const BURST: Duration = Duration::from_millis(10);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Returns all changes of primaries in the whole cluster as a stream, whichever supervisor made them, those of a
    /// bulk failover included. Starts after `since`, a [`PrimaryChanges::position`] that was stored earlier; `None`: now.
    ///
    /// [`PrimaryEvent::Missed`] says that changes may be missing: `since` is older than 29 days, or the database was
    /// replaced, restored or repaired. Otherwise no change is missed, however slowly the stream is read, since changes
    /// are kept in the database. While that is down the stream waits. It ends with the supervisor, and after an error
    /// that waiting does not resolve.
    ///
    /// After a backup was put back, call [`Supervisor::repair`]. Without that the restore may go unnoticed, and changes be missed.
    ///
    /// A deleted repository has neither `current` nor `path`. So keep primaries by the repository's id: a rename changes
    /// none, and the next change has the new path. With strategy `sql` a repository changes at its first
    /// lookup after an election; strategy `local` records no primaries. Each stream reads the database, so share one.
    /// Errors: [`Error::StoreUnavailable`], [`Error::Timeout`], [`Error::Unsupported`] by a store of your own, and that
    /// of [`Supervisor::ended`].
    ///
    /// ```no_run
    /// # use quorate::{PrimaryEvent, Supervisor, store::HistoryPosition};
    /// # fn stored() -> Option<HistoryPosition> { None }
    /// # fn store(text: &str) {}
    /// # async fn follow(supervisor: &Supervisor) -> Result<(), quorate::Error> {
    /// let mut changes = supervisor.primary_changes(stored().as_ref()).await?;
    /// while let Some(event) = changes.next().await {
    ///     match event? {
    ///         PrimaryEvent::Changed(change) => println!("{}: {:?}", change.repository, change.current),
    ///         _ => println!("read all primaries again"),
    ///     }
    ///     store(changes.position().as_str());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn primary_changes(&self, since: Option<&HistoryPosition>) -> Result<PrimaryChanges, Error> {
        if let Some(end) = self.ended() {
            return Err(end);
        }
        let feed = &self.config().feed;
        // Subscribed before the first read, so that no notification is missed.
        let notifications = (feed.entries > 0).then(|| self.inner.synced.changes());
        let first = self.within(self.inner.store.primary_changes(since, PAGE)).await?.ok_or(UNSUPPORTED)?;
        let position = since.filter(|_| first.gap.is_none()).unwrap_or(&first.position).clone();
        let mut reader = HistoryReader {
            store: Arc::clone(&self.inner.store),
            limit: self.inner.request_timeout,
            poll: feed.poll,
            notifications,
            position: first.position.clone(),
            read: VecDeque::new(),
            is_current: false,
        };
        reader.add(first);
        let state = Some((reader, Box::pin(self.until_ended())));
        let events = stream::unfold(state, |state| async {
            let (mut reader, mut ended) = state?;
            let next = tokio::select! {
                biased;
                _ = &mut ended => return None,
                next = reader.next() => next,
            };
            let state = next.is_ok().then_some((reader, ended));
            Some((next, state))
        });
        Ok(PrimaryChanges::new(position, events))
    }

    /// Lists all repositories of a virtual storage with primary, epoch and replicas, in order of id. Reads them in pages,
    /// each as it is at that time: a repository that is created meanwhile may be missing, one that stays is listed once.
    ///
    /// With strategies `sql` and `local` the primary is the one recorded for the repository, which may be older than that
    /// of [`Supervisor::shard`]. The list ends after an error: [`Error::VirtualStorageNotFound`],
    /// [`Error::Unsupported`] by a store of your own, and, if several attempts failed, [`Error::StoreUnavailable`] and
    /// [`Error::Timeout`].
    ///
    /// ```no_run
    /// # async fn list(supervisor: &quorate::Supervisor) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut repositories = supervisor.repositories(&"default".parse()?);
    /// while let Some(repository) = repositories.next().await {
    ///     let repository = repository?;
    ///     println!("{}: {:?}", repository.relative_path, repository.primary);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn repositories(&self, virtual_storage: &VirtualStorage) -> RepositoryList {
        self.repositories_after(virtual_storage, None)
    }

    /// Like [`Supervisor::repositories`], from the first repository after this id on.
    #[doc(hidden)]
    pub fn repositories_after(&self, virtual_storage: &VirtualStorage, after: Option<RepositoryId>) -> RepositoryList {
        if self.configured(virtual_storage).is_empty() {
            let error = Error::VirtualStorageNotFound(virtual_storage.clone());
            return RepositoryList::new(stream::iter([Err(error)]));
        }
        let reader = RepositoryReader {
            store: Arc::clone(&self.inner.store),
            limit: self.inner.request_timeout,
            virtual_storage: virtual_storage.clone(),
            after,
            has_more: true,
            read: VecDeque::new(),
        };
        RepositoryList::new(stream::unfold(Some(reader), |reader| async {
            let mut reader = reader?;
            let next = reader.next().await.transpose()?;
            let reader = next.is_ok().then_some(reader);
            Some((next, reader))
        }))
    }
}

/// Reads a list page by page.
struct RepositoryReader {
    store: Arc<dyn Store>,
    limit: Duration,
    virtual_storage: VirtualStorage,
    /// The last repository that was read.
    after: Option<RepositoryId>,
    has_more: bool,
    read: VecDeque<ListedRepository>,
}

impl RepositoryReader {
    async fn next(&mut self) -> Result<Option<ListedRepository>, Error> {
        while self.read.is_empty() && self.has_more {
            let page = self.page().await?;
            (self.after, self.has_more) = (page.next, page.next.is_some());
            self.read.extend(page.repositories);
        }
        Ok(self.read.pop_front())
    }

    /// Reads the next page. Repeats that after temporary errors, so that one lost connection does not end a long list.
    async fn page(&self) -> Result<RepositoryPage, Error> {
        let mut retry = RETRY;
        for attempt in 1.. {
            let error = match timeout(self.limit, self.store.repositories_page(&self.virtual_storage, self.after, PAGE))
                .await
            {
                Ok(Ok(page)) => return page.ok_or(Error::Unsupported("this store does not list repositories")),
                Ok(Err(error)) if !error.is_transient() => return Err(error.into()),
                Ok(Err(error)) => error.into(),
                Err(_) => Error::Timeout(self.limit),
            };
            if attempt == ATTEMPTS_MAX {
                return Err(error);
            }
            sleep(retry.pause()).await;
        }
        Err(Error::Timeout(self.limit))
    }
}

const UNSUPPORTED: Error = Error::Unsupported("this store has no history of all primaries");

/// Reads the history page by page.
struct HistoryReader {
    store: Arc<dyn Store>,
    limit: Duration,
    poll: Duration,
    /// `None`: the change feed is disabled.
    notifications: Option<Receiver<Change>>,
    /// The position after `read`.
    position: HistoryPosition,
    read: VecDeque<(HistoryPosition, PrimaryEvent)>,
    /// Whether the last page was empty.
    is_current: bool,
}

impl HistoryReader {
    fn add(&mut self, page: HistoryPage) {
        self.is_current = page.changes.is_empty();
        self.position = page.position;
        let missed = page.gap.map(|gap| (self.position.clone(), PrimaryEvent::Missed(gap)));
        let changes = page.changes.into_iter().map(|(position, change)| (position, PrimaryEvent::Changed(change)));
        self.read.extend(missed.into_iter().chain(changes));
    }

    async fn next(&mut self) -> Result<(HistoryPosition, PrimaryEvent), Error> {
        let mut retry = RETRY;
        loop {
            if let Some(event) = self.read.pop_front() {
                return Ok(event);
            }
            if std::mem::take(&mut self.is_current) {
                self.until_changed().await;
            }
            match timeout(self.limit, self.store.primary_changes(Some(&self.position), PAGE)).await {
                Ok(Ok(page)) => {
                    self.add(page.ok_or(UNSUPPORTED)?);
                    retry.reset();
                }
                Ok(Err(error)) if !error.is_transient() && !error.has_ended() => return Err(error.into()),
                Ok(Err(_)) | Err(_) => {
                    sleep(retry.pause()).await;
                }
            }
        }
    }

    /// Waits until a primary may have changed.
    async fn until_changed(&mut self) {
        let Some(notifications) = &mut self.notifications else { return sleep(self.poll).await };
        let notified = async {
            loop {
                match notifications.recv().await {
                    Ok(change) if change.kind != ChangeKind::Primaries => {}
                    Ok(_) | Err(RecvError::Lagged(_)) => return,
                    // The supervisor is gone, which ends the stream.
                    Err(RecvError::Closed) => pending().await,
                }
            }
        };
        if timeout(POLL_MAX, notified).await.is_ok() {
            sleep(BURST).await;
            // The next read sees everything that was notified before it.
            *notifications = notifications.resubscribe();
        }
    }
}
