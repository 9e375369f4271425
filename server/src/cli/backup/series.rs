//! A directory with one backup for each run of a recurring job.

use super::{Journal, Line, MANIFEST, Manifest, Name, Selection, Snapshot, default_progress, failed, open, shares};
use crate::cli::{Exit, Trouble, print::note};
use jiff::{Timestamp, civil::DateTime};
use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

/// Sorts by time, and has no colon, which some file systems forbid.
const NAME: &str = "%Y-%m-%dT%H-%M-%S%.3fZ";
/// How long the snapshots of a vanished repository stay. A removal looks like a record that the database has lost.
const VANISHED_KEPT: Duration = Duration::from_secs(30 * 86_400);

struct Member {
    directory: PathBuf,
    is_restorable: bool,
}

pub(crate) struct Series {
    /// The directory of this run.
    pub(crate) next: PathBuf,
    /// The earlier backups of the same selection, the newest first. Nothing else is read or deleted.
    earlier: Vec<Member>,
    _lock: File,
}

impl Manifest {
    /// An empty backup may be that of a lost database.
    fn is_restorable(&self) -> bool {
        self.is_complete && !self.snapshots.is_empty()
    }
}

/// The subdirectories that are named by a time, the newest first.
fn dated(parent: &Path) -> io::Result<Vec<PathBuf>> {
    let mut directories = Vec::new();
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        if DateTime::strptime(NAME, entry.file_name().as_encoded_bytes()).is_ok() && entry.file_type()?.is_dir() {
            directories.push(entry.path());
        }
    }
    directories.sort_by(|left, right| right.cmp(left));
    Ok(directories)
}

/// The backup of a series from which a selection is restored. `None`: the directory is no series.
pub(crate) fn newest_for(parent: &Path, wanted: &Selection, is_partial: bool) -> Result<Option<PathBuf>, Trouble> {
    let directories = dated(parent).unwrap_or_default();
    if directories.is_empty() || parent.join(MANIFEST).exists() {
        return Ok(None);
    }
    // A later backup has the data that this restore has only partly replaced.
    if let Some(unfinished) = directories.iter().find(|directory| wanted.all && default_progress(directory).exists()) {
        return Ok(Some(unfinished.clone()));
    }

    for directory in directories {
        // Its job has ended before the first line.
        if directory.join(MANIFEST).metadata().map_or(true, |manifest| manifest.len() == 0) {
            continue;
        }
        // An older backup must not stand in for a damaged one unnoticed.
        let Manifest { of, snapshots, is_complete, .. } = Manifest::read(&directory)?;
        let is_wide_enough = of.all && (of.virtual_storage.is_none() || of.virtual_storage == wanted.virtual_storage);
        let is_usable = |name: &Name| wanted.contains(name) && (is_complete || name.file(&directory).exists());
        if (!wanted.all || (is_wide_enough && (is_complete || is_partial))) && snapshots.keys().any(is_usable) {
            return Ok(Some(directory));
        }
    }
    let what = wanted.path.clone().unwrap_or_else(|| "all repositories. --partial takes an incomplete one".to_owned());
    Err(Trouble::new(Exit::Usage, format!("--from {} has no backup of {what}", parent.display())))
}

impl Series {
    pub(crate) fn open(parent: &Path, selection: &Selection) -> Result<Series, Trouble> {
        DirBuilder::new().recursive(true).mode(0o700).create(parent).map_err(failed(parent))?;
        let lock = File::options().create(true).append(true).open(parent.join(".lock")).map_err(failed(parent))?;
        shares::lock(&lock).map_err(|error| {
            Trouble::new(Exit::Refused, format!("--under {}: is another backup running? {error}", parent.display()))
        })?;

        let member = |directory: PathBuf| {
            let manifest = Manifest::read(&directory).ok().filter(|manifest| manifest.of == *selection)?;
            Some(Member { directory, is_restorable: manifest.is_restorable() })
        };
        let earlier = dated(parent).map_err(failed(parent))?.into_iter().filter_map(member).collect();
        Ok(Series { next: parent.join(Timestamp::now().strftime(NAME).to_string()), earlier, _lock: lock })
    }

