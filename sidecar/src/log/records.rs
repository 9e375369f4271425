//! The key-value store under the log, with what shows that it is intact: a checksum in each value, and a [`Tally`] in each commit.
//! After a [`Fault`] the store refuses all access until the log is opened again.

use super::{
    FORMAT,
    damage::of_fjall,
    end::{End, Locked},
    filter::RowFilter,
    fjall_files,
    witness::{Counts, Witness},
};
use crate::payload::{
    checksum,
    damage::{damaged, is_damage},
    encoding::{decode, encode, encode_after},
};
use fjall::{Database, DatabaseBuilder, Keyspace, KeyspaceCreateOptions, Slice};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    cell::Cell,
    collections::{BTreeMap, HashMap},
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError},
    time::{Duration, Instant},
};

const CACHE_BYTES: u64 = 8 << 20;
const MEMTABLE_BYTES: u64 = 8 << 20;
/// The number of fjall's threads. Its first one only flushes, and spins while a request to compact finds all others busy. With two,
/// each compaction would take a second core from the calls.
const WORKERS: usize = 4;
/// The least that fjall allows.
const JOURNAL_BYTES: u64 = 64 << 20;
/// Begins a value with a checksum. No CBOR does, so values of format 1 stay as they are.
const SEALED: u8 = 0xff;
/// The first bytes of the keys whose records could be missing or outdated without any reader noticing.
const TALLIED: &[u8] = b"dhrs";
const TALLY_KEY: &[u8] = b"tally";
/// Maximum number of heads whose checksums stay in memory.
const CACHED_HEADS_MAX: usize = 4_096;
/// How long a compaction waits for the memtable's flush.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Why an open log cannot be used any more.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Fault {
    /// The log must be replaced.
    #[error("the log is damaged: {0}")]
    Damage(String),
    /// A write has failed, as on a full disk. The log must be recovered as after a crash.
    #[error("{0}")]
    Write(String),
}

/// fjall can drop or reorder commits in the middle of a damaged journal. The digest then differs.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Tally {
    pub(super) commits: u64,
    /// The XOR of the checksums of all [`TALLIED`] records.
    digest: u64,
}

/// The changes of one commit. `None` deletes.
#[derive(Default)]
pub(super) struct Batch(BTreeMap<Slice, Option<Slice>>);

impl Batch {
    pub(super) fn insert(&mut self, key: Vec<u8>, value: &impl Serialize) -> io::Result<()> {
        let sealed = encode_value(&key, value)?;
        self.0.insert(key[..].into(), Some(sealed));
        Ok(())
    }

    /// Without a checksum, so that every version can read it.
    pub(super) fn insert_format(&mut self, format: u32) -> io::Result<()> {
        self.0.insert("format".into(), Some(encode(&format)?.into()));
        Ok(())
    }

    pub(super) fn remove(&mut self, key: Vec<u8>) {
        self.0.insert(key.into(), None);
    }

    pub(super) fn extend(&mut self, later: Self) {
        self.0.extend(later.0);
    }
}

fn seed(key: &[u8]) -> u64 {
    checksum::of(key, 0)
}

pub(super) fn encode_value(key: &[u8], value: &impl Serialize) -> io::Result<Slice> {
    thread_local! {
        /// A new buffer would not be in the processor's cache.
        static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    }
    let mut bytes = BUFFER.take();
    bytes.clear();
    bytes.push(SEALED);
    let bytes = checksum::seal(encode_after(bytes, value)?, seed(key));
    let sealed = Slice::new(&bytes);
    BUFFER.set(bytes);
    Ok(sealed)
}

pub(super) fn decode_value<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> io::Result<T> {
    if value.first() != Some(&SEALED) {
        return decode(value).map_err(damaged);
    }
    match checksum::unseal(value, seed(key)) {
        Some([SEALED, bytes @ ..]) => decode(bytes),
        _ => Err(damaged("the checksum of a record does not match")),
    }
}

#[derive(Default)]
struct Progress {
    tally: Tally,
    /// The last commit that has changed a tallied record.
    last_change: u64,
    synced: u64,
    /// What `log.end` says on disk.
    end_synced: u64,
    /// The checksums of recent heads, which the next commit of each takes out of the tally.
    heads: HashMap<Slice, u64>,
}

impl Progress {
    fn counts(&self) -> Counts {
        Counts { committed: self.tally.commits, synced: self.synced }
    }
}

