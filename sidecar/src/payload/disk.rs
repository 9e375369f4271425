//! The free space of the sidecar's disk, and what may use it.
//!
//! The limits are multiples of a **margin**: 32 MiB, or a 32nd of a disk below 1 GiB. They are staggered, so that one large upload stops
//! no small write, and no write stops the reads.

use quorate::rules::placement::Space;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::Notify;

const MARGIN_MAX: u64 = 32 << 20;
/// The smallest disk that the log cannot fill. fjall's journal grows to 80 MiB, and has no lower setting.
const CAPACITY_MIN: u64 = 128 << 20;

/// What needs free space, with the number of margins that it must leave.
#[derive(Clone, Copy)]
pub(crate) enum Need {
    /// The node is up, replays entries, and stores the responses of writes that have begun.
    Serving = 1,
    /// A primary accepts a write.
    Write = 2,
    /// A large request or a snapshot is spooled.
    Upload = 3,
    /// The log keeps entries and large responses that may be needed later.
    Retention = 4,
}

/// One measurement, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    pub(crate) free: u64,
    capacity: u64,
    pub(crate) margin: u64,
}

impl Room {
    /// For a disk that does not tell its size.
    const UNLIMITED: Self = Self { free: u64::MAX, capacity: u64::MAX, margin: 0 };

    fn of(space: Space) -> Self {
        Self {
            free: space.capacity - space.used,
            capacity: space.capacity,
            margin: (space.capacity / 32).min(MARGIN_MAX),
        }
    }

    pub(crate) fn reserved(self, need: Need) -> u64 {
        self.margin * need as u64
    }

    /// What operators should know before writes are refused.
    pub(crate) fn warning(self) -> Option<String> {
        let nearly_full =
            (self.shortfall(Need::Retention) > 0).then(|| format!("nearly full, with {} MiB free", self.free >> 20));
        let too_small = (self.capacity < CAPACITY_MIN).then(|| {
            format!(
                "too small: it has {} MiB, and the log can fill any below {} MiB",
                self.capacity >> 20,
                CAPACITY_MIN >> 20
            )
        });
        let all: Vec<String> = nearly_full.into_iter().chain(too_small).collect();
        (!all.is_empty()).then(|| format!("the disk of --data is {}", all.join(", and ")))
    }

    /// How much would have to be freed.
    pub(crate) fn shortfall(self, need: Need) -> u64 {
        self.reserved(need).saturating_sub(self.free)
    }

    /// Fails with [`io::ErrorKind::StorageFull`] unless so many more bytes fit.
    pub(crate) fn check(self, need: Need, bytes: u64) -> io::Result<()> {
        let needed = self.reserved(need).saturating_add(bytes);
        if self.free >= needed {
            return Ok(());
        }
        let why = format!("the disk of --data is full: less than {} MiB are free", needed.div_ceil(1 << 20));
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }
}

pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// As `df` counts: blocks that are reserved for root are not there. Blocks.
pub(crate) fn space(directory: &Path) -> Option<Space> {
    let disk = rustix::fs::statvfs(directory).ok()?;
    let used = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_mul(disk.f_frsize);
    Some(Space { used, capacity: used.saturating_add(disk.f_bavail.saturating_mul(disk.f_frsize)) })
        .filter(|space| space.capacity > 0)
}

pub(crate) struct Disk {
    /// `None` in a simulation, whose history must not depend on the machine.
    directory: Option<PathBuf>,
    last: Mutex<Room>,
    free_at_sweep: AtomicU64,
    /// Asks for a sweep before its time: uploads can fill a disk within a second.
    pub(crate) pressure: Notify,
}

impl Disk {
    /// Blocks.
    pub(crate) fn of(directory: Option<PathBuf>) -> Self {
        let disk = Self {
            directory,
            last: Mutex::new(Room::UNLIMITED),
            free_at_sweep: AtomicU64::new(0),
            pressure: Notify::new(),
        };
        disk.measure_for_sweep();
        disk
    }

    /// The last measurement, which is about a second old at most.
    pub(crate) fn room(&self) -> Room {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks.
    pub(crate) fn measure(&self) -> Room {
        let room = self.directory.as_deref().and_then(space).map_or(Room::UNLIMITED, Room::of);
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = room;
        room
    }

    /// Blocks.
    pub(crate) fn measure_for_sweep(&self) -> Room {
        let room = self.measure();
        self.free_at_sweep.store(room.free, Ordering::Relaxed);
        room
    }

    /// Precedes a write of so many bytes. Blocks.
    pub(crate) fn admit(&self, need: Need, bytes: u64) -> io::Result<()> {
        let room = self.measure();
        let admitted = room.check(need, bytes);
        if admitted.is_err() || room.free < self.free_at_sweep.load(Ordering::Relaxed) / 4 * 3 {
            self.pressure.notify_one();
        }
        admitted
    }
}
