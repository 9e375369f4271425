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
            // Read now, because a verdict may change between the first client's snapshot and the task's start.
            on.spawn(nodes(supervisor.clone(), verdicts(supervisor), self.events.clone()));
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

async fn nodes<C: Clone + Send + Sync + 'static>(
    of: Supervisor<C>,
    mut known: BTreeMap<NodeId, Verdict>,
    events: broadcast::Sender<Bytes>,
) {
    let mut consensus = of.consensus();
    consensus.mark_changed();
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

#[cfg(test)]
mod tests {
    use super::*;
    use quorate::{
        Config, Ports,
        rules::{
            health::evidence::{Evidence, Hard},
            settings::Profile,
        },
        store::memory::MemoryStore,
        testing::{cluster, probe::ScriptedTransport, wait},
    };
    use std::sync::{Arc, mpsc};

    #[actix_web::test]
    async fn the_first_client_hears_of_a_verdict_that_changes_before_the_broadcast_has_begun() {
        const LIMIT: Duration = Duration::from_secs(30);
        let mut config = Config::new(Profile::Default, "sqlite:unused");
        config.name = Some("s1".parse().unwrap());
        config.virtual_storages = cluster::scripted(["g1"]);
        let transport = ScriptedTransport::default();
        let node = transport.node("tcp://g1:1");
        let ports = Ports::new(Arc::new(MemoryStore::default()), transport);
        let supervisor = Supervisor::assemble(config, ports).await.unwrap();

        let background = Background::start("blocked", 0).unwrap();
        let (unblock, blocked) = mpsc::channel::<()>();
        background.spawn(async move { _ = blocked.recv() });
        let mut events = Changes::default().subscribe(&background, &supervisor);
        node.answers(Evidence::Hard(Hard::Refused));
        wait::until("g1 is voted down", LIMIT, || verdicts(&supervisor).into_values().eq([Verdict::Unhealthy])).await;
        drop(unblock);

        let event = wait::within("the verdict is broadcast", LIMIT, events.recv()).await.unwrap();
        assert!(String::from_utf8_lossy(&event).contains("unhealthy"), "{event:?}");
        supervisor.stop().await;
    }
}
