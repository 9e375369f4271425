//! The logs and request tables of all repositories, in one key-value store. Every method blocks.
//!
//! | key | value |
//! |---|---|
//! | `clock`, `format` | the time of the last sweep; the version of this table |
//! | `d` path | [`Durable`], with the boot in which it was stored |
//! | `h` path | [`Head`] |
//! | `e` log, index | an entry, with the time at which it was logged and the size of all entries before it |
//! | `r` log, request id | a response |
//! | `a` time, log, index | an entry's path and size: all entries by age |
//! | `x` time, log, request id | nothing: all responses by age |
//!
//! Numbers in keys are big-endian, values are CBOR. A large body is a file in `bodies`, named after its key. Each log has a random number,
//! so replacing a log is one write; the rest of the old one expires like everything else.
//!
//! Times are on a clock that runs only while the store is open. A step of the wall clock would let responses expire before their retries.

mod batches;
mod expiry;

#[cfg(test)]
mod tests;

pub(crate) use batches::Batches;
pub(crate) use expiry::{Sweeper, Trim};

use crate::{
    payload::{Payload, Spool},
    protocol::{Durable, Entry, History, Position, RequestId, Stored},
    service::VERIFY,
    wire::{decode, encode},
};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, OwnedWriteBatch, PersistMode};
use quorate::rules::time::Timestamp;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fs, io,
    ops::Range,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The version of the table above.
const FORMAT: u32 = 1;
/// Where the clock starts.
const FIRST_TIME: Duration = Duration::from_secs(86_400);
/// Far above the paths of repositories, and below what the store allows for a key.
const PATH_MAX: usize = 8_192;
const CACHE_BYTES: u64 = 8 << 20;
const MEMTABLE_BYTES: u64 = 8 << 20;
/// The least that the store allows.
const JOURNAL_BYTES: u64 = 64 << 20;
/// What an entry costs on disk beside its request and response, roughly.
const ENTRY_OVERHEAD: u64 = 512;

/// Maximum number of earlier logs that a removal deletes. Older ones only expire.
const REPLACED_MAX: usize = 64;

/// Which log a repository has, and its positions.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) log: u64,
    history: Option<History>,
    has_intent: bool,
    /// The size of all entries that it has ever had.
    bytes: u64,
    /// The time of its first entry, or of its last verification.
    pub(crate) verified: Option<Duration>,
    /// Its earlier logs, of which records may be left.
    #[serde(default)]
    replaced: Vec<u64>,
}

impl Head {
    pub(crate) fn has_intent(&self) -> bool {
        self.has_intent
    }

    pub(crate) fn index(&self) -> u64 {
        self.history.as_ref().map_or(0, |history| history.head().index)
    }
}

pub(crate) struct Store {
    database: Database,
    keys: Keyspace,
    bodies: PathBuf,
    pub(crate) spool: Spool,
    boot: String,
    /// The size of all entries.
    bytes: AtomicU64,
    /// Counts the requests to sync, and holds the last one that is on disk. Concurrent requests share one fsync.
    requested: AtomicU64,
    synced: Mutex<u64>,
    /// Held while an entry of a replaced log is deleted.
    deleting: Mutex<()>,
}

fn key(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    [&[tag][..]].iter().chain(parts).flat_map(|part| part.iter().copied()).collect()
}

fn entry_key(log: u64, index: u64) -> Vec<u8> {
    key(b'e', &[&log.to_be_bytes(), &index.to_be_bytes()])
}

fn response_key(log: u64, id: RequestId) -> Vec<u8> {
    key(b'r', &[&log.to_be_bytes(), &id.0.to_be_bytes()])
}

/// The key in a list by age for the record with this key.
fn age_key(tag: u8, millis: u64, of: &[u8]) -> Vec<u8> {
    key(tag, &[&millis.to_be_bytes(), &of[1..]])
}

fn millis(time: Timestamp) -> u64 {
    u64::try_from(time.0.as_millis()).unwrap_or(u64::MAX)
}

fn failed(error: fjall::Error) -> io::Error {
    match error {
        fjall::Error::Io(error) => error,
        fjall::Error::Locked => io::Error::new(io::ErrorKind::ResourceBusy, "another process uses the log"),
        fjall::Error::Poisoned => {
            io::Error::other("an earlier write to the log has failed: make room on its disk and restart")
        }
        other => io::Error::other(other),
    }
}

/// The request and the response of an entry.
pub(crate) fn payloads(entry: &mut Entry<Payload>) -> impl Iterator<Item = &mut Payload> {
    entry.write.iter_mut().flat_map(|write| [&mut write.request, &mut write.response])
}

pub(crate) fn size(entry: &Entry<Payload>) -> u64 {
    ENTRY_OVERHEAD + entry.write.as_ref().map_or(0, |write| write.request.size() + write.response.size())
}

