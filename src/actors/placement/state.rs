//! What a supervisor knows about placement. It outlives the actors.

use crate::{
    actors::{SharedState, clock::MonotonicClock},
    error::Error,
    rules::{
        ids::{NodeId, VirtualStorage},
        placement::{Plan, Step, failures::FailedTargets, schedule::Outlook},
        time::Timestamp,
    },
    store::{
        Answer, Store,
        placement::{NodeState, PlacementRecords, PlacementStore},
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{self, Arc, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, timeout},
};

/// How long the error of a step is kept without another attempt. Above the mover's longest backoff.
const STEP_KEPT: Duration = Duration::from_secs(60);

/// Failed attempts in a row.
#[derive(Clone)]
pub(crate) struct Failed {
    pub(crate) attempts: u32,
    pub(crate) error: String,
    pub(crate) first: Instant,
    last: Instant,
}

impl Failed {
    fn after(earlier: Option<Self>, error: &Error) -> Self {
        let now = Instant::now();
        let (attempts, first) = earlier.map_or((0, now), |failed| (failed.attempts, failed.first));
        Self { attempts: attempts.saturating_add(1), error: error.to_string(), first, last: now }
    }
}

/// What this supervisor has seen fail.
#[derive(Default)]
pub(crate) struct Failures {
    pub(crate) targets: FailedTargets,
    pub(crate) plan: Option<Failed>,
    /// Why the last plan has left moves out.
    pub(crate) withheld: Vec<String>,
    /// By the id of the move.
    pub(crate) steps: BTreeMap<i64, Failed>,
    /// The step that each move had to make at the last report, and since when.
    pub(crate) due_steps: BTreeMap<i64, (Step, Instant)>,
}

impl Failures {
    pub(crate) fn record_plan(&mut self, error: Option<&Error>) {
        self.plan = error.map(|error| Failed::after(self.plan.take(), error));
    }

    pub(crate) fn record_step(&mut self, id: i64, error: Option<&Error>) {
        let earlier = self.steps.remove(&id);
        if let Some(error) = error {
            self.steps.insert(id, Failed::after(earlier, error));
        }
    }

    pub(crate) fn expire_steps(&mut self) {
        self.steps.retain(|_, failed| failed.last.elapsed() < STEP_KEPT);
    }
}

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
    failures: sync::Mutex<Failures>,
    clock: MonotonicClock,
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
            failures: sync::Mutex::default(),
            clock: MonotonicClock::default(),
        })
    }

    pub(crate) fn failures(&self) -> MutexGuard<'_, Failures> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.clock.now()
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
