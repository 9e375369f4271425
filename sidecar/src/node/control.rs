//! The control streams of supervisors. Over them the engine asks for what needs the database, so it needs no address or credential of it.

use super::{Node, bursts::Bursts, holdings, usage};
use crate::{driver::error::Error, protocol::blame::Failure, reports::checks::CheckResult};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate::{
    config::{SUSPECT_TOKEN_LINES, UNUSABLE_CREDENTIALS},
    rules::sidecar::{
        Check, Command, Condition, FromSidecar, Hello, Order, Reply, Report, Request, RequestKind, Roster,
        SidecarMessage, SupervisorMessage, ToSidecar, Versions,
    },
    transport::grpc::BytesCodec,
};
use std::{
    collections::{BTreeMap, HashMap},
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::{Instant, timeout},
};
use tonic::{Status, Streaming, body::Body, server::Grpc};

/// Maximum number of messages that wait to be sent to one supervisor.
const QUEUE_MAX: usize = 16_384;
/// In a virtual storage of up to so many nodes, each keeps a stream to all others. In a larger one many pairs share no repository.
const WARM_NODES_MAX: usize = 9;

type Outgoing = mpsc::Sender<Result<Bytes, Status>>;

/// The open streams, by a random number.
#[derive(Default)]
pub(super) struct Supervisors(Mutex<BTreeMap<u64, Supervisor>>);

struct Supervisor {
    outgoing: Outgoing,
    /// The time of its last heartbeat, if that said that it decides.
    deciding_at: Option<Instant>,
    /// The acknowledgement that each repository expects of it.
    awaited: HashMap<Arc<str>, u64>,
}

impl Supervisors {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Supervisor>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with(&self, stream: u64, change: impl FnOnce(&mut Supervisor)) {
        self.all().get_mut(&stream).map(change);
    }

    /// Supervisors take turns, because one may not reach the database or a replica. `None`: it was not sent.
    fn ask(&self, turn: usize, path: &Arc<str>, request: Request) -> Option<()> {
        let mut all = self.all();
        let decides = |of: &Supervisor| of.deciding_at.is_some_and(|at| at.elapsed() < ToSidecar::HEARTBEAT * 3 / 2);
        let has_choice = all.values().any(decides);
        let mut fitting: Vec<_> = all.values_mut().filter(|of| decides(of) || !has_choice).collect();
        let supervisor = fitting.swap_remove(turn.checked_rem(fitting.len())?);
        let awaited = matches!(request.kind, RequestKind::Acknowledge(..)).then(|| (Arc::clone(path), request.id));
        send(&supervisor.outgoing, &FromSidecar::Request(path.to_string(), request)).ok()?;
        supervisor.awaited.extend(awaited);
        Some(())
    }
}

fn send(to: &Outgoing, message: &impl serde::Serialize) -> Result<(), Status> {
    let message = serde_json::to_vec(message).map_err(|error| Status::internal(error.to_string()))?;
    to.try_send(Ok(message.into())).map_err(|_| Status::unavailable("the supervisor does not read its messages"))
}

/// Passes the engine's requests on. A batch goes to one supervisor, where it shares statements.
pub(super) async fn forward(node: Arc<Node>, requests: mpsc::Receiver<(Arc<str>, Request)>) {
    let mut bursts = Bursts::of(requests);
    while let Some(batch) = bursts.next_batch().await {
        // Not a counter: a primary that asks two things at a time would never get past one of two supervisors.
        let turn = crate::runtime::random() as usize;
        for (path, request) in batch {
            let id = request.id;
            if node.supervisors.ask(turn, &path, request).is_none() {
                node.engine.order(&path, Order::Reply(id, Reply::Failed));
            }
        }
    }
}

pub(super) async fn accept(node: Arc<Node>, request: http::Request<Body>) -> http::Response<Body> {
    let open = tower::service_fn(move |request: tonic::Request<Streaming<Bytes>>| {
        let (outgoing, mut queue) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(run(Arc::clone(&node), request.into_inner(), outgoing));
        std::future::ready(Ok(tonic::Response::new(stream::poll_fn(move |context| queue.poll_recv(context)))))
    });
    Grpc::new(BytesCodec).streaming(open, request).await
}

async fn run(node: Arc<Node>, incoming: Streaming<Bytes>, outgoing: Outgoing) {
    let number = crate::runtime::random();
    let Err(status) = serve(&node, number, incoming, &outgoing).await;
    let awaited = node.supervisors.all().remove(&number).into_iter().flat_map(|supervisor| supervisor.awaited);
    awaited.for_each(|(path, id)| node.engine.order(&path, Order::Reply(id, Reply::Failed)));
    node.engine.parts.checks.release(number);
    _ = outgoing.try_send(Err(status));
}

