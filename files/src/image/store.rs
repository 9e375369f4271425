//! An open image: it journals and applies cuts, and writes checkpoints beside them. Any failure closes it for good.

use super::{
    blocks::Blocks,
    checkpoint::{self, Checkpoint},
    disk::check_room,
    journal::{self, Journal},
    lock,
    replica::Health,
    rows::Index,
    state::State,
};
use crate::cut::Cut;
use std::{
    io,
    path::PathBuf,
    sync::{
        Arc, Mutex, OnceLock, RwLock,
        atomic::{AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
};
use tokio::sync::watch;
use tonic::Status;

/// A checkpoint is due after so many bytes of cuts, or after four times its own size if that is more.
const INTERVAL_BYTES_MIN: u64 = 8 << 20;
/// It is also due when it would free so many intervals of space.
const GARBAGE_INTERVALS: u64 = 4;
/// And after so many intervals of writes to blocks.
const WRITTEN_INTERVALS: u64 = 16;
/// Cuts wait for a checkpoint that has taken so many intervals.
const BACKLOG_INTERVALS: u64 = 16;

/// The part that other threads use.
pub(super) struct Shared {
    pub(super) directory: PathBuf,
    /// Never held during an fsync.
    state: RwLock<State>,
    pub(super) index: Index,
    /// The run whose readers are valid.
    pub(super) run: watch::Sender<Option<u64>>,
    /// With the reason.
    closed: OnceLock<String>,
    /// The blocks of each checkpoint that a recovery could find, the oldest first.
    pinned: Mutex<Vec<Blocks>>,
    checkpoint_bytes: AtomicU64,
    health: Arc<Health>,
}

impl Shared {
    pub(super) fn check_open(&self) -> io::Result<()> {
        self.closed.get().map_or(Ok(()), |why| Err(io::Error::other(why.clone())))
    }

    fn close(&self, why: String) {
        _ = self.closed.set(why);
        self.run.send_replace(None);
    }

    /// Closes the image after an error. A closed image's slots may have been reused, so its errors show no damage.
    pub(super) fn or_close<T>(&self, result: io::Result<T>) -> io::Result<T> {
        self.check_open()?;
        result.inspect_err(|error| {
            self.health.report(error);
            self.close(error.to_string());
        })
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> io::Result<T>) -> io::Result<T> {
        self.or_close(self.state.read().map_err(|_| panicked()).and_then(|state| read(&state)))
    }

    fn interval(&self) -> u64 {
        INTERVAL_BYTES_MIN.max(4 * self.checkpoint_bytes.load(Ordering::Relaxed))
    }

    fn save(&self, state: State, mark: journal::Mark) -> io::Result<()> {
        lock(&self.pinned).push(state.blocks.clone());
        self.checkpoint_bytes.store(checkpoint::save(&self.directory, &state, mark)?, Ordering::Relaxed);
        lock(&self.pinned).remove(0);
        state.blocks.pool.reclaim();
        journal::trim(&self.directory, mark, self.interval() * 5 / 4)
    }
}

fn panicked() -> io::Error {
    io::Error::other("a thread of the image has panicked")
}

pub(super) struct Store {
    pub(super) shared: Arc<Shared>,
    journal: Journal,
    saving: Option<JoinHandle<()>>,
    /// [`Blocks::retained_bytes`] when the last checkpoint began.
    retained_before: u64,
    /// The size of the writes since then, which a recovery would repeat. The journal has them compressed.
    written_bytes: u64,
}

impl Store {
    pub(super) fn open(directory: PathBuf, health: Arc<Health>) -> io::Result<Self> {
        let checkpoint = Checkpoint::load(&directory)?;
        let mut state = checkpoint.state.clone();
        if let Some(end) = state.blocks.of(..).map(|(_, block)| block.end()).max() {
            // Finds a truncated file at once.
            state.blocks.pool.file.read(end - 1, 1)?;
        }
        let journal = checkpoint.replay(&directory, &mut state)?;
        let index = Index::default();
        index.update(&state.metadata.rows, &state.blocks)?;
        state.blocks.pool.reclaim();
        health.size.store(state.size(), Ordering::Relaxed);

        let shared = Arc::new(Shared {
            directory,
            run: watch::Sender::new(state.metadata.run),
            state: RwLock::new(state),
            index,
            closed: OnceLock::new(),
            pinned: Mutex::new(vec![checkpoint.state.blocks]),
            checkpoint_bytes: checkpoint.bytes.into(),
            health,
        });
        let mut store = Self { shared, journal, saving: None, retained_before: 0, written_bytes: 0 };
        // A checkpoint was interrupted, so both files of the journal are in use.
        if store.journal.mark.turn != checkpoint.journal.turn {
            store.begin_checkpoint()?;
            store.finish_checkpoint()?;
        }
        Ok(store)
    }

    /// Returns the new digest, or a refusal that has had no effect. `packed` is the cut as it has arrived.
    pub(super) fn apply(&mut self, cut: &Cut, packed: &[u8], position: &str) -> io::Result<Result<u128, Status>> {
        let shared = Arc::clone(&self.shared);
        if let Some(why) = shared.read(|state| Ok(state.refusal(cut)))? {
            return Ok(Err(Status::failed_precondition(why)));
        }
        let growth = shared.read(|state| Ok(state.growth(cut)))?;
        let needed = growth + packed.len() as u64 + shared.checkpoint_bytes.load(Ordering::Relaxed);
        if let Err(full) = check_room(&shared.directory, needed) {
            if self.garbage_bytes()? > 0 && !self.is_saving() {
                self.begin_checkpoint()?;
            }
            return Ok(Err(Status::resource_exhausted(full.to_string())));
        }

        shared.or_close(self.journal.append(position, packed))?;
        let mut state = shared.state.write().map_err(|_| panicked())?;
        if cut.sequence == 0 {
            shared.run.send_replace(Some(cut.run));
        }
        shared.or_close(state.apply(cut, position))?;
        shared.or_close(shared.index.update(&state.metadata.rows, &state.blocks))?;
        shared.health.size.store(state.size(), Ordering::Relaxed);
        let digest = state.digest();
        drop(state);

        self.written_bytes += growth;
        self.checkpoint_if_due()?;
        Ok(Ok(digest))
    }

    /// The space that a checkpoint would free, unless an export needs it.
    fn garbage_bytes(&self) -> io::Result<u64> {
        self.shared.read(|State { blocks, .. }| {
            Ok(blocks.retained_bytes - self.retained_before + blocks.pool.released_bytes())
        })
    }

    pub(super) fn is_saving(&self) -> bool {
        self.saving.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    pub(super) fn checkpoint_if_due(&mut self) -> io::Result<()> {
        let interval = self.shared.interval();
        let backlog = self.journal.bytes.max(self.written_bytes / WRITTEN_INTERVALS);
        let is_due = match self.is_saving() {
            true => backlog >= BACKLOG_INTERVALS * interval,
            false => backlog >= interval || self.garbage_bytes()? >= GARBAGE_INTERVALS * interval,
        };
        if is_due { self.begin_checkpoint() } else { Ok(()) }
    }

    /// Ends a scrub. A new checkpoint replaces the former one and its journal, whatever has become of them on disk.
    pub(super) fn renew_checkpoint(&mut self) -> io::Result<()> {
        check_room(&self.shared.directory, self.shared.checkpoint_bytes.load(Ordering::Relaxed))?;
        if self.is_saving() { Ok(()) } else { self.begin_checkpoint() }
    }

    pub(super) fn begin_checkpoint(&mut self) -> io::Result<()> {
        self.finish_checkpoint()?;
        let shared = Arc::clone(&self.shared);
        let state = shared.read(|state| Ok(state.clone()))?;
        self.journal = shared.or_close(self.journal.next_turn(&shared.directory))?;
        self.retained_before = state.blocks.retained_bytes;
        self.written_bytes = 0;

        let mark = self.journal.mark;
        let save = move || _ = shared.or_close(shared.save(state, mark));
        self.saving = Some(self.shared.or_close(thread::Builder::new().name("checkpoint".to_owned()).spawn(save))?);
        Ok(())
    }

    pub(super) fn finish_checkpoint(&mut self) -> io::Result<()> {
        self.shared.or_close(self.saving.take().map_or(Ok(()), |thread| thread.join().map_err(|_| panicked())))
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.shared.run.send_replace(None);
        _ = self.finish_checkpoint();
        self.shared.close("the image was replaced, removed or closed".to_owned());
    }
}
