//! Stores epochs in an append-only log, with one fsync per batch. Compaction replaces the file by renaming. The same thread
//! writes the records of [`WriteLog`].
//!
//! One thread writes the file. Claims that arrive while it waits for the disk share the next write, so the failover of
//! thousands of repositories needs a few dozen fsyncs. Known claims need none.

use super::{
    end::End,
    log,
    metadata::Claim,
    store::{EpochStore, EpochStoreError, FenceReport, Observed, StoreAnswer, random_id},
    table::{Entry, EpochRecord, EpochTable},
    writes::{SharedRecords, Write as Written, WriteLog},
};
use crate::rules::{
    epoch::{
        Epoch, Generation,
        forgotten::{NodeRecords, RecordsQuery},
    },
    ids::{ClusterId, EpochLogId, RepositoryId},
};
use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock},
    thread::JoinHandle,
};
use tokio::sync::{mpsc, oneshot};

/// Number of requests that may wait for the disk: as many as a node with 1,000 concurrent calls can have. More callers
/// wait, each within its own deadline.
const QUEUE: usize = 1_024;
/// Maximum number of requests per fsync, so that the first one does not wait too long.
const BATCH: usize = 256;
/// The log is compacted when it has this many entries more than twice the number it needs, about a megabyte.
const COMPACT_SLACK: usize = 10_000;

/// An epoch store that survives a power loss.
///
/// Next to the log at `path` are `path.id` with the log's identity, `path.writes` with generations that another replica
/// missed, `path.end`, which shows whether they were cut off,
/// `path.lock`, which excludes a second process, and temporarily `path.new` and `path.writes.new`. Dropping the
/// store waits for the current write, at most one fsync.
///
/// A new log gets a new identity, and supervisors then treat the node's data as lost. If you move a node's data, move
/// the log and its identity, too.
#[derive(Debug)]
pub struct FileEpochStore {
    /// `None`: the log was created before identities existed.
    id: Option<EpochLogId>,
    table: Arc<RwLock<EpochTable>>,
    writes: SharedRecords,
    /// `None` only while the store is being dropped.
    requests: Option<mpsc::Sender<Request>>,
    writer: Option<JoinHandle<()>>,
}

#[derive(Debug)]
enum Request {
    Observe(Claim, oneshot::Sender<Result<Observed, EpochStoreError>>),
    Adopted(RepositoryId, Epoch, oneshot::Sender<Result<(), EpochStoreError>>),
    Cluster(ClusterId, oneshot::Sender<Result<(), EpochStoreError>>),
    Write(Written, oneshot::Sender<Result<(), EpochStoreError>>),
}

