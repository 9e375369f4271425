//! Bounds the metadata of calls that wait for their repository.

use super::error::Error;
use crate::protocol::Refusal;
use http::HeaderMap;
use quorate::transport::grpc::metadata_budget::{Budget, LARGE_TOTAL, size};
use tokio::sync::OwnedSemaphorePermit;

/// Calls with more metadata count as large.
const ORDINARY_MAX: usize = 16 << 10;
const ORDINARY_TOTAL: usize = 256 << 20;

pub(crate) struct MetadataBudget {
    ordinary: Budget,
    large: Budget,
}

impl MetadataBudget {
    pub(crate) fn new() -> Self {
        Self { ordinary: Budget::new(ORDINARY_TOTAL), large: Budget::new(LARGE_TOTAL) }
    }

    /// Counts the metadata until the result is dropped.
    pub(crate) fn reserve(&self, headers: &HeaderMap) -> Result<OwnedSemaphorePermit, Error> {
        let size = size(headers);
        let budget = if size > ORDINARY_MAX { &self.large } else { &self.ordinary };
        budget.reserve(size).ok_or(Error::Refused(Refusal::Busy))
    }
}
