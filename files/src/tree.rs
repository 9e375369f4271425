//! The metadata of a repository's files, and the operations that change files. Operations name inodes and absolute offsets, so a
//! sequence of them can be applied again from any earlier point.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An inode's number. An image never reuses one.
pub(crate) type Ino = u64;

pub(crate) const ROOT: Ino = 1;
/// Maximum size of a file, holes included: 8 TiB, which ext4 and XFS can hold.
pub(crate) const FILE_BYTES_MAX: u64 = 8 << 40;
/// Maximum number of inodes in a repository.
pub(crate) const INODES_MAX: usize = 1_000_000;
/// Maximum length of a name in a directory.
pub(crate) const NAME_BYTES_MAX: usize = 255;

pub(crate) fn is_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && name.len() <= NAME_BYTES_MAX && !name.contains(&b'/') && !name.contains(&0)
}

/// Owners are not stored: all files belong to the program's user, which may differ between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    /// The permission bits.
    pub(crate) mode: u16,
    /// Nanoseconds since the Unix epoch.
    pub(crate) modified: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Content {
    File { size: u64 },
    Directory(BTreeMap<Bytes, Ino>),
    Symlink(Bytes),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inode {
    pub(crate) content: Content,
    pub(crate) attributes: Attributes,
}

impl Inode {
    /// `None` unless it is a directory.
    pub(crate) fn entries(&self) -> Option<&BTreeMap<Bytes, Ino>> {
        if let Content::Directory(entries) = &self.content { Some(entries) } else { None }
    }
}

/// Those of one system call, such as the two links of a rename, are always in one cut.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Makes an empty file, an empty directory or a symbolic link, without a name.
    Create {
        ino: Ino,
        inode: Inode,
    },
    /// Sets or removes a directory's entry.
    Link {
        parent: Ino,
        name: Bytes,
        target: Option<Ino>,
    },
    /// Extends the file if necessary.
    Write {
        ino: Ino,
        offset: u64,
        data: Bytes,
    },
    Resize {
        ino: Ino,
        size: u64,
    },
    SetAttributes {
        ino: Ino,
        attributes: Attributes,
    },
    /// Frees an inode that has no name and is not open. The opening of a run frees all without a name.
    Free {
        ino: Ino,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tree {
    pub(crate) inodes: BTreeMap<Ino, Inode>,
    /// Above all inodes that it has ever had.
    pub(crate) next: Ino,
}

impl Default for Tree {
    fn default() -> Self {
        let attributes = Attributes { mode: 0o700, modified: 0 };
        let root = Inode { content: Content::Directory(BTreeMap::new()), attributes };
        Self { inodes: [(ROOT, root)].into(), next: ROOT + 1 }
    }
}

impl Tree {
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.inodes.len() == 1
    }

    /// `None`: the operation names an inode that is missing or of another kind, and nothing has changed.
    #[must_use]
    pub(crate) fn apply(&mut self, operation: &Operation) -> Option<()> {
        match operation {
            Operation::Create { ino, inode } => {
                self.next = self.next.max(ino.checked_add(1)?);
                self.inodes.insert(*ino, inode.clone());
            }
            Operation::Link { parent, name, target } => {
                let Content::Directory(entries) = &mut self.inodes.get_mut(parent)?.content else { return None };
                match target {
                    Some(target) => entries.insert(name.clone(), *target),
                    None => entries.remove(name),
                };
            }
            Operation::Write { ino, offset, data } => {
                let size = self.size_mut(*ino)?;
                *size = offset.checked_add(data.len() as u64)?.max(*size);
            }
            Operation::Resize { ino, size } => *self.size_mut(*ino)? = *size,
            Operation::SetAttributes { ino, attributes } => self.inodes.get_mut(ino)?.attributes = *attributes,
            Operation::Free { ino } => _ = self.inodes.remove(ino)?,
        }
        Some(())
    }

    fn size_mut(&mut self, ino: Ino) -> Option<&mut u64> {
        if let Content::File { size } = &mut self.inodes.get_mut(&ino)?.content { Some(size) } else { None }
    }
}
