//! A local directory as a snapshot: a tar archive, followed by its checksum.

use super::backup::CHUNK;
use aws_lc_rs::digest::{Context, SHA256};
use hyper::body::Bytes;
use quorate_files::symlink::stays_inside;
use quorate_server::words::{count, size};
use rustix::{fs::llistxattr, io::Errno};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs,
    io::{self, BufWriter, Write},
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
    time::SystemTime,
};
use tokio::sync::mpsc;

/// Maximum number of names, which are all kept in memory. A repository has no more inodes.
const NAMES_MAX: usize = 1_000_000;
/// The name in each member's header. A pax record has the real one.
const STAND_IN: &str = "member";

/// What a directory held when it was checked.
#[derive(Debug)]
pub(crate) struct Directory {
    root: PathBuf,
    /// By relative path, so each directory precedes its entries.
    entries: BTreeMap<PathBuf, Entry>,
    summary: Summary,
}

/// What the operator is told before an import.
#[derive(Debug, Default)]
struct Summary {
    files: u64,
    bytes: u64,
    directories: u64,
    links: u64,
    owners: BTreeSet<u32>,
    /// The entries with extended attributes, among them ACLs and capabilities.
    with_attributes: u64,
    first_with_attributes: Option<PathBuf>,
}

impl Summary {
    fn add(&mut self, path: &Path, metadata: &fs::Metadata) {
        self.files += u64::from(metadata.is_file());
        self.bytes += if metadata.is_file() { metadata.len() } else { 0 };
        self.directories += u64::from(metadata.is_dir());
        self.links += u64::from(metadata.is_symlink());
        self.owners.insert(metadata.uid());
        if has_attributes(path) {
            self.with_attributes += 1;
            self.first_with_attributes.get_or_insert_with(|| path.to_owned());
        }
    }
}

/// SELinux labels every file, and labels the new ones again.
fn has_attributes(path: &Path) -> bool {
    let mut names = [0_u8; 1_024];
    match llistxattr(path, &mut names[..]) {
        Ok(length) => names[..length].split(|byte| *byte == 0).any(|name| !matches!(name, b"" | b"security.selinux")),
        Err(error) => error == Errno::RANGE,
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Entry {
    /// The device and the inode of a file or symbolic link with several names.
    shared: Option<(u64, u64)>,
    bytes: u64,
    modified: SystemTime,
}

fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn inspect(path: &Path, name: &Path) -> io::Result<fs::Metadata> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_symlink() {
        let target = fs::read_link(path)?;
        if !stays_inside(name.components().skip(1).count(), target.as_os_str().as_bytes()) {
            let why = format!(
                "a link to {} is not allowed: it must be relative, and stay inside the directory",
                target.display()
            );
            return Err(io::Error::other(why));
        }
    } else if metadata.is_file() {
        fs::File::open(path)?;
    } else if !metadata.is_dir() {
        return Err(io::Error::other("a socket, pipe or device is not allowed: only files, directories and links are"));
    }
    Ok(metadata)
}

/// Names and times go into pax records: in headers the crate refuses some names, rewrites the targets of links, and drops fractions of
/// seconds. `earlier_name` makes the member a hard link.
fn append(
    archive: &mut tar::Builder<impl Write>,
    path: &Path,
    name: &Path,
    earlier_name: Option<&Path>,
) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    let (sign, time) = match metadata.modified()?.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(after) => ("", after),
        Err(before) => ("-", before.duration()),
    };
    let modified = format!("{sign}{}.{:09}", time.as_secs(), time.subsec_nanos());
    let target = match earlier_name {
        None if metadata.is_symlink() => Some(fs::read_link(path)?),
        name => name.map(Path::to_owned),
    };
    let mut records = vec![("path", name.as_os_str().as_bytes()), ("mtime", modified.as_bytes())];
    records.extend(target.as_ref().map(|target| ("linkpath", target.as_os_str().as_bytes())));
    archive.append_pax_extensions(records)?;

    if metadata.is_file() && earlier_name.is_none() {
        return archive.append_file(STAND_IN, &mut fs::File::open(path)?);
    }
    let mut header = tar::Header::new_gnu();
    header.set_metadata(&metadata);
    header.set_size(0);
    if earlier_name.is_some() {
        header.set_entry_type(tar::EntryType::Link);
    }
    archive.append_data(&mut header, STAND_IN, io::empty())
}

