//! The configured sidecars, each with its last report and the commands that it carries out.

use crate::{
    actors::{SharedState, guardian::ChildKey, health::node_handle::NodeHandle},
    rules::{
        epoch::Epoch,
        ids::{EpochLogId, NodeId, RepositoryId, Storage, VirtualStorage},
        inspection::Stall,
        sidecar::{Details, Holding, Inventory, Order, Report, Roster, SupervisorMessage, ToSidecar, Usage, Versions},
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

const NOT_CONNECTED: &str = "this supervisor has no connection to it";

/// What a measurement returns. `None`: the service knows no sizes, or it was a command.
type Sizes = Option<Vec<(RepositoryId, u64)>>;

/// What has arrived for a command before its end.
#[derive(Default)]
pub(crate) struct Collected {
    pub(super) sizes: Sizes,
    pub(crate) holdings: Vec<Holding>,
    pub(crate) output: Vec<String>,
    pub(crate) has_source_failed: bool,
}

/// The result of a command, and what has arrived before it.
type Ended = (Result<(), String>, Collected);

/// The configured sidecars.
#[derive(Default)]
pub(crate) struct Sidecars {
    sidecars: Mutex<BTreeMap<VirtualStorage, BTreeMap<NodeId, Sidecar>>>,
    /// Also of nodes that are no longer configured. Locked after `sidecars`.
    rosters: Mutex<BTreeMap<VirtualStorage, Roster>>,
}

pub(super) struct Sidecar {
    /// The guardian's key of its control stream.
    actor: ChildKey,
    /// `None` between two streams.
    pub(super) outgoing: Option<mpsc::Sender<SupervisorMessage>>,
    commands: BTreeMap<u64, (oneshot::Sender<Ended>, Collected)>,
    last_command: u64,
    pub(super) report: Result<Report, String>,
    /// Of the last report, also after its stream has ended.
    pub(super) details: Details,
    /// As read or taken during this stream.
    pub(super) inventory: Option<Inventory>,
}

impl Sidecar {
    fn new(actor: ChildKey) -> Self {
        Self {
            actor,
            outgoing: None,
            commands: BTreeMap::new(),
            last_command: 0,
            report: Err(NOT_CONNECTED.to_owned()),
            details: Details::default(),
            inventory: None,
        }
    }

    /// The version of its stream, once it has reported.
    fn version(&self) -> Result<u32, String> {
        self.report.as_ref()?;
        Versions::negotiate(Versions::OWN, self.details.versions)
    }

    fn send(&self, message: ToSidecar) -> Option<()> {
        self.outgoing.as_ref()?.try_send(SupervisorMessage::V1(message)).ok()
    }
}

/// Cancels a command that has not ended.
struct Awaited<'a>(&'a Sidecars, &'a NodeId, u64);

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let Self(sidecars, node, number) = *self;
        sidecars.with(node, |sidecar| sidecar.commands.remove(&number).and(sidecar.send(ToSidecar::Cancel(number))));
    }
}

impl Sidecars {
    fn all(&self) -> MutexGuard<'_, BTreeMap<VirtualStorage, BTreeMap<NodeId, Sidecar>>> {
        self.sidecars.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn with<T>(&self, node: &NodeId, change: impl FnOnce(&mut Sidecar) -> Option<T>) -> Option<T> {
        change(self.all().get_mut(&node.virtual_storage)?.get_mut(node)?)
    }

    pub(super) fn contains(&self, node: &NodeId) -> bool {
        self.with(node, |_| Some(())).is_some()
    }

    pub(super) fn insert(&self, node: NodeId, actor: ChildKey) {
        self.all().entry(node.virtual_storage.clone()).or_default().insert(node, Sidecar::new(actor));
    }

    /// Returns the actors of the sidecars that it removes.
    pub(crate) fn retain(&self, stays: impl Fn(&NodeId) -> bool) -> Vec<ChildKey> {
        let mut all = self.all();
        let removed = all.values_mut().flat_map(|sidecars| sidecars.extract_if(.., |node, _| !stays(node)));
        removed.map(|(_, sidecar)| sidecar.actor).collect()
    }

    /// Fails the commands that wait. Returns whether the stream had a report.
    pub(super) fn disconnect(&self, node: &NodeId, why: &str) -> bool {
        let report = self.with(node, |sidecar| {
            sidecar.outgoing = None;
            sidecar.commands.clear();
            sidecar.inventory = None;
            std::mem::replace(&mut sidecar.report, Err(why.to_owned())).ok()
        });
        report.is_some()
    }