impl FileEpochStore {
    /// Opens the log, or creates an empty one. Blocks while the log is read.
    ///
    /// An empty log accepts every epoch: never remove the file of a node that keeps its data.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, EpochStoreError> {
        let (log, table, id, is_new) = Log::open(path.into())?;
        let writes = sibling(&log.path, ".writes");
        let writes = WriteLog::open(writes.clone(), is_new).map_err(|error| failed(&writes, "opened", error))?;
        if let Some(last) = log.end.write {
            writes.check_end(last);
        }
        let records = writes.records();
        let shared = Arc::new(RwLock::new(table.clone()));
        let (requests, queue) = mpsc::channel(QUEUE);
        let writer = Writer { log, writes, staged: table, durable: Arc::clone(&shared) };
        let path = writer.log.path.clone();
        let writer = std::thread::Builder::new()
            .name("quorate-epochs".into())
            .spawn(move || writer.run(queue))
            .map_err(|error| failed(&path, "given a thread", error))?;
        Ok(Self { id, table: shared, writes: records, requests: Some(requests), writer: Some(writer) })
    }

    async fn send<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, EpochStoreError>>) -> Request,
    ) -> Result<T, EpochStoreError> {
        let (answer, answered) = oneshot::channel();
        let requests = self.requests.as_ref().ok_or(EpochStoreError::Closed)?;
        requests.send(request(answer)).await.map_err(|_| EpochStoreError::Closed)?;
        answered.await.unwrap_or(Err(EpochStoreError::Closed))
    }

    fn read<T>(&self, read: impl FnOnce(&EpochTable) -> T) -> T {
        read(&self.table.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl EpochStore for FileEpochStore {
    fn observe<'a>(&'a self, claim: &'a Claim) -> StoreAnswer<'a, Observed> {
        Box::pin(async move {
            // The usual case: the claim is already durable, or refused by a durable record.
            let known = self.read(|table| match table.judge(claim) {
                Ok(entries) => entries.is_empty().then(|| Observed::accepted(table, claim)),
                Err(refusal) => Some(Observed::Refused(refusal)),
            });
            match known {
                Some(observed) => Ok(observed),
                None => self.send(|answer| Request::Observe(claim.clone(), answer)).await,
            }
        })
    }

    fn adopted(&self, repository: RepositoryId, epoch: Epoch) -> StoreAnswer<'_, ()> {
        Box::pin(self.send(move |answer| Request::Adopted(repository, epoch, answer)))
    }

    fn record(&self, repository: RepositoryId) -> Option<EpochRecord> {
        self.read(|table| table.record(repository))
    }

    fn report(&self) -> FenceReport {
        self.read(EpochTable::report)
    }

    fn log_id(&self) -> Option<EpochLogId> {
        self.id.clone()
    }

    fn record_write(&self, repository: RepositoryId, generation: Generation, epoch: Epoch) -> StoreAnswer<'_, bool> {
        Box::pin(async move {
            let write = (repository, generation, epoch);
            self.send(|answer| Request::Write(write, answer)).await.map(|()| true)
        })
    }

    fn change_cluster(&self, cluster: ClusterId) -> StoreAnswer<'_, bool> {
        Box::pin(async move { self.send(|answer| Request::Cluster(cluster, answer)).await.map(|()| true) })
    }

    fn latest_records(&self, query: &RecordsQuery) -> Option<NodeRecords> {
        let epochs = self.read(|table| table.latest(query.epochs_below, query.limit));
        let writes = self.writes.read().unwrap_or_else(PoisonError::into_inner);
        Some(NodeRecords::new(epochs, writes.latest(query.writes_below, query.limit)))
    }
}

impl Drop for FileEpochStore {
    fn drop(&mut self) {
        drop(self.requests.take());
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}

struct Writer {
    log: Log,
    writes: WriteLog,
    /// Ahead of `durable` while a batch is written. Claims are checked against it, which keeps a batch consistent.
    staged: EpochTable,
    durable: Arc<RwLock<EpochTable>>,
}

/// The answer to a request after its batch is durable.
enum Answer {
    Observe(Claim, oneshot::Sender<Result<Observed, EpochStoreError>>, Result<(), Observed>),
    Logged(oneshot::Sender<Result<(), EpochStoreError>>),
    Write(oneshot::Sender<Result<(), EpochStoreError>>),
}

impl Writer {
    fn run(mut self, mut queue: mpsc::Receiver<Request>) {
        let mut broken: Option<EpochStoreError> = None;
        while let Some(first) = queue.blocking_recv() {
            let mut requests = vec![first];
            while requests.len() < BATCH
                && let Ok(request) = queue.try_recv()
            {
                requests.push(request);
            }
            let (mut entries, mut writes) = (Vec::new(), Vec::new());
            let answers = requests.into_iter().map(|request| self.stage(request, &mut entries, &mut writes));
            let answers: Vec<Answer> = answers.collect();
            let mut undone = None;
            if broken.is_none() && !entries.is_empty() {
                match self.commit(&entries) {
                    Ok(()) => {}
                    Err(AppendError::Undone(error)) => {
                        self.staged = self.durable.read().unwrap_or_else(PoisonError::into_inner).clone();
                        undone = Some(error);
                    }
                    Err(AppendError::Unknown(error)) => broken = Some(error),
                }
            }
            // A failure is not kept: these records are not needed to refuse outdated epochs.
            let written = self.writes.append(&writes);
            self.log.end.set_write(self.writes.last);
            let written = written.map_err(|error| failed(&sibling(&self.log.path, ".writes"), "written", error));
            for answer in answers {
                self.answer(answer, broken.as_ref().or(undone.as_ref()), written.as_ref().err());
            }
        }
    }