impl Directory {
    /// Fails with the name of the first entry that a repository cannot have, or that cannot be read.
    pub(crate) fn check(root: &Path) -> io::Result<Self> {
        let mut entries = BTreeMap::new();
        let mut summary = Summary::default();
        let mut unread = vec![PathBuf::new()];
        while let Some(parent) = unread.pop() {
            let directory = root.join(&parent);
            for entry in fs::read_dir(&directory).map_err(at(&directory))? {
                let name = parent.join(entry.map_err(at(&directory))?.file_name());
                let path = root.join(&name);
                let metadata = inspect(&path, &name).map_err(at(&path))?;
                summary.add(&path, &metadata);
                if metadata.is_dir() {
                    unread.push(name.clone());
                }
                let shared = (!metadata.is_dir() && metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino()));
                entries.insert(name, Entry { shared, bytes: metadata.len(), modified: metadata.modified()? });
                if entries.len() >= NAMES_MAX {
                    return Err(at(root)(io::Error::other(format!("it must have fewer than {NAMES_MAX} entries"))));
                }
            }
        }
        Ok(Self { root: root.to_owned(), entries, summary })
    }

    /// What it holds, and warnings about what the repository will lack, a line each.
    pub(crate) fn describe(&self) -> Vec<String> {
        let Summary { files, bytes, directories, links, owners, with_attributes, first_with_attributes } =
            &self.summary;
        let mut lines = vec![format!(
            "{} has {} ({}), {} and {}",
            self.root.display(),
            count(*files, "file", "files"),
            size(*bytes),
            count(*directories, "directory", "directories"),
            count(*links, "symbolic link", "symbolic links"),
        )];
        if *files == 0 {
            lines.push(
                "warning: the program would start without data. Is this the right directory, and is it mounted?"
                    .to_owned(),
            );
        }
        if let Some(first) = first_with_attributes {
            let entries = count(*with_attributes, "entry loses", "entries lose");
            lines.push(format!("warning: {entries} extended attributes or ACLs, such as {}", first.display()));
        }
        if owners.len() > 1 {
            lines.push(format!(
                "warning: the entries have {} owners, and all will belong to the program's user",
                owners.len()
            ));
        }
        lines
    }

    /// Blocks. After an error the checksum is missing, so no supervisor takes the archive.
    pub(crate) fn send(&self, to: mpsc::Sender<Bytes>) -> io::Result<()> {
        let mut archive =
            tar::Builder::new(BufWriter::with_capacity(CHUNK, Upload { to, hash: Context::new(&SHA256) }));
        append(&mut archive, &self.root.join("."), Path::new("."), None).map_err(at(&self.root))?;
        let mut first_names = HashMap::new();
        for (name, entry) in &self.entries {
            let path = self.root.join(name);
            let first = entry.shared.map(|inode| *first_names.entry(inode).or_insert(name.as_path()));
            append(&mut archive, &path, name, first.filter(|first| first != name)).map_err(at(&path))?;
        }

        let now = Self::check(&self.root)?.entries;
        if let Some(name) = now.keys().chain(self.entries.keys()).find(|name| now.get(*name) != self.entries.get(*name))
        {
            return Err(at(&self.root.join(name))(io::Error::other(
                "it has changed meanwhile: stop its program first",
            )));
        }
        let mut upload = archive.into_inner()?.into_inner()?;
        let checksum = upload.hash.clone().finish();
        upload.write_all(checksum.as_ref())
    }
}

struct Upload {
    to: mpsc::Sender<Bytes>,
    hash: Context,
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hash.update(bytes);
        self.to.blocking_send(Bytes::copy_from_slice(bytes)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_server::checksum::Checker;

    #[test]
    fn the_operator_learns_what_was_found_and_what_is_dropped() {
        let root = tempfile::tempdir().unwrap();
        let described = || Directory::check(root.path()).unwrap().describe().join("\n");
        fs::create_dir(root.path().join("lost+found")).unwrap();
        assert!(described().contains("would start without data"));

        let file = root.path().join("wal");
        fs::write(&file, "123").unwrap();
        assert!(described().ends_with(&format!("has 1 file ({}), 1 directory and 0 symbolic links", size(3))));
        rustix::fs::setxattr(&file, "user.origin", b"old", rustix::fs::XattrFlags::empty()).unwrap();
        assert!(
            described().ends_with(&format!("1 entry loses extended attributes or ACLs, such as {}", file.display()))
        );
    }

    #[test]
    fn a_directory_that_changes_during_the_upload_gets_no_checksum() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("wal"), "1").unwrap();
        let directory = Directory::check(root.path()).unwrap();
        fs::write(root.path().join("wal"), "12").unwrap();

        let (chunks, mut sent) = mpsc::channel(8);
        assert!(directory.send(chunks).unwrap_err().to_string().contains("wal: it has changed"));
        let mut checker = Checker::default();
        while let Ok(chunk) = sent.try_recv() {
            checker.add(&chunk);
        }
        assert!(checker.finish().is_err());
    }
}
