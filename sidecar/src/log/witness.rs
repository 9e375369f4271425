//! Counts the log's commits in a file in memory, which outlives the process but is not on the log's volume.
//!
//! A volume can lose unsynced data without a reboot. Only if the next process finds as many commits in the log as here has nothing been
//! lost. Without a witness, as in a new container, it assumes a loss. Each run has a file of its own, so that of an earlier run proves nothing.
//!
//! The file also has the intents of running writes, which spares each a commit. An intent matters only in a log that is proven to be
//! complete: after a loss every repository with a recent write is in doubt anyway. The next run moves the intents into the log.

use super::Head;
use crate::payload::checksum;
use std::{
    collections::{HashMap, HashSet},
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

const DIRECTORY: &str = "/dev/shm";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const PREFIX: &str = "quorate-witness-";
/// A running sidecar commits every second. The file of one that was killed and has not returned is deleted after this time.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

/// The file has the two counts and their checksum, and then the slots.
const COUNTS_BYTES: usize = 24;
/// Further intents are committed.
pub(super) const SLOTS: usize = 1_024;
/// An [`Intent`] and its complement.
const SLOT_BYTES: usize = 16;

/// A hash of a repository's path and of its log's end. So it stops applying when the entry is logged, and need not be erased.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Intent(u64);

impl Intent {
    const NONE: Self = Self(0);

    pub(super) fn after(path: &[u8], head: &Head) -> Self {
        Self(checksum::of(path, checksum::of(&head.index().to_be_bytes(), head.log)).max(1))
    }

    fn encode(self) -> [u8; SLOT_BYTES] {
        (u128::from(self.0) << 64 | u128::from(!self.0)).to_be_bytes()
    }

    fn decode(slot: &[u8; SLOT_BYTES]) -> Option<Self> {
        Some(Self(u64::from_be_bytes(*slot.first_chunk()?))).filter(|intent| intent.encode() == *slot)
    }
}

struct Slots {
    by_path: HashMap<Arc<str>, (usize, Intent)>,
    free: Vec<usize>,
}

#[derive(Clone, Copy)]
pub(super) struct Counts {
    pub(super) committed: u64,
    pub(super) synced: u64,
}

/// Dropping it deletes the file.
pub(super) struct Witness {
    file: File,
    path: PathBuf,
    slots: Mutex<Slots>,
}

/// A witness holds for one directory and one boot, so not for a copy of either. The run is random, so other users cannot take the name first.
pub(super) fn path(log: &Path, run: u64) -> io::Result<PathBuf> {
    let boot = checksum::of(&fs::read(BOOT_ID).unwrap_or_default(), run);
    let name = checksum::of(log.canonicalize()?.as_os_str().as_encoded_bytes(), boot);
    Ok(Path::new(DIRECTORY).join(format!("{PREFIX}{name:016x}")))
}

/// Anyone can create files in the directory.
fn own_file(path: &Path) -> Option<fs::Metadata> {
    path.symlink_metadata().ok().filter(|file| file.is_file() && file.uid() == rustix::process::geteuid().as_raw())
}

/// On a disk the witness could go back in time together with the log.
fn is_in_memory() -> bool {
    #[cfg(target_os = "linux")]
    {
        const TMPFS_MAGIC: i128 = 0x0102_1994;
        rustix::fs::statfs(DIRECTORY).is_ok_and(|system| i128::from(system.f_type) == TMPFS_MAGIC)
    }
    #[cfg(not(target_os = "linux"))]
    false
}

pub(super) fn read(path: &Path) -> Option<(Counts, HashSet<Intent>)> {
    own_file(path)?;
    let bytes = fs::read(path).ok().filter(|bytes| bytes.len() == COUNTS_BYTES + SLOTS * SLOT_BYTES)?;
    let (sealed, slots) = bytes.split_at(COUNTS_BYTES);
    let ([committed, synced], []) = checksum::unseal(sealed, 0)?.as_chunks() else { return None };
    let mut intents: HashSet<_> = slots.as_chunks().0.iter().map(Intent::decode).collect::<Option<_>>()?;
    intents.remove(&Intent::NONE);
    Some((Counts { committed: u64::from_be_bytes(*committed), synced: u64::from_be_bytes(*synced) }, intents))
}

fn remove_abandoned() {
    let files = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    for file in files.filter(|file| file.file_name().to_string_lossy().starts_with(PREFIX)) {
        let age = own_file(&file.path()).and_then(|file| file.modified().ok()?.elapsed().ok());
        if age > Some(ABANDONED_AFTER) {
            _ = fs::remove_file(file.path());
        }
    }
}

impl Witness {
    pub(super) fn create(path: PathBuf, counts: Counts) -> io::Result<Self> {
        if !is_in_memory() {
            return Err(io::Error::other(format!("{DIRECTORY} is no tmpfs")));
        }
        remove_abandoned();
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        let slots = Mutex::new(Slots { by_path: HashMap::new(), free: (0..SLOTS).rev().collect() });
        let witness = Self { file, path, slots };
        // Takes all its pages, so that a full tmpfs fails no commit.
        witness.write_slots(0, &Intent::NONE.encode().repeat(SLOTS))?;
        witness.write(counts)?;
        Ok(witness)
    }

    pub(super) fn write(&self, counts: Counts) -> io::Result<()> {
        let bytes = [counts.committed, counts.synced].map(u64::to_be_bytes).concat();
        self.file.write_all_at(&checksum::seal(bytes, 0), 0)
    }

    fn write_slots(&self, first: usize, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, (COUNTS_BYTES + first * SLOT_BYTES) as u64)
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether it had room.
    pub(super) fn note(&self, path: &Arc<str>, head: &Head) -> io::Result<bool> {
        let mut slots = self.slots();
        let Some(slot) = slots.by_path.get(path).map(|(slot, _)| *slot).or_else(|| slots.free.pop()) else {
            return Ok(false);
        };
        let intent = Intent::after(path.as_bytes(), head);
        slots.by_path.insert(Arc::clone(path), (slot, intent));
        self.write_slots(slot, &intent.encode()).map(|()| true)
    }

    pub(super) fn has(&self, path: &str, head: &Head) -> bool {
        self.slots().by_path.get(path).is_some_and(|(_, intent)| *intent == Intent::after(path.as_bytes(), head))
    }

    /// After the commit of this head, which says itself whether there is an intent.
    pub(super) fn forget(&self, path: &str, head: &Head) -> io::Result<()> {
        let mut slots = self.slots();
        let Some((slot, intent)) = slots.by_path.remove(path) else { return Ok(()) };
        slots.free.push(slot);
        if intent == Intent::after(path.as_bytes(), head) {
            self.write_slots(slot, &Intent::NONE.encode())?;
        }
        Ok(())
    }

    pub(super) fn intents(&self) -> HashSet<Intent> {
        self.slots().by_path.values().map(|(_, intent)| *intent).collect()
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        _ = fs::remove_file(&self.path);
    }
}
