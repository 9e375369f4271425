//! Many repositories at once.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Repositories to record. Those that exist stay as they are, so the request is idempotent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Import {
    /// Their virtual storage. Can be left out if there is only one.
    #[serde(default)]
    pub virtual_storage: Option<String>,
    /// The repositories, at most 1,000.
    pub repositories: Vec<NewRepository>,
    /// Why, for the history.
    #[serde(default)]
    pub reason: Option<String>,
}

/// A repository to record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRepository {
    /// Its path.
    pub path: String,
    /// The storages that have its latest data; the others copy it. Empty: only `primary`, or without a primary all nodes, which is
    /// right only for a new, empty repository.
    #[serde(default)]
    pub replicas: Vec<String>,
    /// Its primary; `null`: one of the healthy replicas.
    #[serde(default)]
    pub primary: Option<String>,
}

/// An [`Import`] whose repositories have the later fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FullImport {
    /// Their virtual storage. Can be left out if there is only one.
    #[serde(default)]
    pub virtual_storage: Option<String>,
    /// The repositories, at most 1,000.
    pub repositories: Vec<FullNewRepository>,
    /// Why, for the history.
    #[serde(default)]
    pub reason: Option<String>,
}

impl FullImport {
    /// Describes a request.
    #[must_use]
    pub fn new(virtual_storage: Option<String>, repositories: Vec<FullNewRepository>, reason: Option<String>) -> Self {
        Self { virtual_storage, repositories, reason }
    }
}

/// A [`NewRepository`] with later fields. It repeats the others, because serde cannot refuse unknown fields of a flattened type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FullNewRepository {
    /// Its path.
    pub path: String,
    /// As [`NewRepository::replicas`].
    #[serde(default)]
    pub replicas: Vec<String>,
    /// As [`NewRepository::primary`].
    #[serde(default)]
    pub primary: Option<String>,
    /// Its path on the nodes' disks, as Praefect records it; `null`: the same as `path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_path: Option<String>,
}

impl FullNewRepository {
    /// Adds the path on disk.
    #[must_use]
    pub fn new(NewRepository { path, replicas, primary }: NewRepository, replica_path: Option<String>) -> Self {
        Self { path, replicas, primary, replica_path }
    }
}

/// What became of an import.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ImportReport {
    /// Number of new repositories.
    pub created: u64,
    /// Number of repositories that were recorded already, with the data from these replicas.
    pub known: u64,
    /// The others, with the reasons. Nothing was changed about them.
    pub refused: Vec<RefusedRepository>,
}

impl ImportReport {
    /// Describes that all repositories were refused for the same reason.
    #[must_use]
    pub fn refusing(repositories: usize, error: &str) -> Self {
        let refused = (0..repositories).map(|index| RefusedRepository::new(index, error.to_owned())).collect();
        Self { refused, ..Self::default() }
    }
}

/// A repository that was not recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RefusedRepository {
    /// Its place in the request, from 0 on.
    pub index: usize,
    /// What is wrong, and what is allowed.
    pub error: String,
}

impl RefusedRepository {
    /// Describes a refusal.
    #[must_use]
    pub fn new(index: usize, error: String) -> Self {
        Self { index, error }
    }
}
