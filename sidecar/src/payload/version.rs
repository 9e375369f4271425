//! The declared version of the service. Another version may have another column or response field, so results are compared only within
//! one (rule 22).

use super::Payload;
use crate::{options::Options, runtime::random};
use http::{HeaderMap, HeaderName};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    path::Path,
};
use xxhash_rust::xxh3::xxh3_64;

/// Metadata of each logged request: the version of the primary that has executed it.
const VERSION_KEY: HeaderName = HeaderName::from_static("quorate-service-version");

/// Stands for a version in streams. The default is that of a service which declares none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ServiceVersion(u64);

impl ServiceVersion {
    fn named(name: Option<&[u8]>) -> Self {
        Self(name.map_or(0, |name| xxh3_64(name).max(1)))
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

/// Names the time from one change of a node's version to the next. Going back begins a new one, because the other version may have
/// migrated the data. The default is that of a node which has never declared a version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Installation(u64);

impl Installation {
    /// Stands for data that has come from another version. No node has it.
    pub(crate) const MIXED: Self = Self(1);

    /// Blocks. A file that is lost or damaged only costs verifications.
    pub(crate) fn open(directory: &Path, version: ServiceVersion) -> Self {
        let file = directory.join("service-version");
        let stored = fs::read(&file).ok();
        match stored.as_deref().map(serde_json::from_slice::<(ServiceVersion, Self)>) {
            None if version.is_undeclared() => return Self::default(),
            Some(Ok((last, installation))) if last == version => return installation,
            _ => {}
        }
        let new = Self(random().max(2));
        let store = || {
            let mut file = File::create(&file)?;
            serde_json::to_writer(&mut file, &(version, new))?;
            file.sync_all()?;
            File::open(directory)?.sync_all()
        };
        if let Err(error) = store() {
            tracing::warn!(%error, file = %file.display(), "the version of the service cannot be stored");
        }
        new
    }

    pub(crate) fn is_first(&self) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn going_back_to_a_version_is_a_new_installation_and_a_restart_is_none() {
        let directory = tempfile::tempdir().unwrap();
        let [first, second, restarted, back] =
            [0, 7, 7, 0].map(|version| Installation::open(directory.path(), ServiceVersion(version)));
        assert!(first.is_first() && second == restarted && ![first, second].contains(&back));
    }

    #[test]
    fn a_damaged_file_begins_a_new_installation() {
        let directory = tempfile::tempdir().unwrap();
        for (version, damaged) in [(7, &b""[..]), (7, b"[7,"), (0, b"\0\0\0\0")] {
            let open = || Installation::open(directory.path(), ServiceVersion(version));
            let before = open();
            fs::write(directory.path().join("service-version"), damaged).unwrap();
            let after = open();
            assert!(after != before && !after.is_first() && open() == after);
        }
    }
}
