//! The logs and request tables of all repositories, in one key-value store. Every method of [`Store`] blocks, so tasks go through
//! [`Logs`], and the task of a repository through its [`Log`].
//!
//! | key | value |
//! |---|---|
//! | `clock`, `format` | the time of the last sweep; the version of this table |
//! | `d` path | [`Durable`] and [`Provenance`], with the continuity of the run that stored it |
//! | `start`, `tally` | the last [run](recovery::Run); the [tally](records::Tally) of all commits |
//! | `h` path | [`Head`] |
//! | `e` log, index | an entry, with the time at which it was logged and the size of all entries before it |
//! | `r` log, request id | a response |
//! | `a` time, log, index | an entry's path and size: all entries by age |
//! | `x` time, log, request id | nothing: all responses by age |
//!
//! Numbers in keys are big-endian, values are CBOR with a checksum. A large body is a file in `bodies`, named after its key. Each log has a random number,
//! so replacing a log is one write; the rest of the old one expires like everything else.
//!
//! Times are on a clock that runs only while the store is open. A step of the wall clock would let responses expire before their retries.

mod batches;
mod change;
#[cfg(test)]
mod compaction_tests;
mod damage;
mod end;
mod filter;
mod fjall_files;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod head;
mod logs;
mod paths;
mod records;
mod recovery;
mod repository;
pub(crate) mod trim;
mod witness;

#[cfg(test)]
mod recovery_tests;
#[cfg(test)]
mod released_tests;
#[cfg(test)]
mod tests;

pub(crate) use batches::Batches;
pub(crate) use batches::is_closed;
pub(crate) use change::Change;
pub(crate) use head::Head;
pub(crate) use logs::Logs;
pub(crate) use repository::Log;
pub(crate) use trim::expiry::{Sweeper, Trim};

use crate::{
    payload::{
        Payload, Spool,
        damage::{classify, damaged, is_damage},
        disk::Disk,
        payloads, payloads_mut, purpose,
    },
    protocol::{Durable, Entry, Position, Provenance, Purpose, RequestId, Stored},
};
use damage::Quarantine;
use quorate::rules::time::Timestamp;
use records::{Batch, Fault, decode_value};
use recovery::{Directory, OpenLog};
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use trim::reclaim;

/// The version of the table above. Format 1 had no checksums, `start` or `tally`.
const FORMAT: u32 = 2;
/// Where the clock starts.
const FIRST_TIME: Duration = Duration::from_secs(86_400);
/// Far above the paths of repositories, and below what the store allows for a key.
const PATH_MAX: usize = 8_192;
/// What an entry costs on disk beside its request and response, roughly.
const ENTRY_OVERHEAD: u64 = 512;

/// Maximum number of entries that are searched for the cause of a difference.
const SEARCHED_MAX: usize = 1_000;

/// An entry with the time at which it was logged, and the size of all entries before it.
type StoredEntry = (u64, u64, Entry<Payload>);

#[derive(Serialize, Deserialize)]
struct DurableRecord {
    #[serde(flatten)]
    durable: Durable,
    #[serde(default)]
    provenance: Option<Box<Provenance>>,
}

/// An entry that is missing or damaged, or whose body is.
#[derive(Debug)]
pub(crate) struct Unreadable {
    pub(crate) log: u64,
    pub(crate) index: u64,
    pub(crate) error: io::Error,
}

/// Keeps a failed log from being reopened, so that its holder never writes to the next log what it has read from this one.
pub(crate) struct Lease {
    _log: Arc<OpenLog>,
}

pub(crate) struct Store {
    /// While a failed log is closed: what was wrong with it.
    log: Mutex<Result<Arc<OpenLog>, Fault>>,
    has_lost_log: AtomicBool,
    directory: Directory,
    quarantine: Quarantine,
    bodies: PathBuf,
    pub(crate) spool: Spool,
    pub(crate) disk: Arc<Disk>,
    /// The size of fjall's tables at the last sweep.
    table_bytes: AtomicU64,
    /// Held while an entry of a replaced log is deleted.
    deleting: Mutex<()>,
}

fn key(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + parts.iter().map(|part| part.len()).sum::<usize>());
    key.push(tag);
    parts.iter().for_each(|part| key.extend_from_slice(part));
    key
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