    fn stage(&mut self, request: Request, entries: &mut Vec<Entry>, writes: &mut Vec<Written>) -> Answer {
        match request {
            Request::Write(write, sender) => {
                writes.push(write);
                Answer::Write(sender)
            }
            Request::Observe(claim, sender) => {
                let judged = match self.staged.judge(&claim) {
                    Ok(new) => {
                        new.iter().for_each(|entry| self.staged.apply(entry));
                        entries.extend(new);
                        Ok(())
                    }
                    Err(refusal) => Err(Observed::Refused(refusal)),
                };
                Answer::Observe(claim, sender, judged)
            }
            Request::Cluster(cluster, sender) => {
                let entry = Entry::Cluster(cluster);
                self.staged.apply(&entry);
                entries.push(entry);
                Answer::Logged(sender)
            }
            Request::Adopted(repository, epoch, sender) => {
                let new = self.staged.judge_adopted(repository, epoch);
                new.iter().for_each(|entry| self.staged.apply(entry));
                entries.extend(new);
                Answer::Logged(sender)
            }
        }
    }

    fn commit(&mut self, entries: &[Entry]) -> Result<(), AppendError<EpochStoreError>> {
        self.log.append(entries)?;
        let mut durable = self.durable.write().unwrap_or_else(PoisonError::into_inner);
        entries.iter().for_each(|entry| durable.apply(entry));
        drop(durable);
        let needed = self.staged.entry_count().saturating_mul(2).saturating_add(COMPACT_SLACK);
        if self.log.entries > needed.max(self.log.compact_above) {
            self.log.compact(&self.staged).map_err(AppendError::Unknown)?;
        }
        Ok(())
    }

    /// Errors are ignored: the caller may have stopped waiting.
    fn answer(&self, answer: Answer, broken: Option<&EpochStoreError>, lost: Option<&EpochStoreError>) {
        let result = |error: Option<&EpochStoreError>| error.map_or(Ok(()), |error| Err(error.clone()));
        let written = result(broken);
        match answer {
            Answer::Observe(claim, sender, judged) => {
                // An accepted claim is judged again: the batch may contain a later epoch of the same repository.
                let judged = judged.and_then(|()| self.staged.judge(&claim).map_err(Observed::Refused));
                let observed = judged.map_or_else(|refused| refused, |_| Observed::accepted(&self.staged, &claim));
                let _ = sender.send(written.map(|()| observed));
            }
            Answer::Logged(sender) => {
                let _ = sender.send(written);
            }
            Answer::Write(sender) => {
                let _ = sender.send(result(lost));
            }
        }
    }
}

struct Log {
    path: PathBuf,
    file: File,
    end: End,
    entries: usize,
    /// After a failed compaction the next one is tried when the log has more entries than this.
    compact_above: usize,
    /// Held until the log is dropped. A separate file, because compaction replaces the log.
    _lock: File,
}

impl Log {
    /// Also returns whether the log is new.
    fn open(path: PathBuf) -> Result<(Self, EpochTable, Option<EpochLogId>, bool), EpochStoreError> {
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(sibling(&path, ".lock"))
            .map_err(|error| failed(&path, "locked", error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(EpochStoreError::InUse { path }),
            Err(TryLockError::Error(error)) => return Err(failed(&path, "locked", error)),
        }
        let (bytes, id, is_new) = match fs::read(&path) {
            Ok(bytes) => (bytes, read_id(&path)?, false),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let id = random_id();
                // Written first, replacing the identity of a removed log: two logs never share an identity.
                write_sibling(&path, ".id", id.as_str().as_bytes())
                    .and_then(|_| write_sibling(&path, ".new", log::HEADER))
                    .and_then(|_| replace_log(&path))
                    .and_then(|()| sync_folder(&path))
                    .map_err(|error| failed(&path, "made", error))?;
                (log::HEADER.to_vec(), Some(id), true)
            }
            Err(error) => return Err(failed(&path, "read", error)),
        };
        let log::Decoded { table, length, entries, last_accepted } = log::decode(&bytes).map_err(|damage| {
            EpochStoreError::Damaged { path: path.clone(), offset: damage.offset, problem: damage.problem }
        })?;
        let mut end = End::read(sibling(&path, ".end"), id.clone());
        if !end.is_reached_by(&table) {
            let problem = "it ends before the last accepted epoch, which the `.end` file beside it names";
            return Err(EpochStoreError::Damaged { path, offset: length, problem });
        }
        let file = append_at(&path, length)?;
        // The log may be that of an earlier version, which recorded no end.
        end.set_entries(last_accepted.as_slice());
        let log = Self { path, file, end, entries, compact_above: 0, _lock: lock };
        Ok((log, table, id, is_new))
    }

