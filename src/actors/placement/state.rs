//! What a supervisor knows about placement. It outlives the actors.

use crate::{
    actors::SharedState,
    error::Error,
    rules::{
        ids::{NodeId, VirtualStorage},
        placement::{Plan, schedule::Outlook},
    },
    store::{
        Answer, Store,
        placement::{NodeState, PlacementRecords, PlacementStore},
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, timeout},
};

pub(crate) struct Placement {
    pub(super) shared: Arc<SharedState>,
    store: Arc<dyn Store>,
    /// Maximum time for one database call.
    timeout: Duration,
    /// As last read.
    pub(crate) records: watch::Sender<PlacementRecords>,
    /// Locked from a read until it is applied, so that no older one follows.
    pub(crate) reading: Mutex<()>,
    /// Since when this supervisor has had each node as unhealthy. A restart begins the rebuild delay again.
    pub(super) down_since: watch::Sender<BTreeMap<NodeId, Instant>>,
    /// This supervisor's last plans, without their moves.
    pub(crate) unplaced: watch::Sender<BTreeMap<VirtualStorage, Plan>>,
}

impl Placement {
    pub(crate) fn new(
        shared: Arc<SharedState>,
        store: Arc<dyn Store>,
        timeout: Duration,
        records: PlacementRecords,
    ) -> Arc<Self> {
        Arc::new(Self {
            shared,
            store,
            timeout,
            records: watch::Sender::new(records),
            reading: Mutex::default(),
            down_since: watch::Sender::default(),
            unplaced: watch::Sender::default(),
        })
    }

    pub(crate) fn store(&self) -> Result<&dyn PlacementStore, Error> {
        self.store.placement_store().ok_or(Error::Unsupported("this store does not move replicas"))
    }

    pub(super) async fn query<'a, T>(
        &'a self,
        call: impl FnOnce(&'a dyn PlacementStore) -> Answer<'a, T>,
    ) -> Result<T, Error> {
        Ok(timeout(self.timeout, call(self.store()?)).await.map_err(|_| Error::Timeout(self.timeout))??)
    }

    /// Whether this supervisor can trust its view and its database.
    pub(super) fn may_move(&self) -> bool {
        let SharedState { is_starting, voter, recused, ended, behind, complaint, .. } = &*self.shared;
        let is_voting = voter.borrow().is_some() && recused.borrow().is_none() && ended.borrow().is_none();
        is_voting && !*is_starting.borrow() && behind.borrow().is_none() && complaint.borrow().is_none()
    }

    /// The nodes that get no new repositories.
    pub(crate) fn leaving(&self) -> BTreeSet<NodeId> {
        let records = self.records.borrow();
        let leaving = records.nodes.iter().filter(|(_, stored)| stored.state == NodeState::Leaving);
        leaving.map(|(node, _)| node.clone()).collect()
    }

    pub(crate) fn outlook(&self) -> Outlook {
        let settings = self.records.borrow().settings.clone();
        let healthy = self.shared.quorum_healthy();
        let mut overdue = self.down_since.borrow().clone();
        // The times follow a verdict a moment later.
        overdue.retain(|node, since| since.elapsed() >= settings.rebuild_delay && !healthy.contains(node));
        Outlook { settings, healthy, overdue: overdue.into_keys().collect(), leaving: self.leaving() }
    }
}
