//! Keeps the store within its bounds. One sweep over the oldest records serves all repositories, so none needs a timer.

use super::{Head, Store, age_key, entry_key, failed, key, millis, size};
use crate::{
    payload::Payload,
    protocol::{Entry, Position, REQUEST_TTL},
    wire::decode,
};
use quorate::rules::time::Timestamp;
use std::{
    collections::BTreeMap,
    fs, io,
    sync::{PoisonError, atomic::Ordering},
    time::Duration,
};

/// Maximum number of entries, and of responses, that one sweep looks at.
const SWEPT_MAX: usize = 100_000;
/// Maximum number of entries that are deleted in one commit.
const BATCH: u64 = 1_000;

/// Entries that a repository should give up, as in [`Input::Trim`](crate::protocol::Input::Trim).
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Trim {
    pub(crate) log: u64,
    pub(crate) expired: u64,
    pub(crate) excess: u64,
}

/// Remembers where the lists by age begin, so that no sweep has to skip the tombstones of earlier ones.
#[derive(Default)]
pub(crate) struct Sweeper {
    entries_from: u64,
    responses_from: u64,
}

fn number(key: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(key.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or_default())
}

impl Sweeper {
    /// Deletes expired responses and the entries of replaced logs. Returns what the other logs should give up.
    pub(crate) fn sweep(
        &mut self,
        store: &Store,
        now: Timestamp,
        age_max: Duration,
        bytes_max: u64,
    ) -> io::Result<BTreeMap<String, Trim>> {
        store.put(b"clock".into(), &now.0)?;
        let before = |age| millis(Timestamp(now.0.saturating_sub(age)));
        let range =
            |tag, from: u64, until: u64| key(tag, &[&from.min(until).to_be_bytes()])..key(tag, &[&until.to_be_bytes()]);
        for row in store.keys.range(range(b'x', self.responses_from, before(REQUEST_TTL))).take(SWEPT_MAX) {
            let listed = row.key().map_err(failed)?;
            self.responses_from = number(&listed, 1);
            store.delete(&key(b'r', &[&listed[9..]]), &listed)?;
        }
        let mut trims = BTreeMap::<String, Trim>::new();
        let mut excess = store.bytes.load(Ordering::Relaxed).saturating_sub(bytes_max);
        for (at, row) in store.keys.range(range(b'a', self.entries_from, u64::MAX)).take(SWEPT_MAX).enumerate() {
            let (listed, value) = row.into_inner().map_err(failed)?;
            let (logged, log, index) = (number(&listed, 1), number(&listed, 9), number(&listed, 17));
            if at == 0 {
                // An entry that is being committed may be a little older.
                self.entries_from = logged.min(before(REQUEST_TTL));
            }
            if excess == 0 && logged >= before(age_max) {
                break;
            }
            let (path, size): (String, u64) = decode(&value)?;
            if trims.get(&path).is_none_or(|trim| trim.log != log) && store.head(&path)?.log != log {
                // Its repository may have trimmed it before the log was replaced.
                store.delete_entry(&entry_key(log, index), &listed, size)?;
            } else {
                let trim = trims.entry(path).or_default();
                *trim = Trim { log, expired: index, excess: if excess > 0 { index } else { trim.excess } };
            }
            excess = excess.saturating_sub(size);
        }
        Ok(trims)
    }
}

impl Store {
    fn delete(&self, record: &[u8], listed: &[u8]) -> io::Result<()> {
        let mut batch = self.database.batch();
        batch.remove(&self.keys, record);
        batch.remove(&self.keys, listed);
        batch.commit().map_err(failed)?;
        self.delete_bodies(&[record.to_vec()])
    }

    /// For an entry of a replaced log, which the sweep and a removal may find at the same time.
    fn delete_entry(&self, record: &[u8], listed: &[u8], size: u64) -> io::Result<()> {
        let _alone = self.deleting.lock().unwrap_or_else(PoisonError::into_inner);
        if self.keys.contains_key(listed).map_err(failed)? {
            self.delete(record, listed)?;
            self.uncount(size);
        }
        Ok(())
    }

    /// Deletes all entries and responses of a repository's earlier logs.
    pub(crate) fn purge(&self, path: &str, head: &mut Head) -> io::Result<()> {
        for log in std::mem::take(&mut head.replaced) {
            for row in self.keys.prefix(key(b'e', &[&log.to_be_bytes()])) {
                let (record, value) = row.into_inner().map_err(failed)?;
                let (logged, _, entry): (u64, u64, Entry<Payload>) = decode(&value)?;
                self.delete_entry(&record, &age_key(b'a', logged, &record), size(&entry))?;
            }
            self.discard_responses(log)?;
        }
        self.commit(self.database.batch(), path, head)?;
        self.sync()
    }

    /// A record that returns after a reboot must find its file, so its deletion is synced first.
    fn delete_bodies(&self, records: &[Vec<u8>]) -> io::Result<()> {
        let files = records.iter().flat_map(|record| [0, 1].map(|number| self.body_file(record, number)));
        let files: Vec<_> = files.filter(|file| file.exists()).collect();
        if !files.is_empty() {
            self.sync()?;
        }
        files.iter().try_for_each(fs::remove_file)
    }

    /// Deletes the request table of a snapshot that was not imported.
    pub(crate) fn discard_responses(&self, log: u64) -> io::Result<()> {
        for row in self.keys.prefix(key(b'r', &[&log.to_be_bytes()])) {
            let record = row.key().map_err(failed)?;
            self.keys.remove(record.clone()).map_err(failed)?;
            self.delete_bodies(&[record.to_vec()])?;
        }
        Ok(())
    }

    fn uncount(&self, size: u64) {
        self.bytes.fetch_sub(size, Ordering::Relaxed);
    }

    /// Deletes the entries up to this position.
    pub(crate) fn trim(&self, path: &str, head: &mut Head, start: Position) -> io::Result<()> {
        while let Some(history) = head.history.as_mut().filter(|history| history.start().index < start.index) {
            let (first, mut batch) = (history.start().index + 1, self.database.batch());
            let last = start.index.min(first + BATCH);
            let records: Vec<_> = (first..=last).map(|index| entry_key(head.log, index)).collect();
            for record in &records {
                if let Some((logged, _, entry)) = self.get::<(u64, u64, Entry<Payload>)>(record)? {
                    batch.remove(&self.keys, age_key(b'a', logged, record));
                    batch.remove(&self.keys, &record[..]);
                    self.uncount(size(&entry));
                }
            }
            history.trim(last);
            self.commit(batch, path, head)?;
            self.delete_bodies(&records)?;
        }
        Ok(())
    }

    /// Counts the entries, and removes the files that a crash has left without a record.
    pub(super) fn take_stock(&self) -> io::Result<()> {
        for row in self.keys.prefix(b"a") {
            let (_, size): (String, u64) = decode(&row.value().map_err(failed)?)?;
            self.bytes.fetch_add(size, Ordering::Relaxed);
        }
        for file in fs::read_dir(&self.bodies)? {
            let file = file?.path();
            let name = file.file_stem().unwrap_or_default().to_string_lossy();
            let byte = |at| u8::from_str_radix(name.get(at..at + 2)?, 16).ok();
            let record: Option<Vec<u8>> = (0..name.len()).step_by(2).map(byte).collect();
            if let Some(record) = record
                && !self.keys.contains_key(record).map_err(failed)?
            {
                fs::remove_file(&file)?;
            }
        }
        Ok(())
    }
}
