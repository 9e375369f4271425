//! Keeps the store within its bounds. One sweep over the oldest records serves all repositories, so none needs a timer.

use crate::{
    log::{
        Head, Store, StoredEntry, age_key,
        damage::if_found,
        entry_key, key, millis,
        records::{Batch, Records, decode_value},
        size,
    },
    payload::{Payload, disk::Need},
    protocol::{Position, REQUEST_TTL},
};
use quorate::rules::time::Timestamp;
use std::{
    collections::BTreeMap,
    fs, io,
    path::Path,
    sync::{PoisonError, atomic::Ordering},
    time::Duration,
};

/// Maximum number of entries, and of responses, that one sweep looks at.
const SWEPT_MAX: usize = 100_000;
/// Maximum number of entries that are deleted in one commit.
const BATCH: u64 = 1_000;
/// The same for responses. That commit reads each of them, while writes wait.
const EXPIRED_BATCH: usize = 64;
/// Responses up to this size are kept even on a disk that is nearly full.
const SMALL_RESPONSE: u64 = 4_096;

/// Entries that a repository should give up, as in [`Input::Trim`](crate::protocol::Input::Trim).
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Trim {
    pub(crate) log: u64,
    /// The last entry that should go unless a replica needs it.
    pub(crate) expired: u64,
    /// The last one beyond the configured size.
    pub(crate) oversize: u64,
    /// The last one that must go, because it is unreadable or the disk has no room for it.
    pub(crate) excess: u64,
}

/// Remembers where the lists by age begin, so that no sweep has to skip the tombstones of earlier ones.
#[derive(Default)]
pub(crate) struct Sweeper {
    entries_from: u64,
    responses_from: u64,
    large_responses_from: u64,
}

fn number(key: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(key.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or_default())
}

impl Sweeper {
    /// Syncs the log, and deletes expired responses and the entries of replaced logs. Returns what the other logs should give up.
    pub(crate) fn sweep(
        &mut self,
        store: &Store,
        now: Timestamp,
        age_max: Duration,
        bytes_max: u64,
    ) -> io::Result<BTreeMap<String, Trim>> {
        let room = store.disk.measure_for_sweep();
        let records = store.records()?;
        let mut left = records.bytes.load(Ordering::Relaxed);
        store.table_bytes.store(records.keys.disk_space(), Ordering::Relaxed);
        records.put(b"clock".into(), &now.0)?;
        records.checkpoint()?;
        store.quarantine.expire(age_max)?;

        let before = |age| millis(Timestamp(now.0.saturating_sub(age)));
        let range =
            |tag, from: u64, until: u64| key(tag, &[&from.min(until).to_be_bytes()])..key(tag, &[&until.to_be_bytes()]);
        let mut expired = Vec::new();
        for row in records.range(range(b'x', self.responses_from, before(REQUEST_TTL))).take(SWEPT_MAX) {
            let (listed, _) = row?;
            self.responses_from = number(&listed, 1);
            let record = key(b'r', &[&listed[9..]]);
            // The commit reads the row for the tally, and must not wait for the disk while it blocks others.
            records.contains(&record)?;
            expired.push((record, listed.to_vec()));
            if expired.len() == EXPIRED_BATCH {
                store.delete(std::mem::take(&mut expired))?;
            }
        }
        store.delete(expired)?;
        self.shed_responses(store, room.shortfall(Need::Retention))?;

        let mut trims = BTreeMap::<String, Trim>::new();
        let target = super::log_target(room, left).min(bytes_max);
        let limit = super::log_limit(room, left);
        for (at, row) in records.range(range(b'a', self.entries_from, u64::MAX)).take(SWEPT_MAX).enumerate() {
            let (listed, value) = row?;
            let (logged, log, index) = (number(&listed, 1), number(&listed, 9), number(&listed, 17));
            if at == 0 {
                // An entry that is being committed may be a little older.
                self.entries_from = logged.min(before(REQUEST_TTL));
            }
            if left <= target && logged >= before(age_max) {
                break;
            }
            let (path, size): (String, u64) = records.noting(decode_value(&listed, &value))?;
            if trims.get(&path).is_none_or(|trim| trim.log != log) && store.head(&path)?.has_dropped(log, index) {
                store.delete_entry(&entry_key(log, index), &listed, size)?;
            } else {
                let trim = trims.entry(path).or_default();
                *trim = Trim {
                    log,
                    expired: index,
                    oversize: if left > bytes_max { index } else { trim.oversize },
                    excess: if left > limit { index } else { trim.excess },
                };
            }
            left = left.saturating_sub(size);
        }
        Ok(trims)
    }

