//! The background scrub (rule 17). One thread reads all images of a node from the disk, a batch of each in turn.
//!
//! A **pass** reads one image. Its progress is stored, so restarts neither postpone nor repeat it.

use super::{
    Images,
    blocks::Place,
    disk::{File, is_damage},
    lock,
    pool::{SCRUB_BATCH, check_on_disk},
    replica::Replica,
    store::Store,
};
use crate::tree::ROOT;
use bytes::{Buf as _, BufMut as _};
use std::{
    collections::VecDeque,
    convert::Infallible,
    fs, io,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant, UNIX_EPOCH},
};

const FILE: &str = "scrub";
/// The pause after each batch, which limits a node to 16 MiB and 512 reads per second.
const BATCH_PAUSE: Duration = Duration::from_micros(62_500);
/// Maximum time between two searches for images that are due.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Default)]
struct Progress {
    /// When the latest pass began, since the Unix epoch.
    began: Duration,
    /// `None`: the pass has ended.
    next: Option<Place>,
}

impl Progress {
    /// Begins a pass if one is due. A clock that was far ahead must not postpone it.
    fn begin_if_due(self, now: Duration, interval: Duration) -> Self {
        let is_due = self.next.is_none() && now.abs_diff(self.began) >= interval;
        if is_due { Self { began: now, next: Some(Place { ino: ROOT, index: 0 }) } } else { self }
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let began = Duration::from_millis(bytes.try_get_u64_le().ok()?);
        let next = Place { ino: bytes.try_get_u64_le().ok()?, index: bytes.try_get_u32_le().ok()? };
        Some(Self { began, next: (next.ino != 0).then_some(next) })
    }

    /// In place, so that it works on a full disk. Wrong progress costs one pass at most, so it needs no checksum.
    fn save(self, replica: &Replica) -> io::Result<()> {
        let next = self.next.unwrap_or(Place { ino: 0, index: 0 });
        let mut bytes = Vec::new();
        bytes.put_u64_le(self.began.as_millis() as u64);
        bytes.put_u64_le(next.ino);
        bytes.put_u32_le(next.index);
        replica.if_present(|_| File::open_or_create(replica.directory.join(FILE))?.write(0, &bytes)).map(drop)
    }
}

/// Reads the image's next batch if a pass is running or due, and returns whether it has. `now` is since the Unix epoch.
pub(super) fn advance(replica: &Replica, now: Duration, interval: Duration) -> io::Result<bool> {
    let stored = match fs::read(replica.directory.join(FILE)) {
        // A new image is due after one interval.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Progress { began: now, next: None }.save(replica).map(|()| false);
        }
        read => read.ok().and_then(|bytes| Progress::decode(&bytes)).unwrap_or_default(),
    };
    let Progress { began, next: Some(first) } = stored.begin_if_due(now, interval) else { return Ok(false) };
    let Some(image) = replica.shared()? else { return Ok(false) };

    // No cut overwrites a block while the batch refers to it, so the reads need no lock.
    let (batch, next) = image.read(|state| {
        let mut blocks = state.blocks.starting_at(first);
        let batch: Vec<_> = blocks.by_ref().take(SCRUB_BATCH).map(|(_, block)| Arc::clone(block)).collect();
        Ok((batch, blocks.next().map(|(place, _)| place)))
    })?;
    match check_on_disk(&batch) {
        Err(error) if is_damage(&error) => return image.or_close(Err(error)),
        checked => checked?,
    }

    Progress { began, next }.save(replica)?;
    if next.is_none() {
        replica.if_present(Store::renew_checkpoint)?;
    }
    Ok(true)
}

/// Scrubs each image once per interval, until it is dropped.
pub(crate) struct Scrubber {
    _stop: mpsc::Sender<Infallible>,
}

impl Scrubber {
    pub(crate) fn start(images: Arc<Images>, interval: Duration) -> io::Result<Self> {
        let (_stop, stopped) = mpsc::channel();
        let pause = move |time| (stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout)).then_some(());
        thread::Builder::new().name("scrub".to_owned()).spawn(move || run(&images, interval, pause))?;
        Ok(Self { _stop })
    }
}

/// Ends when `pause` returns `None`.
pub(super) fn run(
    images: &Images,
    interval: Duration,
    mut pause: impl FnMut(Duration) -> Option<()>,
) -> Option<Infallible> {
    let poll_interval = interval.clamp(BATCH_PAUSE, POLL_INTERVAL_MAX);
    loop {
        let next_poll = Instant::now() + poll_interval;
        let mut queue: VecDeque<_> = lock(&images.replicas).values().cloned().collect();
        while let Some(replica) = queue.pop_front() {
            // A damaged image has been reported, and its pass goes on after the repair.
            if replica.health.check().is_err() {
                continue;
            }
            match advance(&replica, UNIX_EPOCH.elapsed().unwrap_or_default(), interval) {
                Ok(false) => continue,
                Ok(true) if Instant::now() < next_poll => queue.push_back(replica),
                Ok(true) => {}
                Err(error) => tracing::warn!(%error, path = replica.health.path, "the scrub was interrupted"),
            }
            pause(BATCH_PAUSE)?;
        }
        pause(next_poll.saturating_duration_since(Instant::now()))?;
    }
}
