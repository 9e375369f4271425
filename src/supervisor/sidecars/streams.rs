//! Keeps a control stream open to each sidecar, whatever its health: a sidecar reaches no other node before it has one.

use crate::{
    actors::NodeHandle,
    rules::{
        backoff::Backoff,
        ids::{NodeId, RepositoryId, Storage, VirtualStorage},
        sidecar::{FromSidecar, Hello, Order, Reply, Report, Request, ToSidecar, Usage},
    },
    supervisor::{Supervisor, WeakSupervisor},
    telemetry,
};
use futures_util::{
    FutureExt as _, StreamExt as _,
    stream::{self, FuturesUnordered},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    task::{AbortHandle, JoinSet},
    time::{Instant, MissedTickBehavior, interval, sleep},
};

/// Short, because a sidecar that has restarted waits for it.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(250));
/// Maximum number of one sidecar's requests that are carried out at a time. Further ones wait in the stream.
const REQUESTS_MAX: usize = 256;
/// Maximum number of messages that wait to be sent to one sidecar.
const QUEUE_MAX: usize = 4_096;
const NOT_CONNECTED: &str = "this supervisor has no connection to it";

/// What a measurement returns. `None`: the service knows no sizes, or it was a command.
type Sizes = Option<Vec<(RepositoryId, u64)>>;

/// The configured sidecars.
#[derive(Default)]
pub(in crate::supervisor) struct Streams(Mutex<BTreeMap<VirtualStorage, BTreeMap<NodeId, Sidecar>>>);

struct Sidecar {
    /// `None` between two streams.
    outgoing: Option<mpsc::Sender<ToSidecar>>,
    /// Each with the sizes that have arrived for it.
    commands: BTreeMap<u64, (oneshot::Sender<Result<Sizes, String>>, Sizes)>,
    last_command: u64,
    report: Result<Report, String>,
}

impl Sidecar {
    fn new() -> Self {
        Self { outgoing: None, commands: BTreeMap::new(), last_command: 0, report: Err(NOT_CONNECTED.to_owned()) }
    }

    fn send(&self, message: ToSidecar) -> Option<()> {
        self.outgoing.as_ref()?.try_send(message).ok()
    }
}

/// Cancels a command that has not ended.
struct Awaited<'a>(&'a Streams, &'a NodeId, u64);

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let Self(streams, node, number) = *self;
        streams.with(node, |sidecar| sidecar.commands.remove(&number).and(sidecar.send(ToSidecar::Cancel(number))));
    }
}

impl Streams {
    fn all(&self) -> MutexGuard<'_, BTreeMap<VirtualStorage, BTreeMap<NodeId, Sidecar>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with<T>(&self, node: &NodeId, change: impl FnOnce(&mut Sidecar) -> Option<T>) -> Option<T> {
        change(self.all().get_mut(&node.virtual_storage)?.get_mut(node)?)
    }

    pub(super) fn any_in(&self, of: &VirtualStorage) -> bool {
        self.all().get(of).is_some_and(|sidecars| !sidecars.is_empty())
    }

    pub(super) fn reports(&self) -> BTreeMap<NodeId, Result<Report, String>> {
        self.all().values().flatten().map(|(node, sidecar)| (node.clone(), sidecar.report.clone())).collect()
    }

    /// The repositories that serve no call, each with the sidecar that says so.
    pub(in crate::supervisor) fn blocked(&self) -> BTreeSet<(RepositoryId, Storage)> {
        let all = self.all();
        let reports = all.values().flatten().filter_map(|(node, sidecar)| Some((node, sidecar.report.as_ref().ok()?)));
        reports.flat_map(|(node, report)| report.blocked.iter().map(|id| (*id, node.storage.clone()))).collect()
    }

    /// The primary asks again if it is lost.
    pub(super) fn order(&self, node: &NodeId, path: &str, order: Order) {
        self.with(node, |sidecar| sidecar.send(ToSidecar::Order(path.to_owned(), order)));
    }

    /// Tells the other sidecars of its virtual storage. One that misses it waits for its timeouts.
    pub(super) fn announce_silence(&self, of: &NodeId) {
        let all = self.all();
        let others = all.get(&of.virtual_storage).into_iter().flatten().filter(|(node, _)| *node != of);
        others.for_each(|(_, sidecar)| _ = sidecar.send(ToSidecar::Silent(of.storage.clone())));
    }

    /// Why its last stream has ended, until a new one has a report.
    pub(in crate::supervisor) fn failure(&self, node: &NodeId) -> Option<String> {
        self.with(node, |sidecar| sidecar.report.as_ref().err().filter(|why| *why != NOT_CONNECTED).cloned())
    }

    /// By its last report.
    pub(in crate::supervisor) fn usage(&self, node: &NodeId) -> Usage {
        self.with(node, |sidecar| Some(sidecar.report.as_ref().ok()?.usage)).unwrap_or_default()
    }

    /// Sends the message for a number, and waits until that is done. Has no deadline, and ends with the stream.
    pub(super) async fn request(&self, node: &NodeId, message: impl FnOnce(u64) -> ToSidecar) -> Result<Sizes, String> {
        let (sender, done) = oneshot::channel();
        let number = self.with(node, |sidecar| {
            sidecar.last_command = sidecar.last_command.wrapping_add(1);
            sidecar.send(message(sidecar.last_command))?;
            sidecar.commands.insert(sidecar.last_command, (sender, None));
            Some(sidecar.last_command)
        });
        let _awaited = Awaited(self, node, number.ok_or(NOT_CONNECTED)?);
        done.await.map_err(|_| "the connection to it was lost")?
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Follows the configuration and the recorded epoch logs until the supervisor ends.
    pub(in crate::supervisor) fn keep_control_streams(&self) {
        let (weak, streams, ended) = (self.downgrade(), Arc::clone(&self.inner.sidecars), self.until_ended());
        let (mut nodes, logs) = (self.inner.nodes.subscribe(), self.inner.shared.epoch_logs.clone());
        let meter = self.inner.meter.clone();
        self.announce_silent_sidecars();
        tokio::spawn(async move {
            let (mut ended, mut recorded, mut new) =
                (pin!(ended), logs.recorded.subscribe(), logs.new_sidecars.subscribe());
            let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<NodeId, AbortHandle>::new());
            loop {
                let wanted: BTreeMap<NodeId, NodeHandle<C>> = (nodes.borrow_and_update().all().iter())
                    .filter(|node| logs.is_of_sidecar(node.node()))
                    .map(|node| (node.node().clone(), node.clone()))
                    .collect();
                for (node, task) in running.extract_if(.., |node, _| !wanted.contains_key(node)) {
                    task.abort();
                    streams.all().get_mut(&node.virtual_storage).map(|sidecars| sidecars.remove(&node));
                    meter.sidecar(&node, None);
                }
                for (id, node) in wanted {
                    running.entry(id.clone()).or_insert_with(|| {
                        streams.all().entry(id.virtual_storage.clone()).or_default().insert(id, Sidecar::new());
                        tasks.spawn(Control { supervisor: weak.clone(), streams: Arc::clone(&streams), node }.keep())
                    });
                }
                while tasks.try_join_next().is_some() {}
                tokio::select! {
                    biased;
                    _ = &mut ended => return streams.all().clear(),
                    Ok(()) = nodes.changed() => {}
                    Ok(()) = recorded.changed() => {}
                    Ok(()) = new.changed() => {}
                }
            }
        });
    }
}

