//! The description of the API, for programs and for people.
//!
//! Clients are generated from it, so that each type needs a name, and each request a function name that stays.

mod description;
mod listed;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

pub use listed::describe;

use crate::{model, operations};
use actix_web::HttpResponse;
use serde_json::Value;
use utoipa::OpenApi;

#[derive(OpenApi)]
#[openapi(
    info(title = "quorate", description = "Supervisors that decide which storage node is primary"),
    components(schemas(
        model::FullOverview,
        model::Status,
        model::Node,
        model::Supervisor,
        model::Database,
        model::WhatIf,
        model::Change,
        model::PrimaryChange,
        model::Primary,
        model::Lookup,
        model::Acknowledgement,
        model::Acknowledged,
        model::UpToDateReplica,
        model::ClusterChange,
        model::Explanation,
        model::RepositoryPage,
        model::RepositoryList,
        model::Import,
        model::FullNewRepository,
        model::ImportReport,
        model::ZoneRequest,
        model::FullStatus,
        model::FullNode,
        model::FullChange,
        model::FullRepository,
        model::FullExplanation,
        model::FullWhatIf,
        model::OutdatedReplicaPage,
        model::ManualCopy,
        model::RecordedCopy,
        model::ReplicaRemoval,
        model::Placement,
        model::PlacementRequest,
        model::Resync,
        model::Verification,
        model::Trial,
        model::ProgramOutput,
        model::Activity,
        model::CompletedBackup,
        model::LastBackup,
        model::FullFailure,
        operations::OperationRequest,
        operations::OperationReport,
        operations::OperationRecord,
        model::Source,
    ))
)]
struct Schemas;

/// `GET /api/v1/openapi.json`
pub(super) async fn document() -> HttpResponse {
    HttpResponse::Ok().json(description::whole())
}

/// All types. Fields that were added to a type with fixed fields stand beside its others.
fn schemas() -> Value {
    let mut document = serde_json::to_value(Schemas::openapi()).unwrap_or_default();
    let types = &mut document["components"]["schemas"];
    let grown = [
        ("FullOverview", "Overview"),
        ("FullFailure", "Failure"),
        ("FullStatus", "Status"),
        ("FullNode", "Node"),
        ("FullChange", "Change"),
        ("FullRepository", "Repository"),
        ("FullExplanation", "Explanation"),
        ("FullWhatIf", "WhatIf"),
        ("FullNewRepository", "NewRepository"),
    ];
    for (full, fixed) in grown {
        let full = types.as_object_mut().and_then(|types| types.remove(full)).unwrap_or_default();
        let parts = full["allOf"].as_array().into_iter().flatten().chain([&full]);
        for (name, field) in parts.filter_map(|part| part["properties"].as_object()).flatten() {
            if types[fixed]["properties"].get(name).is_none() {
                types[fixed]["properties"][name] = field.clone();
            }
        }
    }
    document
}

/// One request.
struct Route {
    method: &'static str,
    path: &'static str,
    /// Name of the function in generated clients. Never changed.
    operation: &'static str,
    does: &'static str,
    /// Parameters in the address, and headers.
    parameters: &'static [Parameter],
    /// Schema of the body, if there is one.
    body: Option<&'static str>,
    answer: Answer,
    /// HTTP status codes of its errors. Others are possible, but mean a defect.
    errors: &'static [u16],
}

/// What a request returns.
struct Answer {
    /// Schema of the whole response. Requests with the same one return the same type.
    name: &'static str,
    /// Schema of its `data`, or of the items if that is a list.
    data: &'static str,
    is_list: bool,
}

struct Parameter {
    name: &'static str,
    kind: Kind,
    does: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    RepositoryId,
    /// Number of repositories on a page.
    Limit,
    /// Time since something happened, in milliseconds.
    Age,
    RepositoryState,
    RepositoryAccess,
    Boolean,
    /// The header that makes a change happen once.
    IdempotencyKey,
}

