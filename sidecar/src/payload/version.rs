//! The declared version of the service. Another version may have another column or response field, so results are compared only within
//! one (rule 22).

use super::Payload;
use crate::options::Options;
use http::{HeaderMap, HeaderName};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Metadata of each logged request: the version of the primary that has executed it.
const VERSION_KEY: HeaderName = HeaderName::from_static("quorate-service-version");

/// Stands for a version in the log and in streams. The default is that of a service which declares none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ServiceVersion(u64);

impl ServiceVersion {
    /// That of data which has come from another version. No service has it.
    pub(crate) const MIXED: Self = Self(1);

    fn named(name: Option<&[u8]>) -> Self {
        Self(name.map_or(0, |name| xxh3_64(name).max(2)))
    }

    pub(crate) fn own(options: &Options) -> Self {
        Self::named(options.service_version.as_ref().map(AsRef::as_ref))
    }

    /// That of the primary which has logged this request.
    pub(crate) fn of(request: &Payload) -> Self {
        Self::named(request.headers.get(VERSION_KEY.as_str()))
    }

    pub(crate) fn is_undeclared(&self) -> bool {
        *self == Self::default()
    }
}

/// For a request that this node logs as primary.
pub(crate) fn stamp(options: &Options, headers: &mut HeaderMap) {
    match &options.service_version {
        Some(version) => headers.insert(VERSION_KEY, version.clone()),
        None => headers.remove(VERSION_KEY),
    };
}

/// The metadata of a request that has no client.
pub(crate) fn stamped(options: &Options) -> HeaderMap {
    let mut headers = HeaderMap::new();
    stamp(options, &mut headers);
    headers
}
