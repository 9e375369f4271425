//! What operators change, as requests and answers of the API.
//!
//! Each operation is prepared first, which changes nothing and says what would happen, and then carried out.

mod cluster;
mod drain;
mod history;
mod jobs;
mod placement;
mod primaries;
mod removal;
mod repositories;
mod requests;
mod sidecars;
mod zones;

pub(crate) use history::{History, Recorded, record};
pub(crate) use jobs::{Context, Jobs, Progress, Stored, parsed};
pub(crate) use repositories::is_recorded_from;
pub(crate) use requests::Request;
pub(crate) use zones::no_zone;

use crate::{
    access::Role,
    api::mount,
    model::{Lookup, PlacementRequest, ReplicaRemoval, Resync, Verification, ZoneRequest},
};
use actix_web::web::ServiceConfig;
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

/// Maximum length of a reason, in characters. The history, and each event of the page, contain it.
const REASON_MAX: usize = 1_000;
/// Maximum length of a request, in bytes of JSON. It is recorded as a whole.
const REQUEST_MAX: usize = 16 * 1_024;

/// Mounts each request beside [`OperationRequest`] under its path.
pub(crate) fn routes<C: Clone + Send + Sync + 'static>(api: &mut ServiceConfig) {
    mount::<C, PlacementRequest>(api, "/placement");
    mount::<C, ReplicaRemoval>(api, "/removals");
    mount::<C, Resync>(api, "/resyncs");
    mount::<C, Verification>(api, "/verifications");
    mount::<C, ZoneRequest>(api, "/zones");
}

/// Checks that a request and its reason can be recorded. The error says what is allowed.
pub(crate) fn check_texts(request: &impl Serialize, reason: Option<&str>) -> Result<(), String> {
    let length = reason.map_or(0, |reason| reason.chars().count());
    if length > REASON_MAX {
        return Err(format!("reason has {length} characters: at most {REASON_MAX} are allowed"));
    }
    let request = serde_json::to_value(request).map_err(|error| error.to_string())?;
    if has_nul(&request) {
        return Err("a text contains the character NUL, which no database stores".to_owned());
    }
    let length = request.to_string().len();
    if length > REQUEST_MAX {
        return Err(format!("the request has {length} bytes: at most {REQUEST_MAX} are allowed"));
    }
    Ok(())
}

fn has_nul(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains('\0'),
        Value::Array(values) => values.iter().any(has_nul),
        Value::Object(fields) => fields.iter().any(|(name, value)| name.contains('\0') || has_nul(value)),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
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
    fn is_of_one_repository(&self) -> bool {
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
