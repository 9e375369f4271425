//! Keeps the records of the nodes' epoch logs, and marks the replicas of nodes that lost their data.
//!
//! Probes report each difference from the records ([`EpochLogs`]) until it is recorded, so failed calls need no retry.

use super::within;
use crate::{
    rules::{
        epoch::log::EpochLog,
        ids::{NodeId, RepositoryId},
    },
    store::{EpochLogChange, EpochLogStore, HealthStore, StoreError, StoreOp},
    telemetry::{self, Meter},
    transport::{EpochLogs, Unrecorded},
};
use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

/// Minimum interval between two updates for logs that only advanced. Elections can be frequent, but an older copy of a node's disk is
/// noticed only by epochs that are on record.
const PACE: Duration = Duration::from_secs(1);
/// Pause after a database call that failed.
const PAUSE: Duration = Duration::from_secs(1);

/// Writes the records.
pub(super) struct LogKeeper {
    pub(super) store: Arc<dyn HealthStore>,
    pub(super) logs: EpochLogs,
    /// Maximum time for one database call.
    pub(super) limit: Duration,
    pub(super) meter: Meter,
}

type Differing = BTreeMap<NodeId, Unrecorded>;

impl LogKeeper {
    /// Runs until it is dropped.
    pub(super) async fn keep(self) {
        match self.store.epoch_log_store() {
            Some(store) => {
                self.read(store).await;
                tokio::join!(self.record_all(store), self.lose_all(store));
            }
            None => {
                self.on_record(BTreeMap::new()).await;
                tokio::join!(self.remember(&self.logs.going_on), self.remember(&self.logs.lost));
            }
        }
    }

    /// For a store without records: keeps them in this process.
    async fn remember(&self, differing: &watch::Sender<Differing>) {
        loop {
            let told = taken(differing, |_| true).await;
            self.on_record(told.into_iter().map(|(node, differs)| (node, differs.log)).collect()).await;
        }
    }

    async fn read(&self, store: &dyn EpochLogStore) {
        loop {
            match self.within(StoreOp::EpochLogs, store.epoch_logs()).await {
                Some(logs) => return self.on_record(logs).await,
                None => sleep(PAUSE).await,
            }
        }
    }

    async fn record_all(&self, store: &dyn EpochLogStore) {
        let mut last: Option<Instant> = None;
        loop {
            let rested = |last: Option<Instant>| last.is_none_or(|last| last.elapsed() >= PACE);
            let told =
                taken(&self.logs.going_on, |told| rested(last) || told.values().any(Unrecorded::is_urgent)).await;
            if !self.record(store, told).await {
                sleep(PAUSE).await;
            }
            last = Some(Instant::now());
        }
    }

    /// Records these logs. Returns whether the database answered.
    async fn record(&self, store: &dyn EpochLogStore, told: Differing) -> bool {
        let change = |(node, Unrecorded { seen, log })| EpochLogChange { node, seen, log };
        let changes: Vec<EpochLogChange> = told.into_iter().map(change).collect();
        let Some(logs) = self.within(StoreOp::EpochLogsRecord, store.epoch_logs_record(&changes)).await else {
            return false;
        };
        // A restored database may lack a record. No change would ever match, so it gets the record back first.
        let forgotten = changes.into_iter().filter(|change| !logs.contains_key(&change.node));
        let forgotten: Vec<_> = forgotten
            .filter_map(|EpochLogChange { node, seen, .. }| Some(EpochLogChange { node, seen: None, log: seen? }))
            .collect();
        self.on_record(logs).await;
        forgotten.is_empty()
            || self.within(StoreOp::EpochLogsRecord, store.epoch_logs_record(&forgotten)).await.is_some()
    }

    async fn lose_all(&self, store: &dyn EpochLogStore) {
        loop {
            for (node, differs) in taken(&self.logs.lost, |_| true).await {
                // Another supervisor, or an earlier pass, may have done it.
                if self.logs.of(&node) == differs.seen && !self.lose(store, &node, differs).await {
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Marks all replicas of the node as lost and then records its new log. In this order another supervisor continues
    /// if this one stops in between. Returns whether the database answered.
    async fn lose(&self, store: &dyn EpochLogStore, node: &NodeId, differs: Unrecorded) -> bool {
        let (mut replicas, mut after) = (0_u64, Some(RepositoryId(i64::MIN)));
        telemetry::data_lost(node);
        while let Some(position) = after {
            let batch = store.replicas_lose(node, position, differs.seen.as_ref());
            match self.within(StoreOp::ReplicasLose, batch).await {
                Some(Some(lost)) => {
                    self.meter.replicas_lost(node, lost.replicas);
                    (replicas, after) = (replicas.saturating_add(lost.replicas), lost.next);
                }
                // Another supervisor was faster. Its record is read below.
                Some(None) => after = None,
                None => return false,
            }
        }
        let answered = self.record(store, BTreeMap::from([(node.clone(), differs.clone())])).await;
        if answered && (replicas > 0 || self.logs.of(node) == Some(differs.log)) {
            telemetry::replicas_lost(node, replicas);
        }
        answered
    }

    async fn on_record(&self, logs: BTreeMap<NodeId, EpochLog>) {
        let lost = self.logs.on_record(logs);
        if !lost.is_empty()
            && let Some(given) = self.within(StoreOp::EpochsGiven, self.store.epochs_given()).await
        {
            self.logs.lost_before(&lost, given);
        }
    }

    async fn within<T>(&self, op: StoreOp, answer: impl Future<Output = Result<T, StoreError>>) -> Option<T> {
        within(self.limit, op, answer).await
    }
}

/// Takes all reported differences, once there are some and they are `due`.
async fn taken(told: &watch::Sender<Differing>, due: impl Fn(&Differing) -> bool) -> Differing {
    // Cannot fail: the sender is borrowed.
    let _ = told.subscribe().wait_for(|told| !told.is_empty() && due(told)).await;
    let mut taken = Differing::new();
    told.send_if_modified(|told| {
        taken = std::mem::take(told);
        false
    });
    taken
}
