//! Requests to compare and to replace the replicas of sidecars, and the programs of those that replicate files.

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

/// The programs of a sidecar with `--files`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Programs {
    /// One for each repository that it leads, or whose program has lately failed there.
    pub runs: Vec<ProgramRun>,
    /// The methods that have outlasted `--settle`, and that `--long` does not list.
    pub long_methods: Vec<String>,
    /// The file name of the executable that it would start; `null` if that is not known.
    #[serde(default)]
    pub executable: Option<String>,
    /// Equal on nodes with the same command and executable. It tells nothing about the arguments.
    #[serde(default)]
    pub fingerprint: Option<String>,
    /// Whether it runs with `--tcp` and without `--ready`, so that a hung program goes unnoticed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_probe: bool,
}

/// The program of one repository on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ProgramRun {
    /// The repository's path.
    pub path: String,
    /// `starting`, `running` or `stopped`.
    pub state: String,
    /// Why it has last ended or failed to start; `null` while it runs.
    pub failure: Option<String>,
}

/// The last lines that a repository's program has written on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ProgramOutput {
    /// The storage.
    pub node: String,
    /// At most 100, or 16 KiB. They are the program's own text, and may hold secrets.
    pub lines: Vec<String>,
    /// Why the node has not responded.
    pub error: Option<String>,
}

/// A node whose program is to be tried, if it differs from the one that has last served.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Trial {
    /// The storage.
    pub node: String,
    /// Its virtual storage, if there are several.
    #[serde(default)]
    pub virtual_storage: Option<String>,
    /// How long the program may take to serve: 1,000 to 3,600,000.
    pub within_ms: u64,
    /// Why, for the history.
    #[serde(default)]
    pub reason: Option<String>,
    /// Only say what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

impl Trial {
    /// Asks for the plan.
    #[doc(hidden)] // For the binary.
    #[must_use]
    pub fn new(node: String, virtual_storage: Option<String>, within_ms: u64, reason: Option<String>) -> Self {
        Self { node, virtual_storage, within_ms, reason, dry_run: true }
    }
}
