//! A directory with one backup for each run of a recurring job.

use super::{Journal, Line, MANIFEST, Manifest, PROGRESS, Selection, failed, open};
use crate::cli::{Exit, Trouble, print::note};
use jiff::{Timestamp, civil::DateTime};
use std::{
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
    is_complete: bool,
    is_empty: bool,
}

pub(crate) struct Series {
    /// The directory of this run.
    pub(crate) next: PathBuf,
    /// The earlier backups of the same selection, the newest first. Nothing else is read or deleted.
    earlier: Vec<Member>,
    _lock: File,
}

impl Series {
    pub(crate) fn open(parent: &Path, selection: &Selection) -> Result<Series, Trouble> {
        DirBuilder::new().recursive(true).mode(0o700).create(parent).map_err(failed(parent))?;
        let lock = File::options().create(true).append(true).open(parent.join(".lock")).map_err(failed(parent))?;
        lock.try_lock().map_err(|error| {
            Trouble::new(Exit::Refused, format!("--under {}: is another backup running? {error}", parent.display()))
        })?;

        let mut earlier = Vec::new();
        for entry in fs::read_dir(parent).map_err(failed(parent))? {
            let entry = entry.map_err(failed(parent))?;
            if DateTime::strptime(NAME, entry.file_name().as_encoded_bytes()).is_ok()
                && entry.file_type().is_ok_and(|kind| kind.is_dir())
                && let Ok(Manifest { of, is_complete, snapshots, .. }) = Manifest::read(&entry.path())
                && of == *selection
            {
                earlier.push(Member { directory: entry.path(), is_complete, is_empty: snapshots.is_empty() });
            }
        }
        earlier.sort_by(|left, right| right.directory.cmp(&left.directory));
        Ok(Series { next: parent.join(Timestamp::now().strftime(NAME).to_string()), earlier, _lock: lock })
    }

    /// The last complete backup and the unfinished ones after it, the oldest first.
    pub(crate) fn previous(&self) -> Vec<PathBuf> {
        let later = self.earlier.iter().take_while(|member| !member.is_restorable()).count();
        self.earlier.iter().take(later + 1).rev().map(|member| member.directory.clone()).collect()
    }

    /// Leaves `keep` complete backups. An unfinished or empty one displaces only its like, so that neither a failing job nor a lost
    /// database deletes the last data.
    pub(crate) fn prune(&self, keep: usize) -> Result<(), Trouble> {
        let Ok(own) = Manifest::read(&self.next) else { return Ok(()) };
        let (restorable, others): (Vec<_>, Vec<_>) = self.earlier.iter().partition(|member| member.is_restorable());
        let surplus: Vec<_> = if own.is_complete && !own.snapshots.is_empty() {
            restorable.into_iter().skip(keep - 1).chain(others).collect()
        } else {
            others.into_iter().filter(|member| member.is_empty == own.snapshots.is_empty()).skip(keep - 1).collect()
        };
        surplus.iter().try_for_each(|member| retire(&member.directory, &own))
    }
}

