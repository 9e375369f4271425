//! The file with all blocks of an image. A block keeps its slot for as long as anything refers to it.

use super::{
    disk::{File, damage},
    lock,
};
use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    sync::{Arc, Mutex},
};
use xxhash_rust::xxh3::xxh3_64;

/// Smaller blocks cost more memory, and larger ones more time for each small read and write.
pub(super) const BLOCK_BYTES: u64 = 32 << 10;
/// Maximum number of slots in one hole that is punched. Writes to the file wait meanwhile.
const DISCARDED_MAX: u32 = 512;
/// An import or a restore syncs after so many blocks.
const UNSYNCED_MAX: usize = 2_048;
/// Maximum number of blocks in one read of a scrub: 1 MiB.
pub(super) const SCRUB_BATCH: usize = 32;

pub(super) struct Pool {
    pub(super) file: File,
    slots: Mutex<Slots>,
}

struct Slots {
    /// Unused, but they still take space.
    released: BTreeSet<u32>,
    holes: BTreeSet<u32>,
    end: u32,
}

pub(super) struct Block {
    pool: Arc<Pool>,
    pub(super) slot: u32,
    /// Without trailing zeros. The rest of the slot is undefined.
    pub(super) length: u32,
    pub(super) hash: u64,
}

fn start(slot: u32) -> u64 {
    u64::from(slot) * BLOCK_BYTES
}

/// Compares blocks of one pool with their checksums, bypassing the page cache.
pub(super) fn check_on_disk<'a>(blocks: impl IntoIterator<Item = &'a Arc<Block>>) -> io::Result<()> {
    let mut blocks = Vec::from_iter(blocks);
    // Direct reads get no readahead, so adjacent slots are read together.
    blocks.sort_unstable_by_key(|block| block.slot);
    let adjacent = blocks.chunk_by(|block, next| block.slot + 1 == next.slot);
    for batch in adjacent.flat_map(|blocks| blocks.chunks(SCRUB_BATCH)) {
        let offset = start(batch[0].slot);
        let length = batch[batch.len() - 1].end() - offset;
        let slots = batch[0].pool.file.read_uncached(offset, length as usize)?;
        for (block, slot) in batch.iter().zip(slots.chunks(BLOCK_BYTES as usize)) {
            block.check(&slot[..block.length as usize])?;
        }
    }
    Ok(())
}

impl Pool {
    /// Each of the `used` slots must then be [adopted](Pool::adopt).
    pub(super) fn new(file: File, mut used: Vec<u32>) -> io::Result<Arc<Self>> {
        used.sort_unstable();
        let present = u32::try_from(file.length()?.div_ceil(BLOCK_BYTES)).map_err(io::Error::other)?;
        let end = used.last().map_or(0, |last| last + 1).max(present);
        let released = (0..end).filter(|slot| used.binary_search(slot).is_err()).collect();
        Ok(Arc::new(Self { file, slots: Mutex::new(Slots { released, holes: BTreeSet::new(), end }) }))
    }

    pub(super) fn adopt(self: &Arc<Self>, slot: u32, length: u32, hash: u64) -> Arc<Block> {
        Arc::new(Block { pool: Arc::clone(self), slot, length, hash })
    }

    pub(super) fn store(self: &Arc<Self>, content: &[u8]) -> io::Result<Arc<Block>> {
        let block = self.adopt(self.allocate(), content.len() as u32, xxh3_64(content));
        self.file.write(start(block.slot), content)?;
        Ok(block)
    }

    /// Follows each block of a bulk write, so that the fsyncs of other repositories never queue behind gigabytes.
    pub(super) fn pace(&self, written: usize) -> io::Result<()> {
        if written.is_multiple_of(UNSYNCED_MAX) { self.file.sync() } else { Ok(()) }
    }

    fn allocate(&self) -> u32 {
        let mut slots = lock(&self.slots);
        slots.released.pop_first().or_else(|| slots.holes.pop_first()).unwrap_or_else(|| {
            slots.end += 1;
            slots.end - 1
        })
    }

    pub(super) fn released_bytes(&self) -> u64 {
        lock(&self.slots).released.len() as u64 * BLOCK_BYTES
    }

    /// Punches holes where blocks were. The caller must hold the blocks of the checkpoint.
    pub(super) fn reclaim(&self) {
        let mut next = 0;
        while let Some(range) = self.take_released(next) {
            self.file.discard(start(range.start), start(range.end) - start(range.start));
            next = range.end;
            lock(&self.slots).holes.extend(range);
        }
    }

    fn take_released(&self, from: u32) -> Option<Range<u32>> {
        let released = &mut lock(&self.slots).released;
        let first = *released.range(from..).next()?;
        let last = (first..first + DISCARDED_MAX).take_while(|slot| released.remove(slot)).last()?;
        Some(first..last + 1)
    }
}

impl Block {
    /// In the pool's file.
    pub(super) fn end(&self) -> u64 {
        start(self.slot) + u64::from(self.length)
    }

    pub(super) fn read(&self) -> io::Result<Vec<u8>> {
        let content = self.pool.file.read(start(self.slot), self.length as usize)?;
        self.check(&content).map(|()| content)
    }

    fn check(&self, content: &[u8]) -> io::Result<()> {
        if xxh3_64(content) != self.hash {
            let why = format!("the block at byte {} does not match its checksum", start(self.slot));
            return Err(damage(&self.pool.file.path, why));
        }
        Ok(())
    }

    /// In place. Outside of `changed`, the content is as before.
    pub(super) fn overwrite(&mut self, content: &[u8], changed: Range<usize>) -> io::Result<()> {
        let end = changed.end.min(content.len());
        let first = changed.start.min(self.length as usize).min(end);
        self.pool.file.write(start(self.slot) + first as u64, &content[first..end])?;
        self.length = content.len() as u32;
        self.hash = xxh3_64(content);
        Ok(())
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        lock(&self.pool.slots).released.insert(self.slot);
    }
}
