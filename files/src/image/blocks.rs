//! The contents of files, as copy-on-write maps of blocks: a clone is a snapshot, whose blocks stay on disk until it is dropped.

use super::pool::{BLOCK_BYTES, Block, Pool};
use crate::tree::Ino;
use std::{collections::BTreeMap, io, ops::Range, sync::Arc};
use xxhash_rust::xxh3::xxh3_128;

/// A block's place in a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) ino: Ino,
    pub(super) index: u32,
}

impl Place {
    pub(super) fn offset(self) -> u64 {
        u64::from(self.index) * BLOCK_BYTES
    }

    /// Identifies a content at this place.
    pub(super) fn fingerprint(self, hash: u64) -> u128 {
        xxh3_128([self.ino, self.index.into(), hash].map(u64::to_le_bytes).as_flattened())
    }
}

/// Splits a range of a file into ranges of its blocks.
pub(super) fn split(ino: Ino, offset: u64, length: usize) -> impl Iterator<Item = (Place, Range<usize>)> {
    let end = offset + length as u64;
    (offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)).map(move |index| {
        let start = index * BLOCK_BYTES;
        let range = offset.saturating_sub(start) as usize..(end - start).min(BLOCK_BYTES) as usize;
        (Place { ino, index: index as u32 }, range)
    })
}

fn without_trailing_zeros(mut content: &[u8]) -> &[u8] {
    for zeros in [&[0; 512][..], &[0; 16], &[0]] {
        while let Some(rest) = content.strip_suffix(zeros) {
            content = rest;
        }
    }
    content
}

/// Blocks of zeros are absent, so equal contents have equal maps.
#[derive(Clone)]
pub(super) struct Blocks {
    pub(super) pool: Arc<Pool>,
    files: BTreeMap<Ino, Arc<BTreeMap<u32, Arc<Block>>>>,
    /// The XOR of all fingerprints.
    pub(super) digest: u128,
    pub(super) bytes: u64,
    /// Counts the bytes of replaced and deleted blocks that a clone has kept on disk.
    pub(super) retained_bytes: u64,
}

impl Blocks {
    pub(super) fn new(pool: Arc<Pool>) -> Self {
        Self { pool, files: BTreeMap::new(), digest: 0, bytes: 0, retained_bytes: 0 }
    }

    /// In the order of their places.
    pub(super) fn of(&self, inodes: impl std::ops::RangeBounds<Ino>) -> impl Iterator<Item = (Place, &Arc<Block>)> {
        let files = self.files.range(inodes);
        files.flat_map(|(&ino, file)| file.iter().map(move |(&index, block)| (Place { ino, index }, block)))
    }

    /// The blocks at this place and after it, in order.
    pub(super) fn starting_at(&self, first: Place) -> impl Iterator<Item = (Place, &Arc<Block>)> {
        self.files.range(first.ino..).flat_map(move |(&ino, file)| {
            let start = if ino == first.ino { first.index } else { 0 };
            file.range(start..).map(move |(&index, block)| (Place { ino, index }, block))
        })
    }

    pub(super) fn get(&self, place: Place) -> Option<&Arc<Block>> {
        self.files.get(&place.ino)?.get(&place.index)
    }

    /// The place must be empty.
    pub(super) fn insert(&mut self, place: Place, block: Arc<Block>) {
        self.digest ^= place.fingerprint(block.hash);
        self.bytes += u64::from(block.length);
        Arc::make_mut(self.files.entry(place.ino).or_default()).insert(place.index, block);
    }

    fn take(&mut self, place: Place) -> Option<Arc<Block>> {
        let file = Arc::make_mut(self.files.get_mut(&place.ino)?);
        let block = file.remove(&place.index)?;
        if file.is_empty() {
            self.files.remove(&place.ino);
        }
        self.digest ^= place.fingerprint(block.hash);
        self.bytes -= u64::from(block.length);
        if Arc::strong_count(&block) > 1 {
            self.retained_bytes += u64::from(block.length);
        }
        Some(block)
    }

    /// With zeros up to `length`, if it is shorter.
    pub(super) fn content(&self, place: Place, length: usize) -> io::Result<Vec<u8>> {
        let mut content = self.get(place).map_or(Ok(Vec::new()), |block| block.read())?;
        content.extend(vec![0; length.saturating_sub(content.len())]);
        Ok(content)
    }

    pub(super) fn read(&self, ino: Ino, offset: u64, mut buffer: &mut [u8]) -> io::Result<()> {
        for (place, range) in split(ino, offset, buffer.len()) {
            let part;
            (part, buffer) = buffer.split_at_mut(range.len());
            part.copy_from_slice(&self.content(place, range.end)?[range]);
        }
        Ok(())
    }

    pub(super) fn write(&mut self, ino: Ino, offset: u64, mut data: &[u8]) -> io::Result<()> {
        for (place, range) in split(ino, offset, data.len()) {
            let part;
            (part, data) = data.split_at(range.len());
            if part.len() as u64 == BLOCK_BYTES {
                self.set(place, part, range)?;
            } else {
                let mut content = self.content(place, range.end)?;
                content[range.clone()].copy_from_slice(part);
                self.set(place, &content, range)?;
            }
        }
        Ok(())
    }

    pub(super) fn truncate(&mut self, ino: Ino, size: u64) -> io::Result<()> {
        let Some(file) = self.files.get(&ino) else { return Ok(()) };
        let beyond: Vec<u32> = file.range(size.div_ceil(BLOCK_BYTES) as u32..).map(|(index, _)| *index).collect();
        for index in beyond {
            self.take(Place { ino, index });
        }

        let last = Place { ino, index: (size / BLOCK_BYTES) as u32 };
        let kept = (size % BLOCK_BYTES) as usize;
        match self.get(last).filter(|block| block.length as usize > kept) {
            Some(block) => self.set(last, &block.read()?[..kept], 0..0),
            None => Ok(()),
        }
    }

    fn set(&mut self, place: Place, content: &[u8], changed: Range<usize>) -> io::Result<()> {
        let content = without_trailing_zeros(content);
        let former = self.take(place);
        if content.is_empty() {
            return Ok(());
        }
        let block = match former.and_then(Arc::into_inner) {
            Some(mut unshared) => {
                unshared.overwrite(content, changed)?;
                Arc::new(unshared)
            }
            None => self.pool.store(content)?,
        };
        self.insert(place, block);
        Ok(())
    }
}
