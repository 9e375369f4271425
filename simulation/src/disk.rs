//! What a node keeps over a restart.

use crate::node::{Logs, lock};
use quorate::{
    fencing::{EpochStore as _, MemoryEpochStore},
    rules::epoch::Epoch,
};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _, Seek as _},
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

pub(crate) struct Disk {
    pub(crate) epochs: Arc<MemoryEpochStore>,
    /// Has the library's versions, or the sidecar's log.
    pub(crate) folder: PathBuf,
    pub(crate) logs: Arc<Mutex<Logs>>,
    /// What a service behind a sidecar has stored with its last write to each repository.
    pub(crate) positions: Arc<Mutex<BTreeMap<i64, String>>>,
    /// Counts the boots of the machine.
    pub(crate) boot: u32,
}

impl Disk {
    pub(crate) fn empty(folder: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&folder)?;
        Ok(Self { epochs: Arc::default(), folder, logs: Arc::default(), positions: Arc::default(), boot: 0 })
    }

    /// A copy that goes on separately.
    pub(crate) fn copy(&self, folder: PathBuf) -> io::Result<Self> {
        copy(&self.folder, &folder)?;
        let (epochs, logs) = (MemoryEpochStore::clone(&self.epochs), lock(&self.logs).clone());
        Ok(Self {
            epochs: Arc::new(epochs),
            folder,
            logs: Arc::new(Mutex::new(logs)),
            positions: Arc::new(Mutex::new(lock(&self.positions).clone())),
            boot: self.boot,
        })
    }

    /// The last epoch that the node has accepted.
    pub(crate) fn last_epoch(&self) -> Option<Epoch> {
        self.epochs.report().highest
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        return fs::read_dir(from)?
            .try_for_each(|file| file.and_then(|file| copy(&file.path(), &to.join(file.file_name()))));
    }
    let (mut from, mut to) = (File::open(from)?, File::create(to)?);
    let filled = filled(&from);
    from.rewind()?;
    io::copy(&mut (&from).take(filled), &mut to)?;
    to.set_len(from.metadata()?.len())
}

/// The length up to the first hole. A sidecar's journal ends with one of 64 MiB.
pub(crate) fn filled(file: &File) -> u64 {
    // SAFETY: the descriptor is open.
    u64::try_from(unsafe { libc::lseek(file.as_raw_fd(), 0, libc::SEEK_HOLE) }).unwrap_or(u64::MAX)
}
