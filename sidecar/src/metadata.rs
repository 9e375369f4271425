//! Bounds the metadata of calls that wait for their repository. HTTP/2 has flow control only for messages.

use crate::{engine::Error, protocol::Refusal};
use http::HeaderMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Calls with more metadata have a budget of their own, so that they cannot crowd ordinary calls out.
const ORDINARY_MAX: usize = 16 << 10;
const ORDINARY_TOTAL: usize = 256 << 20;
const LARGE_TOTAL: usize = 64 << 20;

/// As HTTP/2 counts it.
pub(crate) fn size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(key, value)| key.as_str().len() + value.len() + 32).sum()
}

pub(crate) struct MetadataBudget {
    ordinary: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

impl MetadataBudget {
    pub(crate) fn new() -> Self {
        Self { ordinary: Arc::new(Semaphore::new(ORDINARY_TOTAL)), large: Arc::new(Semaphore::new(LARGE_TOTAL)) }
    }

    /// Counts the metadata until the result is dropped.
    pub(crate) fn reserve(&self, headers: &HeaderMap) -> Result<OwnedSemaphorePermit, Error> {
        let size = size(headers);
        let budget = Arc::clone(if size > ORDINARY_MAX { &self.large } else { &self.ordinary });
        budget.try_acquire_many_owned(size.try_into().unwrap_or(u32::MAX)).map_err(|_| Error::Refused(Refusal::Busy))
    }
}
