//! The types of `/operations`. Their public path is [`crate::operations`].

use super::Lookup;
use crate::access::Role;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A planned change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Operation {
    /// Makes another storage the primary of a repository.
    Switchover {
        /// The repository.
        repository: Lookup,
        /// The new primary.
        to: String,
    },
    /// Moves all primaries off a node, and keeps them off.
    Drain {
        /// Storage name of the node.
        node: String,
        /// Its virtual storage, if there are several.
        virtual_storage: Option<String>,
        /// When it ends by itself; `null`: with `undrain`.
        for_ms: Option<u64>,
    },
    /// Ends a drain.
    Undrain {
        /// Storage name of the node.
        node: String,
        /// Its virtual storage, if there are several.
        virtual_storage: Option<String>,
    },
    /// Replaces no failed primary for a while.
    Pause {
        /// When it ends by itself.
        for_ms: u64,
    },
    /// Ends a pause.
    Resume,
    /// Spreads primaries over the healthy nodes again.
    Balance {
        /// The virtual storage, if there are several.
        virtual_storage: Option<String>,
    },
    /// Sets a node's priority in elections.
    Priority {
        /// Storage name of the node.
        node: String,
        /// Its virtual storage, if there are several.
        virtual_storage: Option<String>,
        /// Higher ones are preferred; 0: never primary. Default 100.
        priority: u16,
    },
    /// Removes the election penalty that a node got for a failure.
    ClearPenalty {
        /// Storage name of the node.
        node: String,
        /// Its virtual storage, if there are several.
        virtual_storage: Option<String>,
    },
    /// Sets the number of storages that should have a replica of a repository.
    ReplicationFactor {
        /// The repository.
        repository: Lookup,
        /// The number.
        factor: u32,
    },
    /// Declares a replica to be the valid one. Writes that only others have are lost.
    AcceptDataloss {
        /// The repository.
        repository: Lookup,
        /// The storage with that replica.
        keep: String,
    },
    /// Goes on with a database that is an older backup.
    Repair,
    /// Changes settings of the whole cluster.
    Settings {
        /// New values by name. Empty: only shows the settings.
        set: BTreeMap<String, Value>,
    },
    /// Removes a supervisor that will not return.
    RemoveSupervisor {
        /// Its name.
        name: String,
    },
    /// Records a new repository.
    RepoAdd {
        /// Its path.
        path: String,
        /// Its virtual storage, if there are several.
        virtual_storage: Option<String>,
        /// The storages that have a replica. Empty: all.
        replicas: Vec<String>,
    },
    /// Changes a repository's path in the records.
    RepoRename {
        /// The repository.
        repository: Lookup,
        /// The new path.
        to: String,
    },
    /// Removes the records of a repository. Its files stay on the nodes.
    RepoRemove {
        /// The repository.
        repository: Lookup,
    },
}

/// A request to change something.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OperationRequest {
    /// What to do.
    pub operation: Operation,
    /// Why, for the history. Operations that need the role `admin` need it.
    #[serde(default)]
    pub reason: Option<String>,
    /// Only if the repository is still under this epoch.
    #[serde(default)]
    pub expect: Option<String>,
    /// Only say what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

/// The response to a request to change something.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct OperationReport {
    /// The id of the operation, from the header `Idempotency-Key`.
    pub id: String,
    /// How far it is.
    pub state: OperationState,
    /// Whether something changes, or was changed. `false`: it is as wanted already.
    pub changes: bool,
    /// What will happen, or what happened, in one sentence.
    pub text: String,
    /// More about it, a line each.
    pub details: Vec<String>,
    /// How it was before.
    pub before: Option<String>,
    /// How it is now.
    pub after: Option<String>,
    /// The new epoch, if one repository got one.
    pub epoch: Option<String>,
    /// The next command to type. A drain and its plan name one exactly if the nodes cannot be stopped yet.
    pub next: Option<String>,
}

/// How far an operation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum OperationState {
    /// Nothing was changed: this is the response to `dry_run`.
    #[default]
    Planned,
    /// It goes on. The same request with the same key returns its progress.
    Running,
    /// It has ended.
    Done,
}

/// A recorded operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperationRecord {
    /// Its id.
    pub id: String,
    /// What was asked for, as a command.
    pub command: String,
    /// Who asked for it.
    pub actor: String,
    /// Why.
    pub reason: String,
    /// What happened; `null`: it runs, or was interrupted.
    pub result: Option<String>,
}

impl Operation {
    pub(crate) fn is_of_one_repository(&self) -> bool {
        matches!(
            self,
            Operation::Switchover { .. }
                | Operation::ReplicationFactor { .. }
                | Operation::AcceptDataloss { .. }
                | Operation::RepoRename { .. }
                | Operation::RepoRemove { .. }
        )
    }

    /// The role that it needs.
    #[must_use]
    pub fn role(&self) -> Role {
        match self {
            Operation::Switchover { .. }
            | Operation::Drain { .. }
            | Operation::Undrain { .. }
            | Operation::Pause { .. }
            | Operation::Resume
            | Operation::Balance { .. }
            | Operation::Priority { .. }
            | Operation::ClearPenalty { .. }
            | Operation::ReplicationFactor { .. } => Role::Operator,
            // Applications create the repositories of their users.
            Operation::RepoAdd { .. } => Role::Application,
            Operation::Settings { set } if set.is_empty() => Role::Viewer,
            Operation::AcceptDataloss { .. }
            | Operation::Repair
            | Operation::Settings { .. }
            | Operation::RemoveSupervisor { .. }
            | Operation::RepoRename { .. }
            | Operation::RepoRemove { .. } => Role::Admin,
        }
    }
}
