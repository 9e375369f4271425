//! Records what reports need: the quorum's verdicts about nodes, and the write quorum of this supervisor's routers. Reads the names of
//! the cluster and its zones.
//!
//! Every supervisor records each verdict, and the store keeps the first record. So none is missing when a supervisor dies.

use super::shared_state::SharedState;
use crate::{
    rules::{
        backoff::Backoff,
        health::Verdict,
        health::consensus::Consensus,
        ids::{NodeId, Voter},
    },
    store::{ClusterEvent, EventKind, HealthStore, OperationStore, StoreError, StoreErrorKind, StoreOp},
};
use actix::prelude::*;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Time between a new verdict and its record, so that the failover comes first.
const HEAD_START: Duration = Duration::from_millis(500);
/// Pauses after a failed call of the database.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Maximum number of verdicts that wait for the database. Later ones of the same nodes replace the oldest.
const WAITING_MAX: usize = 20_000;
/// Interval between two reads of the names. This supervisor's own changes apply at once.
const NAMES: Duration = Duration::from_secs(10);
/// Interval between two renewals of the routers' demand, far below its [TTL](crate::rules::inspection::DEMAND_TTL).
const RENEWAL: Duration = Duration::from_secs(60);
/// Time for which the store keeps events.
const KEPT: Duration = Duration::from_secs(30 * 86_400);

/// The actor. It receives no messages.
#[derive(Clone)]
pub struct Journal {
    /// The database.
    pub(crate) store: Arc<dyn HealthStore>,
    /// Where the verdicts are published, and the names.
    pub(crate) shared: Arc<SharedState>,
    /// Maximum time for one call of the database.
    pub(crate) limit: Duration,
}

debug_fields!(Journal { limit });

impl Actor for Journal {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        let (verdicts, names, demands) = (self.clone(), self.clone(), self.clone());
        ctx.spawn(async move { demands.record_demands().await }.into_actor(self));
        ctx.spawn(async move { verdicts.record_verdicts().await }.into_actor(self));
        ctx.spawn(async move { names.read_names().await }.into_actor(self));
    }
}

/// The nodes that are healthy or not. Nodes without a verdict are left out: nothing is known to have changed.
fn decided(consensus: Option<&Consensus>) -> BTreeMap<NodeId, bool> {
    let nodes = consensus.into_iter().flat_map(|consensus| &consensus.nodes);
    let decided = nodes.filter(|(_, known)| known.verdict != Verdict::Undecided);
    decided.map(|(node, known)| (node.clone(), known.verdict == Verdict::Healthy)).collect()
}

impl Journal {
    async fn within<T>(&self, call: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
        let silent = |elapsed| Err(StoreError::with_source(StoreOp::Events, StoreErrorKind::Timeout, elapsed));
        timeout(self.limit, call).await.unwrap_or_else(silent)
    }

    /// The last recorded verdicts that are not `healthy`, which is what a node without a record counts as.
    async fn recorded(&self, store: &dyn OperationStore) -> BTreeMap<NodeId, bool> {
        let mut retry = RETRY;
        loop {
            match self.within(store.recent_events(KEPT)).await {
                Ok(mut events) => {
                    events.sort_by_key(|event| event.id);
                    let verdict = |event: ClusterEvent| match event.what {
                        EventKind::Node { node, is_healthy } => Some((node, is_healthy)),
                        EventKind::Paused { .. } | EventKind::PauseEnded => None,
                    };
                    return events.into_iter().filter_map(verdict).collect();
                }
                Err(_) => sleep(retry.pause()).await,
            }
        }
    }

    async fn record_verdicts(&self) {
        let Some(store) = self.store.operation_store() else { return };
        let mut consensus = self.shared.consensus.subscribe();
        let mut known = self.recorded(store).await;
        let (mut waiting, mut due, mut retry) = (VecDeque::new(), Instant::now(), RETRY);
        consensus.mark_changed();
        loop {
            tokio::select! {
                changed = consensus.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let now = decided(consensus.borrow_and_update().as_deref());
                    if waiting.is_empty() {
                        due = Instant::now() + HEAD_START;
                    }
                    for (node, is_healthy) in now {
                        if known.insert(node.clone(), is_healthy).unwrap_or(true) != is_healthy {
                            waiting.push_back((node, is_healthy));
                        }
                    }
                    while waiting.len() > WAITING_MAX {
                        waiting.pop_front();
                    }
                }
                () = sleep_until(due), if !waiting.is_empty() => {
                    while let Some((node, is_healthy)) = waiting.front() {
                        if self.within(store.verdict_record(node, *is_healthy)).await.is_err() {
                            due = Instant::now() + retry.pause();
                            break;
                        }
                        waiting.pop_front();
                        retry.reset();
                    }
                }
            }
        }
    }

    /// A new registration may follow the restore of a backup, which lacks the demand.
    async fn record_demands(&self) {
        let Some(store) = self.store.operation_store() else { return };
        let (mut demands, mut voter) = (self.shared.demands.subscribe(), self.shared.voter.subscribe());
        let mut retry = RETRY;
        loop {
            let (quorums, name) = (demands.borrow_and_update().clone(), voter.borrow_and_update().clone());
            let mut pause = RENEWAL;
            if let Some(Voter { name, .. }) = name.filter(|_| !quorums.is_empty()) {
                match self.within(store.write_demand_set(Some(&name), &quorums)).await {
                    Ok(_) => retry.reset(),
                    Err(_) => pause = retry.pause(),
                }
            }
            tokio::select! {
                biased;
                Ok(()) = demands.changed() => {}
                Ok(()) = voter.changed() => {}
                () = sleep(pause) => {}
            }
        }
    }

    async fn read_names(&self) {
        let Some(store) = self.store.operation_store() else { return };
        loop {
            if let Ok(read) = self.within(store.labels()).await {
                self.shared.labels.send_if_modified(|known| {
                    let has_changed = *known != read;
                    *known = read;
                    has_changed
                });
            }
            sleep(NAMES).await;
        }
    }
}
