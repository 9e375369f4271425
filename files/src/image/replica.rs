//! One repository's directory, from its creation through damage and replacements to its removal. All methods block.

use super::{
    checkpoint::{self, Checkpoint},
    disk::{self, is_damage},
    journal, lock,
    pool::check_on_disk,
    state::State,
    store::{Shared, Store},
};
use crate::cut::Cut;
use std::{
    fs, io,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};
use tokio::sync::broadcast;
use tonic::Status;

pub(super) const PATH_FILE: &str = "path";
/// The extension of a directory that is being created or removed.
pub(super) const TEMPORARY: &str = "tmp";

/// What is known of a replica without waiting for its disk.
pub(super) struct Health {
    pub(super) path: String,
    pub(super) size: AtomicU64,
    damage: Mutex<Option<String>>,
    /// Whether the engine has yet to put the replica in doubt.
    pub(super) is_newly_damaged: AtomicBool,
    reports: broadcast::Sender<(String, String)>,
}

impl Health {
    pub(super) fn report(&self, error: &io::Error) {
        let mut damage = lock(&self.damage);
        if !is_damage(error) {
            tracing::warn!(%error, path = self.path, "the image has failed, and will be opened again");
        } else if damage.is_none() {
            tracing::error!(%error, path = self.path, "the image is damaged, and needs another replica or a backup");
            *damage = Some(error.to_string());
            self.is_newly_damaged.store(true, Ordering::SeqCst);
            _ = self.reports.send((self.path.clone(), error.to_string()));
        }
    }

    pub(super) fn check(&self) -> io::Result<()> {
        let damaged = |why| io::Error::new(io::ErrorKind::InvalidData, format!("the image is damaged: {why}"));
        lock(&self.damage).as_ref().map(damaged).map_or(Ok(()), Err)
    }

    fn clear(&self) {
        *lock(&self.damage) = None;
        self.is_newly_damaged.store(false, Ordering::SeqCst);
    }
}

pub(super) struct Replica {
    pub(super) directory: PathBuf,
    pub(super) health: Arc<Health>,
    /// Held for each change. `None` until the first use.
    store: Mutex<Option<Store>>,
    /// Whether a missing directory is damage.
    pub(super) must_exist: AtomicBool,
    /// Whether the engine has waited for its recovery.
    pub(super) is_audited: AtomicBool,
    pub(super) scrubbing: Arc<tokio::sync::Mutex<()>>,
}

impl Replica {
    pub(super) fn new(directory: PathBuf, path: String, reports: broadcast::Sender<(String, String)>) -> Self {
        let health = Health { path, size: 0.into(), damage: Mutex::default(), is_newly_damaged: false.into(), reports };
        Self {
            directory,
            health: Arc::new(health),
            store: Mutex::default(),
            must_exist: false.into(),
            is_audited: false.into(),
            scrubbing: Arc::default(),
        }
    }