    pub(super) fn collect(&self, node: &NodeId, command: u64, add: impl FnOnce(&mut Collected)) {
        self.with(node, |sidecar| sidecar.commands.get_mut(&command).map(|(_, collected)| add(collected)));
    }

    pub(super) fn finish(&self, node: &NodeId, command: u64, result: Result<(), String>) {
        if let Some((sender, collected)) = self.with(node, |sidecar| sidecar.commands.remove(&command)) {
            _ = sender.send((result, collected));
        }
    }

    pub(crate) fn any_in(&self, of: &VirtualStorage) -> bool {
        self.all().get(of).is_some_and(|sidecars| !sidecars.is_empty())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all().values().all(|sidecars| sidecars.is_empty())
    }

    pub(crate) fn reports(&self) -> BTreeMap<NodeId, Result<Report, String>> {
        self.all().values().flatten().map(|(node, sidecar)| (node.clone(), sidecar.report.clone())).collect()
    }

    pub(crate) fn details(&self) -> BTreeMap<NodeId, Details> {
        let all = self.all();
        let reporting = all.values().flatten().filter(|(_, sidecar)| sidecar.report.is_ok());
        reporting.map(|(node, sidecar)| (node.clone(), sidecar.details.clone())).collect()
    }

    pub(crate) fn version(&self, node: &NodeId) -> Result<u32, String> {
        self.with(node, |sidecar| Some(sidecar.version())).ok_or(NOT_CONNECTED)?
    }

    /// By its last report, also after its stream has ended.
    pub(crate) fn accepts_loss(&self, node: &NodeId) -> bool {
        self.with(node, |sidecar| Some(sidecar.details.accepts_loss)) == Some(true)
    }

    /// `None` unless the node runs programs, and prepares their planned changes by itself.
    pub(crate) fn handover_max(&self, node: &NodeId) -> Option<Duration> {
        self.with(node, |sidecar| sidecar.details.programs.as_ref()?.handover_max)
    }

    pub(crate) fn inventory(&self, node: &NodeId) -> Option<Inventory> {
        self.with(node, |sidecar| sidecar.inventory.clone())
    }

    pub(crate) fn roster(&self, of: &VirtualStorage) -> Roster {
        self.rosters.lock().unwrap_or_else(PoisonError::into_inner).get(of).cloned().unwrap_or_default()
    }

    /// Takes in what a sidecar has seen, and tells all sidecars what is new. One that misses it hears it from its peers.
    pub(super) fn observe(&self, of: &VirtualStorage, seen: &Roster) {
        let all = self.all();
        let news =
            self.rosters.lock().unwrap_or_else(PoisonError::into_inner).entry(of.clone()).or_default().merge(seen);
        if news.0.is_empty() {
            return;
        }
        for sidecar in all.get(of).into_iter().flat_map(BTreeMap::values) {
            if let (Some(outgoing), Ok(2..)) = (&sidecar.outgoing, sidecar.version()) {
                _ = outgoing.try_send(SupervisorMessage::Seen(news.clone()));
            }
        }
    }

    /// The repositories that serve no call, each with the sidecar that says so.
    pub(crate) fn blocked(&self) -> BTreeSet<(RepositoryId, Storage)> {
        let all = self.all();
        let reports = all.values().flatten().filter_map(|(node, sidecar)| Some((node, sidecar.report.as_ref().ok()?)));
        reports.flat_map(|(node, report)| report.blocked.iter().map(|id| (*id, node.storage.clone()))).collect()
    }

    /// Each with the sidecar that reports it.
    pub(crate) fn stalls(&self) -> Vec<(Storage, Stall)> {
        let mut stalls = Vec::new();
        for (node, sidecar) in self.all().values().flatten().filter(|(_, sidecar)| sidecar.report.is_ok()) {
            stalls.extend(sidecar.details.stalls.iter().map(|stall| (node.storage.clone(), stall.clone())));
        }
        stalls
    }

    pub(crate) fn stalled_step(&self, node: &NodeId, repository: RepositoryId) -> Option<String> {
        self.with(node, |sidecar| {
            sidecar.report.as_ref().ok()?;
            Some(sidecar.details.stalls.iter().find(|stall| stall.repository == Some(repository))?.step.clone())
        })
    }

