//! What the service of `quorate-files` offers beyond [`Snapshots`], whose exports and imports are only its backups and restores.

use super::{Data, Snapshots};
use crate::payload::disk::{Disk, Need};
use futures_util::{future::BoxFuture, stream::BoxStream};
use std::{io, path::Path, time::Duration};
use tokio::sync::oneshot;

const SLOWEST_BYTES_PER_SECOND: u64 = 2 << 20;

/// A service in this process that has checksums of its data. A write that ends with an error status has had no effect.
pub trait BuiltIn: Snapshots {
    /// A snapshot without the data that the receiver's inventory lists. The first chunk does not wait for the inventory.
    fn export_delta(&self, path: &str, inventory: oneshot::Receiver<Vec<u8>>) -> Data;
    /// Sends an inventory of its data, and imports the rest as [`Snapshots::import`] does.
    fn import_delta(
        &self,
        path: &str,
        reuse: Reuse,
        inventory: oneshot::Sender<Vec<u8>>,
        data: Data,
    ) -> BoxFuture<'static, io::Result<()>>;
    /// Fails if [`Snapshots::import`] would refuse this backup. Has no effect.
    fn check_restore(&self, data: Data) -> BoxFuture<'static, io::Result<()>>;
    /// Compares all data with its checksums, beside the writes. Goes on if the future is dropped.
    fn scrub(&self, path: &str) -> BoxFuture<'static, ()>;
    /// The path and the cause, whenever a repository is found damaged.
    fn damage(&self) -> BoxStream<'static, (String, String)>;
    /// Precedes each step of a replica. It is `true` once for each damage, so that a repository without an intact replica still
    /// gets a primary.
    fn is_newly_damaged(&self, path: &str, must_exist: bool) -> BoxFuture<'static, bool>;
}

/// Which of its present data an import may keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reuse {
    /// All, unless damage is known.
    Trusted,
    /// What it reads and finds intact.
    Scrubbed,
}

/// The time that replicas get to receive a write. It is long, because a primary that took itself for isolated would be replaced, and the
/// next one would write as much again.
#[must_use]
pub fn transfer_time(bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1_000) / SLOWEST_BYTES_PER_SECOND)
}

/// Fails with [`io::ErrorKind::StorageFull`] unless the node can still serve with so many more bytes in this directory. Blocks.
pub fn check_room(directory: &Path, bytes: u64) -> io::Result<()> {
    Disk::of(Some(directory.to_owned())).room().check(Need::Serving, bytes)
}

/// The free bytes of this directory's disk that the sidecar keeps for itself. Blocks.
#[must_use]
pub fn reserved_bytes(directory: &Path) -> u64 {
    Disk::of(Some(directory.to_owned())).room().reserved(Need::Retention)
}
