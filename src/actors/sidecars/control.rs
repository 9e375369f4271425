//! Keeps a control stream open to one sidecar, whatever its health: a sidecar reaches no other node before it has one.

use super::table::Sidecars;
use crate::{
    actors::{
        SharedState,
        health::node_handle::NodeHandle,
        node_list::NodeList,
        operation::Operation,
        wake::{Timer, follow},
    },
    config::Secret,
    messages::sidecar::{Heartbeat, NodesChanged, Received},
    rules::{
        backoff::Backoff,
        epoch::reports::FenceReport,
        ids::{ClusterId, NodeId},
        sidecar::{
            Check, Details, FromSidecar, Hello, Inventory, Order, Reply, Report, Request, Roster, SidecarMessage,
            Stamp, SupervisorMessage, ToSidecar, Versions,
        },
    },
    telemetry::{self, Meter},
    transport::{Fences, Link, NodeAddress, Probed, Transport},
};
use actix::prelude::*;
use futures_util::{
    StreamExt as _,
    stream::{self, AbortHandle},
};
use std::{cell::Cell, sync::Arc, time::Duration};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep},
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

/// What all control streams of a supervisor share.
pub(crate) struct ControlConfig<C> {
    pub(crate) cluster: ClusterId,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) sidecars: Arc<Sidecars>,
    pub(crate) nodes: watch::Receiver<NodeList<C>>,
    pub(crate) transport: Arc<dyn Transport<Connection = C>>,
    pub(crate) meter: Meter,
    /// Carries out a node's request about the repository with this path.
    pub(crate) request: Operation<(NodeId, String, Request), Option<Order>>,
    pub(crate) check: Operation<(NodeId, Check), ()>,
    pub(crate) inventory: Operation<NodeId, Inventory>,
}

pub(crate) struct ControlStream<C> {
    config: Arc<ControlConfig<C>>,
    node: NodeHandle<C>,
    /// `None` between two streams.
    open: Option<OpenStream<C>>,
    /// The stamp in the node's last report, on any stream.
    watched: Cell<Option<Stamp>>,
    reconnect: Backoff,
    timer: Timer,
}

/// Dropping it closes the stream, and cancels all that the sidecar has asked for.
struct OpenStream<C> {
    _link: Link<C>,
    dialled: (NodeAddress, Option<Secret>),
    outgoing: mpsc::Sender<SupervisorMessage>,
    incoming: AbortHandle,
    /// Tasks of their own, because an actor polls all its futures whenever one of them wakes it.
    tasks: JoinSet<()>,
    requests: Arc<Semaphore>,
    checks: Arc<Semaphore>,
    inventory: Arc<Semaphore>,
    inventory_at: Instant,
    heard_at: Instant,
    /// Since when the probes reach another process than this stream.
    diverged_at: Option<Instant>,
}

impl<C> OpenStream<C> {
    fn send(&self, message: SupervisorMessage) -> Result<(), String> {
        self.outgoing.try_send(message).map_err(|_| "it does not read its messages".to_owned())
    }
}

impl<C> Drop for OpenStream<C> {
    fn drop(&mut self) {
        self.incoming.abort();
    }
}

impl<C: Clone + Send + Sync + 'static> Actor for ControlStream<C> {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Context<Self>) {
        follow(ctx, self.config.nodes.clone(), |_| Some(NodesChanged));
        ctx.notify(Heartbeat);
    }
}

impl<C> Drop for ControlStream<C> {
    /// Also after a panic, no command waits for this stream, and its last report is no longer shown.
    fn drop(&mut self) {
        self.config.sidecars.disconnect(self.node.node(), "this supervisor's actor for it has ended");
        self.config.meter.sidecar(self.node.node(), None);
    }
}

