//! The program's end of clients' TCP connections (rules 20 to 26). To the gate each is a read that streams.

use crate::run::{Run, Ticket};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use quorate::{
    rules::sidecar::flag_of_port,
    transport::grpc::tunnel::{self, Budget, Ending, PORT_KEY, QUEUE_MAX, SharedWriter, Side, Tunnel},
};
use quorate_sidecar::{Body, Error};
use rustix::process::{Resource, getrlimit};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    io,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::TcpStream,
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tonic::Status;

/// Maximum number of connections on a node.
const CONNECTIONS_MAX: u64 = 65_536;
/// A connection on loopback waits only while the program's backlog is full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// What the connections of all repositories share.
pub(crate) struct Tunnels {
    /// The ports that take connections, by their names. `None` stands for `{port}`.
    ports: BTreeMap<Option<String>, Budget>,
    limit: u64,
    permits: Arc<Semaphore>,
}

impl Tunnels {
    pub(crate) fn new(is_tcp: bool, exposed: &BTreeSet<String>) -> Self {
        let names = exposed.iter().cloned().map(Some).chain(is_tcp.then_some(None));
        // The other half of the descriptors is for the log, the images and the peers.
        let limit = (getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 2).min(CONNECTIONS_MAX);
        Self {
            ports: names.map(|name| (name, Budget::default())).collect(),
            limit,
            permits: Arc::new(Semaphore::new(limit as usize)),
        }
    }

    /// `run` returns when the program serves. After an error the router tries again, and after a status it does not.
    pub(crate) async fn open(
        self: Arc<Self>,
        run: impl Future<Output = Result<Arc<Run>, Error>>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        let name = request.headers().get(PORT_KEY).map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
        let Some(budget) = self.ports.get(&name) else {
            let why = format!("the primary's sidecar runs without {}", flag_of_port(name.as_deref()));
            return Ok(Status::failed_precondition(why).into_http());
        };
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            let why =
                format!("the primary's sidecar has {} connections, the most for its limit of open files", self.limit);
            return Ok(Status::resource_exhausted(why).into_http());
        };
        let run = run.await?;
        let mut ticket = Ticket::new(Arc::clone(&run), permit);

        // A deposed primary must not accept the connection, which can still wait for its successor.
        let (socket, released) = tokio::join!(connect(&run, name.as_deref()), ticket.until_released(None));
        // After the run's end another program may have the port.
        let has_ended = released.is_none() || !run.takes(false);
        if has_ended {
            return Err(Error::NotRunning(run.interruption().to_string()));
        }
        let socket = socket.map_err(|error| Error::NotRunning(format!("the program takes no connection: {error}")))?;

        let (outgoing, messages) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(carry(run, socket, request.into_body(), outgoing, budget.clone()));
        let messages = stream::once(ready(tunnel::opening())).chain(through_gate(messages, ticket));
        // The status says nothing: a connection is complete only if its close is among the messages.
        let end = Frame::trailers(HeaderMap::from_iter([(Status::GRPC_STATUS, 0.into())]));
        Ok(Response::new(Body::new(StreamBody::new(messages.map(Frame::data).chain(stream::once(ready(end))).map(Ok)))))
    }
}

async fn connect(run: &Run, name: Option<&str>) -> io::Result<TcpStream> {
    let address = name.map_or(Some(&run.addresses.main), |name| run.addresses.named.get(name));
    timeout(CONNECT_TIMEOUT, tunnel::connect(*address.ok_or(io::ErrorKind::NotFound)?)).await?
}

/// A task of its own, so that the program gets further requests while its responses wait at the gate.
async fn carry(run: Arc<Run>, mut socket: TcpStream, request: Body, outgoing: mpsc::Sender<Bytes>, budget: Budget) {
    let incoming = request.into_data_stream().scan((), |(), frame| ready(frame.ok()));
    let (reader, writer) = socket.split();
    let shared: &TcpStream = writer.as_ref();
    let tunnel = Tunnel::new(Side::Program(&run.last_response), outgoing, budget);
    let ending = tokio::select! {
        () = run.until_ended() => Ending::Truncated,
        ending = tunnel.carry(reader, SharedWriter(shared), incoming) => ending,
        () = tunnel::until_broken(shared) => Ending::Truncated,
    };
    tunnel::close(socket, ending);
}

/// Holds the messages until all earlier file operations are confirmed. Those that have queued meanwhile pass together.
fn through_gate(messages: mpsc::Receiver<Bytes>, ticket: Ticket) -> impl Stream<Item = Bytes> {
    let batches = stream::unfold((messages, ticket), |(mut messages, mut ticket)| async move {
        let mut batch = Vec::new();
        if messages.recv_many(&mut batch, QUEUE_MAX).await == 0 {
            return None;
        }
        ticket.until_released(None).await?;
        // A planned stop keeps the gate open, and the program's exit must not pass as its close.
        ticket.run().takes(false).then(|| (stream::iter(batch), (messages, ticket)))
    });
    batches.flatten()
}
