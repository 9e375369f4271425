//! What a node keeps over a restart.

use crate::node::{Logs, lock};
use quorate::{
    fencing::{EpochStore as _, MemoryEpochStore},
    rules::epoch::Epoch,
};
use std::{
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
    /// Counts the boots of the machine.
    pub(crate) boot: u32,
}

impl Disk {
    pub(crate) fn empty(folder: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&folder)?;
        Ok(Self { epochs: Arc::default(), folder, logs: Arc::default(), boot: 0 })
    }

    /// A copy that goes on separately.
    pub(crate) fn copy(&self, folder: PathBuf) -> io::Result<Self> {
        copy(&self.folder, &folder)?;
        let (epochs, logs) = (MemoryEpochStore::clone(&self.epochs), lock(&self.logs).clone());
        Ok(Self { epochs: Arc::new(epochs), folder, logs: Arc::new(Mutex::new(logs)), boot: self.boot })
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
    // A sidecar's journal ends with a hole of 64 MiB.
    let (mut from, mut to) = (File::open(from)?, File::create(to)?);
    // SAFETY: the descriptor is open.
    let filled = unsafe { libc::lseek(from.as_raw_fd(), 0, libc::SEEK_HOLE) };
    from.rewind()?;
    io::copy(&mut (&from).take(u64::try_from(filled).unwrap_or(u64::MAX)), &mut to)?;
    to.set_len(from.metadata()?.len())
}
