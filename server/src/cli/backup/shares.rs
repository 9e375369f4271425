//! File operations that network shares may lack. A backup does without them, but not without the fsync of its files.

use crate::cli::print::note;
use rustix::io::Errno;
use std::{
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    sync::Once,
};

fn is_unsupported(error: &io::Error) -> bool {
    let known = [Errno::NOSYS, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOLCK, Errno::INVAL];
    Errno::from_io_error(error).is_some_and(|errno| known.contains(&errno))
}

/// Locks a file until it is closed, if its file system has locks.
pub(super) fn lock(file: &File) -> Result<(), TryLockError> {
    static WARNING: Once = Once::new();
    match file.try_lock() {
        Err(TryLockError::Error(error)) if is_unsupported(&error) => {
            WARNING.call_once(|| note("this file system has no locks, so run one command at a time on it"));
            Ok(())
        }
        locked => locked,
    }
}

/// Makes a directory's entries durable. A share that cannot do so has stored each before it has confirmed its creation.
pub(crate) fn sync_directory(directory: &File) -> io::Result<()> {
    directory.sync_all().or_else(|error| if is_unsupported(&error) { Ok(()) } else { Err(error) })
}

/// Either way the new file outlives the first. A symbolic link would not.
pub(super) fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    if fs::hard_link(from.canonicalize()?, to).is_ok() {
        return Ok(());
    }
    // `fs::copy` would also set the mode.
    let mut copy = File::options().write(true).create_new(true).mode(0o600).open(to)?;
    io::copy(&mut File::open(from)?, &mut copy)?;
    copy.sync_data()
}
