//! Requests to compare and to replace the replicas of sidecars.

use super::Lookup;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Repositories whose replicas are to be compared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Verification {
    /// The path of one repository; `null`: all.
    #[serde(default)]
    pub path: Option<String>,
    /// The virtual storage, if there are several.
    #[serde(default)]
    pub virtual_storage: Option<String>,
    /// Why, for the history.
    #[serde(default)]
    pub reason: Option<String>,
    /// Only say what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

/// A replica that is to be replaced by a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Resync {
    /// The repository.
    pub repository: Lookup,
    /// The storage that has the replica.
    pub node: String,
    /// Why, for the history.
    #[serde(default)]
    pub reason: Option<String>,
    /// Only if the repository is still under this epoch.
    #[serde(default)]
    pub expect: Option<String>,
    /// Only say what would happen.
    #[serde(default)]
    pub dry_run: bool,
}