pub(crate) fn size(entry: &Entry<Payload>) -> u64 {
    ENTRY_OVERHEAD + entry.write.as_ref().map_or(0, |write| write.request.size() + write.response.size())
}

impl Store {
    /// Sets a damaged log aside. With `boot`, unsynced commits count as lost exactly if that has changed.
    pub(crate) fn open(path: &Path, boot: Option<String>) -> io::Result<Self> {
        let is_simulated = boot.is_some();
        let directory = Directory::lock(path, boot)?;
        let disk = Arc::new(Disk::of((!is_simulated).then(|| path.to_owned())));
        // What the last process has spooled may fill the disk.
        damage::if_found(fs::remove_dir_all(path.join("spool")))?;
        reclaim::make_room_to_open(&disk, &path.join("bodies"))?;
        let log = directory.open_log()?;
        Ok(Self {
            has_lost_log: AtomicBool::new(log.has_lost_log),
            log: Mutex::new(Ok(Arc::new(log))),
            directory,
            quarantine: Quarantine::of(path),
            bodies: path.join("bodies"),
            spool: Spool::on(Arc::clone(&disk), path.join("spool"))?,
            disk,
            table_bytes: AtomicU64::new(0),
            deleting: Mutex::default(),
        })
    }

    fn log(&self) -> MutexGuard<'_, Result<Arc<OpenLog>, Fault>> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails after a [`Fault`].
    fn records(&self) -> io::Result<Arc<OpenLog>> {
        let log = self.log().clone().map_err(io::Error::other)?;
        log.fault().map_or(Ok(log), |fault| Err(io::Error::other(fault)))
    }

    /// The size of all entries. Does not block.
    pub(crate) fn entry_bytes(&self) -> u64 {
        self.log().as_ref().map_or(0, |log| log.bytes.load(Ordering::Relaxed))
    }

    /// Does not block.
    pub(crate) fn lease(&self) -> io::Result<Lease> {
        Ok(Lease { _log: self.records()? })
    }

    /// Whether every access fails until [`Store::reopen`]. Does not block.
    pub(crate) fn has_failed(&self) -> bool {
        self.records().is_err()
    }

    /// Recovers a log that has failed, or sets it aside if it is damaged. Fails while there is a [`Lease`].
    pub(crate) fn reopen(&self) -> io::Result<()> {
        let mut slot = self.log();
        let fault = match slot.as_ref().map(|log| (Arc::strong_count(log), log.fault())) {
            Ok((_, None)) => return Ok(()),
            Ok((1, Some(fault))) => fault,
            Ok((_, Some(fault))) => return Err(io::Error::other(fault)),
            Err(fault) => fault.clone(),
        };
        let failed = std::mem::replace(&mut *slot, Err(fault.clone()));
        // Closing waits for the disk, which no user of the lock may.
        drop(slot);
        drop(failed);

        self.directory.check_in_place()?;
        reclaim::make_room_to_open(&self.disk, &self.bodies)?;
        let next = match fault {
            Fault::Damage(why) => self.directory.replace_log(&why)?,
            Fault::Write(_) => self.directory.open_log()?,
        };
        self.has_lost_log.fetch_or(next.has_lost_log, Ordering::SeqCst);
        *self.log() = Ok(Arc::new(next));
        Ok(())
    }

    /// Whether a log of this directory was ever set aside or missing. A repository without records may then have had some. Does not block.
    pub(crate) fn has_lost_log(&self) -> bool {
        self.has_lost_log.load(Ordering::SeqCst)
    }

    /// What operators should know about a log that was set aside lately.
    pub(crate) fn damage_note(&self) -> Option<String> {
        self.quarantine.note()
    }

    /// The paths of all repositories with a [`Durable`], removed ones included. The iterator is a [`Lease`].
    pub(crate) fn paths(&self) -> io::Result<impl Iterator<Item = io::Result<String>> + Send + use<>> {
        let records = self.records()?;
        Ok(records
            .keys
            .prefix(b"d")
            .map(move |row| Ok(String::from_utf8_lossy(&records.row(row)?.0[1..]).into_owned())))
    }

