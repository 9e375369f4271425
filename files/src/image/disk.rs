//! The image's files, whose errors name them and tell damage from conditions that pass.

use rustix::{
    fs::{Advice, FallocateFlags, OFlags},
    io::Errno,
};
use std::{
    fmt::Display,
    fs,
    io::{self, ErrorKind},
    num::NonZeroU64,
    os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

/// The alignment of the buffer, offset and length of a direct read.
const DIRECT_ALIGNMENT: usize = 4_096;

/// The disk does not have what was written to it. Only an import or a restore repairs that.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Damage(String);

pub(super) fn damage(path: &Path, why: impl Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, Damage(format!("{}: {why}", path.display())))
}

pub(super) fn is_damage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Damage>())
}

pub(super) fn named(path: &Path, error: io::Error) -> io::Error {
    match (error.kind(), Errno::from_io_error(&error)) {
        (ErrorKind::NotFound, _) => damage(path, "it is missing"),
        (ErrorKind::UnexpectedEof, _) => damage(path, "it is truncated"),
        (_, Some(Errno::IO | Errno::UCLEAN | Errno::BADMSG)) => damage(path, error),
        (kind, _) => io::Error::new(kind, format!("{}: {error}", path.display())),
    }
}

/// Precedes a write of so many bytes.
pub(super) fn check_room(path: &Path, bytes: u64) -> io::Result<()> {
    #[cfg(test)]
    super::tests::disk::check_room(path, bytes)?;
    quorate_sidecar::built_in::check_room(path, bytes)
}

pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| named(path, error))?;
    sync_directory(&path.join(".."))
}

pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    let directory = fs::File::open(path).map_err(|error| named(path, error))?;
    sync(path, || directory.sync_all())
}

/// After a failure the kernel may have dropped the data, and still show it in its cache.
fn sync(path: &Path, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    #[cfg(test)]
    let call = || super::tests::disk::sync(path).unwrap_or_else(call);
    call().map_err(|error| damage(path, format_args!("fsync has failed: {error}")))
}

/// Durably, within one directory.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to).map_err(|error| named(from, error))?;
    sync_directory(&to.with_file_name("."))
}

/// Atomically and durably.
pub(super) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let draft = File::open_or_create(path.with_extension("tmp"))?;
    draft.truncate(0)?;
    draft.write(0, content)?;
    draft.sync()?;
    rename(&draft.path, path)
}

pub(super) struct File {
    file: fs::File,
    pub(super) path: PathBuf,
}

impl File {
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        Self::open_with(&mut fs::File::options(), path)
    }

    pub(super) fn open_or_create(path: PathBuf) -> io::Result<Self> {
        Self::open_with(fs::File::options().create(true).mode(0o600), path)
    }

    fn open_with(options: &mut fs::OpenOptions, path: PathBuf) -> io::Result<Self> {
        let file = options.read(true).write(true).open(&path).map_err(|error| named(&path, error))?;
        Ok(Self { file, path })
    }

    fn named<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.map_err(|error| named(&self.path, error))
    }

    pub(super) fn length(&self) -> io::Result<u64> {
        Ok(self.named(self.file.metadata())?.len())
    }

    pub(super) fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.named(self.file.read_exact_at(&mut bytes, offset))?;
        Ok(bytes)
    }

    /// Reads the disk itself, at an aligned offset. The page cache keeps its copy, which may be the last intact one.
    pub(super) fn read_uncached(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        match self.read_direct(offset, length) {
            // The file system has no direct I/O, so the cached copy must go. Only clean pages can be evicted.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                // A descriptor reports a failed writeback once, and the next checkpoint must see it too.
                Self::open(self.path.clone())?.sync()?;
                let evicted = NonZeroU64::new(length.next_multiple_of(DIRECT_ALIGNMENT) as u64);
                _ = rustix::fs::fadvise(&self.file, offset, evicted, Advice::DontNeed);
                self.read(offset, length)
            }
            result => self.named(result),
        }
    }

    /// The kernel first writes the dirty pages of the range.
    fn read_direct(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let file = fs::File::options().read(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(&self.path)?;
        let padded = length.next_multiple_of(DIRECT_ALIGNMENT);
        let mut buffer = vec![0; padded + DIRECT_ALIGNMENT];
        let start = buffer.as_ptr().align_offset(DIRECT_ALIGNMENT);
        let aligned = &mut buffer[start..][..padded];
        let mut filled = 0;
        while filled < length {
            match rustix::io::retry_on_intr(|| {
                rustix::io::pread(&file, &mut aligned[filled..], offset + filled as u64)
            })? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                bytes => filled += bytes,
            }
        }
        Ok(aligned[..length].to_vec())
    }

    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.named(self.file.write_all_at(bytes, offset))
    }

    pub(super) fn truncate(&self, length: u64) -> io::Result<()> {
        self.named(self.file.set_len(length))
    }

    /// Returns the space to the file system, if that can punch holes.
    pub(super) fn discard(&self, offset: u64, length: u64) {
        _ = rustix::fs::fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length);
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        if self.named(self.file.metadata())?.nlink() == 0 {
            return Err(damage(&self.path, "it was deleted"));
        }
        sync(&self.path, || self.file.sync_data())
    }
}
