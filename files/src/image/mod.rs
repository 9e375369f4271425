//! The service that the engine replicates: each repository's files and request table on disk.
//!
//! An image is a checkpoint and a journal of the cuts since. Blocks are copied on write while a checkpoint or an export refers to them.
//! An import or a restore writes its blocks beside the present ones, and takes effect by a new checkpoint.
//!
//! # Format
//!
//! A repository's directory is named by the XXH3-128 of its path. Numbers are little-endian, and checksums are XXH3-64.
//!
//! | file | content |
//! |---|---|
//! | `path` | the repository's path |
//! | `blocks` | slots of 32 KiB, each with one block of a file without its trailing zeros. Unused slots are holes |
//! | `checkpoint` | [packed](crate::cut::pack): the tree, the segments of the request table, the last cut's run, sequence and position, the block table, and the journal's turn and next record. Then a checksum |
//! | `journal-0`, `journal-1` | the records of even and odd turns, each at a multiple of 4 KiB. Each checkpoint begins a turn |
//! | `scrub` | the progress of the background scrub: the Unix time in milliseconds at which its pass began 8, the next inode 8 (0 after the pass) and index 4. Optional, and never synced |
//!
//! | item | fields, with their bytes |
//! |---|---|
//! | entry of the block table | inode 8, index in the file 4, slot 4, length 4, checksum 8 |
//! | journal record | number 8, lengths of position and cut 4 + 4, their checksum 8, checksum of these fields with the turn as its seed 8, position, packed cut |
//! | row of segment `n`, in the file with inode 2^62 + 2`n` | id 16, offset and length of the response in the next inode 4 + 4 |
//!
//! Damage to the journal's last record looks like a torn write. The engine notices it, because the position is then behind its log.

mod archive;
mod blocks;
mod checkpoint;
mod delta;
mod disk;
mod journal;
mod pipe;
mod pool;
mod replica;
mod rows;
mod scrub;
mod snapshots;
mod state;
mod store;
#[cfg(test)]
mod tests;

pub(crate) use scrub::Scrubber;

use crate::{
    cut::{self, Addressed, Row},
    tree::{FILE_BYTES_MAX, Ino, Tree},
};
use http_body_util::BodyExt as _;
use quorate_sidecar::{Body, Snapshots, protocol::RequestId};
use replica::{PATH_FILE, Replica, TEMPORARY};
use state::State;
use std::{
    collections::HashMap,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering},
    time::Duration,
};
use tokio::sync::broadcast;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_128;

/// The number of reports of damage that wait for the engine. It finds the others at their repositories' next step.
const REPORTS_MAX: usize = 256;
/// A `HealthCheckResponse`.
const SERVING: [u8; 2] = [8, 1];

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn ok(message: &[u8]) -> io::Result<http::Response<Body>> {
    let mut trailers = http::HeaderMap::new();
    trailers.insert(Status::GRPC_STATUS, 0.into());
    let body = Body::new(cut::to_body(message)?.with_trailers(std::future::ready(Some(Ok(trailers)))));
    http::Response::builder()
        .header(http::header::CONTENT_TYPE, "application/grpc")
        .body(body)
        .map_err(io::Error::other)
}

/// The images of one node.
pub(crate) struct Images {
    directory: PathBuf,
    /// By the hashes of their paths.
    replicas: Mutex<HashMap<u128, Arc<Replica>>>,
    reports: broadcast::Sender<(String, String)>,
}

impl Images {
    /// Blocks. Each image is recovered at its first use.
    pub(crate) fn open(directory: &Path) -> io::Result<Arc<Self>> {
        disk::create_directory(directory)?;
        let images = Self {
            directory: directory.to_owned(),
            replicas: Mutex::default(),
            reports: broadcast::Sender::new(REPORTS_MAX),
        };
        for entry in fs::read_dir(directory)? {
            let found = entry?.path();
            images.discover(&found).map_err(|error| disk::named(&found, error))?;
        }
        Ok(Arc::new(images))
    }

