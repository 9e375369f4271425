//! A backup's conditional export: the primary sends nothing if a former backup has its data.

use serde::{Deserialize, Serialize};

/// Follows a [`BackupCall`](super::BackupCall) that does not restore. A sidecar of version 1 ignores it, and sends only the export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportCondition {
    /// Random, so that no export can be mistaken for the [`ExportHead`] that repeats it.
    pub nonce: u64,
    /// The version of the data that the caller has.
    pub known: Option<String>,
}

/// The first response to an [`ExportCondition`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportHead {
    /// That of the condition.
    pub nonce: u64,
    /// What follows.
    pub start: ExportStart,
}

/// How an export has begun.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportStart {
    /// Its chunks follow.
    Data {
        /// Equal for two exports only if no write, restore or import came between them. `None`: not known.
        version: Option<String>,
    },
    /// The data has the known version, and a write quorum has confirmed that.
    Unchanged,
    /// The service has responded with this error instead of the first byte.
    Rejected(String),
}