impl<C: Clone + Send + Sync + 'static> Handler<Heartbeat> for ControlStream<C> {
    type Result = ();
    fn handle(&mut self, _: Heartbeat, ctx: &mut Context<Self>) {
        self.timer.set(ctx, Heartbeat, ToSidecar::HEARTBEAT);
        if self.open.is_none() {
            match self.connect(ctx) {
                Ok(stream) => self.open = Some(stream),
                Err(why) => self.reconnect_later(&why, ctx),
            }
        }
        self.with_stream(ctx, Self::send_heartbeat);
    }
}

impl<C: Clone + Send + Sync + 'static> Handler<Received> for ControlStream<C> {
    type Result = ();
    fn handle(&mut self, Received(message): Received, ctx: &mut Context<Self>) {
        self.with_stream(ctx, |this, stream| this.receive(stream, message?));
    }
}

impl<C: Clone + Send + Sync + 'static> Handler<NodesChanged> for ControlStream<C> {
    type Result = ();
    fn handle(&mut self, _: NodesChanged, ctx: &mut Context<Self>) {
        self.with_stream(ctx, |this, stream| {
            if stream.dialled != (this.node.address(), this.node.token()) {
                return Err("its address or its token has changed".to_owned());
            }
            stream.send(this.hello())
        });
    }
}

