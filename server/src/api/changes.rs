//! Broadcasts changes to clients that send calls to nodes themselves: small events, sent at once.

use crate::{
    model::{ChangeKind, ClusterChange},
    text,
};
use actix_web::web::Bytes;
use quorate::{
    PrimaryEvent, Supervisor,
    rules::{health::Verdict, ids::NodeId},
};
use quorate_router::background::Background;
use std::{collections::BTreeMap, sync::Once, time::Duration};
use tokio::{sync::broadcast, time::sleep};

/// Maximum number of events that wait for a slow client. It is told that it has missed some.
const WAITING_MAX: usize = 4_096;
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
    pub(super) fn subscribe<C: Clone + Send + Sync + 'static>(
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

pub(super) fn named(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Node => "node",
        ChangeKind::Primary => "primary",
        ChangeKind::Pause => "pause",
        ChangeKind::Missed => "missed",
    }
}

pub(super) fn event(change: &ClusterChange) -> Bytes {
    // JSON contains no raw line breaks.
    format!("event: {}\ndata: {}\n\n", named(change.what), text::to_json(change).unwrap_or_default()).into()
}

pub(super) fn judged(node: &NodeId, verdict: Verdict) -> ClusterChange {
    ClusterChange {
        what: ChangeKind::Node,
        virtual_storage: Some(node.virtual_storage.to_string()),
        storage: Some(node.storage.to_string()),
        verdict: Some(crate::overview::verdict(verdict)),
        ..ClusterChange::default()
    }
}

pub(super) fn primary(event: &PrimaryEvent) -> ClusterChange {
    let PrimaryEvent::Changed(change) = event else { return ClusterChange::default() };
    ClusterChange {
        what: ChangeKind::Primary,
        virtual_storage: change.path.as_ref().map(|(virtual_storage, _)| virtual_storage.to_string()),
        storage: change.current.as_ref().map(ToString::to_string),
        repository: Some(change.repository.0),
        path: change.path.as_ref().map(|(_, path)| path.to_string()),
        epoch: Some(change.epoch.to_string()),
        ..ClusterChange::default()
    }
}

pub(super) fn verdicts<C: Clone + Send + Sync + 'static>(of: &Supervisor<C>) -> BTreeMap<NodeId, Verdict> {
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
                let _ = events.send(event(&primary(&change)));
            }
        }
        sleep(PAUSE).await;
        // Those during the pause.
        let _ = events.send(event(&ClusterChange::default()));
    }
}
