//! The requests that the sidecar logs beside clients' writes.

use super::Payload;
use crate::protocol::Purpose;
use bytes::Bytes;
use http::HeaderMap;
use serde::{Deserialize, Serialize};

/// The method of an entry that changes nothing, and whose result is the digest of the repository. No URI has such a path.
pub(crate) const VERIFY: &str = "<verify>";
/// The method of an entry whose request is an export. No URI has such a path.
pub(crate) const RESTORE: &str = "<restore>";

/// Why an entry compares digests.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Comparison {
    /// An operator, the daily schedule or a handler that may have run on.
    Verification,
    /// After a write of this method.
    Sample { method: String },
    /// In place of a write of this method that has ended with an ambiguous status.
    Settlement { method: String, has_digest: bool },
}

impl Comparison {
    pub(crate) fn of(request: &Payload) -> &Self {
        request.comparison.as_deref().unwrap_or(&Comparison::Verification)
    }

    pub(crate) fn into_request(self, headers: &HeaderMap) -> Payload {
        let mut request = Payload::of(Bytes::new()).with_method(VERIFY);
        request.headers = headers.into();
        request.comparison = Some(Box::new(self));
        request
    }
}

pub(crate) fn purpose(request: &Payload) -> Purpose {
    match (request.method.as_str(), Comparison::of(request)) {
        (VERIFY, Comparison::Settlement { .. }) => Purpose::Settlement,
        (VERIFY, _) => Purpose::Verification,
        (RESTORE, _) => Purpose::Restore,
        _ => Purpose::Write,
    }
}
