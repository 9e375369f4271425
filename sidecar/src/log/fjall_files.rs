//! All that depends on the files of fjall 3. Before fjall opens them, this checks what it would trust: it allocates by lengths that it has
//! not verified, which aborts the process, and it refuses a journal whose unsynced end is torn.

use super::damage::if_found;
use crate::payload::damage::{classify, damaged};
use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read as _, Seek as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// The content of the file `version`, and the last bytes of each batch in a journal.
const MAGIC: &[u8] = b"FJL\x03";
const BATCH_START: u8 = 1;
const BATCH_ITEM: u8 = 2;
const BATCH_END: u8 = 3;
/// Far above the number of sections in a table.
const SECTIONS_MAX: u32 = 1_000;

/// Whether fjall has finished creating the directory.
pub(super) fn exists(log: &Path) -> io::Result<bool> {
    log.join("version").try_exists()
}

fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    if_found(fs::read_dir(directory))?.into_iter().flatten().map(|child| Ok(child?.path())).collect()
}

fn journal_number(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(".jnl")?.parse().ok()
}

/// The only file with unsynced commits: fjall syncs a journal before it begins the next. Its own sync would block every commit meanwhile.
pub(super) fn open_journal(log: &Path) -> io::Result<File> {
    let last = children(log)?.into_iter().filter_map(|path| Some((journal_number(&path)?, path))).max();
    let (_, journal) = last.ok_or_else(|| damaged("its journal is missing"))?;
    File::options().write(true).open(journal)
}

/// Cuts each journal off at its first unreadable batch. `is_end_known`: whether the caller will notice if that loses synced commits.
pub(super) fn prepare(log: &Path, is_end_known: bool) -> io::Result<()> {
    if fs::read(log.join("version"))? != MAGIC {
        return Err(damaged("its file `version` is unreadable"));
    }
    for keyspace in children(&log.join("keyspaces"))?.iter().filter(|path| path.is_dir()) {
        check_manifest(keyspace).map_err(classify)?;
        for table in children(&keyspace.join("tables"))? {
            if section_count(&File::open(table)?) > Some(SECTIONS_MAX) {
                return Err(damaged("the index of a table is unreadable"));
            }
        }
    }

    for journal in children(log)?.into_iter().filter(|path| journal_number(path).is_some()) {
        let mut reader = BufReader::with_capacity(64 << 10, File::options().read(true).write(true).open(journal)?);
        let length = readable_length(&mut reader)?;
        if !is_end_known {
            // A killed process leaves at most the beginning of one batch.
            let mut rest = Vec::new();
            reader.seek(io::SeekFrom::Start(length))?;
            reader.by_ref().take(4 << 20).read_to_end(&mut rest)?;
            if rest.windows(MAGIC.len()).any(|bytes| bytes == MAGIC) {
                return Err(damaged(format!("its journal is unreadable at byte {length}")));
            }
        }
        reader.get_ref().set_len(length)?;
    }
    Ok(())
}

/// The file `current` has the number and the checksum of the list of tables.
fn check_manifest(keyspace: &Path) -> io::Result<()> {
    let Some(mut current) = if_found(File::open(keyspace.join("current")))? else { return Ok(()) };
    let number = u64::from_le_bytes(read_array(&mut current)?);
    let checksum = u128::from_le_bytes(read_array(&mut current)?);
    if xxh3_128(&fs::read(keyspace.join(format!("v{number}")))?) != checksum {
        return Err(damaged("the checksum of its list of tables does not match"));
    }
    Ok(())
}

/// `None` for a table without an index, as a crash leaves it. fjall knows whether it needs that table.
fn section_count(table: &File) -> Option<u32> {
    let mut bytes = [0; 8];
    table.read_exact_at(&mut bytes, table.metadata().ok()?.len().checked_sub(16)?).ok()?;
    let index_offset = u64::from_le_bytes(bytes);
    table.read_exact_at(&mut bytes, index_offset).ok()?;
    Some(u32::from_le_bytes(bytes.strip_prefix(b"TOC!")?.try_into().ok()?))
}

fn read_array<const N: usize>(from: &mut impl io::Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

/// The length of the intact batches at the beginning of a journal.
pub(super) fn readable_length(journal: &mut impl BufRead) -> io::Result<u64> {
    let mut journal = journal.take(u64::MAX);
    loop {
        let length = u64::MAX - journal.limit();
        match is_next_batch_intact(&mut journal) {
            Ok(true) => {}
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            Ok(false) | Err(_) => return Ok(length),
        }
    }
}

fn is_next_batch_intact(journal: &mut impl BufRead) -> io::Result<bool> {
    let [BATCH_START] = read_array(journal)? else { return Ok(false) };
    let items = u32::from_le_bytes(read_array(journal)?);
    let _sequence_number: [u8; 8] = read_array(journal)?;

    let mut hash = Xxh3::new();
    for _ in 0..items {
        // Tag, kind, compression and keyspace; then the lengths of the key, the value and the stored value.
        let head @ [BATCH_ITEM, ..] = read_array::<21>(journal)? else { return Ok(false) };
        let key_length = u16::from_le_bytes(read_array(&mut &head[11..])?);
        let value_length = u32::from_le_bytes(read_array(&mut &head[17..])?);
        hash.update(&head);
        let mut item = journal.take(u64::from(key_length) + u64::from(value_length));
        while let bytes @ [_, ..] = item.fill_buf()? {
            let length = bytes.len();
            hash.update(bytes);
            item.consume(length);
        }
    }

    let [BATCH_END] = read_array(journal)? else { return Ok(false) };
    Ok(u64::from_le_bytes(read_array(journal)?) == hash.digest() && read_array::<4>(journal)? == MAGIC)
}
