//! The control streams of supervisors. Over them the engine asks for what needs the database, so it needs no address or credential of it.

use super::{Node, usage};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate::{
    rules::sidecar::{FromSidecar, Order, Reply, Report, Request, RequestKind, ToSidecar},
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

fn send(to: &Outgoing, message: &FromSidecar) -> Result<(), Status> {
    let message = serde_json::to_vec(message).map_err(|error| Status::internal(error.to_string()))?;
    to.try_send(Ok(message.into())).map_err(|_| Status::unavailable("the supervisor does not read its messages"))
}

/// Passes the engine's requests on.
pub(super) async fn forward(node: Arc<Node>, mut requests: mpsc::Receiver<(Arc<str>, Request)>) {
    while let Some((path, request)) = requests.recv().await {
        // Not a counter: a primary that asks two things at a time would never get past one of two supervisors.
        let (id, turn) = (request.id, crate::mailbox::random() as usize);
        if node.supervisors.ask(turn, &path, request).is_none() {
            node.engine.order(&path, Order::Reply(id, Reply::Failed));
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
    let number = crate::mailbox::random();
    let Err(status) = serve(&node, number, incoming, &outgoing).await;
    let awaited = node.supervisors.all().remove(&number).into_iter().flat_map(|supervisor| supervisor.awaited);
    awaited.for_each(|(path, id)| node.engine.order(&path, Order::Reply(id, Reply::Failed)));
    _ = outgoing.try_send(Err(status));
}

async fn next(incoming: &mut Streaming<Bytes>) -> Result<ToSidecar, Status> {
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
    let ToSidecar::Hello(mut hello) = next(&mut incoming).await? else {
        return Err(Status::invalid_argument("the stream must begin with `Hello`"));
    };
    node.membership.join(&hello).await.map_err(Status::failed_precondition)?;
    let supervisor = Supervisor { outgoing: outgoing.clone(), deciding_at: None, awaited: HashMap::new() };
    node.supervisors.all().insert(number, supervisor);
    let (mut tasks, mut commands) = (JoinSet::new(), HashMap::<u64, AbortHandle>::new());
    loop {
        match next(&mut incoming).await? {
            ToSidecar::Hello(next) => {
                hello = next;
                node.membership.join(&hello).await.map_err(Status::failed_precondition)?;
            }
            ToSidecar::Heartbeat { is_deciding } => {
                // The last `Hello` may be a late one, or from a supervisor without the database.
                if is_deciding {
                    node.membership.learn(&hello);
                }
                node.supervisors.with(number, |of| of.deciding_at = is_deciding.then(Instant::now));
                let ((findings, totals), log) = (node.engine.findings(), node.membership.log());
                let (problem, blocked) = (node.health.problem(), node.engine.blocked());
                let usage = *node.meter.last.borrow();
                send(outgoing, &FromSidecar::Report(Report { log, problem, findings, totals, blocked, usage }))?;
                while tasks.try_join_next().is_some() {}
                commands.retain(|_, task| !task.is_finished());
            }
            ToSidecar::Silent(peer) => node.engine.mark_silent(peer),
            ToSidecar::Order(path, order) => {
                node.supervisors.with(number, |Supervisor { awaited, .. }| match &order {
                    Order::Reply(id, _) if awaited.get(&*path) != Some(id) => {}
                    Order::Reply(..) | Order::Fence(_) | Order::Import(..) => drop(awaited.remove(&*path)),
                });
                node.engine.order(&path, order);
            }
            ToSidecar::Command(path, id, command) => {
                let (node, outgoing) = (Arc::clone(node), outgoing.clone());
                let task = tasks.spawn(async move {
                    let done = node.engine.command(&path, command).await.map_err(|error| error.to_string());
                    _ = send(&outgoing, &FromSidecar::Done(id, done));
                });
                commands.insert(id, task);
            }
            ToSidecar::Measure(id) => {
                let (node, outgoing) = (Arc::clone(node), outgoing.clone());
                let task = tasks.spawn(async move {
                    let done = usage::measure(&node, |sizes| _ = send(&outgoing, &FromSidecar::Sizes(id, sizes))).await;
                    _ = send(&outgoing, &FromSidecar::Done(id, done.map_err(|error| error.to_string())));
                });
                commands.insert(id, task);
            }
            ToSidecar::Cancel(id) => commands.remove(&id).iter().for_each(AbortHandle::abort),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Settings, Sidecar};
    use futures_util::FutureExt as _;
    use quorate::rules::sidecar::Hello;

    /// Opens a control stream with these addresses. Returns a function that sends a heartbeat, and waits for its report.
    async fn connect(node: &Arc<Node>, addresses: &[(&str, &str)]) -> impl AsyncFnMut(bool) + use<> {
        let (sender, mut queue) = mpsc::unbounded_channel();
        let send = move |message| sender.send(Bytes::from(serde_json::to_vec(&message).unwrap())).unwrap();
        send(ToSidecar::Hello(Hello {
            cluster: "c".parse().unwrap(),
            virtual_storage: "v".parse().unwrap(),
            storage: "g1".parse().unwrap(),
            addresses: addresses.iter().map(|(name, at)| (name.parse().unwrap(), (*at).to_owned())).collect(),
        }));
        let service = tower::service_fn(|request| accept(Arc::clone(node), request).map(Ok::<_, Infallible>));
        let request = tonic::Request::new(stream::poll_fn(move |context| queue.poll_recv(context)));
        let method = http::uri::PathAndQuery::from_static(ToSidecar::METHOD);
        let mut reports = tonic::client::Grpc::new(service).streaming(request, method, BytesCodec).await.unwrap();
        async move |is_deciding| {
            send(ToSidecar::Heartbeat { is_deciding });
            reports.get_mut().message().await.unwrap().unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_supervisor_with_an_outdated_list_of_nodes_cuts_no_sidecar_off() {
        let directory = tempfile::tempdir().unwrap();
        let service = tower::service_fn(async |_| Ok::<_, Infallible>(http::Response::new(Body::empty())));
        let sidecar =
            Sidecar::open(Settings::new("g1".parse().unwrap(), directory.path().into()), service, None).unwrap();
        let address = |name: &str| sidecar.node.membership.peer(&name.parse().unwrap()).unwrap().0.to_string();
        let mut current = connect(&sidecar.node, &[("g2", "tcp://new:1"), ("g3", "tcp://added:1")]).await;
        current(true).await;
        let mut outdated = connect(&sidecar.node, &[("g2", "tcp://old:1")]).await;
        outdated(false).await;
        assert_eq!(address("g3"), "tcp://added:1");
        current(true).await;
        outdated(false).await;
        assert_eq!(address("g2"), "tcp://new:1");
    }
}
