//! What a planned change of a primary does at the primary's node: it holds new writes back, so that they wait instead of being applied and
//! refused afterwards, and waits for the running ones.

use crate::{
    actors::{NodeList, RunningWrites, Sidecars},
    rules::{
        election::Primary,
        epoch::Epoch,
        failover::{HANDOVER_MAX, handover_delay},
        ids::{NodeId, RepositoryId, Storage},
    },
    telemetry,
    transport::Transport,
};
use futures_util::future::{BoxFuture, join_all};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

/// How long a node holds writes back if nothing renews or ends the hold.
const HOLD: Duration = Duration::from_secs(1);
/// Maximum time for a node's response. It first waits up to 50 ms for running writes.
const RESPONSE: Duration = Duration::from_millis(500);
/// Maximum pause between two requests to a node whose writes have not ended.
const POLL_MAX: Duration = Duration::from_millis(50);
/// Time beyond its limit after which a wait for running writes that no change has continued is forgotten.
const ABANDONED: Duration = Duration::from_secs(60);

/// A repository under one epoch.
type Term = (Option<RepositoryId>, Option<Epoch>);

/// What a node says about the writes of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Writes {
    /// It holds nothing back, as a node without a fence.
    NotHeld,
    /// New ones are held, and the primary may change.
    Ended,
    /// New ones are held, and the others have had their time.
    Overdue,
    /// New ones are held; ask again after this time.
    Running(Duration),
}

/// Repositories whose new writes are held back.
#[derive(Default)]
pub(crate) struct HeldWrites {
    /// Those whose primary may change now.
    pub(crate) ended: Vec<Primary>,
    /// Those of `ended` that have waited in vain: a change fails a write.
    pub(crate) overdue: Vec<Primary>,
    /// Those whose writes still run.
    pub(crate) running: Vec<Primary>,
}

pub(crate) struct Handover<C> {
    transport: Arc<dyn Transport<Connection = C>>,
    nodes: watch::Receiver<NodeList<C>>,
    sidecars: Arc<Sidecars>,
    /// Since when changes have waited, with their limit. Lookups take turns with each other, and must share it.
    since: Mutex<BTreeMap<Term, (Instant, Duration)>>,
}

