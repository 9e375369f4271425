//! When the data was last backed up.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Says that all repositories of a virtual storage are in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CompletedBackup {
    /// The virtual storage.
    pub virtual_storage: String,
    /// The age of its oldest snapshot.
    pub age_ms: u64,
    /// What it has and where it is, for the history. Needed unless `dry_run` is set.
    #[serde(default)]
    pub reason: Option<String>,
    /// Only say what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

/// The last complete backup of a virtual storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LastBackup {
    /// The virtual storage.
    pub virtual_storage: String,
    /// The age of the backup's oldest snapshot; `null`: none was recorded within a year.
    pub age_ms: Option<u64>,
}