const fn one(name: &'static str, data: &'static str) -> Answer {
    Answer { name, data, is_list: false }
}

const fn list(name: &'static str, data: &'static str) -> Answer {
    Answer { name, data, is_list: true }
}

const fn text(name: &'static str, does: &'static str) -> Parameter {
    Parameter { name, kind: Kind::Text, does }
}

/// In place of a schema.
const BYTES: &str = "application/octet-stream";

const REPOSITORY: &[Parameter] = &[
    Parameter { name: "id", kind: Kind::RepositoryId, does: "the repository's id" },
    text("path", "its path, instead of the id"),
    text("virtual_storage", "its virtual storage; only needed if there are several"),
];

const STATE: Parameter = Parameter {
    name: "state",
    kind: Kind::RepositoryState,
    does: "`unavailable`: all that cannot be written; `at_risk`: those at risk, too",
};
const ACCESS: Parameter = Parameter {
    name: "access",
    kind: Kind::RepositoryAccess,
    does: "only those that are `writable`, `readable_only` or `unavailable`",
};
const UNDER_REPLICATED: Parameter = Parameter {
    name: "under_replicated",
    kind: Kind::Boolean,
    does: "only those that are under-replicated, or only the others",
};
const LIMIT: Parameter = Parameter { name: "limit", kind: Kind::Limit, does: "1 to 1,000, default 100" };

const HISTORY: &[Parameter] = &[
    Parameter { name: "id", kind: Kind::RepositoryId, does: "the repository's id" },
    text("path", "its path, instead of the id"),
    text("virtual_storage", "its virtual storage; only needed if there are several"),
    Parameter {
        name: "since_ms",
        kind: Kind::Age,
        does: "only changes at most this old; without a repository the default is 24 hours",
    },
    Parameter { name: "until_ms", kind: Kind::Age, does: "only changes at least this old" },
    text(
        "type",
        "`failover`, `operation`, `node`, or `repository` for records of repositories, which are left out otherwise",
    ),
    text("node", "only changes that concern this storage"),
];

/// Errors of answers from memory.
const MEMORY: &[u16] = &[401, 503];
/// The same, if the request has parameters.
const SELECTED: &[u16] = &[400, 401, 404, 503];
/// Errors of reads of the database.
const DATABASE: &[u16] = &[400, 401, 404, 409, 429, 503, 504];
/// Errors of requests that need a higher role than `viewer`.
const CHANGE: &[u16] = &[400, 401, 403, 404, 408, 409, 413, 429, 503, 504];