pub(super) struct Records {
    pub(super) keys: Keyspace,
    database: Database,
    directory: PathBuf,
    progress: Mutex<Progress>,
    /// These two are used on the runtime, so they are outside the lock that a commit holds.
    pub(super) witness: OnceLock<Witness>,
    rows: RowFilter,
    /// Held during an fsync, so that concurrent requests share the next one.
    syncing: Mutex<()>,
    damage: OnceLock<String>,
    /// The first write that has failed. A failed fsync may have dropped data that a later one would not report.
    failure: OnceLock<String>,
    scanned: Once,
    pub(super) has_lost_log: bool,
    end_file: Arc<Locked>,
}

pub(super) fn builder(directory: &Path) -> DatabaseBuilder<Database> {
    Database::builder(directory).cache_size(CACHE_BYTES).max_journaling_size(JOURNAL_BYTES).worker_threads(WORKERS)
}

impl Records {
    /// [`Records::verify`] must precede the first commit.
    pub(super) fn open(directory: PathBuf, end_file: Arc<Locked>, has_lost_log: bool) -> io::Result<Self> {
        let database = builder(&directory).open().map_err(of_fjall)?;
        let options = || KeyspaceCreateOptions::default().max_memtable_size(MEMTABLE_BYTES);
        Ok(Self {
            keys: database.keyspace("sidecar", options).map_err(of_fjall)?,
            database,
            directory,
            progress: Mutex::default(),
            witness: OnceLock::new(),
            rows: RowFilter::new(),
            syncing: Mutex::default(),
            damage: OnceLock::new(),
            failure: OnceLock::new(),
            scanned: Once::new(),
            has_lost_log,
            end_file,
        })
    }

    /// Compares the records with their tally, which format 1 lacks. Returns the number of commits.
    pub(super) fn verify(&self) -> io::Result<u64> {
        let mut digest = 0;
        for row in TALLIED.iter().flat_map(|tag| self.prefix(&[*tag])) {
            let (key, value) = row?;
            digest ^= checksum::of(&value, seed(&key));
            if key.starts_with(b"r") {
                self.rows.add(seed(&key));
            }
        }
        let tally = self.get(TALLY_KEY)?.unwrap_or(Tally { commits: 0, digest });
        if tally.digest != digest {
            return Err(damaged("records are missing or outdated"));
        }
        self.progress().tally = tally;
        Ok(tally.commits)
    }

    pub(super) fn start_witness(&self, path: PathBuf) -> io::Result<()> {
        _ = self.witness.set(Witness::create(path, self.progress().counts())?);
        Ok(())
    }

    fn tell_witness(&self, progress: &Progress) -> io::Result<()> {
        self.witness.get().map_or(Ok(()), |witness| witness.write(progress.counts()))
    }

    /// For a key of the request tables. Does not block.
    pub(super) fn may_have_row(&self, key: &[u8]) -> bool {
        self.rows.may_have(seed(key))
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does not block.
    pub(super) fn fault(&self) -> Option<Fault> {
        self.damage.get().cloned().map(Fault::Damage).or_else(|| self.failure.get().cloned().map(Fault::Write))
    }

    fn note_failure(&self, error: io::Error) -> io::Error {
        self.failure.get_or_init(|| error.to_string());
        error
    }

    fn check_writable(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |why| Err(io::Error::other(why.clone())))
    }

