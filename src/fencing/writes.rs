//! Durable records of generations that this node has and another replica missed.
//!
//! A text file beside the epoch log, one line for each record: `#checksum repository generation epoch`. It is a file of its own, so
//! that earlier versions can still open the log. A damaged line is logged and skipped: supervisors then know less, and no write is
//! refused for that.

use super::{
    file::{AppendError, append_synced, replace_log, sync_folder, write_sibling},
    log::{checked, with_checksum},
};
use crate::rules::{
    epoch::{Epoch, Generation, forgotten::WriteRecords},
    ids::RepositoryId,
};
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock},
};

/// The file is written anew when it has this many lines more than twice the number it needs.
const COMPACT_SLACK: usize = 10_000;

/// A generation of a repository, and the epoch under which it was acknowledged.
pub(super) type Write = (RepositoryId, Generation, Epoch);

/// The durable records, shared with readers.
pub(super) type SharedRecords = Arc<RwLock<WriteRecords>>;

pub(super) struct WriteLog {
    path: PathBuf,
    file: File,
    lines: usize,
    records: SharedRecords,
    /// The last record in the file.
    pub(super) last: Option<Write>,
}

impl WriteLog {
    /// Opens the file, or creates it. Blocks while it is read. With `is_new` the node has no data yet, so records that
    /// another log left are dropped.
    pub(super) fn open(path: PathBuf, is_new: bool) -> io::Result<Self> {
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let text = if is_new { "".into() } else { String::from_utf8_lossy(&bytes) };
        let mut records = WriteRecords::default();
        let writes: Vec<Write> = text.lines().filter_map(parsed).collect();
        for (repository, generation, epoch) in &writes {
            records.record(*repository, *generation, *epoch);
        }
        if let lines @ 1.. = text.lines().count() - writes.len() {
            tracing::warn!(path = %path.display(), lines, "damaged or incomplete records of writes are skipped");
        }
        let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
        if is_new {
            file.set_len(0)?;
        } else if !text.is_empty() && !text.ends_with('\n') {
            // The last record is incomplete, so it was never confirmed.
            file.write_all(b"\n")?;
        }
        // The file may be new.
        sync_folder(&path)?;
        Ok(Self {
            path,
            file,
            lines: text.lines().count(),
            records: Arc::new(RwLock::new(records)),
            last: writes.last().copied(),
        })
    }

    /// Logs it if the file has lost its last record.
    pub(super) fn check_end(&self, (repository, generation, epoch): Write) {
        if !self.records.read().unwrap_or_else(PoisonError::into_inner).knows(repository, generation, epoch) {
            tracing::warn!(path = %self.path.display(), "the last records of writes are missing");
        }
    }

    pub(super) fn records(&self) -> SharedRecords {
        Arc::clone(&self.records)
    }

    /// Makes new records durable, with one fsync for all of them. Known ones need none.
    pub(super) fn append(&mut self, writes: &[Write]) -> io::Result<()> {
        let records = self.records.read().unwrap_or_else(PoisonError::into_inner);
        let is_new = |(repository, generation, epoch): &&Write| !records.knows(*repository, *generation, *epoch);
        let new: Vec<Write> = writes.iter().filter(is_new).copied().collect();
        drop(records);
        if new.is_empty() {
            return Ok(());
        }
        append_synced(&mut self.file, lines(&new).as_bytes())
            .map_err(|(AppendError::Undone(error) | AppendError::Unknown(error))| error)?;
        self.last = new.last().copied();
        self.lines = self.lines.saturating_add(new.len());
        let mut records = self.records.write().unwrap_or_else(PoisonError::into_inner);
        for (repository, generation, epoch) in new {
            records.record(repository, generation, epoch);
        }
        let needed = records.len();
        drop(records);
        if self.lines > needed.saturating_mul(2).saturating_add(COMPACT_SLACK) { self.compact() } else { Ok(()) }
    }

