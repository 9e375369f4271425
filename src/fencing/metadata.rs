//! The metadata of a fenced call: four keys.
//!
//! Characters that a header cannot contain, and `%`, are percent-encoded.

use crate::rules::{
    election::Primary,
    epoch::Epoch,
    health::error_tracker::Traffic,
    ids::{ClusterId, EpochLogId, RepositoryId, Storage},
};
use http::HeaderMap;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::borrow::Cow;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

/// Key of the cluster that the epoch belongs to.
pub const CLUSTER_KEY: &str = "quorate-cluster";
/// Key of the repository's number.
pub const REPOSITORY_KEY: &str = "quorate-repository";
/// Key of the epoch, as `era.number`.
pub const EPOCH_KEY: &str = "quorate-epoch";
/// Key of the storage that is primary under that epoch.
pub const PRIMARY_KEY: &str = "quorate-primary";
/// Key of the identity of the primary's epoch log, as supervisors have recorded it. A primary with another log has lost its data.
pub const PRIMARY_LOG_KEY: &str = "quorate-primary-log";
/// Key with which a caller says whether a call reads or writes: `read` or `write`. Without it nodes guess by the method's name.
pub const CALL_KEY: &str = "quorate-call";
/// Key of the signature with a node's token.
pub(crate) const TOKEN_KEY: &str = "quorate-token";

/// What [`CALL_KEY`] says.
pub(crate) fn declared_kind(headers: &HeaderMap) -> Option<Traffic> {
    match headers.get(CALL_KEY)?.as_bytes() {
        b"read" => Some(Traffic::Read),
        b"write" => Some(Traffic::Write),
        _ => None,
    }
}

/// The epoch and primary under which a call is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The cluster that the epoch belongs to.
    pub cluster: ClusterId,
    /// The repository.
    pub repository: RepositoryId,
    /// The epoch.
    pub epoch: Epoch,
    /// The primary of that epoch.
    pub primary: Storage,
}

/// The primary has no epoch or no repository number, so every storage node with a fence would refuse it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the primary {primary} has no {missing}: its elector gives none, and fences refuse it")]
pub struct MissingEpoch {
    /// What is missing: `epoch`, or `number of a repository`.
    pub missing: &'static str,
    /// The primary.
    pub primary: Storage,
}

/// The fencing metadata of a call is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMetadata {
    /// No key is present.
    #[error("the call carries no epoch")]
    Absent,
    /// Some keys are present, but this one is missing.
    #[error("the call carries no `{key}`, but other fencing metadata")]
    Missing {
        /// The missing key.
        key: &'static str,
    },
    /// A key is present more than once. Refused, because a proxy and a node could read different values.
    #[error("the call carries `{key}` more than once")]
    Repeated {
        /// The repeated key.
        key: &'static str,
    },
    /// A value cannot be read.
    #[error("`{key}` of the call cannot be read: {problem}")]
    Unreadable {
        /// The key.
        key: &'static str,
        /// The problem of its value.
        problem: String,
    },
}

impl Claim {
    /// The claim of a primary.
    pub fn of(primary: &Primary) -> Result<Self, MissingEpoch> {
        let lacks = |missing| MissingEpoch { missing, primary: primary.storage.clone() };
        Ok(Self {
            cluster: primary.cluster.clone(),
            epoch: primary.epoch.ok_or_else(|| lacks("epoch"))?,
            repository: primary.repository.ok_or_else(|| lacks("number of a repository"))?,
            primary: primary.storage.clone(),
        })
    }

    /// Writes the claim into a call's metadata. Replaces an existing one.
    pub fn attach(&self, metadata: &mut MetadataMap) {
        metadata.insert(CLUSTER_KEY, encoded(self.cluster.as_str()));
        metadata.insert(REPOSITORY_KEY, self.repository.0.into());
        metadata.insert(EPOCH_KEY, encoded(&self.epoch.to_string()));
        metadata.insert(PRIMARY_KEY, encoded(self.primary.as_str()));
    }

    /// Whether this claim's primary, which has this epoch log, has lost the data that supervisors expect it to have.
    pub(super) fn finds_data_lost(headers: &HeaderMap, log: Option<&EpochLogId>) -> bool {
        let expected = headers.contains_key(PRIMARY_LOG_KEY).then(|| value(headers, PRIMARY_LOG_KEY).ok()).flatten();
        expected.zip(log).is_some_and(|(expected, log)| expected != log.as_str())
    }

    /// Reads the claim of a call.
    pub fn from_headers(headers: &HeaderMap) -> Result<Self, InvalidMetadata> {
        if [CLUSTER_KEY, REPOSITORY_KEY, EPOCH_KEY, PRIMARY_KEY].iter().all(|key| !headers.contains_key(*key)) {
            return Err(InvalidMetadata::Absent);
        }
        let repository = value(headers, REPOSITORY_KEY)?;
        let repository = repository.parse().map_err(|_| InvalidMetadata::Unreadable {
            key: REPOSITORY_KEY,
            problem: "it is not the number of a repository".into(),
        })?;
        Ok(Self {
            cluster: ClusterId::new(value(headers, CLUSTER_KEY)?).map_err(unreadable(CLUSTER_KEY))?,
            repository: RepositoryId(repository),
            epoch: value(headers, EPOCH_KEY)?.parse().map_err(unreadable(EPOCH_KEY))?,
            primary: Storage::new(value(headers, PRIMARY_KEY)?).map_err(unreadable(PRIMARY_KEY))?,
        })
    }
}

/// Writes a primary's claim into a call's metadata. Fails, and writes nothing, if the primary has no epoch.
pub fn attach(primary: &Primary, metadata: &mut MetadataMap) -> Result<(), MissingEpoch> {
    Claim::of(primary)?.attach(metadata);
    Ok(())
}

fn unreadable<E: std::fmt::Display>(key: &'static str) -> impl Fn(E) -> InvalidMetadata {
    move |error| InvalidMetadata::Unreadable { key, problem: error.to_string() }
}

fn value<'a>(headers: &'a HeaderMap, key: &'static str) -> Result<Cow<'a, str>, InvalidMetadata> {
    let mut values = headers.get_all(key).iter();
    let value = values.next().ok_or(InvalidMetadata::Missing { key })?;
    if values.next().is_some() {
        return Err(InvalidMetadata::Repeated { key });
    }
    decoded(value.as_bytes()).ok_or_else(|| unreadable(key)("it is not percent-encoded UTF-8"))
}

fn encoded(text: &str) -> MetadataValue<Ascii> {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');
    let encoded = Cow::from(utf8_percent_encode(text, ESCAPED));
    // Cannot fail: only printable ASCII is left. Readers refuse an empty value.
    MetadataValue::try_from(&*encoded).unwrap_or_else(|_| MetadataValue::from_static(""))
}

fn decoded(bytes: &[u8]) -> Option<Cow<'_, str>> {
    if !bytes.contains(&b'%') {
        return str::from_utf8(bytes).ok().map(Cow::Borrowed);
    }
    let mut out = Vec::with_capacity(bytes.len());
    let mut rest = bytes.iter();
    while let Some(byte) = rest.next() {
        if *byte != b'%' {
            out.push(*byte);
            continue;
        }
        let (high, low) = (char::from(*rest.next()?).to_digit(16)?, char::from(*rest.next()?).to_digit(16)?);
        out.push(u8::try_from(high * 16 + low).ok()?);
    }
    String::from_utf8(out).ok().map(Cow::Owned)
}
