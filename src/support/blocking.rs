//! Work that would hold the event loop up.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::task::{JoinError, spawn_blocking};

/// Whether such work runs at once, on the caller's thread.
static AT_ONCE: AtomicBool = AtomicBool::new(false);

/// Runs work on another thread.
pub async fn elsewhere<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    if AT_ONCE.load(Ordering::Relaxed) { Ok(work()) } else { spawn_blocking(work).await }
}

/// From now on, all such work of this process runs on the thread that asks for it.
#[cfg(feature = "testing")]
pub(crate) fn run_at_once() {
    AT_ONCE.store(true, Ordering::Relaxed);
}
