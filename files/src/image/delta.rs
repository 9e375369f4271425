//! Snapshots between replicas, without the blocks that the receiver has.
//!
//! The receiver's inventory is the sorted fingerprints of its blocks. A snapshot is the format's version, the length of the packed
//! [`Manifest`], the manifest, and in its order the contents of the blocks that the inventory lacks.

use super::{
    blocks::{Blocks, Place},
    checkpoint::{Entry, Manifest},
    disk::check_room,
    pool::{BLOCK_BYTES, Block, SCRUB_BATCH, check_on_disk},
    state::{PAGE_BYTES, State},
};
use crate::cut::{VERSION, pack, unpack};
use quorate_sidecar::built_in::Reuse;
use std::{
    io::{self, Read, Write},
    sync::Arc,
};
use tokio::sync::oneshot;

fn lists(inventory: &[u8], fingerprint: u128) -> bool {
    inventory.as_chunks().0.binary_search(&fingerprint.to_be_bytes()).is_ok()
}

pub(super) fn export(state: &State, inventory: oneshot::Receiver<Vec<u8>>, output: &mut dyn Write) -> io::Result<()> {
    output.write_all(&[VERSION])?;
    output.flush()?;
    let inventory = inventory.blocking_recv().map_err(io::Error::other)?;

    let manifest = pack(&Manifest::of(state))?;
    output.write_all(&(manifest.len() as u32).to_le_bytes())?;
    output.write_all(&manifest)?;
    drop(manifest);
    let mut lacking = state.blocks.of(..).filter(|(place, block)| !lists(&inventory, place.fingerprint(block.hash)));
    lacking.try_for_each(|(_, block)| output.write_all(&block.read()?))
}

/// The blocks that are intact both on disk and in the page cache.
fn intact<'a>(batch: &[(Place, &'a Arc<Block>)]) -> impl Iterator<Item = (Place, &'a Arc<Block>)> {
    let is_batch_intact = check_on_disk(batch.iter().map(|(_, block)| *block)).is_ok();
    let on_disk = batch.iter().copied().filter(move |(_, block)| is_batch_intact || check_on_disk([*block]).is_ok());
    on_disk.filter(|(_, block)| block.read().is_ok())
}

pub(super) fn inventory(state: &State, reuse: Reuse) -> Vec<u8> {
    let mut blocks = Vec::from_iter(state.blocks.of(..));
    if reuse == Reuse::Scrubbed {
        blocks = blocks.chunks(SCRUB_BATCH).flat_map(intact).collect();
    }
    let mut fingerprints: Vec<_> =
        blocks.iter().map(|(place, block)| place.fingerprint(block.hash).to_be_bytes()).collect();
    fingerprints.sort_unstable();
    fingerprints.into_flattened()
}

fn read_manifest(input: &mut dyn Read) -> io::Result<Manifest<'static>> {
    let mut head = [0; 5];
    input.read_exact(&mut head)?;
    // The packed manifest repeats the version.
    let [_version, length @ ..] = head;
    let mut packed = Vec::new();
    input.take(u32::from_le_bytes(length).into()).read_to_end(&mut packed)?;
    unpack(&packed)
}

pub(super) fn import(former: &State, inventory: &[u8], input: &mut dyn Read) -> io::Result<State> {
    let manifest = read_manifest(input)?;
    let pool = &former.blocks.pool;
    let kept = |entry: &Entry| {
        former.blocks.get(entry.place).filter(|_| lists(inventory, entry.place.fingerprint(entry.hash)))
    };
    let lacking = manifest.entries().filter(|entry| kept(entry).is_none());
    check_room(&pool.file.path, lacking.map(|entry| u64::from(entry.length).next_multiple_of(PAGE_BYTES)).sum())?;

    let mut blocks = Blocks::new(Arc::clone(pool));
    let mut fetched = 0;
    for entry in manifest.entries() {
        if let Some(block) = kept(&entry) {
            blocks.insert(entry.place, Arc::clone(block));
            continue;
        }
        let mut content = vec![0; BLOCK_BYTES.min(entry.length.into()) as usize];
        input.read_exact(&mut content)?;
        let block = pool.store(&content)?;
        if block.hash != entry.hash {
            return Err(io::Error::other("a block of the snapshot does not match its checksum"));
        }
        blocks.insert(entry.place, block);
        fetched += 1;
        pool.pace(fetched)?;
    }
    if input.read(&mut [0])? > 0 {
        return Err(io::Error::other("the snapshot has more blocks than its manifest"));
    }
    tracing::info!(fetched, kept = manifest.entries().count() - fetched, "the blocks of a snapshot have arrived");
    Ok(State::new(manifest.metadata.into_owned(), blocks))
}