impl<C: Clone + Send + Sync + 'static> Handover<C> {
    pub(crate) fn new(
        transport: Arc<dyn Transport<Connection = C>>,
        nodes: watch::Receiver<NodeList<C>>,
        sidecars: Arc<Sidecars>,
    ) -> Self {
        Self { transport, nodes, sidecars, since: Mutex::default() }
    }

    /// Asks the node of these primaries to hold back new writes, and returns when the running ones of at least one repository have ended.
    /// `None`: the node holds nothing back.
    pub(crate) async fn hold(&self, primaries: Vec<Primary>) -> Option<HeldWrites> {
        let (first, others) = primaries.split_first()?;
        let connection = self.connection(first, &first.storage)?;
        // A node without a fence is asked only once.
        let mut writes = vec![self.ask(&connection, first).await];
        if writes == [Writes::NotHeld] {
            return None;
        }
        writes.extend(join_all(others.iter().map(|primary| self.ask(&connection, primary))).await);
        let delay = |writes: &Writes| if let Writes::Running(delay) = writes { *delay } else { Duration::ZERO };
        while let Some(pause) = writes.iter().map(delay).min().filter(|pause| !pause.is_zero()) {
            sleep(pause.min(POLL_MAX)).await;
            writes = join_all(primaries.iter().map(|primary| self.ask(&connection, primary))).await;
        }
        let mut held = HeldWrites::default();
        for (primary, writes) in primaries.into_iter().zip(writes) {
            if writes == Writes::Overdue {
                telemetry::running_writes_overdue(&primary);
                held.overdue.push(primary.clone());
            }
            if delay(&writes).is_zero() { &mut held.ended } else { &mut held.running }.push(primary);
        }
        Some(held)
    }

    /// Returns when the running writes have ended, if the node says that. Unlike [`Handover::hold`] it never has reads held back.
    pub(crate) async fn drain(&self, primary: &Primary) {
        let (Some(connection), began) = (self.connection(primary, &primary.storage), Instant::now()) else { return };
        while let Ok(Some(idle)) = timeout(RESPONSE, self.transport.drain_writes(&connection, primary, HOLD)).await {
            match handover_delay(idle, began.elapsed(), HANDOVER_MAX) {
                Duration::ZERO => return,
                delay => sleep(delay.min(POLL_MAX)).await,
            }
        }
    }

    /// Tells the node which repositories were moved, and where to, so that it refuses their held writes at once. The other
    /// writes go on.
    pub(crate) async fn release(&self, held: Vec<Primary>, moved: &BTreeMap<RepositoryId, (Storage, Epoch)>) {
        let release = async |old: Primary| {
            let Some(connection) = self.connection(&old, &old.storage) else { return };
            match old.repository.and_then(|repository| moved.get(&repository)) {
                Some((to, epoch)) => {
                    let new = Primary { storage: to.clone(), epoch: Some(*epoch), ..old };
                    self.transport.announce(&connection, &new).await;
                }
                None => drop(self.transport.hold(&connection, &old, Duration::ZERO).await),
            }
        };
        let _ = timeout(RESPONSE, join_all(held.into_iter().map(release))).await;
    }

    /// Tells a replica of a new primary, for at most `limit`.
    pub(crate) async fn announce(&self, storage: &Storage, elected: &Primary, limit: Duration) {
        if let Some(connection) = self.connection(elected, storage) {
            let _ = timeout(limit, self.transport.announce(&connection, elected)).await;
        }
    }

    /// The connection to a healthy node in the virtual storage of a repository.
    fn connection(&self, of: &Primary, storage: &Storage) -> Option<C> {
        let nodes = self.nodes.borrow();
        let node = nodes.node(&NodeId::new(of.virtual_storage.clone(), storage.clone()));
        node.filter(|node| node.is_healthy()).map(|node| node.connection())
    }

    /// Begins or renews a hold.
    async fn ask(&self, connection: &C, primary: &Primary) -> Writes {
        let asked = Instant::now();
        let Ok(idle) = timeout(RESPONSE, self.transport.drain_writes(connection, primary, HOLD)).await else {
            return Writes::NotHeld;
        };
        let Some(idle) = idle else {
            // A fence of an earlier version gives running writes 50 ms.
            let is_held = timeout(RESPONSE, self.transport.hold(connection, primary, HOLD)).await.unwrap_or(false);
            return if is_held { Writes::Ended } else { Writes::NotHeld };
        };
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        let limit = self.sidecars.handover_max(&node).unwrap_or(HANDOVER_MAX);
        let is_recent = |(since, limit): &(Instant, Duration)| since.elapsed() < limit.saturating_add(ABANDONED);
        let mut all = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (primary.repository, primary.epoch);
        let since = all.remove(&key).filter(is_recent).map_or(asked, |(since, _)| since);
        let delay = handover_delay(idle, since.elapsed(), limit);
        if delay.is_zero() {
            return if idle.is_zero() { Writes::Overdue } else { Writes::Ended };
        }
        all.retain(|_, wait| is_recent(wait));
        all.insert(key, (since, limit));
        Writes::Running(delay)
    }
}

impl<C: Clone + Send + Sync + 'static> RunningWrites for Handover<C> {
    fn finish<'a>(&'a self, primary: &'a Primary) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.hold(vec![primary.clone()]).await.is_some() })
    }

    fn replaced<'a>(&'a self, old: &'a Storage, elected: &'a Primary) -> BoxFuture<'a, ()> {
        Box::pin(self.announce(old, elected, RESPONSE))
    }

    fn stays(&self, primary: Primary) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.release(vec![primary], &BTreeMap::new()).await })
    }
}
