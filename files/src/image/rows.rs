//! The request table. Its rows are appended to hidden files, so checksums, checkpoints and snapshots cover them as they do all blocks.
//!
//! The constants here decide the digest: replicas with other values would diverge.

use super::{blocks::Blocks, lock};
use crate::{cut::Row, tree::Ino};
use bytes::{Buf as _, BufMut as _};
use quorate_sidecar::protocol::{REQUEST_TTL, RequestId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Mutex,
    time::Duration,
};
use xxhash_rust::xxh3::xxh3_64;

/// The first inode of the hidden files.
pub(super) const HIDDEN: Ino = 1 << 62;
/// Beyond this size of all responses, the oldest rows become [`Row::Begun`].
pub(super) const BODY_BYTES_MAX: u64 = 512 << 20;
/// A segment takes no more cuts once it has reached one of these.
const SEGMENT_AGE: Duration = Duration::from_secs(30);
const SEGMENT_ROWS: u32 = 1 << 16;
const SEGMENT_BODY_BYTES: u64 = 16 << 20;
/// The id, and the offset and length of the response.
pub(super) const ENTRY_BYTES: usize = 16 + 4 + 4;
/// In place of a length.
const BEGUN: u32 = u32::MAX;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Rows {
    /// The sum of the cuts' `elapsed`.
    pub(super) clock: Duration,
    /// The clock at the last restore, whose files can have writes without rows. Not in the digest, because earlier versions lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored_at: Option<Duration>,
    /// By the inode of their entries. The next inode has the responses.
    segments: BTreeMap<Ino, Segment>,
    /// The number of segments so far.
    created: u64,
}

/// Rows that expire together.
#[derive(Clone, Serialize, Deserialize)]
struct Segment {
    first_at: Duration,
    last_at: Duration,
    rows: u32,
    /// 0 after the responses were dropped.
    body_bytes: u64,
}

impl Segment {
    fn is_open(&self, now: Duration) -> bool {
        now - self.first_at < SEGMENT_AGE && self.rows < SEGMENT_ROWS && self.body_bytes < SEGMENT_BODY_BYTES
    }
}

fn entry_offset(number: u32) -> u64 {
    u64::from(number) * ENTRY_BYTES as u64
}

impl Rows {
    pub(super) fn mark_restored(&mut self) {
        self.restored_at = Some(self.clock);
    }

    pub(super) fn since_restore(&self) -> Option<Duration> {
        self.restored_at.map(|restored_at| self.clock.saturating_sub(restored_at))
    }

    pub(super) fn apply(
        &mut self,
        blocks: &mut Blocks,
        elapsed: Duration,
        rows: &[(RequestId, Row)],
    ) -> io::Result<()> {
        self.clock = self.clock.saturating_add(elapsed);
        while let Some(oldest) =
            self.segments.first_entry().filter(|oldest| self.clock - oldest.get().last_at > REQUEST_TTL)
        {
            let (ino, _) = oldest.remove_entry();
            blocks.truncate(ino, 0)?;
            blocks.truncate(ino + 1, 0)?;
        }
        if rows.is_empty() { Ok(()) } else { self.append(blocks, rows) }
    }

    fn append(&mut self, blocks: &mut Blocks, rows: &[(RequestId, Row)]) -> io::Result<()> {
        let now = self.clock;
        if !self.segments.last_key_value().is_some_and(|(_, last)| last.is_open(now)) {
            self.drop_oldest_bodies(blocks)?;
            self.created += 1;
        }
        let ino = HIDDEN + 2 * self.created;
        let segment =
            self.segments.entry(ino).or_insert(Segment { first_at: now, last_at: now, rows: 0, body_bytes: 0 });

        let mut entries = Vec::new();
        let mut bodies = Vec::new();
        for (id, row) in rows {
            entries.put_u128_le(id.0);
            entries.put_u32_le(segment.body_bytes as u32 + bodies.len() as u32);
            match row {
                Row::Begun => entries.put_u32_le(BEGUN),
                Row::Responded(body) => {
                    entries.put_u32_le(body.len() as u32);
                    bodies.extend_from_slice(body);
                }
            }
        }
        blocks.write(ino, entry_offset(segment.rows), &entries)?;
        blocks.write(ino + 1, segment.body_bytes, &bodies)?;
        segment.last_at = now;
        segment.rows += rows.len() as u32;
        segment.body_bytes += bodies.len() as u64;
        Ok(())
    }