    /// Where the clock has stopped.
    pub(crate) fn time(&self) -> io::Result<Timestamp> {
        Ok(Timestamp(self.records()?.get(b"clock")?.unwrap_or(FIRST_TIME)))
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
            let body = self.body_file(key, number);
            let length = body.metadata().map_err(classify)?.len();
            if length != payload.length {
                return Err(damaged(format!("a body has {length} bytes instead of {}", payload.length)));
            }
            let name = self.spool.new_name();
            fs::hard_link(body, name.path())?;
            payload.file = Some(Arc::new(name));
        }
        Ok(())
    }

    pub(crate) fn head(&self, path: &str) -> io::Result<Head> {
        Ok(self.records()?.get(&key(b'h', &[path.as_bytes()]))?.unwrap_or_default())
    }

    pub(crate) fn load(&self, path: &str) -> io::Result<(Head, Stored)> {
        if path.len() > PATH_MAX {
            return Err(io::Error::other(format!("the path has {} bytes, and {PATH_MAX} are allowed", path.len())));
        }
        let records = self.records()?;
        let mut head = self.head(path)?;
        head.has_intent |= records.witness.get().is_some_and(|witness| witness.has(path, &head));
        let (durable, has_rebooted) = match records.get::<(DurableRecord, String)>(&key(b'd', &[path.as_bytes()]))? {
            Some((DurableRecord { durable, provenance }, continuity)) => {
                head.provenance = provenance;
                (durable, continuity != records.run.continuity)
            }
            None => (Durable::default(), false),
        };
        let stored = Stored { durable, history: head.history.clone(), has_intent: head.has_intent, has_rebooted };
        Ok((head, stored))
    }

    /// The journal keeps its order, so the log is on disk if this record is. Does not block.
    pub(crate) fn durable_change(&self, path: &str, head: &Head, durable: &Durable) -> io::Result<Change> {
        let mut batch = Batch::default();
        let record = DurableRecord { durable: durable.clone(), provenance: head.provenance.clone() };
        batch.insert(key(b'd', &[path.as_bytes()]), &(record, &self.records()?.run.continuity))?;
        Ok(Change { needs_sync: true, ..Change::with_head(batch, path, head)? })
    }

    fn apply(&self, change: Change) -> io::Result<()> {
        let records = self.records()?;
        records.bytes.fetch_add(change.entry_bytes, Ordering::Relaxed);
        records.commit(change.batch)?;
        if change.needs_sync { records.sync() } else { Ok(()) }
    }

    fn commit(&self, batch: Batch, path: &str, head: &Head) -> io::Result<()> {
        self.apply(Change::with_head(batch, path, head)?)
    }

    /// Stores an intent in the [`witness`]. `false`: it must be committed instead. Does not block.
    pub(crate) fn note_intent(&self, path: &Arc<str>, head: &mut Head) -> io::Result<bool> {
        head.has_intent = true;
        self.records()?.witness.get().map_or(Ok(false), |witness| witness.note(path, head))
    }

    /// Frees the repository's place in the witness, after this head was committed. Does not block.
    pub(crate) fn forget_intent(&self, path: &str, head: &Head) -> io::Result<()> {
        self.records()?.witness.get().map_or(Ok(()), |witness| witness.forget(path, head))
    }

    /// Links the files of an entry, and of its row in the request table.
    pub(crate) fn keep_bodies(&self, log: u64, entry: &Entry<Payload>) -> io::Result<()> {
        let key = entry_key(log, entry.position.index);
        payloads(entry).enumerate().try_for_each(|(number, payload)| self.keep_body(&key, number, payload))?;
        entry.write.iter().try_for_each(|write| self.keep_body(&response_key(log, write.id), 1, &write.response))
    }

    /// Begins the log with this number, whose request table may be filled already.
    pub(crate) fn reset(&self, path: &str, head: &mut Head, log: u64, start: Option<Position>) -> io::Result<()> {
        head.reset(log, start);
        self.commit(Batch::default(), path, head)?;
        self.forget_intent(path, head)?;
        self.records()?.sync()
    }

    /// The checksum of a large body is verified when that is read.
    pub(crate) fn entries(&self, log: u64, indexes: Range<u64>) -> io::Result<Result<Vec<Entry<Payload>>, Unreadable>> {
        let mut entries = Vec::new();
        for index in indexes {
            match self.entry(&entry_key(log, index)) {
                Err(error) if is_damage(&error) => return Ok(Err(Unreadable { log, index, error })),
                entry => entries.push(entry?),
            }
        }
        Ok(Ok(entries))
    }

    fn entry(&self, key: &[u8]) -> io::Result<Entry<Payload>> {
        let found: Option<StoredEntry> = self.records()?.get_dispensable(key)?;
        let (.., mut entry) = found.ok_or_else(|| damaged("it is missing"))?;
        payloads_mut(&mut entry)
            .enumerate()
            .try_for_each(|(number, payload)| self.attach_body(key, number, payload))?;
        Ok(entry)
    }

    /// Without its bodies.
    fn entry_if_readable(&self, key: &[u8]) -> io::Result<Option<StoredEntry>> {
        match self.records()?.get_dispensable(key) {
            Err(error) if is_damage(&error) => Ok(None),
            found => found,
        }
    }

    /// The methods of the writes between the last comparison of digests and this index, the latest first.
    pub(crate) fn methods_before(&self, log: u64, index: u64) -> io::Result<Vec<String>> {
        let mut methods = Vec::new();
        for index in (0..index).rev().take(SEARCHED_MAX) {
            let Some((.., entry)) = self.entry_if_readable(&entry_key(log, index))? else { break };
            let Some(write) = entry.write.filter(|write| write.digest.is_some()) else { continue };
            if purpose(&write.request) != Purpose::Write {
                break;
            } else if !methods.contains(&write.request.method) {
                methods.push(write.request.method.clone());
            }
        }
        Ok(methods)
    }

    /// The size of the entries after this index, as far as the log has them.
    pub(crate) fn bytes_after(&self, head: &Head, index: u64) -> io::Result<u64> {
        let next = index.max(head.history.as_ref().map_or(0, |history| history.start().index)) + 1;
        let found = self.entry_if_readable(&entry_key(head.log, next))?;
        Ok(found.map_or(0, |(_, before, _)| head.bytes - before))
    }

    /// Adds a row of a snapshot's request table.
    pub(crate) fn add_response(&self, log: u64, now: Timestamp, id: RequestId, response: &Payload) -> io::Result<()> {
        self.keep_body(&response_key(log, id), 1, response)?;
        self.apply(Change::row(log, now, id, response)?)
    }

    /// `false`: [`Store::response`] would find none. Does not block.
    pub(crate) fn may_have_response(&self, log: u64, id: RequestId) -> io::Result<bool> {
        Ok(self.records()?.may_have_row(&response_key(log, id)))
    }

    /// A row whose body is missing comes without its file. So pass each row through [`intact_or_lost`](Logs::intact_or_lost).
    pub(crate) fn response(&self, log: u64, id: RequestId) -> io::Result<Option<Payload>> {
        let key = response_key(log, id);
        self.records()?.get(&key)?.map_or(Ok(None), |response| self.with_body(&key, response))
    }

    /// `None` if the row has just expired.
    fn with_body(&self, key: &[u8], mut response: Payload) -> io::Result<Option<Payload>> {
        match self.attach_body(key, 1, &mut response) {
            Err(_) if !self.records()?.contains(key)? => Ok(None),
            Err(error) if !is_damage(&error) => Err(error),
            _ => Ok(Some(response)),
        }
    }

    /// The request table as it is now, however late the rows are read. They are as in [`Store::response`].
    pub(crate) fn responses(self: &Arc<Self>, log: u64) -> io::Result<Responses> {
        let store = Arc::clone(self);
        let records = self.records()?;
        let rows = records.keys.prefix(key(b'r', &[&log.to_be_bytes()]));
        let row = move |row| {
            let (key, value) = records.row(row)?;
            let id = RequestId(u128::from_be_bytes(key.last_chunk().copied().unwrap_or_default()));
            Ok(store.with_body(&key, records.noting(decode_value(&key, &value))?)?.map(|response| (id, response)))
        };
        Ok(Box::new(rows.map(row).filter_map(Result::transpose)))
    }
}

pub(crate) type Responses = Box<dyn Iterator<Item = io::Result<(RequestId, Payload)>> + Send>;