    /// Frees so many bytes of the oldest large responses. Their rows stay, so a retry ends as unknown and is not executed again.
    fn shed_responses(&mut self, store: &Store, mut bytes: u64) -> io::Result<()> {
        if bytes == 0 {
            return Ok(());
        }
        let records = store.records()?;
        let first = key(b'x', &[&self.large_responses_from.max(self.responses_from).to_be_bytes()]);
        let mut shed = Vec::new();
        for row in records.range(first..vec![b'x' + 1]).take(SWEPT_MAX) {
            let (listed, _) = row?;
            self.large_responses_from = number(&listed, 1);
            let record = key(b'r', &[&listed[9..]]);
            if let Some(response) = records.get::<Payload>(&record)?.filter(|row| row.size() > SMALL_RESPONSE) {
                bytes = bytes.saturating_sub(response.size());
                records.put(record.clone(), &response.into_lost())?;
                shed.push(record);
            }
            if bytes == 0 {
                break;
            }
        }
        store.delete_bodies(&shed)
    }
}

impl Head {
    /// Whether an entry belongs to a replaced log, or was trimmed. An unreadable one stays in the list by age then.
    fn has_dropped(&self, log: u64, index: u64) -> bool {
        self.log != log || self.history.as_ref().is_some_and(|history| index <= history.start().index)
    }
}

impl Store {
    /// Takes the key of each record, with that in its list by age.
    fn delete(&self, keys: Vec<(Vec<u8>, Vec<u8>)>) -> io::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let (records, listed): (Vec<_>, Vec<_>) = keys.into_iter().unzip();
        let mut batch = Batch::default();
        records.iter().cloned().chain(listed).for_each(|key| batch.remove(key));
        self.records()?.commit(batch)?;
        self.delete_bodies(&records)
    }

    /// For an entry of a replaced log, which the sweep and a removal may find at the same time.
    fn delete_entry(&self, record: &[u8], listed: &[u8], size: u64) -> io::Result<()> {
        let _alone = self.deleting.lock().unwrap_or_else(PoisonError::into_inner);
        if self.records()?.contains(listed)? {
            self.delete(vec![(record.to_vec(), listed.to_vec())])?;
            self.records()?.bytes.fetch_sub(size, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Deletes all entries and responses of a repository's earlier logs, and a damaged log, which may have some.
    pub(crate) fn purge(&self, path: &str, head: &mut Head) -> io::Result<()> {
        let records = self.records()?;
        self.quarantine.erase_log()?;
        for log in std::mem::take(&mut head.replaced) {
            for row in records.prefix(&key(b'e', &[&log.to_be_bytes()])) {
                let (record, value) = row?;
                let (logged, _, entry): StoredEntry = records.noting(decode_value(&record, &value))?;
                self.delete_entry(&record, &age_key(b'a', logged, &record), size(&entry))?;
            }
            self.discard_responses(log)?;
        }
        self.commit(Batch::default(), path, head)?;
        self.records()?.sync()
    }

    /// A record that returns after a reboot must find its file, so its deletion is synced first.
    fn delete_bodies(&self, records: &[Vec<u8>]) -> io::Result<()> {
        let files = records.iter().flat_map(|record| [0, 1].map(|number| self.body_file(record, number)));
        let files: Vec<_> = files.filter(|file| file.exists()).collect();
        if !files.is_empty() {
            self.records()?.sync()?;
        }
        files.iter().try_for_each(|file| if_found(fs::remove_file(file)).map(drop))
    }

    /// Deletes the request table of a snapshot that was not imported.
    pub(crate) fn discard_responses(&self, log: u64) -> io::Result<()> {
        let records = self.records()?;
        for row in records.prefix(&key(b'r', &[&log.to_be_bytes()])) {
            let (record, _) = row?;
            let mut batch = Batch::default();
            batch.remove(record.to_vec());
            records.commit(batch)?;
            self.delete_bodies(&[record.to_vec()])?;
        }
        Ok(())
    }

    /// Deletes the entries up to this position.
    pub(crate) fn trim(&self, path: &str, head: &mut Head, start: Position) -> io::Result<()> {
        while let Some(history) = head.history.as_mut().filter(|history| history.start().index < start.index) {
            let (first, mut batch) = (history.start().index + 1, Batch::default());
            let last = start.index.min(first + BATCH);
            let records: Vec<_> = (first..=last).map(|index| entry_key(head.log, index)).collect();
            for record in &records {
                if let Some((logged, _, entry)) = self.entry_if_readable(record)? {
                    batch.remove(age_key(b'a', logged, record));
                    self.records()?.bytes.fetch_sub(size(&entry), Ordering::Relaxed);
                }
                batch.remove(record.clone());
            }
            history.trim(last);
            self.commit(batch, path, head)?;
            self.delete_bodies(&records)?;
        }
        Ok(())
    }
}

/// Returns the size of all entries, and removes the files that have no record, as after a crash.
pub(in crate::log) fn take_stock(records: &Records, bodies: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for row in records.prefix(b"a") {
        let (listed, value) = row?;
        bytes += decode_value::<(String, u64)>(&listed, &value)?.1;
    }
    for file in fs::read_dir(bodies)? {
        let file = file?.path();
        let name = file.file_stem().unwrap_or_default().to_string_lossy();
        let byte = |at| u8::from_str_radix(name.get(at..at + 2)?, 16).ok();
        let record: Option<Vec<u8>> = (0..name.len()).step_by(2).map(byte).collect();
        if let Some(record) = record
            && !records.contains(&record)?
        {
            fs::remove_file(&file)?;
        }
    }
    Ok(bytes)
}
