//! Opens the log, and finds out what it still has.
//!
//! | the log has | shown by | consequence |
//! |---|---|---|
//! | all commits | a clean close, or the [`witness`] | none |
//! | all that were synced | [`End`] | repositories with unsynced records are uncertain |
//! | less, or something else | [`End`], the witness, checksums | it is set aside, and a new one begins |

use super::{
    FORMAT, Head,
    damage::{Quarantine, if_found},
    end::{self, End, Locked},
    fjall_files,
    records::{Batch, Records, decode_value},
    trim::expiry,
    witness::{self, Intent, Witness},
};
use crate::{
    payload::damage::{damaged, is_damage},
    runtime::random,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::HashSet,
    fs::{self, File},
    io,
    ops::Deref,
    os::unix::fs::DirBuilderExt as _,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicU64},
};

const RUN_KEY: &[u8] = b"start";
/// A sidecar creates these after its log. So a directory with one of them has had a log.
const TRACES: [&str; 3] = ["bodies", "spool", "virtual-storage"];

/// One opening of the log. It is synced before any other commit of its process.
#[derive(Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) id: u64,
    /// Stays the same from run to run as long as it is proven that no commit was lost.
    pub(super) continuity: String,
    /// Set by the run's last commit.
    is_closed: bool,
}

/// The records during one run. The log is not replaced while a task holds it.
pub(super) struct OpenLog {
    records: Records,
    pub(super) run: Run,
    /// The size of all entries.
    pub(super) bytes: AtomicU64,
}

impl Deref for OpenLog {
    type Target = Records;
    fn deref(&self) -> &Records {
        &self.records
    }
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        if self.fault().is_none() && !std::thread::panicking() {
            self.run.is_closed = true;
            let intents = self.witness.get().map(Witness::intents).unwrap_or_default();
            // After a failure the next run has no proof, which is safe.
            _ = store_run(&self.records, &self.run, &intents);
        }
    }
}

/// This record makes a witness obsolete, so the same commit has the intents of that witness.
fn store_run(records: &Records, run: &Run, intents: &HashSet<Intent>) -> io::Result<()> {
    let mut batch = Batch::default();
    if !run.is_closed {
        // Migrates a log of format 1.
        batch.insert_format(FORMAT)?;
    }
    batch.insert(RUN_KEY.into(), run)?;
    if !intents.is_empty() {
        for row in records.prefix(b"h") {
            let (key, value) = row?;
            let head: Head = decode_value(&key, &value)?;
            if intents.contains(&Intent::after(&key[1..], &head)) {
                batch.insert(key.to_vec(), &Head { has_intent: true, ..head })?;
            }
        }
    }
    records.commit(batch)?;
    records.checkpoint()
}

/// The sidecar's directory, locked against other processes.
pub(super) struct Directory {
    pub(super) path: PathBuf,
    end_file: Arc<Locked>,
    /// In simulations it replaces every proof.
    boot: Option<String>,
}