    /// Remembers damage.
    pub(super) fn noting<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            if is_damage(error) {
                self.damage.get_or_init(|| error.to_string());
            }
        })
    }

    pub(super) fn get<T: DeserializeOwned>(&self, key: &[u8]) -> io::Result<Option<T>> {
        self.noting(self.get_dispensable(key))
    }

    /// For a record whose damage does not cost the whole log.
    pub(super) fn get_dispensable<T: DeserializeOwned>(&self, key: &[u8]) -> io::Result<Option<T>> {
        self.keys.get(key).map_err(of_fjall)?.map(|value| decode_value(key, &value)).transpose()
    }

    pub(super) fn contains(&self, key: &[u8]) -> io::Result<bool> {
        self.noting(self.keys.contains_key(key).map_err(of_fjall))
    }

    pub(super) fn row(&self, row: fjall::Guard) -> io::Result<(Slice, Slice)> {
        self.noting(row.into_inner().map_err(of_fjall))
    }

    pub(super) fn prefix(&self, prefix: &[u8]) -> impl Iterator<Item = io::Result<(Slice, Slice)>> + use<'_> {
        self.keys.prefix(prefix).map(|row| self.row(row))
    }

    pub(super) fn range(&self, keys: Range<Vec<u8>>) -> impl Iterator<Item = io::Result<(Slice, Slice)>> {
        self.keys.range(keys).map(|row| self.row(row))
    }

    pub(super) fn put(&self, key: Vec<u8>, value: &impl Serialize) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.insert(key, value)?;
        self.commit(batch)
    }

    /// The commit survives the process, and the witness knows of it before the caller can act on it.
    pub(super) fn commit(&self, changes: Batch) -> io::Result<()> {
        let mut progress = self.progress();
        self.check_writable()?;
        let mut tally = Tally { commits: progress.tally.commits + 1, ..progress.tally };
        let mut batch = self.database.batch();
        let mut tallied = Vec::with_capacity(changes.0.len());
        for (key, value) in changes.0 {
            if key.first().is_some_and(|tag| TALLIED.contains(tag)) {
                let old = self.stored_checksum(&progress, &key)?;
                let new = value.as_ref().map(|value| checksum::of(value, seed(&key)));
                tally.digest ^= old.unwrap_or(0) ^ new.unwrap_or(0);
                tallied.push((key.clone(), old, new));
            }
            match value {
                Some(value) => batch.insert(&self.keys, key, value),
                None => batch.remove(&self.keys, key),
            }
        }
        batch.insert(&self.keys, TALLY_KEY, encode_value(TALLY_KEY, &tally)?);

        if let Err(error) = batch.commit() {
            let is_poisoned = matches!(error, fjall::Error::Poisoned);
            let error = self.note_failure(of_fjall(error));
            drop(progress);
            if is_poisoned {
                // fjall does not say whether a compaction has met a full disk or damage. Reading everything tells.
                self.scanned.call_once(|| _ = self.prefix(&[]).find(Result::is_err));
            }
            return Err(error);
        }
        if tally.digest != progress.tally.digest {
            progress.last_change = tally.commits;
        }
        progress.tally = tally;
        if progress.heads.len() > CACHED_HEADS_MAX {
            progress.heads.clear();
        }
        for (key, old, new) in tallied {
            match (key[0], old, new) {
                (b'h', _, Some(new)) => _ = progress.heads.insert(key, new),
                (b'h', _, None) => _ = progress.heads.remove(&key),
                (b'r', None, Some(_)) => self.rows.add(seed(&key)),
                (b'r', Some(_), None) => self.rows.remove(seed(&key)),
                _ => {}
            }
        }
        self.tell_witness(&progress)
    }

    /// `None`: there is no such record.
    fn stored_checksum(&self, progress: &Progress, key: &Slice) -> io::Result<Option<u64>> {
        if key.starts_with(b"r") && !self.may_have_row(key) {
            return Ok(None);
        }
        if let Some(cached) = progress.heads.get(key) {
            return Ok(Some(*cached));
        }
        Ok(self.noting(self.keys.get(key).map_err(of_fjall))?.map(|value| checksum::of(&value, seed(key))))
    }

    /// Returns when all commits so far are on disk. Others go on meanwhile.
    pub(super) fn sync(&self) -> io::Result<()> {
        let last = self.progress().tally.commits;
        self.sync_up_to(last)
    }

    fn sync_up_to(&self, commit: u64) -> io::Result<()> {
        let _alone = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        self.check_writable()?;
        let covered = match &*self.progress() {
            progress if progress.synced >= commit => return Ok(()),
            progress => progress.tally.commits,
        };
        let synced = match self.noting(fjall_files::open_journal(&self.directory)) {
            Ok(journal) => journal.sync_data(),
            Err(error) if is_damage(&error) => return Err(error),
            // The process is out of descriptors, or the journal has just been replaced.
            Err(_) => self.database.persist(fjall::PersistMode::SyncData).map_err(of_fjall),
        };
        synced.map_err(|error| self.note_failure(error))?;
        End { format: FORMAT, synced: covered, has_lost_log: self.has_lost_log }.write(&self.end_file)?;

        let mut progress = self.progress();
        progress.synced = covered;
        self.tell_witness(&progress)
    }

    /// Frees the space of deleted records. Commits go on meanwhile.
    pub(super) fn compact(&self) -> io::Result<()> {
        // Only opening the log deletes the tables that a failure has left.
        let failed = |error| self.note_failure(of_fjall(error));
        self.commit(Batch::default())?;
        self.keys.rotate_memtable().map_err(failed)?;
        // fjall's own wait never ends if the flush fails.
        let began = Instant::now();
        while self.keys.sealed_memtable_count() > 0 && self.fault().is_none() && began.elapsed() < FLUSH_TIMEOUT {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.keys.major_compact().map_err(failed)?;

        // fjall deletes the former tables at the first rotation after a later commit.
        self.commit(Batch::default())?;
        self.keys.rotate_memtable().map(drop).map_err(failed)
    }

    /// Syncs the log and `log.end`. An idle node needs no fsync, although its clock is committed.
    pub(super) fn checkpoint(&self) -> io::Result<()> {
        let last_change = self.progress().last_change;
        if last_change > self.progress().end_synced {
            self.sync_up_to(last_change)?;
            self.end_file.sync()?;
            self.progress().end_synced = last_change;
        }
        Ok(())
    }
}