impl Member {
    fn is_restorable(&self) -> bool {
        self.is_complete && !self.is_empty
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
    directory.join(PROGRESS).exists()
        || manifest.is_ok_and(|probe| matches!(probe.0.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Deletes a backup, except for recent snapshots of repositories that the `newest` one lacks.
fn retire(directory: &Path, newest: &Manifest) -> Result<(), Trouble> {
    // The newest backup has the data that the restore is about to replace.
    if is_being_restored(directory) {
        note(&format!("{} stays, because a restore from it is unfinished", directory.display()));
        return Ok(());
    }

    let Manifest { mut snapshots, is_complete, .. } = Manifest::read(directory)?;
    let is_expired = |time: &str| {
        humantime::parse_rfc3339(time).is_ok_and(|time| time.elapsed().is_ok_and(|age| age > VANISHED_KEPT))
    };
    snapshots.retain(|name, _| name.file(directory).exists());
    let (needless, vanished): (Vec<_>, Vec<_>) = snapshots
        .values()
        .partition(|snapshot| newest.snapshots.contains_key(&snapshot.name) || is_expired(&snapshot.time));
    let Some(example) = vanished.first() else { return remove(directory).map_err(failed(directory)) };

    if is_complete {
        // A wrong count marks the backup as incomplete.
        Journal::open::<Line>(&directory.join(MANIFEST))?.0.add(&Line::End { snapshots: 0 })?;
    }
    note(&format!(
        "{} keeps the repositories that this backup lacks, such as {}",
        directory.display(),
        example.name.path
    ));
    needless.iter().try_for_each(|snapshot| fs::remove_file(snapshot.name.file(directory))).map_err(failed(directory))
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

#[cfg(test)]
mod tests {
    use super::*;

    const BEGIN: &str = r#"{"begin":{"format":1,"of":{"all":true}}}"#;
    const SNAPSHOT: &str = r#"{"snapshot":{"virtual_storage":"v","path":"a","time":"","bytes":0,"sha256":""}}"#;
    const COMPLETE: &[&str] = &[BEGIN, SNAPSHOT, r#"{"end":{"snapshots":1}}"#];
    const ALL: Selection = Selection { path: None, all: true, virtual_storage: None };

    fn write(directory: &Path, lines: &[&str]) {
        fs::create_dir(directory).unwrap();
        fs::write(directory.join(MANIFEST), lines.join("\n")).unwrap();
    }

    #[test]
    fn a_repository_that_the_cluster_has_lost_keeps_its_snapshot_for_a_month() {
        let parent = tempfile::tempdir().unwrap();
        let old = parent.path().join("2020-01-01T00-00-00.000Z");
        let line = |path: &str, days: u64| {
            let time = humantime::format_rfc3339(std::time::SystemTime::now() - Duration::from_secs(days * 86_400));
            SNAPSHOT.replace(r#""a","time":"""#, &format!(r#""{path}","time":"{time}""#))
        };
        write(&old, &[BEGIN, &line("a", 1), &line("b", 29), &line("c", 31), r#"{"end":{"snapshots":3}}"#]);
        let files = Vec::from_iter(Manifest::read(&old).unwrap().snapshots.keys().map(|name| name.file(&old)));
        files.iter().for_each(|file| fs::write(file, "").unwrap());

        let series = Series::open(parent.path(), &ALL).unwrap();
        write(&series.next, COMPLETE);
        series.prune(1).and_then(|()| series.prune(1)).unwrap();
        assert_eq!(Vec::from_iter(files.iter().map(|file| file.exists())), [false, true, false]);
        assert!(!Manifest::read(&old).unwrap().is_complete);
    }

    #[test]
    fn a_backup_stays_until_its_restore_has_finished() {
        let parent = tempfile::tempdir().unwrap();
        let old = parent.path().join("2020-01-01T00-00-00.000Z");
        write(&old, COMPLETE);
        let series = Series::open(parent.path(), &ALL).unwrap();
        write(&series.next, COMPLETE);
        let stays = || series.prune(1).map(|()| old.exists()).unwrap();

        let running = Pin::new(&old);
        assert!(stays());
        fs::write(old.join(PROGRESS), "").unwrap();
        drop(running);
        assert!(stays());
        fs::remove_file(old.join(PROGRESS)).unwrap();
        assert!(!stays());
    }

    #[test]
    fn only_a_complete_backup_with_data_displaces_a_complete_one_of_its_series() {
        let of_one = [r#"{"begin":{"format":1,"of":{"all":false,"path":"a"}}}"#, SNAPSHOT, COMPLETE[2]];
        let earlier = [
            ("2020-01-01T00-00-00.000Z", COMPLETE),
            ("2020-01-02T00-00-00.000Z", &COMPLETE[..2]),
            ("2020-01-03T00-00-00.000Z", &of_one),
            ("before-the-upgrade", COMPLETE),
        ];
        for (own, expected) in [
            (COMPLETE, [false, false, true, true]),
            (&COMPLETE[..2], [true, false, true, true]),
            (&[BEGIN, r#"{"end":{"snapshots":0}}"#], [true; 4]),
        ] {
            let parent = tempfile::tempdir().unwrap();
            earlier.iter().for_each(|(name, lines)| write(&parent.path().join(name), lines));
            let series = Series::open(parent.path(), &ALL).unwrap();
            assert!(Series::open(parent.path(), &ALL).is_err_and(|why| why.exit == Exit::Refused));
            assert_eq!(series.previous(), [earlier[0].0, earlier[1].0].map(|name| parent.path().join(name)));
            write(&series.next, own);
            series.prune(1).unwrap();
            assert_eq!(earlier.map(|(name, _)| parent.path().join(name).exists()), expected, "{own:?}");
        }
    }
}