    /// The last complete backup and the unfinished ones after it, the oldest first.
    pub(crate) fn previous(&self) -> Vec<PathBuf> {
        let later = self.earlier.iter().take_while(|member| !member.is_restorable).count();
        self.earlier.iter().take(later + 1).rev().map(|member| member.directory.clone()).collect()
    }

    /// Leaves each repository its `keep` latest snapshots, and as many complete backups. So neither a failing job nor a lost database
    /// deletes the last data.
    pub(crate) fn prune(&self, keep: usize) -> Result<(), Trouble> {
        let Ok(own) = Manifest::read(&self.next) else { return Ok(()) };
        let is_gone = |snapshot: &Snapshot| {
            let time = humantime::parse_rfc3339(&snapshot.time);
            let is_old = time.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > VANISHED_KEPT));
            is_old && own.is_complete && !own.snapshots.contains_key(&snapshot.name)
        };
        let mut later_snapshots: BTreeMap<Name, usize> = own.snapshots.keys().map(|name| (name.clone(), 1)).collect();
        let mut later_backups = usize::from(own.is_restorable());

        for Member { directory, .. } in &self.earlier {
            let manifest = Manifest::read(directory)?;
            let mut needed = Vec::new();
            let mut surplus = Vec::new();
            for snapshot in manifest.snapshots.values().filter(|snapshot| snapshot.name.file(directory).exists()) {
                let later = later_snapshots.entry(snapshot.name.clone()).or_default();
                if *later < keep && !is_gone(snapshot) { &mut needed } else { &mut surplus }.push(&snapshot.name);
                *later += 1;
            }

            if manifest.is_restorable() && later_backups < keep {
                later_backups += 1;
            } else if needed.is_empty() || !surplus.is_empty() {
                retire(directory, &manifest, &needed, &surplus)?;
            }
        }
        Ok(())
    }
}

/// Keeps a backup from being pruned while it is restored.
pub(crate) struct Pin(File);

impl Pin {
    /// `None` if the backup is still being written, or its file system has no locks.
    pub(crate) fn new(directory: &Path) -> Option<Pin> {
        open(&directory.join(MANIFEST)).ok().filter(|manifest| manifest.try_lock_shared().is_ok()).map(Pin)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        _ = self.0.unlock();
    }
}

/// Whether a restore runs, or waits to be resumed.
fn is_being_restored(directory: &Path) -> bool {
    // On NFS an exclusive lock needs a file that is open for writing.
    let manifest = File::options().append(true).open(directory.join(MANIFEST)).map(Pin);
    default_progress(directory).exists()
        || manifest.is_ok_and(|probe| matches!(probe.0.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Deletes the surplus snapshots of a backup, and all of it if none is needed.
fn retire(directory: &Path, manifest: &Manifest, needed: &[&Name], surplus: &[&Name]) -> Result<(), Trouble> {
    // The newest backup has the data that the restore is about to replace.
    if is_being_restored(directory) {
        note(&format!("{} stays, because a restore from it is unfinished", directory.display()));
        return Ok(());
    }
    let Some(example) = needed.first() else { return remove(directory).map_err(failed(directory)) };

    if manifest.is_complete {
        // A wrong count marks the backup as incomplete.
        Journal::open::<Line>(&directory.join(MANIFEST))?.0.add(&Line::End { snapshots: 0 })?;
    }
    note(&format!("{} keeps the repositories that later backups lack, such as {}", directory.display(), example.path));
    surplus.iter().try_for_each(|name| fs::remove_file(name.file(directory))).map_err(failed(directory))
}

/// The manifest goes last, so that the next run finishes an interrupted removal.
fn remove(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name() != MANIFEST && !entry.file_type()?.is_dir() {
            fs::remove_file(entry.path())?;
        }
    }
    fs::remove_dir_all(directory)
}