    /// Replaces the file by one with the current records, in their order. If that fails, for example on a full disk, the old
    /// file stays in use.
    fn compact(&mut self) -> io::Result<()> {
        let records = self.records.read().unwrap_or_else(PoisonError::into_inner).latest(None, usize::MAX);
        let writes: Vec<Write> =
            records.iter().rev().map(|record| (record.repository, record.generation, record.epoch)).collect();
        let replaced = write_sibling(&self.path, ".new", lines(&writes).as_bytes())
            .and_then(|file| replace_log(&self.path).map(|()| file));
        // Also after a failure, so that the next attempt does not follow with the next record.
        self.lines = writes.len();
        match replaced {
            Ok(file) => {
                self.file = file;
                sync_folder(&self.path)
            }
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "the records of writes could not be compacted");
                Ok(())
            }
        }
    }
}

fn lines(writes: &[Write]) -> String {
    let texts = writes.iter().map(|(repository, generation, epoch)| format!("{repository} {generation} {epoch}"));
    texts.map(|text| format!("#{}", with_checksum(&text))).collect()
}

fn parsed(line: &str) -> Option<Write> {
    // Version 0.1.0 wrote no checksum.
    let line = line.strip_prefix('#').map_or(Ok(line), |rest| checked(rest.as_bytes())).ok()?;
    let [repository, generation, epoch] = line.split(' ').collect::<Vec<_>>().try_into().ok()?;
    Some((RepositoryId(repository.parse().ok()?), Generation(generation.parse().ok()?), epoch.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::epoch::Era;

    fn write(repository: i64, generation: i64) -> Write {
        (RepositoryId(repository), Generation(generation), Epoch::new(Era(1), 1).unwrap())
    }
    fn known(log: &WriteLog) -> Vec<(i64, i64)> {
        let records = log.records.read().unwrap().latest(None, 10);
        records.iter().map(|record| (record.repository.0, record.generation.0)).collect()
    }

    #[test]
    fn records_survive_a_restart_and_a_torn_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("epochs.writes");
        WriteLog::open(path.clone(), true).unwrap().append(&[write(1, 5), write(2, 7), write(1, 5)]).unwrap();
        // A power loss cuts the last line, and damage reaches another one.
        fs::write(&path, [&fs::read(&path).unwrap()[..], b"\xff\0 7\n3 9 1."].concat()).unwrap();
        let mut log = WriteLog::open(path.clone(), false).unwrap();
        assert_eq!(known(&log), [(2, 7), (1, 5)]);
        log.append(&[write(3, 1)]).unwrap();
        assert_eq!(known(&WriteLog::open(path.clone(), false).unwrap()), [(3, 1), (2, 7), (1, 5)]);
        assert!(known(&WriteLog::open(path, true).unwrap()).is_empty(), "the node's data is new");
    }

    #[test]
    fn a_file_that_has_grown_is_replaced_and_keeps_the_order() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("epochs.writes");
        let mut log = WriteLog::open(path.clone(), true).unwrap();
        log.append(&[write(2, 1)]).unwrap();
        let many: Vec<Write> = (1..=i64::try_from(COMPACT_SLACK).unwrap() + 9).map(|number| write(1, number)).collect();
        log.append(&many).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), lines(&[write(2, 1), write(1, 10_009)]));
        log.append(&[write(2, 2)]).unwrap();
        assert_eq!(known(&WriteLog::open(path, false).unwrap()), [(2, 2), (1, 10_009)]);
    }

    #[test]
    fn records_are_kept_while_the_file_cannot_be_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("epochs.writes");
        fs::create_dir(folder.path().join("epochs.writes.new")).unwrap();
        let mut log = WriteLog::open(path.clone(), true).unwrap();
        let many: Vec<Write> = (1..=i64::try_from(COMPACT_SLACK).unwrap() + 9).map(|number| write(1, number)).collect();
        log.append(&many).unwrap();
        log.append(&[write(2, 1)]).unwrap();
        assert_eq!(known(&WriteLog::open(path, false).unwrap()), [(2, 1), (1, 10_009)]);
    }
}
