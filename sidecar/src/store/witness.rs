//! Counts the log's commits in a file in memory, which outlives the process but is not on the log's volume.
//!
//! A volume can lose unsynced data without a reboot. Only if the next process finds as many commits in the log as here has nothing been
//! lost. Without a witness, as in a new container, it assumes a loss. Each run has a file of its own, so an outdated one proves nothing.

use crate::checksum;
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

const DIRECTORY: &str = "/dev/shm";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const PREFIX: &str = "quorate-witness-";
/// A running sidecar commits every second. The file of one that was killed and has not returned is deleted after this time.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy)]
pub(super) struct Counts {
    pub(super) committed: u64,
    pub(super) synced: u64,
}

/// Dropping it deletes the file.
pub(super) struct Witness {
    file: File,
    path: PathBuf,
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

pub(super) fn read(path: &Path) -> Option<Counts> {
    own_file(path)?;
    let sealed = fs::read(path).ok()?;
    let ([committed, synced], []) = checksum::unseal(&sealed, 0)?.as_chunks() else { return None };
    Some(Counts { committed: u64::from_be_bytes(*committed), synced: u64::from_be_bytes(*synced) })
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
        let witness = Self { file: File::options().write(true).create_new(true).mode(0o600).open(&path)?, path };
        // Takes the file's only page, so that a full tmpfs fails no commit.
        witness.write(counts)?;
        Ok(witness)
    }

    pub(super) fn write(&self, counts: Counts) -> io::Result<()> {
        let bytes = [counts.committed, counts.synced].map(u64::to_be_bytes).concat();
        self.file.write_all_at(&checksum::seal(bytes, 0), 0)
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        _ = fs::remove_file(&self.path);
    }
}
