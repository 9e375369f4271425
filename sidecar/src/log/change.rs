//! What one commit changes. A repository's task encodes it, so that the changes of many can share a commit.

use super::{Head, age_key, entry_key, key, millis, records::Batch, response_key, size};
use crate::{
    payload::Payload,
    protocol::{Entry, RequestId},
};
use quorate::rules::time::Timestamp;
use std::io;

#[derive(Default)]
#[must_use]
pub(crate) struct Change {
    pub(super) batch: Batch,
    /// The size of its entries.
    pub(super) entry_bytes: u64,
    pub(super) needs_sync: bool,
}

impl Change {
    pub(super) fn with_head(mut batch: Batch, path: &str, head: &Head) -> io::Result<Self> {
        batch.insert(key(b'h', &[path.as_bytes()]), head)?;
        Ok(Self { batch, ..Self::default() })
    }

    pub(crate) fn intent(path: &str, head: &mut Head, has_intent: bool) -> io::Result<Self> {
        head.has_intent = has_intent;
        Self::with_head(Batch::default(), path, head)
    }

    /// [`Store::keep_bodies`](super::Store::keep_bodies) must precede its commit if the entry has files.
    pub(crate) fn entry(path: &str, head: &mut Head, now: Timestamp, entry: &Entry<Payload>) -> io::Result<Self> {
        let mut batch = match &entry.write {
            Some(write) => Self::row(head.log, now, write.id, &write.response)?.batch,
            None => Batch::default(),
        };
        let key = entry_key(head.log, entry.position.index);
        let entry_bytes = size(entry);
        batch.insert(age_key(b'a', millis(now), &key), &(path, entry_bytes))?;
        batch.insert(key, &(millis(now), head.bytes, entry))?;
        head.push(now, entry);
        Ok(Self { entry_bytes, ..Self::with_head(batch, path, head)? })
    }

    /// A row of the request table.
    pub(super) fn row(log: u64, now: Timestamp, id: RequestId, response: &Payload) -> io::Result<Self> {
        let mut batch = Batch::default();
        let key = response_key(log, id);
        batch.insert(age_key(b'x', millis(now), &key), &())?;
        batch.insert(key, response)?;
        Ok(Self { batch, ..Self::default() })
    }

    pub(super) fn merge(mut self, later: Self) -> Self {
        self.batch.extend(later.batch);
        self.entry_bytes += later.entry_bytes;
        self.needs_sync |= later.needs_sync;
        self
    }
}
