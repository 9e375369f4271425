//! The stream of changes for clients that send calls to nodes themselves: small events, sent at once.

use super::{Api, Refusal, feed};
use crate::{
    access::Role,
    model::{ChangeKind, ClusterChange},
    text,
};
use actix_web::{HttpRequest, HttpResponse, http::header, web, web::Bytes};
use futures_util::{Stream, StreamExt as _, stream};
use quorate::{
    PrimaryEvent, Supervisor,
    rules::{health::Verdict, ids::NodeId},
};
use quorate_router::background::Background;
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Once},
    time::Duration,
};
use tokio::{
    sync::broadcast::{self, error::RecvError},
    time::{sleep, timeout},
};

/// Maximum number of events that wait for a slow client. It is told that it has missed some.
const WAITING_MAX: usize = 4_096;
/// Maximum time between two lines. Clients that hear nothing for longer consider the stream broken.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// Pause after the changes of primaries could not be read.
const PAUSE: Duration = Duration::from_secs(1);

/// The events for all clients, read once for all of them from the first client on.
pub(super) struct Changes {
    events: broadcast::Sender<Bytes>,
    started: Once,
}

impl Default for Changes {
    fn default() -> Self {
        Self { events: broadcast::Sender::new(WAITING_MAX), started: Once::new() }
    }
}

impl Changes {
    fn subscribe<C: Clone + Send + Sync + 'static>(
        &self,
        on: &Background,
        supervisor: &Supervisor<C>,
    ) -> broadcast::Receiver<Bytes> {
        self.started.call_once(|| {
            on.spawn(nodes(supervisor.clone(), self.events.clone()));
            on.spawn(primaries(supervisor.clone(), self.events.clone()));
        });
        self.events.subscribe()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct From {
    /// The `id` of the last event that the client has, or `now`.
    after: Option<String>,
}

/// `GET /api/v1/changes`. Begins with the verdicts about all nodes, or after the position of the client.
pub(super) async fn stream<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    from: web::Query<From>,
) -> Result<HttpResponse, Refusal> {
    api.admit(&request, Role::Viewer)?;
    // A browser that connects again sends the header.
    let last = request.headers().get("Last-Event-ID").and_then(|id| id.to_str().ok());
    if let Some(after) = last.or(from.after.as_deref()) {
        return feed::stream_after(&api, after);
    }
    let permit = Arc::clone(&api.observer.streams).try_acquire_owned().map_err(|_| Refusal::busy())?;
    // Subscribed first, so that no change is missed.
    let events = api.changes.subscribe(&api.writes, &api.supervisor);
    let now: Vec<Bytes> =
        verdicts(&api.supervisor).iter().map(|(node, verdict)| event(&judged(node, *verdict))).collect();
    let later = stream::unfold((events, permit), |(mut events, permit)| async move {
        let next = match timeout(INTERVAL, events.recv()).await {
            Ok(Ok(event)) => event,
            Ok(Err(RecvError::Lagged(_))) => event(&ClusterChange::default()),
            Ok(Err(RecvError::Closed)) => return None,
            Err(_) => Bytes::from_static(b":\n\n"),
        };
        Some((next, (events, permit)))
    });
    Ok(streamed(stream::iter(now).chain(later)))
}

/// An answer of server-sent events.
pub(super) fn streamed(events: impl Stream<Item = Bytes> + 'static) -> HttpResponse {
    HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        // nginx would hold the events back.
        .insert_header(("X-Accel-Buffering", "no"))
        .streaming(events.map(Ok::<_, Infallible>))
}

pub(super) fn named(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Node => "node",
        ChangeKind::Primary => "primary",
        ChangeKind::Pause => "pause",
        ChangeKind::Missed => "missed",
    }
}

fn event(change: &ClusterChange) -> Bytes {
    // JSON contains no raw line breaks.
    format!("event: {}\ndata: {}\n\n", named(change.what), text::to_json(change).unwrap_or_default()).into()
}

fn judged(node: &NodeId, verdict: Verdict) -> ClusterChange {
    ClusterChange {
        what: ChangeKind::Node,
        virtual_storage: Some(node.virtual_storage.to_string()),
        storage: Some(node.storage.to_string()),
        verdict: Some(crate::overview::verdict(verdict)),
        ..ClusterChange::default()
    }
}

fn verdicts<C: Clone + Send + Sync + 'static>(of: &Supervisor<C>) -> BTreeMap<NodeId, Verdict> {
    let consensus = of.health_consensus();
    let verdict = |node: &NodeId| consensus.as_ref().map_or(Verdict::Undecided, |known| known.verdict(node));
    of.nodes().iter().map(|node| (node.node().clone(), verdict(node.node()))).collect()
}

async fn nodes<C: Clone + Send + Sync + 'static>(of: Supervisor<C>, events: broadcast::Sender<Bytes>) {
    let (mut consensus, mut known) = (of.consensus(), verdicts(&of));
    while consensus.changed().await.is_ok() {
        let now = verdicts(&of);
        for (node, verdict) in now.iter().filter(|(node, verdict)| known.get(*node) != Some(*verdict)) {
            // Fails only without clients.
            let _ = events.send(event(&judged(node, *verdict)));
        }
        known = now;
    }
}

async fn primaries<C: Clone + Send + Sync + 'static>(of: Supervisor<C>, events: broadcast::Sender<Bytes>) {
    while of.ended().is_none() && !of.is_stopping() {
        if let Ok(mut changes) = of.primary_changes(None).await {
            while let Some(Ok(change)) = changes.next().await {
                let change = match change {
                    PrimaryEvent::Changed(change) => {
                        let (of, path) = change.path.unzip();
                        ClusterChange {
                            what: ChangeKind::Primary,
                            virtual_storage: of.map(|of| of.to_string()),
                            storage: change.current.map(|storage| storage.to_string()),
                            repository: Some(change.repository.0),
                            path: path.map(|path| path.to_string()),
                            epoch: Some(change.epoch.to_string()),
                            ..ClusterChange::default()
                        }
                    }
                    _ => ClusterChange::default(),
                };
                let _ = events.send(event(&change));
            }
        }
        sleep(PAUSE).await;
        // Those during the pause.
        let _ = events.send(event(&ClusterChange::default()));
    }
}
