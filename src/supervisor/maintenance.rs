//! What operators change: priorities, drains, penalties and lost data of storages, removed supervisors, and pauses of
//! automatic failover; and the record of these operations. All of it is in the database, so that all supervisors use the
//! same values; configuration files may differ.

use super::Supervisor;
use crate::{
    config::{ConfigError, Problem},
    error::Error,
    rules::{
        cache::replicas::Scope,
        ids::{NodeId, RepositoryId, SupervisorName, Voter},
        labels::{ClusterLabels, LabelChange},
    },
    store::{
        ClusterEvent, EventPage, FailoverPause, Maintenance, NewOperation, Operation, OperationSearch, OperationStore,
        StorageChange, StoreError, StoreErrorKind, StoreOp,
    },
    telemetry,
};
use std::{collections::BTreeMap, time::Duration};

const UNSUPPORTED: Error = Error::Unsupported("this store has no `operation_store`");

/// The longest pause and the longest limited drain.
const LONGEST: Duration = Duration::from_secs(30 * 24 * 60 * 60);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Sets a storage's priority in elections: a higher one is preferred, with 0 the storage never becomes primary, and
    /// the default is 100. After a change to 0, a recorded primary is replaced at its next lookup, if there is another
    /// candidate. Errors: [`Error::NodeNotFound`], [`Error::StoreUnavailable`].
    pub async fn storage_priority(&self, node: &NodeId, priority: u16) -> Result<(), Error> {
        self.storage_update(node, StorageChange { priority: Some(i32::from(priority)), draining: None }).await
    }

    /// Moves all primaries away from a storage: each of its repositories gets another primary at its next lookup, if
    /// there is a candidate that is not draining. The replicas stay and serve reads. Lasts until
    /// [`Supervisor::undrain`]. Errors: [`Error::NodeNotFound`], [`Error::StoreUnavailable`].
    pub async fn drain(&self, node: &NodeId) -> Result<(), Error> {
        self.storage_update(node, StorageChange { priority: None, draining: Some(true) }).await
    }

    /// Like [`Supervisor::drain`], but ends by itself after this time, at most 30 days. Follow it with
    /// [`Supervisor::move_primaries`] to move all primaries now. Errors: see [`Supervisor::drain`], and [`Error::Config`] for
    /// a time that is not allowed.
    pub async fn drain_for(&self, node: &NodeId, lasting: Duration) -> Result<(), Error> {
        let lasting = checked(lasting)?;
        self.ensure_known_storage(node).await?;
        let done = self.within(self.operation_store()?.drain_for(node, lasting)).await;
        // Drops cached primaries without waiting for the notification.
        self.inner.primaries.forget([Scope::VirtualStorage(node.virtual_storage.clone())]);
        done
    }

    /// Ends [`Supervisor::drain`]: the storage can be elected again. No primary moves back automatically. Errors: see
    /// [`Supervisor::drain`].
    pub async fn undrain(&self, node: &NodeId) -> Result<(), Error> {
        self.storage_update(node, StorageChange { priority: None, draining: Some(false) }).await
    }

    /// Removes the election penalty that a storage got because the quorum considered it unhealthy. Returns whether
    /// there was one. Errors: see [`Supervisor::drain`].
    pub async fn clear_penalty(&self, node: &NodeId) -> Result<bool, Error> {
        self.ensure_known_storage(node).await?;
        self.within(self.inner.store.penalty_lift(node)).await
    }

    /// The remaining election penalties, as last read. A storage gets one when the quorum marks it unhealthy; it is
    /// then elected only if there is no other candidate. A penalty lasts 10 s, twice as long each time within 10
    /// minutes, and at most 10 minutes.
    #[doc(hidden)]
    #[must_use]
    pub fn penalties(&self) -> BTreeMap<NodeId, Duration> {
        self.inner.shared.penalties.borrow().left()
    }

    /// Records that a storage has lost its data, because its disk was replaced by an empty or older one. Its replicas
    /// are not elected or read from until they are repaired, which [`Supervisor::generation_set`] reports. Returns
    /// their number.
    ///
    /// Supervisors do this automatically when a node's fence reports another epoch log than before. Call it for
    /// nodes without a fence before they serve again. The replicas are recorded in batches of a thousand, so repeat the
    /// call after an error. Errors: [`Error::NodeNotFound`], [`Error::StoreUnavailable`], also for a store without
    /// [`epoch_log_store`](crate::store::HealthStore::epoch_log_store).
    pub async fn storage_lost(&self, node: &NodeId) -> Result<u64, Error> {
        if self.node(node).is_none() {
            return Err(Error::NodeNotFound(node.clone()));
        }
        let op = StoreOp::ReplicasLose;
        let store = self.inner.store.epoch_log_store().ok_or_else(|| {
            StoreError::with_source(op, StoreErrorKind::Other, "this store does not support recording lost replicas")
        })?;
        let (mut replicas, mut after) = (0_u64, Some(RepositoryId(i64::MIN)));
        while let Some(position) = after {
            let batch = self.within(store.replicas_lose(node, position, None)).await?;
            after = batch.and_then(|lost| lost.next);
            replicas = replicas.saturating_add(batch.map_or(0, |lost| lost.replicas));
        }
        self.inner.meter.replicas_lost(node, replicas);
        telemetry::replicas_lost(node, replicas);
        self.inner.primaries.forget([Scope::VirtualStorage(node.virtual_storage.clone())]);
        Ok(replicas)
    }

    /// Removes the row and votes of a supervisor that will not return. Otherwise the other supervisors expect its
    /// return for a day: after an outage they change no primary until most supervisors with a row are live or
    /// `voter_ttl` has passed. A supervisor that still runs registers again. Returns whether there was a row. Errors:
    /// [`Error::StoreUnavailable`].
    pub async fn supervisor_remove(&self, name: &SupervisorName) -> Result<bool, Error> {
        let store = &self.inner.store;
        let rows = self.within(store.health_facts()).await?.facts.supervisors;
        let Some(row) = rows.into_iter().find(|row| row.name == *name) else { return Ok(false) };
        self.within(store.supervisor_remove(&Voter { name: row.name, incarnation: row.incarnation })).await
    }

    /// Fails for an unknown storage. Configured storages are known, and those with replicas in the database, so that a
    /// removed node can still be drained. A misspelled name would otherwise affect a later storage with that name.
    pub(super) async fn ensure_known_storage(&self, node: &NodeId) -> Result<(), Error> {
        let is_recorded = async || {
            let recorded = super::catalog::at_length(self.inner.store.storages_recorded()).await?;
            Ok::<_, Error>(recorded.iter().any(|recorded| recorded.node == *node))
        };
        if self.node(node).is_some() || is_recorded().await? { Ok(()) } else { Err(Error::NodeNotFound(node.clone())) }
    }

    /// Changes a storage's priority or draining state; `None` keeps a value. Errors: see [`Supervisor::drain`].
    #[doc(hidden)]
    pub async fn storage_update(&self, node: &NodeId, change: StorageChange) -> Result<(), Error> {
        self.ensure_known_storage(node).await?;
        let done = self.within(self.inner.store.storage_update(node, change)).await;
        // Drops cached primaries without waiting for the notification.
        self.inner.primaries.forget([Scope::VirtualStorage(node.virtual_storage.clone())]);
        done
    }

    /// Pauses automatic failover in the whole cluster from now on, for at most 30 days. Until it ends no failed primary is
    /// replaced, by any supervisor: lookups of such repositories fail with [`Error::FailoverPaused`]. Planned changes and
    /// first elections go on. A second call replaces the first. Errors: [`Error::Config`] for a time that is not allowed,
    /// [`Error::StoreUnavailable`].
    pub async fn pause_failover(&self, lasting: Duration, actor: &str, reason: &str) -> Result<(), Error> {
        let pause = FailoverPause { left: checked(lasting)?, actor: actor.to_owned(), reason: reason.to_owned() };
        self.within(self.operation_store()?.pause_set(Some(&pause))).await?;
        telemetry::failover_paused(lasting, actor, reason);
        self.inner.meter.failover_pause(Some(lasting));
        Ok(())
    }

    /// Ends [`Supervisor::pause_failover`]. Failed primaries are replaced at their next lookup, all others within seconds.
    pub async fn resume_failover(&self) -> Result<(), Error> {
        self.within(self.operation_store()?.pause_set(None)).await?;
        telemetry::failover_resumed();
        self.inner.meter.failover_pause(None);
        Ok(())
    }

    /// Returns the pause in force and the drains that end by themselves.
    pub async fn maintenance(&self) -> Result<Maintenance, Error> {
        let maintenance = self.within(self.operation_store()?.maintenance()).await?;
        self.inner.meter.failover_pause(maintenance.pause.as_ref().map(|pause| pause.left));
        Ok(maintenance)
    }

    /// Returns the name of the cluster and the zones of its nodes. Reads memory: a change by another supervisor is known within
    /// ten seconds.
    #[must_use]
    pub fn labels(&self) -> ClusterLabels {
        self.inner.shared.labels.borrow().clone()
    }

    /// Changes the name of the cluster, the zone of a node, or the zone whose nodes elections prefer among equal candidates.
    /// `None` removes it. Replicas of new repositories are spread over zones. Errors: [`Error::NodeNotFound`],
    /// [`Error::StoreUnavailable`].
    pub async fn label_set(&self, change: &LabelChange) -> Result<(), Error> {
        if let LabelChange::Zone(node, Some(_)) = change {
            self.ensure_known_storage(node).await?;
        }
        self.within(self.operation_store()?.label_set(change)).await?;
        self.inner.shared.labels.send_modify(|known| known.apply(change));
        Ok(())
    }

    /// Returns the next events after this number: verdicts about nodes, and pauses of automatic failover; without a number only
    /// the current position. `limit` is 1 to 1,000. `None`: the store records none.
    pub async fn events(&self, after: Option<i64>, limit: u32) -> Result<Option<EventPage>, Error> {
        self.within(self.operation_store()?.events(after, limit)).await
    }

    /// Returns the events of this time, at most the last 1,000. They are kept for 30 days.
    #[doc(hidden)]
    pub async fn recent_events(&self, within: Duration) -> Result<Vec<ClusterEvent>, Error> {
        self.within(self.operation_store()?.recent_events(within)).await
    }

    /// Returns the operations that a search finds, newest first.
    #[doc(hidden)]
    pub async fn operations_search(&self, search: &OperationSearch) -> Result<Vec<Operation>, Error> {
        self.within(self.operation_store()?.operations_search(search)).await
    }

    /// Records an operation before it begins. Returns the recorded one if its id is known, so that a repeated request acts
    /// once. Errors: [`Error::StoreUnavailable`].
    #[doc(hidden)]
    pub async fn operation_begin(&self, new: &NewOperation) -> Result<Option<Operation>, Error> {
        self.within(self.operation_store()?.operation_begin(new)).await
    }

    /// Stores the result of an operation, as JSON. Errors: [`Error::StoreUnavailable`].
    #[doc(hidden)]
    pub async fn operation_end(&self, id: &str, result: &str) -> Result<(), Error> {
        self.within(self.operation_store()?.operation_end(id, result)).await
    }

    /// Returns the last operations, newest first. `limit` is 1 to 1,000. Errors: [`Error::StoreUnavailable`].
    #[doc(hidden)]
    pub async fn operations(&self, limit: u32) -> Result<Vec<Operation>, Error> {
        self.within(self.operation_store()?.operations(limit)).await
    }

    pub(super) fn operation_store(&self) -> Result<&dyn OperationStore, Error> {
        self.inner.store.operation_store().ok_or(UNSUPPORTED)
    }
}

fn checked(lasting: Duration) -> Result<Duration, Error> {
    if (Duration::from_secs(1)..=LONGEST).contains(&lasting) {
        return Ok(lasting);
    }
    let what = format!("{lasting:?} is not allowed: it must be 1 second to 30 days");
    Err(ConfigError { problems: vec![Problem::new("duration", what)] }.into())
}