    fn drop_oldest_bodies(&mut self, blocks: &mut Blocks) -> io::Result<()> {
        let mut bytes = 0;
        for (ino, segment) in self.segments.iter_mut().rev() {
            bytes += segment.body_bytes;
            if bytes > BODY_BYTES_MAX {
                segment.body_bytes = 0;
                blocks.truncate(ino + 1, 0)?;
            }
        }
        Ok(())
    }

    pub(super) fn find(&self, blocks: &Blocks, index: &Index, id: RequestId) -> io::Result<Option<Row>> {
        for (ino, number) in index.candidates(id).into_iter().rev() {
            let Some(segment) = self.segments.get(&ino) else { continue };
            let mut entry = [0; ENTRY_BYTES];
            blocks.read(ino, entry_offset(number), &mut entry)?;
            let mut entry = &entry[..];
            if entry.get_u128_le() != id.0 {
                continue;
            }
            let offset = u64::from(entry.get_u32_le());
            let length = entry.get_u32_le();
            if length == BEGUN || offset + u64::from(length) > segment.body_bytes {
                return Ok(Some(Row::Begun));
            }
            let mut body = vec![0; length as usize];
            blocks.read(ino + 1, offset, &mut body)?;
            return Ok(Some(Row::Responded(body.into())));
        }
        Ok(None)
    }
}

/// The hash of an id, in halves so that there is no padding, and the number of its entry.
type Key = (u32, u32, u32);

fn key(id: u128, number: u32) -> Key {
    let hash = xxh3_64(&id.to_le_bytes());
    ((hash >> 32) as u32, hash as u32, number)
}

/// Finds entries with 12 bytes of memory for each. Its lock is never held during I/O.
#[derive(Default)]
pub(super) struct Index(Mutex<Keys>);

#[derive(Default)]
struct Keys {
    /// Sorted.
    closed: BTreeMap<Ino, Vec<Key>>,
    open: BTreeSet<Key>,
    open_segment: Ino,
}

impl Index {
    /// Reads the entries that it lacks, and forgets expired ones.
    pub(super) fn update(&self, rows: &Rows, blocks: &Blocks) -> io::Result<()> {
        let mut keys = lock(&self.0);
        for (&ino, segment) in rows.segments.range(keys.open_segment..) {
            if ino != keys.open_segment {
                let former = std::mem::replace(&mut keys.open_segment, ino);
                let sorted = Vec::from_iter(std::mem::take(&mut keys.open));
                keys.closed.insert(former, sorted);
            }
            let known = keys.open.len() as u32;
            drop(keys);

            let mut entries = vec![0; entry_offset(segment.rows - known) as usize];
            blocks.read(ino, entry_offset(known), &mut entries)?;
            let added =
                entries.chunks(ENTRY_BYTES).zip(known..).map(|(mut entry, number)| key(entry.get_u128_le(), number));
            keys = lock(&self.0);
            keys.open.extend(added);
        }

        while let Some(expired) = keys.closed.first_entry().filter(|oldest| !rows.segments.contains_key(oldest.key())) {
            expired.remove();
        }
        if rows.segments.is_empty() {
            keys.open.clear();
        }
        Ok(())
    }

    /// The segments and numbers of the entries whose ids have this one's hash, the oldest first.
    pub(super) fn candidates(&self, id: RequestId) -> Vec<(Ino, u32)> {
        let wanted = key(id.0, 0)..=key(id.0, u32::MAX);
        let keys = lock(&self.0);
        let mut found = Vec::new();
        for (&ino, sorted) in &keys.closed {
            let rest = &sorted[sorted.partition_point(|key| key < wanted.start())..];
            found.extend(rest.iter().take_while(|key| wanted.contains(key)).map(|&(.., number)| (ino, number)));
        }
        found.extend(keys.open.range(wanted).map(|&(.., number)| (keys.open_segment, number)));
        found
    }
}
