//! Reads that are answered from the last state, without a question to the supervisor or the database.

use super::{Api, json};
use crate::{
    model::{FullNode, FullStatus, FullWhatIf, Node},
    observer::Snapshot,
    operations::{no_zone, parsed},
    overview::programs,
    refusal::Refusal,
    response::written,
};
use actix_web::{HttpRequest, HttpResponse, web};
use quorate::rules::ids::NodeId;
use serde::Deserialize;
use std::collections::BTreeMap;

type Answered = Result<HttpResponse, Refusal>;

pub(super) async fn overview<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
) -> Answered {
    let state = api.recent(&request).await?;
    Ok(written(&mut HttpResponse::Ok(), state.whole()))
}

pub(super) async fn status<C: Clone + Send + Sync + 'static>(api: web::Data<Api<C>>, request: HttpRequest) -> Answered {
    let state = api.recent(&request).await?;
    let replicating_files = programs::virtual_storages(&state.built.sidecars);
    Ok(json(&state.answer(&FullStatus { replicating_files, ..state.built.data.status() })))
}

/// The nodes that are meant, with their zones and what their sidecars report.
fn full_nodes(state: &Snapshot, is_meant: impl Fn(&Node) -> bool) -> Vec<FullNode> {
    let zones: BTreeMap<(&str, &str), &str> = state
        .built
        .data
        .zones
        .iter()
        .map(|of| ((of.virtual_storage.as_str(), of.storage.as_str()), of.zone.as_str()))
        .collect();
    let zone =
        |node: &Node| zones.get(&(node.virtual_storage.as_str(), node.storage.as_str())).map(ToString::to_string);
    let meant = state.built.data.overview.nodes.iter().filter(|node| is_meant(node));
    let sidecar = |node: &Node| {
        state.built.sidecars.get(&NodeId::new(node.virtual_storage.parse().ok()?, node.storage.parse().ok()?))
    };
    let full = |node: &Node| FullNode {
        version: sidecar(node).map(|details| details.release.clone()),
        has_digest: sidecar(node).and_then(|details| details.has_digest.or(details.programs.as_ref().map(|_| true))),
        replicas_in_doubt: sidecar(node).map(|details| details.doubts.total),
        programs: sidecar(node).and_then(|details| details.programs.as_ref()).map(programs::model),
        ..FullNode::new(node.clone(), zone(node))
    };
    meant.map(full).collect()
}

pub(super) async fn nodes<C: Clone + Send + Sync + 'static>(api: web::Data<Api<C>>, request: HttpRequest) -> Answered {
    let state = api.recent(&request).await?;
    Ok(json(&state.answer(&full_nodes(&state, |_| true))))
}

/// A virtual storage, if there are several.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Within {
    pub(crate) virtual_storage: Option<String>,
}

/// One node by its storage name. The answer is a list if several virtual storages have it.
pub(super) async fn node<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    storage: web::Path<String>,
    within: web::Query<Within>,
) -> Answered {
    let state = api.recent(&request).await?;
    let is_meant = |node: &Node| {
        node.storage == *storage && within.virtual_storage.as_ref().is_none_or(|name| *name == node.virtual_storage)
    };
    let found = full_nodes(&state, is_meant);
    if found.is_empty() {
        let known: Vec<&str> =
            state.built.data.overview.nodes.iter().take(20).map(|node| node.storage.as_str()).collect();
        let error = format!("node {:?} does not exist; there are {}", storage.as_str(), known.join(", "));
        return Err(Refusal::missing(error));
    }
    Ok(json(&state.answer(&found)))
}

pub(super) async fn supervisors<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
) -> Answered {
    let state = api.recent(&request).await?;
    Ok(json(&state.answer(&state.built.data.overview.supervisors)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Failing {
    node: Option<String>,
    /// All nodes of this zone, at once.
    zone: Option<String>,
}

/// What would happen if this node failed, or each node.
pub(super) async fn what_if<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    failing: web::Query<Failing>,
) -> Answered {
    let state = api.recent(&request).await?;
    let overview = &state.built.data.overview;
    let is_stale = overview.database.answers && state.built.data.unread.iter().any(|part| part == "repositories");
    if overview.status.repositories.is_none() || is_stale {
        return Err(Refusal::unavailable("the repositories have not been counted yet"));
    }
    if let Some(zone) = &failing.zone {
        if failing.node.is_some() {
            return Err(Refusal::invalid("`node` and `zone` exclude each other"));
        }
        let name = parsed("zone", zone)?;
        let predicted = state.built.what_if_zone(&name).unwrap_or_default();
        if predicted.is_empty() {
            return Err(no_zone(zone, state.built.labels().zones.values()));
        }
        return Ok(json(&state.answer(&predicted)));
    }
    let Some(name) = &failing.node else { return Ok(json(&state.answer(&state.built.what_if))) };
    let found: Vec<&FullWhatIf> = state.built.what_if.iter().filter(|one| one.what_if.storage == *name).collect();
    if found.is_empty() {
        let is_known = overview.nodes.iter().any(|node| node.storage == *name);
        let what = if is_known { "is down already" } else { "does not exist" };
        return Err(Refusal::missing(format!("node {name:?} {what}")));
    }
    Ok(json(&state.answer(&found)))
}
