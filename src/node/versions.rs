//! Durable versions of repositories' data.
//!
//! A text file beside the epoch log, one line for each change: `repository version`, or `repository -` when the data begins to change.
//! A version is stored again only when the repository has been quiet for a while. So writes cost no fsync here, and after a crash the
//! repositories that were being written to have no version.

use crate::rules::ids::RepositoryId;
use std::{
    collections::HashMap,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The file is written anew when it has this many lines more than twice the number it needs.
const COMPACT_SLACK: usize = 10_000;
/// Stands for a version that is unknown.
const NONE: &str = "-";

pub(super) struct Versions {
    path: PathBuf,
    log: Mutex<Log>,
}

struct Log {
    file: File,
    lines: usize,
    known: HashMap<RepositoryId, String>,
    /// Whether a change has failed. The file may then end within a line, or no longer be the one under the path.
    is_damaged: bool,
}

impl Versions {
    /// Opens the file, or creates it. Blocks while it is read.
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let text = String::from_utf8_lossy(&bytes);
        let mut known = HashMap::new();
        for line in text.split_inclusive('\n') {
            // An incomplete or damaged line only costs copies. It must not leave an older version in force.
            let (repository, version) = line.trim_end().split_once(' ').unwrap_or_default();
            match repository.parse().map(RepositoryId) {
                Ok(repository) if !line.ends_with('\n') || version == NONE => drop(known.remove(&repository)),
                Ok(repository) if !version.contains(' ') => drop(known.insert(repository, version.to_owned())),
                // A change that is cut short was not reported as stored.
                Err(_) if !line.ends_with('\n') => {}
                // The line may hide a change of any repository.
                Ok(_) | Err(_) => known.clear(),
            }
        }
        let file = replaced(&path, &known)?;
        let log = Mutex::new(Log { file, lines: known.len(), known, is_damaged: false });
        Ok(Self { path, log })
    }

    pub(super) fn get(&self, repository: RepositoryId) -> Option<String> {
        self.log().known.get(&repository).cloned()
    }

    /// Stores that the data has a version now, or none. One fsync for all of them. After an error the disk may have any of the
    /// changes.
    pub(super) fn set(&self, changes: &[(RepositoryId, Option<String>)]) -> io::Result<()> {
        let line = |(repository, version): &(RepositoryId, Option<String>)| {
            format!("{repository} {}\n", version.as_deref().unwrap_or(NONE))
        };
        let mut log = self.log();
        if std::mem::replace(&mut log.is_damaged, true) {
            log.rewrite(&self.path)?;
        }
        log.file.write_all(changes.iter().map(line).collect::<String>().as_bytes())?;
        log.file.sync_data()?;
        log.lines = log.lines.saturating_add(changes.len());
        for (repository, version) in changes {
            match version {
                Some(version) => log.known.insert(*repository, version.clone()),
                None => log.known.remove(repository),
            };
        }
        if log.lines > log.known.len().saturating_mul(2).saturating_add(COMPACT_SLACK) {
            log.rewrite(&self.path)?;
        }
        log.is_damaged = false;
        Ok(())
    }

    /// Makes the next change rewrite the file after it was appended.
    #[cfg(test)]
    pub(super) fn grow(&self) {
        self.log().lines = usize::MAX;
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Log {
    fn rewrite(&mut self, path: &Path) -> io::Result<()> {
        self.file = replaced(path, &self.known)?;
        self.lines = self.known.len();
        Ok(())
    }
}

/// Replaces the file by one with these versions, and opens it for appending.
fn replaced(path: &Path, known: &HashMap<RepositoryId, String>) -> io::Result<File> {
    let fresh = path.with_extension("versions.new");
    let mut file = File::create(&fresh)?;
    let lines: String = known.iter().map(|(repository, version)| format!("{repository} {version}\n")).collect();
    file.write_all(lines.as_bytes())?;
    file.sync_all()?;
    fs::rename(&fresh, path)?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(folder)?.sync_all()?;
    OpenOptions::new().append(true).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: RepositoryId = RepositoryId(1);

    fn version(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    #[test]
    fn a_version_is_forgotten_when_its_data_changes_and_survives_a_restart_otherwise() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("epochs.versions");
        let versions = Versions::open(path.clone()).unwrap();
        versions.set(&[(ONE, version("a")), (RepositoryId(2), version("b"))]).unwrap();
        versions.set(&[(ONE, None)]).unwrap();
        drop(versions);
        let versions = Versions::open(path.clone()).unwrap();
        assert_eq!((versions.get(ONE), versions.get(RepositoryId(2))), (None, version("b")));
        // A power loss cuts the last line.
        fs::write(&path, "1 a\n2 b\n1 c").unwrap();
        assert_eq!(Versions::open(path).unwrap().get(ONE), None, "an older version must not return");
    }

    #[test]
    fn a_change_after_a_failed_one_is_not_lost_in_its_remains() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("epochs.versions");
        let versions = Versions::open(path.clone()).unwrap();
        versions.set(&[(ONE, version("a")), (RepositoryId(3), version("c"))]).unwrap();
        // The disk is full after the first byte.
        let mut working = std::mem::replace(&mut versions.log().file, File::open(&path).unwrap());
        versions.set(&[(RepositoryId(2), version("b"))]).unwrap_err();
        working.write_all(b"2").unwrap();
        versions.log().file = working;
        versions.set(&[(ONE, None)]).unwrap();
        let versions = Versions::open(path).unwrap();
        assert_eq!((versions.get(ONE), versions.get(RepositoryId(3))), (None, version("c")));
    }

    #[test]
    fn a_damaged_line_leaves_no_earlier_version_in_force() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("epochs.versions");
        fs::write(&path, "1 a\n2 b1 -\n3 c\n").unwrap();
        let versions = Versions::open(path).unwrap();
        assert_eq!([1, 2, 3].map(|id| versions.get(RepositoryId(id))), [None, None, version("c")]);
    }

    #[test]
    fn a_file_that_has_grown_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("epochs.versions");
        let versions = Versions::open(path.clone()).unwrap();
        let changes: Vec<_> = (0..=COMPACT_SLACK + 2).map(|number| (ONE, version(&number.to_string()))).collect();
        versions.set(&changes).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "1 10002\n");
        versions.set(&[(ONE, version("z"))]).unwrap();
        assert_eq!(Versions::open(path).unwrap().get(ONE), version("z"));
    }
}
