//! The stream of changes. From a stored position on it has each change at least once and in order, also those of the time without a
//! connection: the database has them all. Without a position it follows the broadcast of `changes`.

use super::{
    Api,
    changes::{self, event, judged, named, verdicts},
    history,
};
use crate::{
    access::Role,
    model::{ChangeKind, ClusterChange, Verdict},
    refusal::Refusal,
    response::streamed,
    text,
    words::age_ms,
};
use actix_web::{
    HttpRequest, HttpResponse,
    web::{self, Bytes},
};
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use quorate::{
    Error, PrimaryChanges, PrimaryEvent, Supervisor,
    rules::time::Age,
    store::{ClusterEvent, EventKind, HistoryPosition},
};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{broadcast::error::RecvError, mpsc},
    time::{Instant, sleep, timeout},
};

/// Maximum time between two lines. Clients that hear nothing for longer consider the stream broken.
const INTERVAL: Duration = Duration::from_secs(1);
/// The position of a client that wants only later changes.
const NOW: &str = "now";
/// Maximum number of changes that wait for a slow client. The others stay in the database.
const WAITING_MAX: usize = 100;
/// Longest and shortest time between two reads of the verdicts and pauses.
const POLL: Duration = Duration::from_secs(1);
const APART: Duration = Duration::from_millis(100);
/// How long a change of a primary waits for its cause: the verdict is recorded after the failover.
const AFTER_CAUSE: Duration = Duration::from_secs(1);
/// Number of verdicts and pauses that are read at once.
const PAGE: u32 = 100;

/// Where a client has stopped.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Position {
    /// In the history of primaries; `None`: from now on.
    #[serde(rename = "p")]
    primaries: Option<HistoryPosition>,
    /// The last verdict or pause; `None`: from now on.
    #[serde(rename = "e")]
    event: Option<i64>,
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
        return stream_after(&api, after);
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

/// The stream after this position, which is the `id` of an event or `now`.
fn stream_after<C: Clone + Send + Sync + 'static>(api: &Api<C>, after: &str) -> Result<HttpResponse, Refusal> {
    let position = if after == NOW {
        Position { primaries: None, event: None }
    } else {
        let wrong = |_| Refusal::invalid("`after` is not allowed: it must be the `id` of an event, or `now`");
        serde_json::from_str(after).map_err(wrong)?
    };
    let permit = Arc::clone(&api.observer.streams).try_acquire_owned().map_err(|_| Refusal::busy())?;
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    let supervisor = api.supervisor.clone();
    api.observer.reads.spawn(async move {
        // Ends the stream. The client goes on from its position.
        if let Err(error) = follow(&supervisor, position, &sender).await {
            tracing::debug!(%error, "a stream of changes has ended");
        }
    });
    let events = stream::unfold((receiver, permit), |(mut receiver, permit)| async move {
        let next = match timeout(INTERVAL, receiver.recv()).await {
            Ok(Some(event)) => event,
            Ok(None) => return None,
            Err(_) => Bytes::from_static(b":\n\n"),
        };
        Some((next, (receiver, permit)))
    });
    Ok(streamed(events))
}

/// Sends changes until the client has gone.
async fn follow<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    mut position: Position,
    to: &mpsc::Sender<Bytes>,
) -> Result<(), Error> {
    let mut primaries: PrimaryChanges = at.primary_changes(position.primaries.as_ref()).await?;
    let is_new = position.event.is_none() || position.primaries.is_none();
    position.primaries = Some(primaries.position().clone());
    if position.event.is_none() {
        position.event = at.events(None, 1).await?.map(|page| page.next);
    }
    // A client that begins now can already store where.
    if is_new && to.send(positioned(&ClusterChange::default(), &position)).await.is_err() {
        return Ok(());
    }
    let mut read = Instant::now();
    send_events(at, &mut position, to).await?;
    while !to.is_closed() {
        let changed = timeout(POLL, primaries.next()).await;
        let soon = match &changed {
            Ok(Some(Ok(PrimaryEvent::Changed(change)))) => {
                let Age(micros) = change.age;
                AFTER_CAUSE.saturating_sub(Duration::from_micros(u64::try_from(micros).unwrap_or(0)))
            }
            _ => Duration::ZERO,
        };
        // By then its cause has been recorded for longer than `APART`.
        sleep(soon).await;
        if read.elapsed() >= APART {
            read = Instant::now();
            send_events(at, &mut position, to).await?;
        }
        let Ok(changed) = changed else { continue };
        let Some(changed) = changed.transpose()? else { return Ok(()) };
        position.primaries = Some(primaries.position().clone());
        // Fails if the client has gone.
        let _ = to.send(positioned(&primary(changed), &position)).await;
    }
    Ok(())
}

/// Sends the verdicts and pauses since the position.
async fn send_events<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    position: &mut Position,
    to: &mpsc::Sender<Bytes>,
) -> Result<(), Error> {
    while let Some(after) = position.event
        && let Some(page) = at.events(Some(after), PAGE).await?
    {
        if page.next < after {
            position.event = Some(page.next);
            let _ = to.send(positioned(&ClusterChange::default(), position)).await;
        }
        let is_last = page.events.len() < PAGE as usize;
        for event in page.events {
            position.event = Some(event.id);
            let _ = to.send(positioned(&described(event), position)).await;
        }
        if is_last {
            break;
        }
    }
    Ok(())
}

/// An event with the position after it.
fn positioned(change: &ClusterChange, position: &Position) -> Bytes {
    // JSON contains no raw line breaks.
    let id = serde_json::to_string(position).unwrap_or_default();
    let data = text::to_json(change).unwrap_or_default();
    format!("event: {}\nid: {id}\ndata: {data}\n\n", named(change.what)).into()
}

fn primary(event: PrimaryEvent) -> ClusterChange {
    let PrimaryEvent::Changed(change) = &event else { return ClusterChange::default() };
    let previous = change.previous.as_ref().map(ToString::to_string);
    ClusterChange { previous, at: Some(ago(change.age)), ..changes::primary(&event) }
}

fn ago(age: Age) -> String {
    history::at(age_ms(age))
}

fn described(event: ClusterEvent) -> ClusterChange {
    let change = ClusterChange { what: ChangeKind::Pause, at: Some(ago(event.age)), ..ClusterChange::default() };
    match event.what {
        EventKind::Node { node, is_healthy } => ClusterChange {
            what: ChangeKind::Node,
            virtual_storage: Some(node.virtual_storage.to_string()),
            storage: Some(node.storage.to_string()),
            verdict: Some(if is_healthy { Verdict::Healthy } else { Verdict::Unhealthy }),
            ..change
        },
        EventKind::Paused { until, actor, reason } => {
            let until = Timestamp::from_microsecond(until.0).ok().map(|until| until.strftime("%FT%TZ").to_string());
            ClusterChange { until, actor: Some(actor), reason: Some(reason), ..change }
        }
        _ => change,
    }
}