impl Store {
    /// `boot` names the machine's current boot.
    pub(crate) fn open(directory: &Path, boot: String) -> io::Result<Self> {
        let bodies = directory.join("bodies");
        // The log has the credentials of clients.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&bodies)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory.join("log"))?;
        let database =
            Database::builder(directory.join("log")).cache_size(CACHE_BYTES).max_journaling_size(JOURNAL_BYTES);
        let database = database.worker_threads(2).open().map_err(failed)?;
        let keys = database.keyspace("sidecar", || KeyspaceCreateOptions::default().max_memtable_size(MEMTABLE_BYTES));
        let (keys, spool) = (keys.map_err(failed)?, Spool::open(directory.join("spool"))?);
        let (bytes, requested, synced, deleting) = Default::default();
        let store = Self { database, keys, bodies, spool, boot, bytes, requested, synced, deleting };
        match store.get(b"format")? {
            None => store.put(b"format".into(), &FORMAT)?,
            Some(FORMAT) => {}
            Some(other) => {
                return Err(io::Error::other(format!("the log has format {other}, and this version reads {FORMAT}")));
            }
        }
        store.take_stock()?;
        Ok(store)
    }

    fn get<T: DeserializeOwned>(&self, key: &[u8]) -> io::Result<Option<T>> {
        self.keys.get(key).map_err(failed)?.map(|value| decode(&value)).transpose()
    }

    fn put(&self, key: Vec<u8>, value: &impl Serialize) -> io::Result<()> {
        self.keys.insert(key, encode(value)?).map_err(failed)
    }

    /// Where the clock has stopped.
    pub(crate) fn time(&self) -> io::Result<Timestamp> {
        Ok(Timestamp(self.get(b"clock")?.unwrap_or(FIRST_TIME)))
    }

    fn sync(&self) -> io::Result<()> {
        let own = self.requested.fetch_add(1, Ordering::SeqCst) + 1;
        let mut synced = self.synced.lock().unwrap_or_else(PoisonError::into_inner);
        if *synced < own {
            let covered = self.requested.load(Ordering::SeqCst);
            self.database.persist(PersistMode::SyncData).map_err(failed)?;
            *synced = covered;
        }
        Ok(())
    }

    /// The file of a record's request (0) or response (1).
    fn body_file(&self, key: &[u8], number: usize) -> PathBuf {
        let name: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
        self.bodies.join(format!("{name}.{number}"))
    }

    fn keep_body(&self, key: &[u8], number: usize, payload: &Payload) -> io::Result<()> {
        let Some(file) = &payload.file else { return Ok(()) };
        let name = self.body_file(key, number);
        // An earlier attempt may have left one.
        let _ = fs::remove_file(&name);
        fs::hard_link(file.path(), name)?;
        fs::File::open(&self.bodies)?.sync_all()
    }

    /// Gives the payload a link of its own, which outlives the record.
    fn attach_body(&self, key: &[u8], number: usize, payload: &mut Payload) -> io::Result<()> {
        if payload.needs_file() {
            let name = self.spool.new_name();
            fs::hard_link(self.body_file(key, number), name.path())?;
            payload.file = Some(Arc::new(name));
        }
        Ok(())
    }

    pub(crate) fn head(&self, path: &str) -> io::Result<Head> {
        Ok(self.get(&key(b'h', &[path.as_bytes()]))?.unwrap_or_default())
    }

    pub(crate) fn load(&self, path: &str) -> io::Result<(Head, Stored)> {
        if path.len() > PATH_MAX {
            return Err(io::Error::other(format!("the path has {} bytes, and {PATH_MAX} are allowed", path.len())));
        }
        let (head, durable) = (self.head(path)?, self.get::<(Durable, String)>(&key(b'd', &[path.as_bytes()]))?);
        let (durable, has_rebooted) = durable.map(|(durable, boot)| (durable, boot != self.boot)).unwrap_or_default();
        let stored = Stored { durable, history: head.history.clone(), has_intent: head.has_intent, has_rebooted };
        Ok((head, stored))
    }

    /// The journal keeps its order, so the log is on disk if this record is.
    pub(crate) fn persist(&self, path: &str, durable: &Durable) -> io::Result<()> {
        self.put(key(b'd', &[path.as_bytes()]), &(durable, &self.boot))?;
        self.sync()
    }

    fn commit(&self, mut batch: OwnedWriteBatch, path: &str, head: &Head) -> io::Result<()> {
        batch.insert(&self.keys, key(b'h', &[path.as_bytes()]), encode(head)?);
        batch.commit().map_err(failed)
    }

    pub(crate) fn set_intent(&self, path: &str, head: &mut Head, has_intent: bool) -> io::Result<()> {
        head.has_intent = has_intent;
        self.commit(self.database.batch(), path, head)
    }