/// The log has the credentials of clients.
fn create_private(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

fn refuse_later(format: Option<u32>) -> io::Result<()> {
    match format.filter(|format| *format > FORMAT) {
        Some(later) => {
            Err(io::Error::other(format!("the log has format {later}, and this version reads 1 to {FORMAT}")))
        }
        None => Ok(()),
    }
}

impl Directory {
    pub(super) fn lock(path: &Path, boot: Option<String>) -> io::Result<Self> {
        create_private(path)?;
        let end_file = Arc::new(Locked::open(&path.join(end::NAME))?);
        // A process with format 1 holds only fjall's lock.
        if_found(Locked::open(&path.join("log/lock")))?;
        Ok(Self { path: path.to_owned(), end_file, boot })
    }

    /// The service and the epoch log would not follow to another volume.
    pub(super) fn check_in_place(&self) -> io::Result<()> {
        if self.end_file.is_at(&self.path.join(end::NAME))? {
            return Ok(());
        }
        Err(io::Error::other("the directory was emptied or unmounted: restart the sidecar"))
    }

    pub(super) fn open_log(&self) -> io::Result<OpenLog> {
        let opened = catch_unwind(AssertUnwindSafe(|| self.recover()));
        match opened.unwrap_or_else(|_| Err(damaged("reading it has caused a panic"))) {
            Err(error) if is_damage(&error) => self.replace_log(&error.to_string()),
            opened => opened,
        }
    }

    /// The log must be closed.
    pub(super) fn replace_log(&self, why: &str) -> io::Result<OpenLog> {
        self.check_in_place()?;
        // No log has that many commits, so a crash leads here again.
        self.store_end(u64::MAX, true)?;
        Quarantine::of(&self.path).put(&self.path.join("log"), why)?;
        self.store_end(0, true)?;
        self.recover()
    }

    /// Syncs the directory first.
    fn store_end(&self, synced: u64, has_lost_log: bool) -> io::Result<()> {
        File::open(&self.path)?.sync_all()?;
        End { format: FORMAT, synced, has_lost_log }.write(&self.end_file)?;
        self.end_file.sync()
    }

    fn recover(&self) -> io::Result<OpenLog> {
        let log = self.path.join("log");
        let end = End::read(&self.end_file)?;
        refuse_later(end.map(|end| end.format))?;
        let synced = end.map_or(0, |end| end.synced);
        let has_lost_log = end.is_some_and(|end| end.has_lost_log);
        if synced == u64::MAX {
            return Err(damaged("an earlier process has found damage"));
        }
        let has_traces = TRACES.iter().any(|name| self.path.join(name).exists());
        let had_log = synced > 0 || (has_traces && !has_lost_log);

        if fjall_files::exists(&log)? {
            fjall_files::prepare(&log, synced > 0)?;
        } else if had_log {
            return Err(damaged("it is missing"));
        } else {
            // A creation may have been interrupted.
            if_found(fs::remove_dir_all(&log))?;
            create_private(&log)?;
        }

        let records = Records::open(log.clone(), Arc::clone(&self.end_file), has_lost_log)?;
        let format = records.get(b"format")?;
        refuse_later(format)?;
        match format {
            None if had_log => return Err(damaged("it is empty")),
            Some(FORMAT) if end.is_none() => return Err(damaged("`log.end` is missing or unreadable")),
            _ => {}
        }
        let commits = records.verify()?;

        let last_run: Option<Run> = records.get(RUN_KEY)?;
        let last_witness = last_run.as_ref().map(|run| witness::path(&log, run.id)).transpose()?;
        let (witnessed, intents) = last_witness.as_deref().and_then(witness::read).unzip();
        let synced = witnessed.map_or(synced, |counts| counts.synced.max(synced));
        if commits < synced {
            return Err(damaged(format!("it ends after {commits} commits, and {synced} were synced")));
        }
        if let Some(counts) = witnessed.filter(|counts| commits < counts.committed) {
            tracing::warn!(commits = counts.committed - commits, "the log has lost its unsynced end without a reboot");
        }
        // The witness is told after each commit. One that lacks more than the last is an outdated copy, which may lack intents, too.
        let is_witnessed = witnessed.is_some_and(|counts| matches!(commits.checked_sub(counts.committed), Some(0 | 1)));
        let is_complete = |run: &Run| run.is_closed || is_witnessed;
        let continuity = last_run.filter(is_complete).map(|run| run.continuity);

        if synced == 0 {
            // A log of this format is never without the file.
            self.store_end(0, has_lost_log)?;
        }
        let opened = self.begin_run(records, continuity, &intents.unwrap_or_default())?;
        if let Some(path) = last_witness {
            _ = fs::remove_file(path);
        }
        Ok(opened)
    }

    fn begin_run(
        &self,
        records: Records,
        continuity: Option<String>,
        intents: &HashSet<Intent>,
    ) -> io::Result<OpenLog> {
        let id = random();
        let continuity = self.boot.clone().or(continuity).unwrap_or_else(|| id.to_string());
        let run = Run { id, continuity, is_closed: false };
        if self.boot.is_none()
            && let Err(error) = records.start_witness(witness::path(&self.path.join("log"), id)?)
        {
            tracing::warn!(%error, "/dev/shm is not usable, so a crash of this process costs as much as a power cut");
        }
        store_run(&records, &run, intents)?;

        let bodies = self.path.join("bodies");
        create_private(&bodies)?;
        // An unreadable clock would keep the engine from starting.
        records.get::<std::time::Duration>(b"clock")?;
        let bytes = AtomicU64::new(expiry::take_stock(&records, &bodies)?);
        Ok(OpenLog { records, run, bytes })
    }
}
