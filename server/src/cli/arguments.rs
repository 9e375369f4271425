//! Arguments that several commands take.

use super::{client::query, print::text_of_cell};
use clap::{Args, ValueEnum};
use quorate_server::model::Lookup;

/// A repository.
#[derive(Debug, Clone, Args)]
pub(crate) struct Repository {
    /// Path of the repository
    #[arg(value_name = "REPO", required_unless_present = "id", conflicts_with = "id")]
    pub(crate) path: Option<String>,
    /// Its id, instead of the path
    #[arg(long)]
    pub(crate) id: Option<i64>,
    /// Its virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    pub(crate) virtual_storage: Option<String>,
}

/// Whether to refresh the output.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Watch {
    /// Print again every second
    #[arg(short, long)]
    pub(crate) watch: bool,
}

/// A node.
#[derive(Debug, Clone, Args)]
pub(crate) struct Node {
    /// Storage name of the node
    pub(crate) node: String,
    /// Its virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    pub(crate) virtual_storage: Option<String>,
}

/// A node, or all of a zone.
#[derive(Debug, Clone, Args)]
pub(crate) struct Nodes {
    /// Storage name of the node
    #[arg(required_unless_present = "zone", conflicts_with = "zone")]
    pub(crate) node: Option<String>,
    /// All nodes of this zone
    #[arg(long, value_name = "ZONE")]
    pub(crate) zone: Option<String>,
    /// Virtual storage of the node, if there are several
    #[arg(long, value_name = "NAME", conflicts_with = "zone")]
    pub(crate) virtual_storage: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Endangered {
    /// Not writable now, including those that are readable only
    Unavailable,
    /// Readable, but without a write quorum
    ReadableOnly,
    /// Not writable, or one failure away from that
    AtRisk,
    /// Have fewer in-sync replicas on healthy nodes than they should
    UnderReplicated,
}

impl Endangered {
    /// The parameter of the API that selects them.
    pub(crate) fn query(self) -> &'static str {
        match self {
            Endangered::Unavailable => "state=unavailable",
            Endangered::ReadableOnly => "access=readable_only",
            Endangered::AtRisk => "state=at_risk",
            Endangered::UnderReplicated => "under_replicated=true",
        }
    }
}

impl From<Repository> for Lookup {
    fn from(Repository { path, id, virtual_storage }: Repository) -> Lookup {
        Lookup { path: path.map(text_of_cell), id, virtual_storage, latest: false }
    }
}

impl Repository {
    pub(crate) fn query(&self) -> String {
        let Lookup { path, id, virtual_storage, .. } = self.clone().into();
        query([("path", path), ("id", id.map(|id| id.to_string())), ("virtual_storage", virtual_storage)])
    }
}
