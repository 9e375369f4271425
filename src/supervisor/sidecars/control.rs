//! Keeps a control stream open to one sidecar, whatever its health: a sidecar reaches no other node before it has one.

use super::{Streams, streams::Collected};
use crate::{
    actors::NodeHandle,
    rules::{
        backoff::Backoff,
        epoch::reports::FenceReport,
        ids::NodeId,
        sidecar::{
            Check, Details, FromSidecar, Hello, Order, Reply, Report, Request, Roster, SidecarMessage,
            SupervisorMessage, ToSidecar, Versions,
        },
    },
    supervisor::{Supervisor, WeakSupervisor},
    telemetry,
    transport::{Fences, Probed},
};
use futures_util::{
    FutureExt as _, StreamExt as _,
    stream::{self, FuturesUnordered},
};
use std::{convert::Infallible, panic::AssertUnwindSafe, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

/// Short, because a sidecar that has restarted waits for it.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(250));
/// Maximum number of one sidecar's requests that are carried out at a time. Further ones wait in the stream.
const REQUESTS_MAX: usize = 256;
/// Maximum number of messages that wait to be sent to one sidecar.
const QUEUE_MAX: usize = 4_096;
/// Maximum number of one sidecar's checks that are in progress. It asks for far fewer.
const CHECKS_MAX: usize = 1_024;

/// The pause after an inventory has failed, and after one with too many paths to store: operators may add those meanwhile.
const INVENTORY_RETRY: Duration = Duration::from_secs(2);
const INVENTORY_RENEWAL: Duration = Duration::from_secs(600);

/// The task of one sidecar.
pub(super) struct Control<C> {
    pub(super) supervisor: WeakSupervisor<C>,
    pub(super) streams: Arc<Streams>,
    pub(super) node: NodeHandle<C>,
}

impl<C: Clone + Send + Sync + 'static> Control<C> {
    fn supervisor(&self) -> Result<Supervisor<C>, String> {
        self.supervisor.upgrade().map_err(|error| error.to_string())
    }

    pub(super) async fn keep(self) {
        let (id, mut retry) = (self.node.node(), RECONNECT);
        loop {
            let served = AssertUnwindSafe(self.serve()).catch_unwind().await;
            let Err(why) = served.unwrap_or_else(|_| Err("this supervisor has panicked during its request".to_owned()));
            let before = self.streams.with(id, |sidecar| {
                (sidecar.outgoing, sidecar.commands, sidecar.inventory) = Default::default();
                Some(std::mem::replace(&mut sidecar.report, Err(why.clone())))
            });
            let Ok(meter) = self.supervisor().map(|supervisor| supervisor.inner.meter.clone()) else { return };
            if before.is_some_and(|before| before.is_ok()) {
                retry.reset();
                meter.sidecar(id, None);
                telemetry::control_stream_ended(id, &why);
            }
            sleep(retry.pause()).await;
        }
    }

    /// Runs one stream, on a connection of its own: after a partition TCP would take its time to recover an old one.
    async fn serve(&self) -> Result<Infallible, String> {
        let (id, (outgoing, mut queue)) = (self.node.node(), mpsc::channel(QUEUE_MAX));
        let (place, mut config) =
            ((self.node.address(), self.node.token()), self.supervisor()?.inner.nodes.subscribe());
        self.follow_probes(&mut None)?;
        let link = self.supervisor()?.open_link(&self.node).map_err(|error| error.to_string())?;
        let messages = stream::poll_fn(move |context| queue.poll_recv(context)).boxed();
        let mut incoming = self.supervisor()?.inner.transport.control_stream(&link.connection.borrow(), messages);
        let send = |message| outgoing.try_send(message).map_err(|_| "it does not read its messages".to_owned());
        send(self.hello()?)?;
        self.streams.with(id, |sidecar| sidecar.outgoing.replace(outgoing.clone()));
        let (mut requests, mut heartbeats) = (FuturesUnordered::new(), interval(ToSidecar::HEARTBEAT));
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut checks = FuturesUnordered::new();
        let mut inventory = FuturesUnordered::new();
        let mut inventory_at = Instant::now();
        let mut diverged_at = None;
        let mut heard = Instant::now();
        loop {
            let has_room = requests.len() < REQUESTS_MAX;
            tokio::select! {
                biased;
                _ = heartbeats.tick() => {
                    if has_room && heard.elapsed() > ToSidecar::SILENCE_MAX {
                        return Err(format!("it has sent nothing for {:?}", ToSidecar::SILENCE_MAX));
                    }
                    self.follow_probes(&mut diverged_at)?;
                    let supervisor = self.supervisor()?;
                    let has_database = supervisor.database_error().is_none();
                    let is_deciding = has_database && self.is_trusted();
                    let highest = supervisor.reported().map(|reported| reported.epoch);
                    send(SupervisorMessage::Heartbeat { is_deciding, has_database, highest })?;
                    if is_deciding && inventory.is_empty() && self.is_inventory_due(&supervisor, inventory_at) {
                        inventory.push(self.update_inventory(supervisor));
                    }
                }
                Some(()) = requests.next() => heard = if has_room { heard } else { Instant::now() },
                Some(()) = inventory.next() => inventory_at = Instant::now(),
                Some(result) = checks.next() => send(result)?,
                message = incoming.next(), if has_room => {
                    heard = Instant::now();
                    match message.ok_or("it has closed the control stream")?? {
                        SidecarMessage::V1(FromSidecar::Request(path, request)) => {
                            requests.push(self.respond(path, request));
                        }
                        SidecarMessage::V1(FromSidecar::Done(number, result)) => {
                            self.streams.with(id, |sidecar| {
                                let (sender, collected) = sidecar.commands.remove(&number)?;
                                sender.send(result.map(|()| collected)).ok()
                            });
                        }
                        SidecarMessage::V1(FromSidecar::Sizes(number, more)) => {
                            self.collect(number, |collected| collected.sizes.get_or_insert_default().extend(more));
                        }
                        SidecarMessage::Holdings(number, all) => self.collect(number, |collected| collected.holdings = all),
                        SidecarMessage::Seen(seen) => self.streams.observe(&id.virtual_storage, &seen),
                        SidecarMessage::V1(FromSidecar::Report(report)) => self.take_report(report, Details::default())?,
                        SidecarMessage::Report { report, details } => {
                            let is_first = self.streams.version(id).is_err();
                            self.take_report(report, *details)?;
                            // It got no news while its version was unknown.
                            if is_first && self.streams.version(id)? >= 2 {
                                send(SupervisorMessage::Seen(self.streams.roster(&id.virtual_storage)))?;
                            }
                        }
                        SidecarMessage::Checks(wanted) if checks.len() + wanted.len() > CHECKS_MAX => {
                            return Err(format!("it asks for more than {CHECKS_MAX} checks at a time"));
                        }
                        SidecarMessage::Checks(wanted) => checks.extend(wanted.into_iter().map(|check| self.check(check))),
                    }
                }
                Ok(()) = config.changed() => {
                    if place != (self.node.address(), self.node.token()) {
                        return Err("its address or its token has changed".to_owned());
                    }
                    send(self.hello()?)?;
                }
            }
        }
    }

    fn collect(&self, number: u64, add: impl FnOnce(&mut Collected)) {
        self.streams
            .with(self.node.node(), |sidecar| sidecar.commands.get_mut(&number).map(|(_, collected)| add(collected)));
    }

    /// Fails if the probes reach another node, or for some time another process than this stream, as after a change in the DNS.
    fn follow_probes(&self, diverged_at: &mut Option<Instant>) -> Result<(), String> {
        let id = self.node.node();
        let supervisor = self.supervisor()?;
        let logs = &supervisor.inner.shared.epoch_logs;
        let instance = self.streams.with(id, |sidecar| sidecar.details.instance);
        match logs.probed(id) {
            Some(Probed::WrongNode(why)) => return Err(why),
            Some(Probed::Instance(probed)) if Some(probed) != instance => {
                if diverged_at.get_or_insert_with(Instant::now).elapsed() > ToSidecar::SILENCE_MAX {
                    if let Some(probe) = logs.fence(id) {
                        probe.reconnect();
                    }
                    return Err("two processes respond at its address".to_owned());
                }
            }
            Some(Probed::Instance(_)) | None => *diverged_at = None,
        }
        Ok(())
    }

    fn is_inventory_due(&self, supervisor: &Supervisor<C>, last: Instant) -> bool {
        let era = *supervisor.inner.shared.era.borrow();
        let is_due = self.streams.with(self.node.node(), |sidecar| {
            let known = sidecar.inventory.as_ref()?;
            Some(known.era != era || (known.unknown.is_none() && last.elapsed() > INVENTORY_RENEWAL))
        });
        is_due.unwrap_or(true)
    }

    async fn update_inventory(&self, supervisor: Supervisor<C>) {
        match supervisor.update_inventory(self.node.node()).await {
            Ok(inventory) => drop(self.streams.with(self.node.node(), |sidecar| sidecar.inventory.replace(inventory))),
            Err(error) => {
                telemetry::inventory_failed(self.node.node(), &error);
                sleep(INVENTORY_RETRY).await;
            }
        }
    }

    fn take_report(&self, report: Report, details: Details) -> Result<(), String> {
        Versions::negotiate(Versions::OWN, details.versions)?;
        let id = self.node.node();
        let supervisor = self.supervisor()?;
        supervisor.inner.meter.sidecar(id, Some(&report.totals));
        if let Some(stamp) = details.stamp {
            self.streams.observe(&id.virtual_storage, &Roster::of(id.storage.clone(), stamp.into()));
        }
        let fences =
            Fences { cluster: supervisor.cluster().clone(), highest: supervisor.inner.shared.reported.clone() };
        fences.note_epoch(id, &FenceReport { cluster: None, highest: details.highest });

        self.streams.with(id, |sidecar| {
            sidecar.report = Ok(report);
            sidecar.details = details;
            Some(())
        });
        Ok(())
    }

    fn hello(&self) -> Result<SupervisorMessage, String> {
        let (supervisor, NodeId { virtual_storage, storage }) = (self.supervisor()?, self.node.node().clone());
        let nodes = supervisor.nodes();
        let beside = nodes.iter().filter(|node| node.node().virtual_storage == virtual_storage);
        let addresses = beside.map(|node| (node.storage().clone(), node.address().to_string())).collect();
        let roster = self.streams.roster(&virtual_storage);
        let hello = Hello { cluster: supervisor.cluster().clone(), virtual_storage, storage, addresses };
        Ok(SupervisorMessage::Hello { hello, versions: Versions::OWN, roster })
    }

    /// Whether the node has the data that the database expects, and the database was compared with the nodes. A primary with an empty
    /// disk must not begin a history that the replicas would import, and a restored database must not issue an epoch again.
    fn is_trusted(&self) -> bool {
        let (id, Ok(supervisor)) = (self.node.node(), self.supervisor()) else { return false };
        let reported = self.streams.with(id, |sidecar| Some(sidecar.report.as_ref().ok()?.log.clone()));
        let shared = &supervisor.inner.shared;
        let recorded = shared.epoch_logs.of(id).and_then(|log| log.id);
        !*shared.is_starting.borrow() && self.node.is_healthy() && reported.is_some() && reported == recorded
    }

    async fn check(&self, check: Check) -> SupervisorMessage {
        if let Some(supervisor) = self.supervisor().ok().filter(|_| self.is_trusted()) {
            match supervisor.check_replica(self.node.node(), check).await {
                Ok(()) => return SupervisorMessage::Checked(check),
                Err(error) => telemetry::replica_check_failed(self.node.node(), check, &error),
            }
        }
        SupervisorMessage::CheckFailed(check)
    }

    async fn respond(&self, path: String, request: Request) {
        let (node, mut order) = (self.node.node(), Some(Order::Reply(request.id, Reply::Failed)));
        if let Some(supervisor) = self.supervisor().ok().filter(|_| self.is_trusted()) {
            match supervisor.carry_out(node, &path, request).await {
                Ok(result) => order = result,
                Err(error) => telemetry::sidecar_request_failed(node, &path, &error),
            }
        }
        order.into_iter().for_each(|order| self.streams.order(node, &path, order));
    }
}
