//! Files that are read again when they have changed.

use super::concerns::{OwnConcerns, UNUSABLE_CREDENTIALS};
use std::{
    fmt::{self, Display},
    fs,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

/// How long [`Renewed::settled`] leaves a changed file to its writer.
pub(super) const SETTLE: Duration = Duration::from_millis(200);

/// A value made from credential files, which are renewed while a process runs. It is made again when one of them has been written,
/// replaced, or reached through another symbolic link.
pub struct Renewed<T> {
    files: Vec<PathBuf>,
    make: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    current: Mutex<Current<T>>,
    /// Why the present files cannot be used.
    failure: OwnConcerns,
}

struct Current<T> {
    value: T,
    /// The files from which the value was made.
    made_from: Vec<Option<Stamp>>,
}

/// One version of a regular file.
#[derive(PartialEq)]
struct Stamp {
    modified: SystemTime,
    size: u64,
    /// The inode and its ctime: `cp -p` and `rsync` can give a new token the size and the modification time of the old one.
    #[cfg(unix)]
    inode: (u64, i64, i64),
}

impl Stamp {
    /// `None` for a missing file, and for a pipe, which can be read only once.
    fn of(path: &Path) -> Option<Self> {
        #[cfg(unix)]
        use std::os::unix::fs::MetadataExt as _;

        let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        Some(Self {
            modified: file.modified().ok()?,
            size: file.len(),
            #[cfg(unix)]
            inode: (file.ino(), file.ctime(), file.ctime_nsec()),
        })
    }
}

impl<T: Clone> Renewed<T> {
    /// Makes the first value. Fails if that is not possible.
    pub fn new<E: Display>(
        files: impl IntoIterator<Item = PathBuf>,
        make: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let files: Vec<PathBuf> = files.into_iter().collect();
        // Read first, so that a change in between is noticed later.
        let made_from = stamps(&files);
        let current = Mutex::new(Current { value: make()?, made_from });
        let make = Box::new(move || make().map_err(|error| error.to_string()));
        Ok(Self { files, make, current, failure: UNUSABLE_CREDENTIALS.register() })
    }

    /// Returns the value of the current files. While they cannot be used, perhaps because only one of two is written yet, the
    /// last good value stays, and each call tries again.
    #[must_use]
    pub fn get(&self) -> T {
        let stamps = stamps(&self.files);
        self.renew(&mut self.lock(), stamps)
    }

    /// Like [`Renewed::get`], but leaves out a change whose writer may not have finished.
    #[allow(clippy::disallowed_methods, reason = "files carry the time of day")]
    pub(super) fn settled(&self) -> T {
        self.settled_at(SystemTime::now())
    }

    fn settled_at(&self, now: SystemTime) -> T {
        // In both directions, so that a clock that was set back stops no renewal.
        let is_recent = |time| now.duration_since(time).unwrap_or_else(|ahead| ahead.duration()) < SETTLE;
        let stamps = stamps(&self.files);
        let mut current = self.lock();
        if stamps.iter().flatten().any(|stamp| is_recent(stamp.modified)) {
            return current.value.clone();
        }
        self.renew(&mut current, stamps)
    }

    pub(super) fn files(&self) -> &[PathBuf] {
        &self.files
    }

    fn lock(&self) -> MutexGuard<'_, Current<T>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn renew(&self, current: &mut Current<T>, stamps: Vec<Option<Stamp>>) -> T {
        if stamps == current.made_from {
            self.failure.replace(&[]);
            return current.value.clone();
        }
        match (self.make)() {
            Ok(value) => {
                tracing::info!(files = ?self.files, "renewed credentials are used from now on");
                *current = Current { value, made_from: stamps };
                self.failure.replace(&[]);
            }
            Err(error) => {
                let files = Vec::from_iter(self.files.iter().map(|file| file.display().to_string())).join(", ");
                if self.failure.replace(&[format!("{files}: {error}")]) {
                    tracing::warn!(files = ?self.files, %error, "changed credentials cannot be used; the last good ones stay");
                }
            }
        }
        current.value.clone()
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    files.iter().map(|path| Stamp::of(path)).collect()
}

impl<T> fmt::Debug for Renewed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewed").field("files", &self.files).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn write_at(path: &Path, text: &str, seconds: u64) {
        fs::write(path, text).unwrap();
        fs::File::options().write(true).open(path).unwrap().set_modified(at(seconds)).unwrap();
    }

    fn text_of(path: PathBuf) -> Renewed<String> {
        Renewed::new([path.clone()], move || fs::read_to_string(&path)).unwrap()
    }

    #[cfg(unix)]
    #[test]
    fn a_kubernetes_secret_of_the_same_size_and_time_is_read_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let publish = |version: &str| {
            fs::create_dir(path(version)).unwrap();
            write_at(&path(version).join("token"), version, 1);
            std::os::unix::fs::symlink(version, path("..data_tmp")).unwrap();
            fs::rename(path("..data_tmp"), path("..data")).unwrap();
        };
        publish("old");
        std::os::unix::fs::symlink("..data/token", path("token")).unwrap();
        let token = text_of(path("token"));
        publish("new");
        assert_eq!(token.get(), "new");
    }

    #[test]
    fn a_list_is_not_used_while_it_is_being_written() {
        let file = tempfile::NamedTempFile::new().unwrap();
        write_at(file.path(), "old", 1);
        let list = text_of(file.path().to_owned());
        write_at(file.path(), "new", 10);
        assert_eq!(list.settled_at(at(10)), "old");
        write_at(file.path(), "new old", 10);
        assert_eq!(list.settled_at(at(11)), "new old");
        write_at(file.path(), "new", 12);
        assert_eq!(list.settled_at(at(5)), "new", "after the clock was set back");
    }

    #[test]
    fn changed_files_are_read_again_and_unusable_ones_do_not_replace_the_last_good_ones() {
        let folder = tempfile::tempdir().unwrap();
        let (one, two) = (folder.path().join("one"), folder.path().join("two"));
        let written = RefCell::new(SystemTime::UNIX_EPOCH);
        let write = |path: &PathBuf, text: &str| {
            fs::write(path, text).unwrap();
            // Two writes within a tick of the file system's clock have the same time.
            written.replace_with(|at| *at + Duration::from_secs(1));
            fs::File::options().write(true).open(path).unwrap().set_modified(*written.borrow()).unwrap();
        };
        let read = {
            let (one, two) = (one.clone(), two.clone());
            move || match (fs::read_to_string(&one), fs::read_to_string(&two)) {
                (Ok(one), Ok(two)) if one == two => Ok(one),
                found => Err(format!("not a pair: {found:?}")),
            }
        };
        assert!(Renewed::new([one.clone(), two.clone()], read.clone()).is_err());
        write(&one, "a");
        write(&two, "a");
        let pair = Renewed::new([one.clone(), two.clone()], read).unwrap();
        assert_eq!(pair.get(), "a");
        write(&one, "b");
        assert_eq!((pair.get(), pair.get()), ("a".to_owned(), "a".to_owned()), "only one of two is written");
        let is_reported = || UNUSABLE_CREDENTIALS.list().iter().any(|text| text.contains(one.to_str().unwrap()));
        assert!(is_reported());
        write(&two, "b");
        assert_eq!((pair.get().as_str(), is_reported()), ("b", false));
        fs::remove_file(&one).unwrap();
        assert_eq!((pair.get().as_str(), is_reported()), ("b", true));
        drop(pair);
        assert!(!is_reported());
    }
}
