//! Builds a tree from a tar archive. No name in the archive ever reaches the node's file system.

use super::members::{Member, Members, invalid};
use crate::{
    image::{
        blocks::{Blocks, split},
        disk::check_room,
        rows::HIDDEN,
        state::{Metadata, State},
    },
    symlink::stays_inside,
    tree::{Attributes, Content, INODES_MAX, Ino, Inode, NAME_BYTES_MAX, Operation, ROOT, Tree, is_name},
};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    io::{self, Read},
    sync::Arc,
};
use tar::EntryType;

/// Linux's limit for the target of a symbolic link.
const TARGET_BYTES_MAX: usize = 4_095;
/// Of a directory that the archive has no member for.
const IMPLIED: Attributes = Attributes { mode: 0o700, modified: 0 };

/// Takes an inode, an offset and data.
type Sink<'a> = &'a mut dyn FnMut(Ino, u64, &[u8]) -> io::Result<()>;

/// The archive's files, with the former request table unless that is damaged.
pub(in crate::image) fn restore(former: &State, input: &mut dyn Read) -> io::Result<State> {
    let mut metadata = Metadata::default();
    let mut blocks = Blocks::new(Arc::clone(&former.blocks.pool));
    match former.blocks.of(HIDDEN..).try_for_each(|(_, block)| block.read().map(drop)) {
        Ok(()) => {
            metadata.rows = former.metadata.rows.clone();
            former.blocks.of(HIDDEN..).for_each(|(place, block)| blocks.insert(place, Arc::clone(block)));
        }
        Err(error) => tracing::error!(%error, "the restore drops a damaged request table"),
    }
    metadata.rows.mark_restored();

    let empty = Tree { next: former.metadata.tree.next, ..Tree::default() };
    let mut written = 0;
    metadata.tree = read(input, empty, &mut |ino, offset, data| {
        check_room(&blocks.pool.file.path, data.len() as u64)?;
        blocks.write(ino, offset, data)?;
        written += 1;
        blocks.pool.pace(written)
    })?;
    let mut state = State::new(metadata, blocks);
    // A later member replaces an earlier one with its path.
    state.free_nameless()?;
    Ok(state)
}

pub(in crate::image) fn read(input: &mut dyn Read, mut tree: Tree, write: Sink) -> io::Result<Tree> {
    let mut members = Members::new(input);
    while let Some(member) = members.next()? {
        let ino =
            add(&mut tree, &member).map_err(|why| invalid(format!("{} in the archive: {why}", shown(&member.path))))?;
        for (place, range) in member.extents.iter().flat_map(|&(offset, length)| split(ino, offset, length as usize)) {
            write(ino, place.offset() + range.start as u64, &members.read(range.len())?)?;
        }
    }
    Ok(tree)
}

fn shown(path: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&path[..path.len().min(300)]))
}

fn names(path: &[u8]) -> Result<Vec<&[u8]>, String> {
    let names: Vec<_> = path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
    if path.starts_with(b"/") || names.contains(&&b".."[..]) {
        return Err("paths must be relative, and without `..`".to_owned());
    } else if !names.iter().all(|name| is_name(name)) {
        return Err(format!("a name may have {NAME_BYTES_MAX} bytes, and no NUL"));
    }
    Ok(names)
}

fn child(tree: &Tree, parent: Ino, name: &[u8]) -> Option<Ino> {
    tree.inodes.get(&parent)?.entries()?.get(name).copied()
}

fn is_directory(tree: &Tree, ino: Ino) -> bool {
    tree.inodes.get(&ino).and_then(Inode::entries).is_some()
}

fn apply(tree: &mut Tree, operation: Operation) -> Result<(), String> {
    tree.apply(&operation).ok_or_else(|| "its parent is not a directory".to_owned())
}

fn create(tree: &mut Tree, content: Content, attributes: Attributes) -> Result<Ino, String> {
    if tree.inodes.len() >= INODES_MAX {
        return Err(format!("a repository may have {INODES_MAX} files and directories"));
    }
    let ino = tree.next;
    apply(tree, Operation::Create { ino, inode: Inode { content, attributes } }).map(|()| ino)
}

fn link(tree: &mut Tree, parent: Ino, name: &[u8], ino: Ino) -> Result<Ino, String> {
    apply(tree, Operation::Link { parent, name: Bytes::copy_from_slice(name), target: Some(ino) }).map(|()| ino)
}

/// Creates the missing directories. Follows no symbolic link.
fn directory(tree: &mut Tree, names: &[&[u8]]) -> Result<Ino, String> {
    names.iter().try_fold(ROOT, |parent, name| match child(tree, parent, name) {
        Some(ino) if is_directory(tree, ino) => Ok(ino),
        Some(_) => Err(format!("{} is not a directory", shown(name))),
        None => {
            create(tree, Content::Directory(BTreeMap::new()), IMPLIED).and_then(|ino| link(tree, parent, name, ino))
        }
    })
}

fn add(tree: &mut Tree, member: &Member) -> Result<Ino, String> {
    let Member { kind, attributes, size, .. } = *member;
    let path = names(&member.path)?;
    if kind == EntryType::Directory {
        let ino = directory(tree, &path)?;
        return apply(tree, Operation::SetAttributes { ino, attributes }).map(|()| ino);
    }

    let (name, parents) = path.split_last().ok_or("it has no name")?;
    let parent = directory(tree, parents)?;
    if child(tree, parent, name).is_some_and(|ino| is_directory(tree, ino)) {
        return Err("a directory has the same path".to_owned());
    }
    let ino = match kind {
        EntryType::Regular => create(tree, Content::File { size }, attributes)?,
        EntryType::Symlink => create(tree, Content::Symlink(member.target.clone().into()), attributes)?,
        EntryType::Link => {
            let found = names(&member.target)?.iter().try_fold(ROOT, |parent, name| child(tree, parent, name));
            let file = found.filter(|ino| !is_directory(tree, *ino));
            file.ok_or_else(|| format!("it is a hard link to {}, which is no earlier file", shown(&member.target)))?
        }
        other => return Err(format!("its type is {other:?}, and only files, directories and links are allowed")),
    };
    // A hard link can put a symbolic link at another depth.
    if let Some(Inode { content: Content::Symlink(target), .. }) = tree.inodes.get(&ino) {
        check_symlink(parents.len(), target)?;
    }
    link(tree, parent, name, ino)
}

fn check_symlink(depth: usize, target: &[u8]) -> Result<(), String> {
    if !(1..=TARGET_BYTES_MAX).contains(&target.len()) || target.contains(&0) {
        return Err(format!("the target of a symbolic link must have 1 to {TARGET_BYTES_MAX} bytes, and no NUL"));
    } else if !stays_inside(depth, target) {
        return Err(format!(
            "it is a symbolic link to {}, which can lead outside the directory: a target must be relative, with `..` only at its start",
            shown(target)
        ));
    }
    Ok(())
}
