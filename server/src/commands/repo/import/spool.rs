//! Sequences that move to a temporary file when they get long. A list is checked as a whole before anything is recorded, and may be
//! larger than the memory.

use serde::{Serialize, de::DeserializeOwned};
use std::{
    fmt::Display,
    hash::{BuildHasher, Hash, RandomState},
    io::{BufReader, BufWriter, Read, Seek, Write},
    marker::PhantomData,
};
use tempfile::SpooledTempFile;

/// Number of bytes above which a sequence moves to a file.
const IN_MEMORY: usize = 8 * 1_024 * 1_024;

pub(super) fn failed(error: impl Display) -> String {
    let directory = std::env::temp_dir();
    format!("a long list needs temporary files in {}: {error}. Name another directory in TMPDIR", directory.display())
}

/// Bytes that are written first, and then read any number of times. The file has no name, so nothing is left behind.
pub(super) struct Scratch(BufWriter<SpooledTempFile>);

impl Default for Scratch {
    fn default() -> Self {
        // A container may have no writable directory.
        let in_memory = if tempfile::tempfile().is_ok() { IN_MEMORY } else { usize::MAX };
        Self(BufWriter::new(SpooledTempFile::new(in_memory)))
    }
}

impl Scratch {
    pub(super) fn append(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.0.write_all(bytes).map_err(failed)
    }

    pub(super) fn reader(&mut self) -> Result<BufReader<&mut SpooledTempFile>, String> {
        self.0.rewind().map_err(failed)?;
        Ok(BufReader::new(self.0.get_mut()))
    }
}

/// Values that are pushed first, and then read any number of times. Each is stored after its length.
pub(super) struct Spool<T> {
    file: Scratch,
    len: usize,
    values: PhantomData<T>,
}

impl<T> Default for Spool<T> {
    fn default() -> Self {
        Self { file: Scratch::default(), len: 0, values: PhantomData }
    }
}

/// A value's place in a grouping. This is all that stays in memory of it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Member {
    /// First 128 bits of its key's hash, and then the offset of the group's first value.
    group: [u64; 2],
    offset: u64,
}

impl<T: Serialize + DeserializeOwned> Spool<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn push(&mut self, value: &T) -> Result<(), String> {
        let bytes = postcard::to_stdvec(value).map_err(failed)?;
        self.len += 1;
        self.file.append(&bytes.len().to_ne_bytes())?;
        self.file.append(&bytes)
    }

    pub(super) fn values(&mut self) -> Result<impl Iterator<Item = Result<T, String>>, String> {
        let mut cursor = Cursor { file: self.file.reader()?, offset: 0 };
        Ok((0..self.len).map(move |_| cursor.read_at(cursor.offset)))
    }

    /// Visits the values of each key together, in the order in which the keys first appear. Skips values without a key.
    pub(super) fn for_each_group<K: Hash>(
        &mut self,
        key: impl Fn(T) -> Option<K>,
        mut visit: impl FnMut(Vec<T>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut cursor = Cursor { file: self.file.reader()?, offset: 0 };
        let hasher = RandomState::new();
        let mut members = Vec::with_capacity(self.len);
        for _ in 0..self.len {
            let offset = cursor.offset;
            if let Some(key) = key(cursor.read_at(offset)?) {
                members.push(Member { group: [0, 1].map(|half| hasher.hash_one((half, &key))), offset });
            }
        }

        members.sort_unstable();
        for group in members.chunk_by_mut(|one, next| one.group == next.group) {
            let first = group[0].offset;
            for member in group {
                member.group = [first, 0];
            }
        }
        members.sort_unstable();

        for group in members.chunk_by(|one, next| one.group == next.group) {
            visit(group.iter().map(|member| cursor.read_at(member.offset)).collect::<Result<_, _>>()?)?;
        }
        Ok(())
    }
}

/// Reads values, and knows its offset without asking the file.
struct Cursor<'a> {
    file: BufReader<&'a mut SpooledTempFile>,
    offset: u64,
}

impl Cursor<'_> {
    fn read_at<T: DeserializeOwned>(&mut self, offset: u64) -> Result<T, String> {
        // A relative seek keeps the buffer.
        self.file.seek_relative(offset.cast_signed() - self.offset.cast_signed()).map_err(failed)?;
        let mut length = [0; size_of::<usize>()];
        self.file.read_exact(&mut length).map_err(failed)?;
        let mut bytes = vec![0; usize::from_ne_bytes(length)];
        self.file.read_exact(&mut bytes).map_err(failed)?;
        self.offset = offset + (length.len() + bytes.len()) as u64;
        postcard::from_bytes(&bytes).map_err(failed)
    }
}
