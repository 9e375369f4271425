//! What `repo backup` and `repo restore` share: the format of their directory, and their retries.

mod download;
mod journal;
mod manifest;
mod meter;
mod progress;
mod series;
#[cfg(test)]
mod series_tests;
mod setup;
mod shares;

pub(crate) use download::{Downloads, read_previous};
pub(crate) use journal::Journal;
pub(crate) use manifest::{FORMAT, Line, Manifest, Name, Selection, Snapshot};
pub(crate) use meter::Meter;
pub(crate) use progress::default_progress;
pub(crate) use series::{Pin, Series, newest_for};
pub(crate) use setup::{Differences, Setup};
pub(crate) use shares::sync_directory;

use super::{
    Exit, Trouble,
    print::{Output, Printer, Rows, note, tabs},
};
use aws_lc_rs::digest::{SHA256, digest};
use quorate::rules::backoff::Backoff;
use quorate_server::{
    checksum::{Checker, hex},
    text::plain,
    words::{count, number, size},
};
use serde::Serialize;
use std::{
    fmt::Display,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    time::Duration,
};

pub(crate) const MANIFEST: &str = "manifest.jsonl";
/// The number of repositories that are transferred at a time.
pub(crate) const CONCURRENCY: usize = 4;
/// The size of the pieces in which files are read.
pub(crate) const CHUNK: usize = 256 * 1_024;
/// The number of retries of one repository, and their pauses. Together they outlast a failover.
const RETRIES: (usize, Backoff) = (4, Backoff::new(Duration::from_millis(500), Duration::from_secs(4)));

impl Name {
    /// A path is any text, so it cannot be a file's name.
    pub(crate) fn file(&self, directory: &Path) -> PathBuf {
        directory.join(hex(digest(&SHA256, format!("{}\0{}", self.virtual_storage, self.path).as_bytes()).as_ref()))
    }
}

impl Snapshot {
    /// Reads its file, and says what is wrong with that.
    async fn is_intact(&self, directory: &Path) -> bool {
        let file = self.name.file(directory);
        let check = {
            let snapshot = self.clone();
            let file = file.clone();
            move || snapshot.check(&file)
        };
        let checked = tokio::task::spawn_blocking(check).await.map_err(io::Error::from).flatten();
        checked.inspect_err(|why| note(&format!("{}: {}: {why}", self.name.path, file.display()))).is_ok()
    }

    fn check(&self, file: &Path) -> io::Result<()> {
        let (mut file, mut checker, mut chunk) = (open(file)?, Checker::default(), vec![0; CHUNK]);
        while let length @ 1.. = file.read(&mut chunk)? {
            checker.add(&chunk[..length]);
        }
        let is_listed = checker.finish().map_err(io::Error::other)? == self.sha256;
        is_listed.then_some(()).ok_or_else(|| io::Error::other("it is another snapshot than the manifest names"))
    }
}

/// Reads all files, and returns the snapshots that have theirs.
pub(crate) async fn intact(snapshots: Vec<Snapshot>, directory: &Path) -> Vec<Snapshot> {
    let meter = Meter::new("checked", snapshots.len());
    let check = async {
        let mut intact = Vec::new();
        for snapshot in snapshots {
            let is_intact = snapshot.is_intact(directory).await;
            meter.add_repository();
            meter.add_bytes(snapshot.bytes);
            intact.extend(is_intact.then_some(snapshot));
        }
        intact
    };
    meter.during(check).await
}

impl Manifest {
    pub(crate) fn read(directory: &Path) -> Result<Manifest, Trouble> {
        let file = directory.join(MANIFEST);
        Manifest::of(journal::read(&file).map_err(failed(&file))?.0).map_err(failed(&file))
    }
}

/// A pipe or a device could block, or have no end.
fn open(path: &Path) -> io::Result<File> {
    if path.metadata()?.is_file() { File::open(path) } else { Err(io::Error::other("it is no regular file")) }
}

pub(crate) fn failed<E: Display>(file: &Path) -> impl Fn(E) -> Trouble {
    move |error| Trouble::new(Exit::Wrong, format!("{}: {error}", file.display()))
}

/// Retries a request that has had no effect. Errors begin with the subject, such as a repository's path.
pub(crate) async fn retried<T>(subject: &str, attempt: impl AsyncFn() -> Result<T, Trouble>) -> Result<T, Trouble> {
    let (mut left, mut backoff) = RETRIES;
    loop {
        match attempt().await.map_err(|why| Trouble { text: format!("{subject}: {why}"), ..why }) {
            Err(why) if why.retryable && left > 0 => note(&format!("{why}; trying again")),
            ended => return ended,
        }
        left -= 1;
        tokio::time::sleep(backoff.pause()).await;
    }
}

#[derive(Default, Serialize)]
pub(crate) struct Total {
    pub(crate) repositories: u64,
    pub(crate) bytes: u64,
    /// The repositories that were taken from a previous backup.
    pub(crate) unchanged: u64,
    /// Where the backup is, if the command has chosen that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) directory: Option<String>,
}

impl Total {
    pub(crate) fn of<'a>(snapshots: impl IntoIterator<Item = &'a Snapshot>) -> Total {
        snapshots.into_iter().fold(Total::default(), |total, one| Total {
            repositories: total.repositories + 1,
            bytes: total.bytes.saturating_add(one.bytes),
            ..total
        })
    }

    /// `done` begins the sentence.
    pub(crate) fn print(&self, printer: &Printer, done: &str) -> Result<Exit, Trouble> {
        let rows = vec![vec![self.repositories.to_string(), self.bytes.to_string()]];
        match printer.output {
            Output::Json | Output::Jsonl => printer.lines(self),
            Output::Tsv => printer.write(&tabs(&Rows { header: vec!["REPOSITORIES", "BYTES"], rows })),
            Output::Table => printer.write(&format!("{done} {self}.\n")),
        }?;
        Ok(Exit::Well)
    }
}

impl Display for Total {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", count(self.repositories, "repository", "repositories"), size(self.bytes))?;
        if self.unchanged > 0 {
            write!(f, ", {} of them unchanged", number(self.unchanged))?;
        }
        self.directory.iter().try_for_each(|directory| write!(f, ", to {}", plain(directory)))
    }
}
