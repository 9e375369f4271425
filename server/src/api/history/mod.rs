//! What changed: primaries, nodes, and what operators did.

mod search;

use super::{Api, json};
use crate::{
    access::Role,
    history::reason_of_change,
    model::{Change, FullChange, HistoryKind, Lookup, PrimaryChange},
    refusal::Refusal,
    words::age_ms,
};
use actix_web::{HttpRequest, HttpResponse, web};
use jiff::{SignedDuration, Timestamp};
use quorate::{Error, Supervisor, rules::election::Target, store};
use serde::Deserialize;
use std::time::Duration;

/// Number of changes of one repository that are returned without a time.
const CHANGES: u32 = 100;
/// Maximum number of entries in a response.
const LISTED_MAX: usize = 1_000;
/// How long changes of primaries and nodes are kept, and operations.
const KEPT: Duration = Duration::from_secs(365 * 86_400);

pub(super) fn change(of: &store::PrimaryChange) -> PrimaryChange {
    PrimaryChange {
        age_ms: age_ms(of.age),
        from: of.previous.as_ref().map(ToString::to_string),
        to: of.current.as_ref().map(ToString::to_string),
        why: reason_of_change(of.why.as_deref(), of.previous == of.current),
        supervisor: of.supervisor.as_ref().map(ToString::to_string),
        epoch: of.epoch.to_string(),
    }
}

/// The time of something that happened this long ago.
pub(super) fn at(age_ms: u64) -> String {
    let ago = SignedDuration::from_millis(i64::try_from(age_ms).unwrap_or(i64::MAX));
    let at = Timestamp::now().checked_sub(ago).unwrap_or(Timestamp::MIN);
    at.strftime("%FT%TZ").to_string()
}

/// Which changes to return. With a repository `type` and `node` have no effect.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Wanted {
    id: Option<i64>,
    path: Option<String>,
    virtual_storage: Option<String>,
    /// Has no effect: the history is always read from the database.
    #[serde(default, rename = "latest")]
    _latest: bool,
    /// Only changes at most this old.
    since_ms: Option<u64>,
    /// Only changes at least this old.
    until_ms: Option<u64>,
    /// Only changes of this kind.
    #[serde(rename = "type")]
    kind: Option<HistoryKind>,
    /// Only changes that concern the node with this storage name.
    node: Option<String>,
}

/// Without a repository the changes of all primaries and nodes, summed up, and the operations; else the changes of one
/// primary.
pub(super) async fn history<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    wanted: web::Query<Wanted>,
) -> Result<HttpResponse, Refusal> {
    let wanted = wanted.into_inner();
    if wanted.id.is_some() || wanted.path.is_some() {
        api.admit(&request, Role::Viewer)?;
        let (id, path, virtual_storage) = (wanted.id, wanted.path.clone(), wanted.virtual_storage.clone());
        let target = Lookup { id, path, virtual_storage, latest: false }.target(&api.supervisor)?;
        return api
            .read(&request, move |supervisor| async move { of_repository(&supervisor, &target, &wanted).await })
            .await;
    }
    let is_default = wanted.since_ms.is_none() && wanted.until_ms.is_none() && wanted.kind.is_none();
    if is_default && wanted.node.is_none() {
        let state = api.recent(&request).await?;
        let known = state.built.data.overview.history.iter().cloned().map(described).collect::<Vec<_>>();
        return Ok(json(&state.answer(&known)));
    }
    api.admit(&request, Role::Viewer)?;
    if wanted.since_ms.is_some_and(|since| Duration::from_millis(since) > KEPT) {
        return Err(Refusal::invalid("since_ms is not allowed: it must be at most 365 days"));
    }
    api.read_or_refuse(&request, move |supervisor| async move { search::of_cluster(&supervisor, &wanted).await }).await
}

async fn of_repository<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    target: &Target,
    wanted: &Wanted,
) -> Result<Vec<PrimaryChange>, Error> {
    let repository = match target {
        Target::Id(id) => *id,
        Target::Path(..) => at.repository(target).await?.facts.repository,
    };
    let limit = if wanted.since_ms.or(wanted.until_ms).is_some() { LISTED_MAX as u32 } else { CHANGES };
    let changes = at.primary_history_until(repository, wanted.until(), limit).await?;
    if changes.is_empty() {
        // Fails if this id never existed.
        at.repository(&Target::Id(repository)).await?;
    }
    Ok(changes.iter().map(change).filter(|one| wanted.since_ms.is_none_or(|since| one.age_ms <= since)).collect())
}

fn described(change: Change) -> FullChange {
    let kind = change.operation.as_ref().map_or(HistoryKind::Failover, |operation| search::kind_of(&operation.command));
    let at = at(change.age_ms);
    FullChange::new(change, at, kind)
}
