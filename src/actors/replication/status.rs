//! What an application sees of replication: progress and events. The state outlives the actor.

use crate::{
    rules::{
        ids::{NodeId, Voter},
        replication::CancelReason,
    },
    store::{ClaimedReplication, ReplicationId},
};
use std::{collections::BTreeMap, error::Error, sync::Arc, time::Duration};
use tokio::{
    sync::{broadcast, watch},
    time::timeout,
};

/// Number of failures that the progress lists.
const FAILURES_MAX: usize = 20;
/// Number of events kept for a slow subscriber.
const EVENTS_MAX: usize = 1_024;

/// Progress of replication. Counts include only the work of this supervisor; the queue is shared by all.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ReplicationProgress {
    /// Number of replicas that need data, by their node, as last counted. Includes those that are being copied.
    pub queued: BTreeMap<NodeId, u64>,
    /// Number of transfers that are running.
    pub running: usize,
    /// Number of replicas that were brought up to date.
    pub copied: u64,
    /// Number of failed transfers.
    pub failed: u64,
    /// Number of cancelled transfers.
    pub cancelled: u64,
    /// The last failure of each replica that was not copied since, oldest first; at most 20.
    pub last_failures: Vec<ReplicationFailure>,
}

/// A failed transfer.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ReplicationFailure {
    /// The replica, with the source and the number of the attempt.
    pub replica: Arc<ClaimedReplication>,
    /// The error of the transfer.
    pub error: Arc<dyn Error + Send + Sync>,
    /// Time from the failure until the replica can be tried again.
    pub pause: Duration,
}

/// One step of a transfer.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ReplicationEvent {
    /// A transfer was started.
    Started(Arc<ClaimedReplication>),
    /// The data was copied, and the replica's generation recorded.
    Copied {
        /// The replica.
        replica: Arc<ClaimedReplication>,
        /// Duration of the transfer.
        took: Duration,
    },
    /// The transfer failed. It is tried again after a pause.
    Failed(ReplicationFailure),
    /// The transfer was cancelled. The replica is still in the queue.
    Cancelled {
        /// The replica.
        replica: Arc<ClaimedReplication>,
        /// The reason.
        why: CancelReason,
    },
}

/// State shared by the actor and the application.
#[derive(Debug)]
pub(crate) struct ReplicationState {
    progress: watch::Sender<ReplicationProgress>,
    events: broadcast::Sender<ReplicationEvent>,
    stopping: watch::Sender<bool>,
    stopped: watch::Sender<bool>,
    /// Signals that a queued replica has become urgent.
    urgent: watch::Sender<()>,
    /// The claims of the running actor, which its successor releases.
    held: watch::Sender<BTreeMap<ReplicationId, (Voter, Arc<ClaimedReplication>)>>,
}

impl ReplicationState {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            progress: watch::Sender::default(),
            events: broadcast::Sender::new(EVENTS_MAX),
            stopping: watch::Sender::new(false),
            stopped: watch::Sender::new(false),
            urgent: watch::Sender::default(),
            held: watch::Sender::default(),
        })
    }

    pub(crate) fn progress(&self) -> watch::Receiver<ReplicationProgress> {
        self.progress.subscribe()
    }
    pub(crate) fn events(&self) -> broadcast::Receiver<ReplicationEvent> {
        self.events.subscribe()
    }
    pub(super) fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }
    pub(super) fn urgent(&self) -> watch::Receiver<()> {
        self.urgent.subscribe()
    }
    /// Has the actor look at the queue.
    pub(crate) fn claim_now(&self) {
        self.urgent.send_replace(());
    }
    pub(crate) fn has_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    /// Cancels all transfers and waits until their claims are released, at most `limit`.
    pub(crate) async fn stop(&self, limit: Duration) {
        self.stopping.send_replace(true);
        let _ = timeout(limit, self.stopped.subscribe().wait_for(|stopped| *stopped)).await;
    }
    pub(super) fn stopped(&self) {
        self.stopped.send_replace(true);
    }

    /// Updates the size of the queue.
    pub(super) fn queued(&self, queued: BTreeMap<NodeId, u64>) {
        self.progress.send_if_modified(|progress| {
            let differs = progress.queued != queued;
            progress.queued = queued;
            differs
        });
    }

    /// Records a step of a transfer.
    pub(super) fn report(&self, event: ReplicationEvent) {
        self.progress.send_modify(|progress| progress.apply(&event));
        // Fails only without a subscriber.
        let _ = self.events.send(event);
    }

    pub(super) fn hold(&self, voter: Voter, replica: Arc<ClaimedReplication>) {
        self.held.send_modify(|held| drop(held.insert(replica.id, (voter, replica))));
    }
    pub(super) fn let_go(&self, claim: ReplicationId) {
        self.held.send_modify(|held| drop(held.remove(&claim)));
    }
    /// Removes and returns the claims of an actor that died.
    pub(super) fn abandoned(&self) -> Vec<(Voter, Arc<ClaimedReplication>)> {
        self.progress.send_modify(|progress| progress.running = 0);
        self.held.send_replace(BTreeMap::new()).into_values().collect()
    }
}

impl ReplicationProgress {
    fn apply(&mut self, event: &ReplicationEvent) {
        let ended = match event {
            ReplicationEvent::Started(_) => {
                self.running = self.running.saturating_add(1);
                return;
            }
            ReplicationEvent::Copied { replica, .. } => {
                self.copied = self.copied.saturating_add(1);
                self.last_failures.retain(|failure| !failure.is_of(replica));
                return self.running = self.running.saturating_sub(1);
            }
            ReplicationEvent::Cancelled { .. } => &mut self.cancelled,
            ReplicationEvent::Failed(failed) => {
                self.last_failures.retain(|failure| !failure.is_of(&failed.replica));
                self.last_failures.push(failed.clone());
                if self.last_failures.len() > FAILURES_MAX {
                    self.last_failures.remove(0);
                }
                &mut self.failed
            }
        };
        *ended = ended.saturating_add(1);
        self.running = self.running.saturating_sub(1);
    }
}

impl ReplicationFailure {
    fn is_of(&self, replica: &ClaimedReplication) -> bool {
        (self.replica.repository, &self.replica.target) == (replica.repository, &replica.target)
    }
}