#[rustfmt::skip]
const ROUTES: &[Route] = &[
    Route { method: "get", path: "/api/v1/overview", operation: "getOverview", does: "The state that the page shows", parameters: &[], body: None, answer: one("OverviewAnswer", "Overview"), errors: MEMORY },
    Route { method: "get", path: "/api/v1/status", operation: "getStatus", does: "Whether users are affected, by what, and what to do", parameters: &[], body: None, answer: one("StatusAnswer", "Status"), errors: MEMORY },
    Route { method: "get", path: "/api/v1/nodes", operation: "listNodes", does: "All nodes with votes and reasons, those with problems first", parameters: &[], body: None, answer: list("NodesAnswer", "Node"), errors: MEMORY },
    Route { method: "get", path: "/api/v1/nodes/{storage}", operation: "getNode", does: "The nodes of this name, one for each virtual storage that has it", parameters: &[text("storage", "the storage name"), text("virtual_storage", "only this virtual storage")], body: None, answer: list("NodesAnswer", "Node"), errors: SELECTED },
    Route { method: "get", path: "/api/v1/supervisors", operation: "listSupervisors", does: "All supervisors, those that do not vote first", parameters: &[], body: None, answer: list("SupervisorsAnswer", "Supervisor"), errors: MEMORY },
    Route { method: "get", path: "/api/v1/what-if", operation: "getWhatIf", does: "What would happen if a node failed, the worst first", parameters: &[text("node", "only this storage"), text("zone", "all nodes of this zone at once; `storage` then names them")], body: None, answer: list("WhatIfAnswer", "WhatIf"), errors: SELECTED },
    Route { method: "get", path: "/api/v1/history", operation: "getHistory", does: "Changes of primaries, verdicts about nodes and operations, newest first, at most 1,000; with a repository the changes of its primary (the last 100 unless `since_ms` or `until_ms` is given), as `PrimaryChange`", parameters: HISTORY, body: None, answer: list("HistoryAnswer", "Change"), errors: DATABASE },
    Route { method: "get", path: "/api/v1/repositories", operation: "listRepositories", does: "Repositories page by page. A page may be empty although there are more: go on while `next` is set", parameters: &[text("virtual_storage", "only needed if there are several"), STATE, text("primary", "only those with this primary"), text("node", "only those with a replica on this storage"), Parameter { name: "after", kind: Kind::RepositoryId, does: "`next` of the page before" }, LIMIT, ACCESS, UNDER_REPLICATED], body: None, answer: one("RepositoriesAnswer", "RepositoryPage"), errors: DATABASE },
    Route { method: "get", path: "/api/v1/repositories/by-path", operation: "searchRepositories", does: "Repositories in order of path. A page may be empty although there are more: go on while `next` is set", parameters: &[text("virtual_storage", "only needed if there are several"), text("pattern", "only paths that match: `*` is any text, `?` any character"), STATE, text("primary", "only those with this primary"), text("node", "only those with a replica on this storage"), text("after", "`next` of the page before"), LIMIT, ACCESS, UNDER_REPLICATED], body: None, answer: one("RepositoryListAnswer", "RepositoryList"), errors: DATABASE },
    Route { method: "post", path: "/api/v1/repositories", operation: "importRepositories", does: "Records up to 1,000 repositories. Known ones stay as they are, so the request is idempotent. Needs the role `application`", parameters: &[], body: Some("Import"), answer: one("ImportAnswer", "ImportReport"), errors: CHANGE },
    Route { method: "get", path: "/api/v1/primary", operation: "getPrimary", does: "The recorded primary. Never elects one", parameters: REPOSITORY, body: None, answer: one("PrimaryAnswer", "Primary"), errors: DATABASE },
    Route { method: "get", path: "/api/v1/explain", operation: "explainRepository", does: "Whether a repository can be written, why it has its primary, and what would help", parameters: REPOSITORY, body: None, answer: one("ExplanationAnswer", "Explanation"), errors: DATABASE },
    Route { method: "post", path: "/api/v1/lookup", operation: "lookupPrimary", does: "The primary for a read or write. Elects one if that is due. Needs the role `application`", parameters: &[], body: Some("Lookup"), answer: one("PrimaryAnswer", "Primary"), errors: CHANGE },
    Route { method: "post", path: "/api/v1/replica", operation: "lookupReplica", does: "An up-to-date replica for a read, with the epoch that the read carries. Needs the role `application`", parameters: &[], body: Some("Lookup"), answer: one("ReplicaAnswer", "UpToDateReplica"), errors: CHANGE },
    Route { method: "post", path: "/api/v1/acknowledge", operation: "acknowledgeWrite", does: "Acknowledges a write. Needs the role `application`", parameters: &[], body: Some("Acknowledgement"), answer: one("AcknowledgedAnswer", "Acknowledged"), errors: CHANGE },
    Route { method: "post", path: "/api/v1/operations", operation: "startOperation", does: "Plans a change with `dry_run`, or carries it out once for each value of the header `Idempotency-Key`. While its `state` is `running`, the same request returns its progress. Needs the role `operator` or `admin`", parameters: &[Parameter { name: "Idempotency-Key", kind: Kind::IdempotencyKey, does: "a new UUID; the same one to retry the request" }], body: Some("OperationRequest"), answer: one("OperationAnswer", "OperationReport"), errors: CHANGE },
    Route { method: "get", path: "/api/v1/operations", operation: "listOperations", does: "The last 100 changes by operators, newest first", parameters: &[], body: None, answer: list("OperationsAnswer", "OperationRecord"), errors: DATABASE },
    Route { method: "get", path: "/api/v1/changes", operation: "streamChanges", does: "Server-sent events of types `node`, `primary` and `missed`, sent at once: at first the verdicts about all nodes, then each change of a verdict or a primary. With `after` it continues from a position instead: no change is missed, also none of the time without a connection, and events have the fields `at` and `previous` and the type `pause`, too", parameters: &[text("after", "the `id` of the last event, or `now`; the header `Last-Event-ID` has the same effect")], body: None, answer: one("ClusterChange", "ClusterChange"), errors: &[401, 429] },
    Route { method: "get", path: "/api/v1/copies", operation: "listOutdatedReplicas", does: "Replicas that wait for a catch-up, page by page. A page may be empty although there are more: go on while `next` is set", parameters: &[text("virtual_storage", "only needed if there are several"), text("node", "only replicas on this storage"), Parameter { name: "after", kind: Kind::RepositoryId, does: "`next` of the page before" }], body: None, answer: one("OutdatedReplicasAnswer", "OutdatedReplicaPage"), errors: DATABASE },
    Route { method: "post", path: "/api/v1/copies", operation: "recordCopy", does: "Records a copy that was made by hand or by a script. Read `generation` before the copy begins. Needs the role `operator`", parameters: &[], body: Some("ManualCopy"), answer: one("RecordedCopyAnswer", "RecordedCopy"), errors: CHANGE },
    Route { method: "post", path: "/api/v1/removals", operation: "removeReplica", does: "Removes a replica that should no longer exist, with its data. Planned, carried out and retried like an operation. Needs the role `admin`", parameters: &[Parameter { name: "Idempotency-Key", kind: Kind::IdempotencyKey, does: "a new UUID; the same one to retry the request" }], body: Some("ReplicaRemoval"), answer: one("OperationAnswer", "OperationReport"), errors: CHANGE },
    Route { method: "post", path: "/api/v1/resyncs", operation: "resyncReplica", does: "Has a sidecar replace its replica by a snapshot. Planned, carried out and retried like an operation. Needs the role `operator`", parameters: &[Parameter { name: "Idempotency-Key", kind: Kind::IdempotencyKey, does: "a new UUID; the same one to retry the request" }], body: Some("Resync"), answer: one("OperationAnswer", "OperationReport"), errors: CHANGE },
    Route { method: "post", path: "/api/v1/verifications", operation: "verify", does: "Has sidecars compare their replicas, and replace those that differ. `next` is set if there was a problem. Planned, carried out and retried like an operation. Needs the role `operator`", parameters: &[Parameter { name: "Idempotency-Key", kind: Kind::IdempotencyKey, does: "a new UUID; the same one to retry the request" }], body: Some("Verification"), answer: one("OperationAnswer", "OperationReport"), errors: CHANGE },
    Route { method: "post", path: "/api/v1/trials", operation: "tryProgram", does: "Switches over to a node whose program has changed, and back if that does not serve; `next` is set then. Planned, carried out and retried like an operation. Needs the role `operator`", parameters: &[Parameter { name: "Idempotency-Key", kind: Kind::IdempotencyKey, does: "a new UUID; the same one to retry the request" }], body: Some("Trial"), answer: one("OperationAnswer", "OperationReport"), errors: CHANGE },
    Route { method: "get", path: "/api/v1/output", operation: "getProgramOutput", does: "The last lines that a repository's program has written on each of its nodes. They may hold secrets. Needs the role `admin`", parameters: REPOSITORY, body: None, answer: list("ProgramOutputAnswer", "ProgramOutput"), errors: &[400, 401, 403, 404, 409, 429, 503] },
    Route { method: "post", path: "/api/v1/zones", operation: "changeZone", does: "Says in which zone a node is, or drains all nodes of a zone. Planned, carried out and retried like an operation. Needs the role `operator`", parameters: &[Parameter { name: "Idempotency-Key", kind: Kind::IdempotencyKey, does: "a new UUID; the same one to retry the request" }], body: Some("ZoneRequest"), answer: one("OperationAnswer", "OperationReport"), errors: CHANGE },
    Route { method: "post", path: "/api/v1/placement", operation: "changePlacement", does: "Adds, decommissions or removes a node, moves replicas, or erases a repository. Planned, carried out and retried like an operation; the moves follow. Needs the role `operator`, or `admin`", parameters: &[Parameter { name: "Idempotency-Key", kind: Kind::IdempotencyKey, does: "a new UUID; the same one to retry the request" }], body: Some("PlacementRequest"), answer: one("OperationAnswer", "OperationReport"), errors: CHANGE },
    Route { method: "get", path: "/api/v1/moves", operation: "getMoves", does: "What each node holds, which replicas move, and what is stuck", parameters: &[], body: None, answer: one("PlacementAnswer", "Placement"), errors: DATABASE },
    Route { method: "get", path: "/api/v1/snapshot", operation: "backUpRepository", does: "The service's export of a repository behind sidecars, followed by the 32 bytes of its SHA-256. Check them: a later error only cuts the body off. With its `ETag` in `If-None-Match` the status is 304 if the data is unchanged. Needs the role `admin`", parameters: REPOSITORY, body: None, answer: one(BYTES, BYTES), errors: &[400, 401, 403, 404, 409, 429, 503] },
    Route { method: "put", path: "/api/v1/snapshot", operation: "restoreRepository", does: "Replaces a repository's data by such a snapshot, and adds the repository if it is missing. After 504 the outcome is unknown; after other errors the data is unchanged. Needs the role `admin`", parameters: &[text("path", "the repository's path; required"), text("virtual_storage", "only needed if there are several"), text("reason", "why, for the history; required"), Parameter { name: "new", kind: Kind::Boolean, does: "for sidecars with `--files`: refuse a repository that exists, and add it only when its nodes have the files of this tar archive" }, Parameter { name: "dry_run", kind: Kind::Boolean, does: "only check the parameters, and name the cluster in the header `Quorate-Cluster`" }], body: Some(BYTES), answer: one("OperationAnswer", "OperationReport"), errors: CHANGE },
    Route { method: "get", path: "/api/v1/backups", operation: "listLastBackups", does: "The age of the last complete backup of each virtual storage with sidecars", parameters: &[], body: None, answer: list("LastBackupsAnswer", "LastBackup"), errors: DATABASE },
    Route { method: "post", path: "/api/v1/backups", operation: "recordBackup", does: "Records a complete backup, also one of another tool. Planned, carried out and retried like an operation. Needs the role `admin`", parameters: &[Parameter { name: "Idempotency-Key", kind: Kind::IdempotencyKey, does: "a new UUID; the same one to retry the request" }], body: Some("CompletedBackup"), answer: one("OperationAnswer", "OperationReport"), errors: CHANGE },
    Route { method: "get", path: "/api/v1/activity", operation: "getActivity", does: "This router's calls of the last 15 minutes, the progress of rebuilds, and the largest repositories", parameters: &[], body: None, answer: one("ActivityAnswer", "Activity"), errors: MEMORY },
    Route { method: "get", path: "/api/v1/events", operation: "streamEvents", does: "Server-sent events of type `overview`: the current state, then a new one at least every second", parameters: &[], body: None, answer: one("OverviewAnswer", "Overview"), errors: &[401, 429] },
];
