//! Gives space back to a disk that is short of it, where trimming the log is not enough.

use crate::{
    log::{Store, damage::if_found},
    payload::disk::{Disk, Need},
};
use std::{fs, io, path::Path, sync::atomic::Ordering};

/// How the files of entries begin: `e` in hexadecimal.
const ENTRY_PREFIX: &str = "65";

impl Store {
    /// Whether deleted records may take up a good part of the room. fjall compacts only as new records arrive. Does not block.
    pub(crate) fn may_need_compaction(&self) -> bool {
        self.table_bytes.load(Ordering::Relaxed) > (self.disk.room().free / 2).max(2 * self.entry_bytes())
    }

    /// Rewrites the tables if that frees a third of them, and if the new ones fit beside the old ones.
    pub(crate) fn compact_if_worthwhile(&self) -> io::Result<()> {
        let records = self.records()?;
        let mut live = 0;
        for row in records.prefix(&[]) {
            let (key, value) = row?;
            live += (key.len() + value.len()) as u64;
        }
        let fits = self.disk.measure().free > live + live / 4;
        if fits && live < records.keys.disk_space() / 3 * 2 { records.compact() } else { Ok(()) }
    }
}

/// A log on a full disk can be neither opened nor trimmed, so this deletes the bodies of its oldest entries. Those entries are then
/// unreadable, and a replica that lacks them imports a snapshot.
pub(in crate::log) fn make_room_to_open(disk: &Disk, bodies: &Path) -> io::Result<()> {
    if disk.measure().shortfall(Need::Serving) == 0 {
        return Ok(());
    }
    let mut files = Vec::new();
    for file in if_found(fs::read_dir(bodies))?.into_iter().flatten() {
        let file = file?;
        if file.file_name().to_string_lossy().starts_with(ENTRY_PREFIX) {
            files.push((file.metadata()?.modified()?, file.path()));
        }
    }
    files.sort();
    for (_, file) in files {
        fs::remove_file(file)?;
        if disk.measure().shortfall(Need::Retention) == 0 {
            break;
        }
    }
    Ok(())
}