    pub(crate) fn append(
        &self,
        path: &str,
        head: &mut Head,
        now: Timestamp,
        mut entry: Entry<Payload>,
    ) -> io::Result<()> {
        let (mut batch, key, size) = (self.database.batch(), entry_key(head.log, entry.position.index), size(&entry));
        payloads(&mut entry).enumerate().try_for_each(|(number, payload)| self.keep_body(&key, number, payload))?;
        if let Some(write) = &entry.write {
            self.insert_response(&mut batch, head.log, now, write.id, &write.response)?;
        }
        batch.insert(&self.keys, age_key(b'a', millis(now), &key), encode(&(path, size))?);
        batch.insert(&self.keys, key, encode(&(millis(now), head.bytes, &entry))?);
        head.bytes += size;
        if head.verified.is_none() || entry.write.as_ref().is_some_and(|write| write.request.method == VERIFY) {
            head.verified = Some(now.0);
        }
        head.history.iter_mut().for_each(|history| history.push(entry.position));
        head.has_intent = false;
        self.bytes.fetch_add(size, Ordering::Relaxed);
        self.commit(batch, path, head)
    }

    /// Begins the log with this number, whose request table may be filled already.
    pub(crate) fn reset(&self, path: &str, head: &mut Head, log: u64, start: Option<Position>) -> io::Result<()> {
        let mut replaced = std::mem::take(&mut head.replaced);
        replaced.extend(head.history.is_some().then_some(head.log));
        replaced.drain(..replaced.len().saturating_sub(REPLACED_MAX));
        *head = Head { log, history: start.map(History::new), replaced, ..Head::default() };
        self.commit(self.database.batch(), path, head)?;
        self.sync()
    }

    pub(crate) fn entries(&self, log: u64, indexes: Range<u64>) -> io::Result<Vec<Entry<Payload>>> {
        let read = |index| {
            let key = entry_key(log, index);
            let found: Option<(u64, u64, _)> = self.get(&key)?;
            let (.., mut entry) = found.ok_or_else(|| io::Error::other(format!("the log lacks its entry {index}")))?;
            payloads(&mut entry)
                .enumerate()
                .try_for_each(|(number, payload)| self.attach_body(&key, number, payload))?;
            Ok(entry)
        };
        indexes.map(read).collect()
    }

    /// The size of the entries after this index, as far as the log has them.
    pub(crate) fn bytes_after(&self, head: &Head, index: u64) -> io::Result<u64> {
        let next = index.max(head.history.as_ref().map_or(0, |history| history.start().index)) + 1;
        let found: Option<(u64, u64, Entry<Payload>)> = self.get(&entry_key(head.log, next))?;
        Ok(found.map_or(0, |(_, before, _)| head.bytes - before))
    }

    fn insert_response(
        &self,
        batch: &mut OwnedWriteBatch,
        log: u64,
        now: Timestamp,
        id: RequestId,
        response: &Payload,
    ) -> io::Result<()> {
        let key = response_key(log, id);
        self.keep_body(&key, 1, response)?;
        batch.insert(&self.keys, age_key(b'x', millis(now), &key), []);
        batch.insert(&self.keys, key, encode(response)?);
        Ok(())
    }

    /// Adds a row of a snapshot's request table.
    pub(crate) fn add_response(&self, log: u64, now: Timestamp, id: RequestId, response: &Payload) -> io::Result<()> {
        let mut batch = self.database.batch();
        self.insert_response(&mut batch, log, now, id, response)?;
        batch.commit().map_err(failed)
    }

    pub(crate) fn response(&self, log: u64, id: RequestId) -> io::Result<Option<Payload>> {
        let key = response_key(log, id);
        self.get(&key)?.map_or(Ok(None), |response| self.with_body(&key, response))
    }

    /// `None` if the row has just expired.
    fn with_body(&self, key: &[u8], mut response: Payload) -> io::Result<Option<Payload>> {
        match self.attach_body(key, 1, &mut response) {
            Err(error)
                if error.kind() == io::ErrorKind::NotFound && !self.keys.contains_key(key).map_err(failed)? =>
            {
                Ok(None)
            }
            attached => attached.map(|()| Some(response)),
        }
    }

    /// The request table as it is now, however late the rows are read.
    pub(crate) fn responses(self: &Arc<Self>, log: u64) -> Responses {
        let store = Arc::clone(self);
        let row = move |row: fjall::Guard| {
            let (key, value) = row.into_inner().map_err(failed)?;
            let id = RequestId(u128::from_be_bytes(key.last_chunk().copied().unwrap_or_default()));
            Ok(store.with_body(&key, decode(&value)?)?.map(|response| (id, response)))
        };
        Box::new(self.keys.prefix(key(b'r', &[&log.to_be_bytes()])).map(row).filter_map(Result::transpose))
    }
}

pub(crate) type Responses = Box<dyn Iterator<Item = io::Result<(RequestId, Payload)>> + Send>;