/// The task of one sidecar.
struct Control<C> {
    supervisor: WeakSupervisor<C>,
    streams: Arc<Streams>,
    node: NodeHandle<C>,
}

impl<C: Clone + Send + Sync + 'static> Control<C> {
    fn supervisor(&self) -> Result<Supervisor<C>, String> {
        self.supervisor.upgrade().map_err(|error| error.to_string())
    }

    async fn keep(self) {
        let (id, mut retry) = (self.node.node(), RECONNECT);
        loop {
            let served = AssertUnwindSafe(self.serve()).catch_unwind().await;
            let Err(why) = served.unwrap_or_else(|_| Err("this supervisor has panicked during its request".to_owned()));
            let before = self.streams.with(id, |sidecar| {
                (sidecar.outgoing, sidecar.commands) = Default::default();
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
        let link = self.supervisor()?.open_link(&self.node).map_err(|error| error.to_string())?;
        let messages = stream::poll_fn(move |context| queue.poll_recv(context)).boxed();
        let mut incoming = self.supervisor()?.inner.transport.control(&link.connection.borrow(), messages);
        let send = |message| outgoing.try_send(message).map_err(|_| "it does not read its messages".to_owned());
        send(ToSidecar::Hello(self.hello()?))?;
        self.streams.with(id, |sidecar| sidecar.outgoing.replace(outgoing.clone()));
        let (mut requests, mut heartbeats) = (FuturesUnordered::new(), interval(ToSidecar::HEARTBEAT));
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard = Instant::now();
        loop {
            let has_room = requests.len() < REQUESTS_MAX;
            tokio::select! {
                biased;
                _ = heartbeats.tick() => {
                    if has_room && heard.elapsed() > ToSidecar::SILENCE_MAX {
                        return Err(format!("it has sent nothing for {:?}", ToSidecar::SILENCE_MAX));
                    }
                    let is_deciding = self.is_trusted() && self.supervisor()?.database_error().is_none();
                    send(ToSidecar::Heartbeat { is_deciding })?;
                }
                Some(()) = requests.next() => heard = if has_room { heard } else { Instant::now() },
                message = incoming.next(), if has_room => {
                    heard = Instant::now();
                    match message.ok_or("it has closed the control stream")?? {
                        FromSidecar::Request(path, request) => requests.push(self.respond(path, request)),
                        FromSidecar::Done(number, result) => {
                            self.streams.with(id, |sidecar| {
                                let (sender, sizes) = sidecar.commands.remove(&number)?;
                                sender.send(result.map(|()| sizes)).ok()
                            });
                        }
                        FromSidecar::Sizes(number, more) => {
                            self.streams.with(id, |sidecar| {
                                sidecar.commands.get_mut(&number).map(|(_, sizes)| sizes.get_or_insert_default().extend(more))
                            });
                        }
                        FromSidecar::Report(report) => {
                            self.supervisor()?.inner.meter.sidecar(id, Some(&report.totals));
                            self.streams.with(id, |sidecar| Some(std::mem::replace(&mut sidecar.report, Ok(report))));
                        }
                    }
                }
                Ok(()) = config.changed() => {
                    if place != (self.node.address(), self.node.token()) {
                        return Err("its address or its token has changed".to_owned());
                    }
                    send(ToSidecar::Hello(self.hello()?))?;
                }
            }
        }
    }

    fn hello(&self) -> Result<Hello, String> {
        let (supervisor, NodeId { virtual_storage, storage }) = (self.supervisor()?, self.node.node().clone());
        let nodes = supervisor.nodes();
        let beside = nodes.iter().filter(|node| node.node().virtual_storage == virtual_storage);
        let addresses = beside.map(|node| (node.storage().clone(), node.address().to_string())).collect();
        Ok(Hello { cluster: supervisor.cluster().clone(), virtual_storage, storage, addresses })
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