impl<C: Clone + Send + Sync + 'static> ControlStream<C> {
    pub(crate) fn new(config: Arc<ControlConfig<C>>, node: NodeHandle<C>) -> Self {
        Self { config, node, open: None, watched: Cell::default(), reconnect: RECONNECT, timer: Timer::default() }
    }

    pub(crate) fn name(node: &NodeId) -> String {
        format!("control stream {node}")
    }

    /// Does nothing without a stream. An error closes it.
    fn with_stream(
        &mut self,
        ctx: &mut Context<Self>,
        work: impl FnOnce(&Self, &mut OpenStream<C>) -> Result<(), String>,
    ) {
        let Some(mut stream) = self.open.take() else { return };
        while let Some(ended) = stream.tasks.try_join_next() {
            // Not left to the guardian: the sidecar repeats the request, and a growing backoff would cut all its repositories off.
            if ended.is_err_and(|error| error.is_panic()) {
                self.config.meter.actor_restarted(&Self::name(self.node.node()));
                return self.reconnect_later("this supervisor has panicked during its request", ctx);
            }
        }
        match work(self, &mut stream) {
            Ok(()) => self.open = Some(stream),
            Err(why) => self.reconnect_later(&why, ctx),
        }
    }

    fn reconnect_later(&mut self, why: &str, ctx: &mut Context<Self>) {
        let id = self.node.node();
        if self.config.sidecars.disconnect(id, why) {
            self.reconnect.reset();
            self.config.meter.sidecar(id, None);
            telemetry::control_stream_ended(id, why);
        }
        self.timer.set(ctx, Heartbeat, self.reconnect.pause());
    }

    /// Each stream has a connection of its own: after a partition TCP would take its time to recover an old one.
    fn connect(&self, ctx: &mut Context<Self>) -> Result<OpenStream<C>, String> {
        self.follow_probes(&mut None)?;
        let dialled = (self.node.address(), self.node.token());
        let link = self.config.transport.open(&dialled.0, dialled.1.as_ref()).map_err(|error| error.to_string())?;
        let (outgoing, mut queue) = mpsc::channel(QUEUE_MAX);
        let queue = stream::poll_fn(move |context| queue.poll_recv(context)).boxed();
        let messages = self.config.transport.control_stream(&link.connection.borrow(), queue);

        let requests = Arc::new(Semaphore::new(REQUESTS_MAX));
        let messages = stream::unfold((messages, Arc::clone(&requests)), async |(mut messages, requests)| {
            // The next message may be a request.
            drop(requests.acquire().await);
            let next = messages.next().await.unwrap_or_else(|| Err("it has closed the control stream".to_owned()));
            Some((Received(next), (messages, requests)))
        });
        let (messages, incoming) = stream::abortable(messages);
        ctx.add_message_stream(messages);

        let stream = OpenStream {
            _link: link,
            dialled,
            outgoing: outgoing.clone(),
            incoming,
            tasks: JoinSet::new(),
            requests,
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            inventory: Arc::new(Semaphore::new(1)),
            inventory_at: Instant::now(),
            heard_at: Instant::now(),
            diverged_at: None,
        };
        stream.send(self.hello())?;
        self.config.sidecars.with(self.node.node(), |sidecar| sidecar.outgoing.replace(outgoing));
        Ok(stream)
    }

    fn hello(&self) -> SupervisorMessage {
        let NodeId { virtual_storage, storage } = self.node.node().clone();
        let nodes = Arc::clone(self.config.nodes.borrow().all());
        let beside = nodes.iter().filter(|node| node.node().virtual_storage == virtual_storage);
        let addresses = beside.map(|node| (node.storage().clone(), node.address().to_string())).collect();
        let roster = self.config.sidecars.roster(&virtual_storage);
        let hello = Hello { cluster: self.config.cluster.clone(), virtual_storage, storage, addresses };
        SupervisorMessage::Hello { hello, versions: Versions::OWN, roster, watched: self.watched.get() }
    }

    fn send_heartbeat(&self, stream: &mut OpenStream<C>) -> Result<(), String> {
        if stream.requests.available_permits() == 0 {
            // The silence is this side's, which does not read.
            stream.heard_at = Instant::now();
        } else if stream.heard_at.elapsed() > ToSidecar::SILENCE_MAX {
            return Err(format!("it has sent nothing for {:?}", ToSidecar::SILENCE_MAX));
        }
        self.follow_probes(&mut stream.diverged_at)?;

        let has_database = self.config.shared.complaint.borrow().is_none();
        let is_deciding = has_database && self.is_trusted();
        let highest = self.config.shared.reported.borrow().as_ref().map(|reported| reported.epoch);
        if is_deciding {
            self.update_inventory_if_due(stream);
        }
        stream.send(SupervisorMessage::Heartbeat { is_deciding, has_database, highest })
    }

    /// Fails if the probes reach another node, or for some time another process than this stream, as after a change in the DNS.
    fn follow_probes(&self, diverged_at: &mut Option<Instant>) -> Result<(), String> {
        let id = self.node.node();
        let logs = &self.config.shared.epoch_logs;
        let instance = self.config.sidecars.with(id, |sidecar| sidecar.details.instance);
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

    fn is_trusted(&self) -> bool {
        self.config.sidecars.is_trusted(&self.node, &self.config.shared)
    }

    fn receive(&self, stream: &mut OpenStream<C>, message: SidecarMessage) -> Result<(), String> {
        let id = self.node.node();
        let sidecars = &self.config.sidecars;
        stream.heard_at = Instant::now();
        if stream.diverged_at.is_none() {
            self.node.traffic().last_response().record();
        }
        match message {
            SidecarMessage::V1(FromSidecar::Request(path, request)) => self.respond(stream, path, request),
            SidecarMessage::V1(FromSidecar::Done(number, result)) => sidecars.finish(id, number, result),
            SidecarMessage::V1(FromSidecar::Sizes(number, more)) => {
                sidecars.collect(id, number, |collected| collected.sizes.get_or_insert_default().extend(more));
            }
            SidecarMessage::Holdings(number, all) => sidecars.collect(id, number, |collected| collected.holdings = all),
            SidecarMessage::Output(number, lines) => sidecars.collect(id, number, |collected| collected.output = lines),
            SidecarMessage::SourceFailed(number) => {
                sidecars.collect(id, number, |collected| collected.has_source_failed = true)
            }
            SidecarMessage::Seen(seen) => sidecars.observe(&id.virtual_storage, &seen),
            SidecarMessage::V1(FromSidecar::Report(report)) => self.take_report(report, Details::default())?,
            SidecarMessage::Report { report, details } => {
                let is_first = sidecars.version(id).is_err();
                self.take_report(report, *details)?;
                // It got no news while its version was unknown.
                if is_first && sidecars.version(id)? >= 2 {
                    stream.send(SupervisorMessage::Seen(sidecars.roster(&id.virtual_storage)))?;
                }
            }
            SidecarMessage::Checks(wanted) => wanted.into_iter().try_for_each(|check| self.check(stream, check))?,
        }
        Ok(())
    }

    fn take_report(&self, report: Report, details: Details) -> Result<(), String> {
        Versions::negotiate(Versions::OWN, details.versions)?;
        let id = self.node.node();
        let ControlConfig { cluster, shared, sidecars, meter, .. } = &*self.config;
        meter.sidecar(id, Some(&report.totals));
        meter.sidecar_programs(id, details.programs.as_ref());
        meter.sidecar_overloads(id, Some(&details.overloads));
        meter.sidecar_disk(id, &details, report.usage.space);
        if let Some(stamp) = details.stamp {
            self.watched.set(Some(stamp));
            sidecars.observe(&id.virtual_storage, &Roster::of(id.storage.clone(), stamp.into()));
        }
        let fences = Fences { cluster: cluster.clone(), highest: shared.reported.clone() };
        fences.note_epoch(id, &FenceReport { cluster: None, highest: details.highest });

        sidecars.with(id, |sidecar| {
            sidecar.report = Ok(report);
            sidecar.details = details;
            Some(())
        });
        Ok(())
    }

    fn respond(&self, stream: &mut OpenStream<C>, path: String, request: Request) {
        let node = self.node.node().clone();
        let config = Arc::clone(&self.config);
        let failed = Order::Reply(request.id, Reply::Failed);
        let Some(permit) = Arc::clone(&stream.requests).try_acquire_owned().ok().filter(|_| self.is_trusted()) else {
            return config.sidecars.order(&node, &path, failed);
        };
        stream.tasks.spawn_local(async move {
            let result = (config.request)((node.clone(), path.clone(), request)).await;
            let result = result.inspect_err(|error| telemetry::sidecar_request_failed(&node, &path, error));
            if let Some(order) = result.unwrap_or(Some(failed)) {
                config.sidecars.order(&node, &path, order);
            }
            drop(permit);
        });
    }

    fn check(&self, stream: &mut OpenStream<C>, check: Check) -> Result<(), String> {
        if !self.is_trusted() {
            return stream.send(SupervisorMessage::CheckFailed(check));
        }
        let Ok(permit) = Arc::clone(&stream.checks).try_acquire_owned() else {
            return Err(format!("it asks for more than {CHECKS_MAX} checks at a time"));
        };
        let node = self.node.node().clone();
        let checked = (self.config.check)((node.clone(), check));
        let outgoing = stream.outgoing.clone();
        stream.tasks.spawn_local(async move {
            let result = checked.await.inspect_err(|error| telemetry::replica_check_failed(&node, check, error));
            let message = if result.is_ok() { SupervisorMessage::Checked } else { SupervisorMessage::CheckFailed };
            // The next heartbeat closes a stream whose queue stays full.
            _ = outgoing.send(message(check)).await;
            drop(permit);
        });
        Ok(())
    }

    fn update_inventory_if_due(&self, stream: &mut OpenStream<C>) {
        let node = self.node.node().clone();
        let config = Arc::clone(&self.config);
        let era = *config.shared.era.borrow();
        let is_due = config.sidecars.with(&node, |sidecar| {
            let known = sidecar.inventory.as_ref()?;
            Some(known.era != era || (known.unknown.is_none() && stream.inventory_at.elapsed() > INVENTORY_RENEWAL))
        });
        let (None | Some(true), Ok(permit)) = (is_due, Arc::clone(&stream.inventory).try_acquire_owned()) else {
            return;
        };

        stream.inventory_at = Instant::now();
        stream.tasks.spawn_local(async move {
            match (config.inventory)(node.clone()).await {
                Ok(inventory) => drop(config.sidecars.with(&node, |sidecar| sidecar.inventory.replace(inventory))),
                Err(error) => {
                    telemetry::inventory_failed(&node, &error);
                    sleep(INVENTORY_RETRY).await;
                }
            }
            drop(permit);
        });
    }
}