    fn discover(&self, found: &Path) -> io::Result<()> {
        if found.extension().is_some_and(|extension| extension == TEMPORARY) {
            return fs::remove_dir_all(found);
        }
        // A damaged label is written again when the engine uses the image.
        let Ok(path) = fs::read_to_string(found.join(PATH_FILE)) else { return Ok(()) };
        let replica = self.replica(&path)?;
        if replica.directory == found {
            let sizes = fs::read_dir(found)?.map(|file| Ok(file?.metadata()?.blocks() * 512));
            replica.health.size.store(sizes.sum::<io::Result<u64>>()?, Ordering::Relaxed);
            replica.must_exist.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    fn replica(&self, path: &str) -> io::Result<Arc<Replica>> {
        let hash = xxh3_128(path.as_bytes());
        let mut replicas = lock(&self.replicas);
        let replica = replicas.entry(hash).or_insert_with(|| {
            Arc::new(Replica::new(self.directory.join(format!("{hash:032x}")), path.to_owned(), self.reports.clone()))
        });
        if replica.health.path != path {
            return Err(io::Error::other(format!(
                "the path {path} has the hash of another one: choose a different path"
            )));
        }
        Ok(Arc::clone(replica))
    }

    /// Executes a request of the engine: a cut or a health check. An error leaves the replica in doubt.
    ///
    /// The response to a cut is the image's digest, so the engine compares the replicas after each one.
    pub(crate) async fn respond(self: Arc<Self>, request: http::Request<Body>) -> io::Result<http::Response<Body>> {
        let (head, body) = request.into_parts();
        match head.uri.path() {
            cut::METHOD => {}
            "/grpc.health.v1.Health/Check" => return ok(&SERVING),
            _ => return Ok(Status::unimplemented("this node runs with --files, and replays only cuts").into_http()),
        }
        let message = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let applied = tokio::task::spawn_blocking(move || {
            let position = head.headers.get("quorate-position").and_then(|position| position.to_str().ok());
            let packed = message.get(cut::PREFIX_BYTES..).unwrap_or_default();
            match cut::unpack(packed) {
                Ok(Addressed { path, cut }) => self.replica(&path)?.apply(&cut, packed, position.unwrap_or_default()),
                Err(error) => Ok(Err(Status::invalid_argument(error.to_string()))),
            }
        });
        match applied.await?? {
            Ok(digest) => ok(&digest.to_le_bytes()),
            Err(refusal) => Ok(refusal.into_http()),
        }
    }

    pub(crate) fn snapshots(self: &Arc<Self>) -> Arc<dyn Snapshots> {
        Arc::<Self>::clone(self)
    }

    /// Fails unless this is the image's run. Blocks.
    pub(crate) fn reader(&self, path: &str, run: u64) -> io::Result<Reader> {
        let image = self.replica(path)?.shared()?.ok_or_else(expired)?;
        let since_restore = image.read(|state| Ok(state.metadata.rows.since_restore()))?;
        let reader = Reader { image, run, since_restore };
        if reader.has_expired() { Err(expired()) } else { Ok(reader) }
    }
}

fn expired() -> io::Error {
    io::Error::other("the image has ended the run")
}

/// What one run sees of its image. It expires before another run, an import, a restore or a removal changes anything, and when the
/// image fails. All reads fail from then on. No read waits for an fsync.
#[derive(Clone)]
pub(crate) struct Reader {
    image: Arc<store::Shared>,
    run: u64,
    since_restore: Option<Duration>,
}

impl Reader {
    /// A lower bound of the time from the last restore until this reader was made.
    pub(crate) fn since_restore(&self) -> Option<Duration> {
        self.since_restore
    }

    /// Never blocks.
    pub(crate) fn has_expired(&self) -> bool {
        *self.image.run.borrow() != Some(self.run)
    }

    pub(crate) async fn until_expired(&self) {
        _ = self.image.run.subscribe().wait_for(|run| *run != Some(self.run)).await;
    }

    fn with_state<T>(&self, read: impl FnOnce(&State) -> io::Result<T>) -> io::Result<T> {
        let value = self.image.read(read)?;
        if self.has_expired() { Err(expired()) } else { Ok(value) }
    }

    /// A copy. Blocks.
    pub(crate) fn tree(&self) -> io::Result<Tree> {
        self.with_state(|state| Ok(state.metadata.tree.clone()))
    }

    /// Fills the whole buffer, with zeros where the image has no such file or byte. Blocks.
    pub(crate) fn read(&self, ino: Ino, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.with_state(|state| state.blocks.read(ino, offset.min(FILE_BYTES_MAX), buffer))
    }

    /// Never waits for the disk. `true` once the reader has expired, and for an id that shares its 64-bit hash with a row's.
    pub(crate) fn has_row(&self, id: RequestId) -> bool {
        !self.image.index.candidates(id).is_empty() || self.has_expired()
    }

    /// Blocks.
    pub(crate) fn row(&self, id: RequestId) -> io::Result<Option<Row>> {
        self.with_state(|state| state.metadata.rows.find(&state.blocks, &self.image.index, id))
    }

    /// The disk of the image without the sidecar's reserve, so that a program's own watermark comes first. Blocks.
    pub(crate) fn space(&self) -> io::Result<rustix::fs::StatVfs> {
        let mut disk = rustix::fs::statvfs(&self.image.directory)?;
        let reserved = quorate_sidecar::built_in::reserved_bytes(&self.image.directory);
        disk.f_bavail = disk.f_bavail.saturating_sub(reserved / disk.f_frsize.max(1));
        disk.f_bfree = disk.f_bavail;
        Ok(disk)
    }
}