    /// Forgets a store that has failed or panicked.
    fn store(&self) -> MutexGuard<'_, Option<Store>> {
        let mut store = lock(&self.store);
        store.take_if(|store| self.store.is_poisoned() || store.shared.check_open().is_err());
        self.store.clear_poison();
        store
    }

    /// Whether it was never written, or was removed.
    pub(super) fn is_absent(&self) -> io::Result<bool> {
        Ok(!self.must_exist.load(Ordering::SeqCst) && !self.directory.try_exists()?)
    }

    fn create_if_absent(&self) -> io::Result<()> {
        if self.is_absent()? {
            let draft = self.directory.with_extension(TEMPORARY);
            disk::create_directory(&draft)?;
            disk::replace(&draft.join(PATH_FILE), self.health.path.as_bytes())?;
            checkpoint::save(&draft, &checkpoint::blank(&draft)?, journal::begin(&draft)?)?;
            disk::rename(&draft, &self.directory)?;
        }
        self.must_exist.store(true, Ordering::SeqCst);
        Ok(())
    }

    fn open(&self) -> io::Result<Store> {
        self.create_if_absent()?;
        let store = Store::open(self.directory.clone(), Arc::clone(&self.health))?;
        let label = self.directory.join(PATH_FILE);
        if !fs::read(&label).is_ok_and(|path| path == self.health.path.as_bytes()) {
            disk::replace(&label, self.health.path.as_bytes())?;
        }
        Ok(store)
    }

    /// Creates or recovers the image if necessary.
    pub(super) fn with_store<T>(&self, work: impl FnOnce(&mut Store) -> T) -> io::Result<T> {
        let mut store = self.store();
        self.health.check()?;
        self.opened(&mut store).map(work)
    }

    fn opened<'a>(&self, store: &'a mut Option<Store>) -> io::Result<&'a mut Store> {
        Ok(match store {
            Some(open) => open,
            closed => closed.insert(self.open().inspect_err(|error| self.health.report(error))?),
        })
    }

    /// `None`: the image is absent.
    pub(super) fn shared(&self) -> io::Result<Option<Arc<Shared>>> {
        self.if_present(|store| Ok(Arc::clone(&store.shared)))
    }

    /// As [`Replica::with_store`], but it never creates the image, not even right after a concurrent removal.
    pub(super) fn if_present<T>(&self, work: impl FnOnce(&mut Store) -> io::Result<T>) -> io::Result<Option<T>> {
        let mut store = self.store();
        if self.is_absent()? {
            return Ok(None);
        }
        self.health.check()?;
        self.opened(&mut store).and_then(work).map(Some)
    }

    /// As [`Store::apply`].
    pub(super) fn apply(&self, cut: &Cut, packed: &[u8], position: &str) -> io::Result<Result<u128, Status>> {
        self.with_store(|store| store.apply(cut, packed, position)).unwrap_or_else(|error| {
            let is_damaged = self.health.check().is_err();
            let code = if is_damaged { tonic::Code::DataLoss } else { tonic::Code::Unavailable };
            Ok(Err(Status::new(code, error.to_string())))
        })
    }

    /// Reads the present state beside later cuts, also after damage if it can be recovered.
    pub(super) fn with_snapshot(&self, read: impl FnOnce(&State) -> io::Result<()>) -> io::Result<()> {
        let shared = Arc::clone(&self.opened(&mut self.store())?.shared);
        let result = read(&shared.read(|state| Ok(state.clone()))?);
        if result.as_ref().is_err_and(is_damage) {
            return shared.or_close(result);
        }
        // Frees the blocks that only the snapshot has kept.
        shared.check_open()?;
        self.store().as_mut().map_or(Ok(()), Store::checkpoint_if_due).and(result)
    }

    /// Reads all blocks from the disk at full speed, and renews the other files.
    pub(super) fn scrub(&self) -> io::Result<()> {
        if self.shared()?.is_none() {
            return Ok(());
        }
        self.with_snapshot(|state| check_on_disk(state.blocks.of(..).map(|(_, block)| block)))?;
        self.store().as_mut().map_or(Ok(()), Store::renew_checkpoint)
    }

    /// Atomically replaces the state by one that is built from it, or from what is left of it after damage.
    pub(super) fn replace(&self, build: impl FnOnce(&State) -> io::Result<State>) -> io::Result<()> {
        let mut store = self.store();
        *store = None;
        let replaced = self.save_replacement(build);
        if replaced.is_ok() {
            self.health.clear();
        }
        // Opening frees the blocks of the former state, or those of the failed attempt.
        let opened = self.open().inspect_err(|error| self.health.report(error));
        replaced.and(opened.map(|opened| *store = Some(opened)))
    }

    fn save_replacement(&self, build: impl FnOnce(&State) -> io::Result<State>) -> io::Result<()> {
        let directory = &self.directory;
        self.create_if_absent()?;
        disk::create_directory(directory)?;

        // The checkpoint keeps its blocks from being overwritten until the next one is saved.
        let checkpoint = self.unless_damaged(Checkpoint::load(directory))?;
        let former = match &checkpoint {
            Some(checkpoint) => {
                let mut state = checkpoint.state.clone();
                self.unless_damaged(checkpoint.replay(directory, &mut state))?;
                state
            }
            None => checkpoint::blank(directory)?,
        };
        checkpoint::save(directory, &build(&former)?, journal::begin(directory)?).map(drop)
    }

    fn unless_damaged<T>(&self, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Err(error) if is_damage(&error) => {
                self.health.report(&error);
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        let mut store = self.store();
        *store = None;
        let doomed = self.directory.with_extension(TEMPORARY);
        if doomed.try_exists()? {
            fs::remove_dir_all(&doomed)?;
        }
        if self.directory.try_exists()? {
            disk::rename(&self.directory, &doomed)?;
            fs::remove_dir_all(&doomed)?;
        }
        self.must_exist.store(false, Ordering::SeqCst);
        self.health.size.store(0, Ordering::Relaxed);
        self.health.clear();
        Ok(())
    }
}