async fn next(incoming: &mut Streaming<Bytes>) -> Result<SupervisorMessage, Status> {
    let message = timeout(ToSidecar::SILENCE_MAX, incoming.next()).await.ok().flatten();
    let message = message.ok_or_else(|| Status::unavailable("it has heard nothing from this supervisor"))??;
    let unreadable = |error| Status::invalid_argument(format!("it has another version than this supervisor: {error}"));
    serde_json::from_slice(&message).map_err(unreadable)
}

async fn serve(
    node: &Arc<Node>,
    number: u64,
    mut incoming: Streaming<Bytes>,
    outgoing: &Outgoing,
) -> Result<Infallible, Status> {
    let SupervisorMessage::Hello { hello, versions, roster, watched } = next(&mut incoming).await? else {
        return Err(Status::invalid_argument("the stream must begin with `Hello`"));
    };
    let version = Versions::negotiate(versions, Versions::OWN).map_err(Status::failed_precondition)?;
    node.membership.identity.note_remembered(watched);
    node.membership.join(&hello, &roster).await.map_err(Status::failed_precondition)?;

    let supervisor = Supervisor { outgoing: outgoing.clone(), deciding_at: None, awaited: HashMap::new() };
    node.supervisors.all().insert(number, supervisor);
    let mut session = Session {
        node,
        number,
        outgoing,
        version,
        hello,
        is_deciding: false,
        tasks: JoinSet::new(),
        commands: HashMap::new(),
    };
    session.tell(node.membership.identity.beyond(&roster, |_| true))?;
    loop {
        session.handle(next(&mut incoming).await?).await?;
    }
}

/// One stream, after its handshake.
struct Session<'a> {
    node: &'a Arc<Node>,
    number: u64,
    outgoing: &'a Outgoing,
    /// The newest that both sides speak.
    version: u32,
    hello: Hello,
    /// By the last heartbeat.
    is_deciding: bool,
    tasks: JoinSet<()>,
    /// The tasks, by the supervisor's numbers.
    commands: HashMap<u64, AbortHandle>,
}