    /// The epoch log in its last report.
    pub(crate) fn log(&self, node: &NodeId) -> Option<EpochLogId> {
        self.with(node, |sidecar| Some(sidecar.report.as_ref().ok()?.log.clone()))
    }

    pub(crate) fn runs_program(&self, node: &NodeId, repository: RepositoryId, epoch: Epoch) -> bool {
        let runs = self.with(node, |sidecar| {
            Some(sidecar.report.is_ok() && sidecar.details.programs.as_ref()?.is_running(repository, epoch))
        });
        runs == Some(true)
    }

    /// Whether the node has the data that the database expects, and the database was compared with the nodes. A primary with an empty
    /// disk must not begin a history that the replicas would import, and a restored database must not issue an epoch again.
    pub(crate) fn is_trusted<C: Clone>(&self, node: &NodeHandle<C>, shared: &SharedState) -> bool {
        let reported = self.log(node.node());
        let recorded = shared.epoch_logs.of(node.node()).and_then(|log| log.id);
        !*shared.is_starting.borrow() && node.is_healthy() && reported.is_some() && reported == recorded
    }

    /// A sidecar of version 1 does not tell.
    pub(crate) fn may_have_write(&self, node: &NodeId, repository: RepositoryId) -> bool {
        let may_have = self.with(node, |sidecar| {
            Some(sidecar.version().ok()? < 2 || sidecar.details.slow_writes.contains(&repository))
        });
        may_have == Some(true)
    }

    /// The primary asks again if it is lost.
    pub(crate) fn order(&self, node: &NodeId, path: &str, order: Order) {
        self.with(node, |sidecar| sidecar.send(ToSidecar::Order(path.to_owned(), order)));
    }

    /// If it is lost, the next order repeats it.
    pub(crate) fn announce_need(&self, node: &NodeId, path: &str) {
        self.with(node, |sidecar| {
            sidecar.version().ok().filter(|version| *version >= 2)?;
            sidecar.outgoing.as_ref()?.try_send(SupervisorMessage::Needed(path.to_owned())).ok()
        });
    }

    /// Tells the other sidecars of its virtual storage. One that misses it waits for its timeouts.
    pub(super) fn announce_silence(&self, of: &NodeId) {
        let all = self.all();
        let others = all.get(&of.virtual_storage).into_iter().flatten().filter(|(node, _)| *node != of);
        others.for_each(|(_, sidecar)| _ = sidecar.send(ToSidecar::Silent(of.storage.clone())));
    }

    /// Why its last stream has ended, until a new one has a report.
    pub(crate) fn failure(&self, node: &NodeId) -> Option<String> {
        self.with(node, |sidecar| sidecar.report.as_ref().err().filter(|why| *why != NOT_CONNECTED).cloned())
    }

    /// By its last report.
    pub(crate) fn usage(&self, node: &NodeId) -> Usage {
        self.with(node, |sidecar| Some(sidecar.report.as_ref().ok()?.usage)).unwrap_or_default()
    }

    /// Sends the message for a number, and waits until that is done. Has no deadline, and ends with the stream.
    pub(crate) async fn request(&self, node: &NodeId, message: impl FnOnce(u64) -> ToSidecar) -> Result<Sizes, String> {
        Ok(self.exchange(node, |number| SupervisorMessage::V1(message(number))).await?.sizes)
    }

    /// The same for a message of any version that the sidecar speaks.
    pub(crate) async fn exchange(
        &self,
        node: &NodeId,
        message: impl FnOnce(u64) -> SupervisorMessage,
    ) -> Result<Collected, String> {
        let (result, collected) = self.attempt(node, message).await;
        result.map(|()| collected)
    }

    /// The same, with what has arrived before an error.
    pub(crate) async fn attempt(&self, node: &NodeId, message: impl FnOnce(u64) -> SupervisorMessage) -> Ended {
        let failed = |why: &str| (Err(why.to_owned()), Collected::default());
        let (sender, done) = oneshot::channel();
        let number = self.with(node, |sidecar| {
            sidecar.last_command = sidecar.last_command.wrapping_add(1);
            sidecar.outgoing.as_ref()?.try_send(message(sidecar.last_command)).ok()?;
            sidecar.commands.insert(sidecar.last_command, (sender, Collected::default()));
            Some(sidecar.last_command)
        });
        let Some(number) = number else { return failed(NOT_CONNECTED) };
        let _awaited = Awaited(self, node, number);
        done.await.unwrap_or_else(|_| failed("the connection to it was lost"))
    }
}
