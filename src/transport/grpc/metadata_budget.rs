//! Bounds the metadata of waiting calls. HTTP/2 has flow control only for messages.

use http::HeaderMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The budget of calls with much metadata, in bytes. It is their own, so that they cannot crowd ordinary calls out.
pub const LARGE_TOTAL: usize = 64 << 20;

/// The size of metadata as HTTP/2 counts it: keys, values, and 32 bytes for each.
#[must_use]
pub fn size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(key, value)| key.as_str().len() + value.len() + 32).sum()
}

/// Bytes that clones share.
#[derive(Debug, Clone)]
pub struct Budget(Arc<Semaphore>);

impl Budget {
    /// A budget of which nothing is reserved.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes)))
    }

    /// Counts the bytes until the result is dropped. `None`: too few are left.
    #[must_use]
    pub fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }
}
