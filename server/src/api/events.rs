//! Server-sent events: the current state, then each change.

use super::Api;
use crate::{
    access::Role,
    observer::Snapshot,
    refusal::Refusal,
    response::{Parts, streamed},
};
use actix_web::{
    HttpRequest, HttpResponse,
    web::{self, Bytes},
};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// Maximum time between two events. Clients that hear nothing for longer consider the stream broken.
const INTERVAL: Duration = Duration::from_secs(1);

/// How much of the state is sent. Only the page uses it, and the description leaves it out: with a first parameter the function of
/// generated clients for Go would take another argument.
#[derive(Deserialize)]
pub(super) struct Extent {
    /// Only the nodes and forecasts that matter most.
    #[serde(default)]
    brief: bool,
}

/// `GET /api/v1/events`. A slow client skips states, delays nothing, and always gets the latest.
pub(super) async fn stream<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    extent: web::Query<Extent>,
) -> Result<HttpResponse, Refusal> {
    api.admit(&request, Role::Viewer)?;
    let permit = Arc::clone(&api.observer.streams).try_acquire_owned().map_err(|_| Refusal::busy())?;
    let mut latest = api.observer.subscribe();
    latest.mark_changed();
    let is_brief = extent.brief;
    let observer = api.observer.clone();
    let body = stream::unfold((latest, observer, permit), move |(mut latest, observer, permit)| async move {
        observer.keep_fresh();
        // The client's own ping: after the interval the same state is sent again, with its age.
        if let Ok(Err(_)) = timeout(INTERVAL, latest.changed()).await {
            return None;
        }
        let parts = event(&mut latest, is_brief);
        Some((stream::iter(parts), (latest, observer, permit)))
    });
    Ok(streamed(body.flatten()))
}

fn event(latest: &mut watch::Receiver<Option<Arc<Snapshot>>>, is_brief: bool) -> Parts {
    let state = latest.borrow_and_update().clone();
    let text = Bytes::from_static;
    let Some(state) = state else { return Parts::of([text(b": starting\n\n")]) };
    // JSON contains no raw line breaks.
    let whole = if is_brief { state.brief() } else { state.whole() }.into_iter();
    Parts::of([text(b"event: overview\ndata: ")].into_iter().chain(whole).chain([text(b"\n\n")]))
}
