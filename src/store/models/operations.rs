//! The rows of operations, pauses, write demands, events and labels.

use super::{duration, parse_node};
use crate::rules::{
    ids::NodeId,
    inspection::{Stall, WriteDemands},
    labels::{ClusterLabels, LabelChange},
    quorum::WriteQuorum,
    time::{Age, DatabaseTime},
};
use crate::store::{ClusterEvent, EventKind, FailoverPause, Operation};
use diesel::Queryable;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// The condition of the index `operations_of_operators`. A partial index is used only for literals.
pub(crate) const BY_OPERATOR: &str =
    r#"substr(request, 1, 5) <> 'repo ' AND substr(request, 1, 25) <> '{"operation":{"do":"repo-'"#;

/// Write quorums as they are stored.
pub(crate) fn quorums_text(quorums: &BTreeSet<WriteQuorum>) -> String {
    quorums.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// `rows`: supervisor and quorums. The setting has no supervisor. Quorums of later versions are skipped.
pub(crate) fn demands(rows: Vec<(String, String)>) -> WriteDemands {
    let mut demands = WriteDemands::default();
    for (supervisor, quorums) in rows {
        let mut quorums = quorums.split(' ').flat_map(str::parse);
        if supervisor.is_empty() {
            demands.setting = quorums.next();
        } else if let Ok(name) = supervisor.parse() {
            demands.routers.insert(name, quorums.collect());
        }
    }
    demands
}

#[derive(Queryable)]
pub(crate) struct OperationRow {
    id: String,
    actor: String,
    supervisor: String,
    request: String,
    reason: String,
    age: Age,
    result: Option<String>,
}

impl From<OperationRow> for Operation {
    fn from(OperationRow { id, actor, supervisor, request, reason, age, result }: OperationRow) -> Self {
        Self { id, actor, supervisor, request, reason, age, result }
    }
}

#[derive(Queryable, Deserialize)]
pub(crate) struct PauseRow {
    micros_left: i64,
    actor: String,
    reason: String,
}

impl From<PauseRow> for FailoverPause {
    fn from(PauseRow { micros_left, actor, reason }: PauseRow) -> Self {
        Self { left: duration(micros_left), actor, reason }
    }
}

/// A node as it is stored with an event.
pub(crate) fn subject(node: &NodeId) -> String {
    serde_json::json!([node.virtual_storage, node.storage]).to_string()
}

#[derive(Deserialize)]
struct Pause {
    /// Milliseconds since 1970.
    until: i64,
    actor: String,
    reason: String,
}

#[derive(Queryable)]
pub(crate) struct EventRow {
    pub(crate) id: i64,
    age: Age,
    kind: String,
    subject: String,
    state: String,
    details: String,
}

impl EventRow {
    /// `None`: an event of a later version.
    fn read(self) -> Option<ClusterEvent> {
        let Self { id, age, kind, subject, state, details } = self;
        let what = match (kind.as_str(), state.as_str()) {
            ("node", "healthy" | "unhealthy") => {
                let (virtual_storage, storage) = serde_json::from_str(&subject).ok()?;
                EventKind::Node { node: NodeId::new(virtual_storage, storage), is_healthy: state == "healthy" }
            }
            ("pause", "paused") => {
                let Pause { until, actor, reason } = serde_json::from_str(&details).ok()?;
                EventKind::Paused { until: DatabaseTime(until.saturating_mul(1_000)), actor, reason }
            }
            ("pause", "ended") => EventKind::PauseEnded,
            _ => return None,
        };
        Some(ClusterEvent::new(id, age, what))
    }
}

/// The events that this version knows, oldest first.
pub(crate) fn in_order(mut rows: Vec<EventRow>) -> Vec<ClusterEvent> {
    rows.sort_by_key(|row| row.id);
    rows.into_iter().filter_map(EventRow::read).collect()
}

#[derive(Queryable)]
pub(crate) struct LabelRow {
    label: String,
    virtual_storage: String,
    storage: String,
    value: String,
}

/// The label of a change with the node that it belongs to, and its value.
pub(crate) fn label(change: &LabelChange) -> (&'static str, (&str, &str), Option<&str>) {
    match change {
        LabelChange::Name(name) => ("name", ("", ""), name.as_ref().map(|name| name.as_str())),
        LabelChange::PreferredZone(zone) => ("preferred_zone", ("", ""), zone.as_ref().map(|zone| zone.as_str())),
        LabelChange::Zone(node, zone) => {
            let node = (node.virtual_storage.as_str(), node.storage.as_str());
            ("zone", node, zone.as_ref().map(|zone| zone.as_str()))
        }
    }
}

pub(crate) fn labels(rows: Vec<LabelRow>) -> ClusterLabels {
    let mut labels = ClusterLabels::default();
    for LabelRow { label, virtual_storage, storage, value } in rows {
        let change = match label.as_str() {
            "name" => value.parse().ok().map(|name| LabelChange::Name(Some(name))),
            "preferred_zone" => value.parse().ok().map(|zone| LabelChange::PreferredZone(Some(zone))),
            "zone" => {
                let node = parse_node(&virtual_storage, &storage);
                node.zip(value.parse().ok()).map(|(node, zone)| LabelChange::Zone(node, Some(zone)))
            }
            _ => None,
        };
        if let Some(change) = &change {
            labels.apply(change);
        }
    }
    labels
}

/// Skips the rows that it cannot read, as those of a later version.
pub(in crate::store) fn router_stalls(rows: Vec<(String, Option<String>)>) -> BTreeMap<String, Vec<Stall>> {
    rows.into_iter().filter_map(|(supervisor, json)| Some((supervisor, serde_json::from_str(&json?).ok()?))).collect()
}