impl Session<'_> {
    async fn handle(&mut self, message: SupervisorMessage) -> Result<(), Status> {
        use SupervisorMessage::V1;
        let node = Arc::clone(self.node);
        let identity = &self.node.membership.identity;
        match message {
            SupervisorMessage::Hello { hello, roster, .. } => {
                node.membership.join(&hello, &roster).await.map_err(Status::failed_precondition)?;
                // The process at a former address may live on, and no supervisor watches it.
                for (peer, former) in &self.hello.addresses {
                    if hello.addresses.get(peer) != Some(former) {
                        identity.disconnect(peer);
                    }
                }
                self.hello = hello;
            }
            SupervisorMessage::Seen(roster) => {
                identity.observe(&roster);
                self.tell(identity.beyond(&roster, |name| roster.0.contains_key(name)))?;
            }
            SupervisorMessage::Holdings(id, query) => {
                let outgoing = self.outgoing.clone();
                self.spawn(id, async move {
                    let found = holdings::find(&node, query).await?;
                    send(&outgoing, &SidecarMessage::Holdings(id, found)).map_err(std::io::Error::other)
                });
            }
            SupervisorMessage::AcceptLoss(path, id, claim) => {
                self.spawn(id, async move { node.engine.accept_loss(&path, claim).await });
            }
            SupervisorMessage::Output(path, id) => {
                let lines = node.front.as_ref().map(|front| front.output(&path)).unwrap_or_default();
                send(self.outgoing, &SidecarMessage::Output(id, lines))?;
                send(self.outgoing, &FromSidecar::Done(id, Ok(())))?;
            }
            SupervisorMessage::Needed(path) => node.engine.mark_needed(&path),
            SupervisorMessage::Checked(check) => self.end_check(check, CheckResult::Passed)?,
            SupervisorMessage::CheckFailed(check) => self.end_check(check, CheckResult::Failed)?,
            SupervisorMessage::Heartbeat { is_deciding, has_database, highest } => {
                identity.note_highest(highest);
                if has_database {
                    identity.note_watched();
                }
                self.is_deciding = is_deciding;
                self.heartbeat()?;
            }
            V1(ToSidecar::Silent(peer)) => node.engine.mark_silent(peer),
            // The primary asks again.
            V1(ToSidecar::Order(path, _)) if node.seeds.ensure_free(&path).is_err() => {}
            V1(ToSidecar::Order(path, order)) => {
                node.supervisors.with(self.number, |Supervisor { awaited, .. }| match &order {
                    Order::Reply(id, _) if awaited.get(&*path) != Some(id) => {}
                    Order::Reply(..) | Order::Fence(_) | Order::Import(..) => drop(awaited.remove(&*path)),
                });
                node.engine.order(&path, order);
            }
            V1(ToSidecar::Command(path, id, command)) => {
                if let Err(why) = node.seeds.ensure_free(&path) {
                    return send(self.outgoing, &FromSidecar::Done(id, Err(why)));
                }
                match (&node.front, &command) {
                    (Some(front), Command::Confirm(route)) => front.wake(node.primary(&path, route.clone())),
                    (Some(front), Command::Remove(_) | Command::Fence(_)) => front.forget(&path),
                    _ => {}
                }
                let outgoing = (self.version > 1).then(|| self.outgoing.clone());
                self.spawn(id, async move {
                    let result = node.engine.command(&path, command).await;
                    if let (Err(Error::Stalled(why)), Some(outgoing)) = (&result, outgoing)
                        && let Some(Failure::Source(_)) = why.downcast_ref()
                    {
                        _ = send(&outgoing, &SidecarMessage::SourceFailed(id));
                    }
                    result
                });
            }
            V1(ToSidecar::Measure(id)) => {
                let outgoing = self.outgoing.clone();
                let send_sizes = move |sizes| _ = send(&outgoing, &FromSidecar::Sizes(id, sizes));
                self.spawn(id, async move { usage::measure(&node, send_sizes).await });
            }
            V1(ToSidecar::Cancel(id)) => {
                if let Some(task) = self.commands.remove(&id) {
                    task.abort();
                }
            }
            _ => return Err(Status::unimplemented("it does not know a message of this supervisor")),
        }
        Ok(())
    }

    /// Runs the command with this number, and sends its result.
    fn spawn<E: ToString>(&mut self, id: u64, work: impl Future<Output = Result<(), E>> + Send + 'static) {
        let outgoing = self.outgoing.clone();
        let task = self.tasks.spawn(async move {
            let done = work.await.map_err(|error| error.to_string());
            _ = send(&outgoing, &FromSidecar::Done(id, done));
        });
        self.commands.insert(id, task);
    }

    fn heartbeat(&mut self) -> Result<(), Status> {
        let node = self.node;
        // The last `Hello` may be a late one, or from a supervisor without the database.
        if self.is_deciding {
            node.membership.learn(&self.hello);
            self.warm_links();
            node.engine.verify_after_rollout(self.hello.addresses.keys());
        }
        node.supervisors.with(self.number, |supervisor| supervisor.deciding_at = self.is_deciding.then(Instant::now));
        while self.tasks.try_join_next().is_some() {}
        self.commands.retain(|_, task| !task.is_finished());
        self.ask_for_checks()?;

        let mut details = Box::new(node.engine.details());
        node.membership.identity.describe(&mut details);
        details.accepts_loss = true;
        details.runs_commands = node.engine.parts.service.snapshots.runs_commands();
        details.programs = node.front.as_ref().map(|front| front.report(&self.hello.cluster));
        details.certificate_expiry.clone_from(&node.certificate_expiry.borrow());
        details.unusable_credentials = UNUSABLE_CREDENTIALS.list();
        details.suspect_token_lines = SUSPECT_TOKEN_LINES.list();
        let (mut findings, totals) = node.engine.findings();
        // The engine's only method is then the cut, and naming it would blame the program.
        for finding in findings.iter_mut().filter(|_| node.front.is_some()) {
            if let Condition::Outvoted { method } | Condition::Diverged { method } = &mut finding.condition {
                *method = None;
            }
        }
        let report = Report {
            log: node.membership.log(),
            problem: node.health.problem(),
            findings,
            totals,
            blocked: node.engine.blocked(),
            usage: *node.meter.last.borrow(),
        };
        send(self.outgoing, &SidecarMessage::Report { report, details })
    }

    fn warm_links(&self) {
        let Hello { storage, addresses, .. } = &self.hello;
        if addresses.len() <= WARM_NODES_MAX {
            for peer in addresses.keys().filter(|peer| *peer != storage) {
                self.node.engine.parts.peers.link(peer.clone(), false).warm();
            }
        }
    }

    fn tell(&self, seen: Roster) -> Result<(), Status> {
        if self.version < 2 || seen.0.is_empty() { Ok(()) } else { send(self.outgoing, &SidecarMessage::Seen(seen)) }
    }

    fn end_check(&self, check: Check, result: CheckResult) -> Result<(), Status> {
        self.node.engine.parts.checks.end(self.number, check, result);
        self.ask_for_checks()
    }

    fn ask_for_checks(&self) -> Result<(), Status> {
        if self.version < 2 || !self.is_deciding {
            return Ok(());
        }
        let checks = self.node.engine.parts.checks.take(self.number);
        if checks.is_empty() { Ok(()) } else { send(self.outgoing, &SidecarMessage::Checks(checks)) }
    }
}