    fn append(&mut self, entries: &[Entry]) -> Result<(), AppendError<EpochStoreError>> {
        let line =
            log::encode(entries).map_err(|error| AppendError::Undone(failed(&self.path, "encoded", error.into())))?;
        append_synced(&mut self.file, &line).map_err(|error| match error {
            AppendError::Undone(error) => AppendError::Undone(failed(&self.path, "written", error)),
            AppendError::Unknown(error) => AppendError::Unknown(failed(&self.path, "written", error)),
        })?;
        self.entries += entries.len();
        self.end.set_entries(entries);
        Ok(())
    }

    /// Writes a compacted log. If that fails, for example on a full disk, the old log stays in use. An error means that
    /// the old log is gone and the new one may not survive a power loss.
    fn compact(&mut self, table: &EpochTable) -> Result<(), EpochStoreError> {
        let entries: Vec<Entry> = table.entries().collect();
        let compacted = || {
            let mut bytes = log::HEADER.to_vec();
            for batch in entries.chunks(BATCH) {
                bytes.extend(log::encode(batch)?);
            }
            let file = write_sibling(&self.path, ".new", &bytes)?;
            replace_log(&self.path)?;
            Ok::<File, io::Error>(file)
        };
        match compacted() {
            Ok(file) => self.file = file,
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "the epoch log could not be compacted and continues to grow");
                self.compact_above = self.entries.saturating_add(COMPACT_SLACK);
                return Ok(());
            }
        }
        self.entries = entries.len();
        self.end.set_entries(&entries);
        sync_folder(&self.path).map_err(|error| failed(&self.path, "replaced", error))
    }
}

/// What a failed append has left in its file.
pub(super) enum AppendError<E> {
    /// Nothing, so the next append can follow.
    Undone(E),
    Unknown(E),
}

/// On a full disk it cuts off what was written, which would otherwise spoil the next record.
pub(super) fn append_synced(file: &mut File, bytes: &[u8]) -> Result<(), AppendError<io::Error>> {
    let length = file.seek(SeekFrom::End(0)).map_err(AppendError::Unknown)?;
    let Err(error) = file.write_all(bytes).and_then(|()| file.sync_data()) else { return Ok(()) };
    if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
        return Err(AppendError::Unknown(error));
    }
    match file.set_len(length).and_then(|()| file.sync_data()) {
        Ok(()) => Err(AppendError::Undone(error)),
        // Callers take the kind of a full disk for an error that passes.
        Err(error) => Err(AppendError::Unknown(io::Error::other(error))),
    }
}

/// Opens the log for appending. Truncates it to `length`: an incomplete record after that was never acknowledged.
fn append_at(path: &Path, length: u64) -> Result<File, EpochStoreError> {
    let open = || {
        let mut file = OpenOptions::new().write(true).open(path)?;
        if file.metadata()?.len() != length {
            file.set_len(length)?;
        }
        // A process may have died before it synced its last record.
        file.sync_all()?;
        file.seek(SeekFrom::Start(length))?;
        Ok(file)
    };
    open().map_err(|error| failed(path, "opened for writing", error))
}

/// The log's identity. An unreadable one counts as missing; data loss is then detected only by a lower highest epoch.
fn read_id(path: &Path) -> Result<Option<EpochLogId>, EpochStoreError> {
    match fs::read(sibling(path, ".id")) {
        Ok(bytes) => Ok(String::from_utf8(bytes).ok().and_then(|id| EpochLogId::new(id.trim()).ok())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(&sibling(path, ".id"), "read", error)),
    }
}

/// Writes a new durable file next to the log. Returns it open at its end.
pub(super) fn write_sibling(path: &Path, suffix: &str, bytes: &[u8]) -> io::Result<File> {
    let mut file = File::create(sibling(path, suffix))?;
    file.write_all(bytes)?;
    file.sync_all()?;
    Ok(file)
}

pub(super) fn replace_log(path: &Path) -> io::Result<()> {
    fs::rename(sibling(path, ".new"), path)
}

/// Makes the rename durable.
pub(super) fn sync_folder(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(folder)?.sync_all()
}

fn sibling(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

fn failed(path: &Path, operation: &'static str, source: io::Error) -> EpochStoreError {
    EpochStoreError::Io { path: path.to_owned(), operation, source: Arc::new(source) }
}
