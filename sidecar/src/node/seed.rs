//! Serves a supervisor's [`SeedCall`]. The files bypass the log, as data does that a service had before its sidecar. So nothing that could
//! make the engine change them gets through meanwhile: no call, no restore, no order and no command.

use super::{Node, backup::next, holdings};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate::{
    rules::sidecar::{HoldingsQuery, SeedCall},
    transport::grpc::BytesCodec,
};
use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Status, Streaming, body::Body, server::Grpc};

/// How long the path stays reserved while the other hosts finish their imports.
const CREATION_MAX: Duration = Duration::from_secs(3_600);

/// The paths of the calls in progress.
#[derive(Default)]
pub(super) struct Reservations(Mutex<BTreeSet<String>>);

struct Reservation<'a>(&'a Reservations, &'a str);

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.0.paths().remove(self.1);
    }
}

fn reserved(path: &str) -> String {
    format!("a directory is being imported as {path:?}")
}

impl Reservations {
    fn paths(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn ensure_free(&self, path: &str) -> Result<(), String> {
        if self.paths().contains(path) { Err(reserved(path)) } else { Ok(()) }
    }

    fn reserve<'a>(&'a self, path: &'a str) -> io::Result<Reservation<'a>> {
        let is_free = self.paths().insert(path.to_owned());
        if is_free { Ok(Reservation(self, path)) } else { Err(io::Error::other(reserved(path))) }
    }
}

type Responses = mpsc::Sender<Result<Bytes, Status>>;

pub(super) async fn accept(node: Arc<Node>, request: http::Request<Body>) -> http::Response<Body> {
    let open = tower::service_fn(move |request: tonic::Request<Streaming<Bytes>>| {
        let node = Arc::clone(&node);
        let (responses, mut queue) = mpsc::channel(1);
        // A task, so that the reservation outlasts the import whatever the caller does.
        tokio::spawn(async move {
            if let Err(error) = serve(&node, request.into_inner(), &responses).await {
                _ = responses.send(Err(Status::failed_precondition(error.to_string()))).await;
            }
        });
        std::future::ready(Ok(tonic::Response::new(stream::poll_fn(move |context| queue.poll_recv(context)))))
    });
    Grpc::new(BytesCodec).streaming(open, request).await
}

async fn serve(node: &Node, mut incoming: Streaming<Bytes>, responses: &Responses) -> io::Result<()> {
    let SeedCall { log, path } = serde_json::from_slice(&next(&mut incoming).await?)?;
    if node.front.is_none() || node.membership.log() != log {
        return Err(io::Error::other("it is another node, or has another disk, than the database says"));
    }
    let _reservation = node.seeds.reserve(&path)?;
    let held = holdings::find(node, HoldingsQuery::Logs(vec![path.clone()])).await?;
    // An image that has had writes knows that, also after its log was lost.
    let has_position = node.engine.parts.service.snapshots.position(&path).await.is_ok_and(|stored| !stored.is_empty());
    if has_position || held.iter().any(|held| held.has_data()) {
        return Err(io::Error::other(format!(
            "it has the files of an earlier repository {path:?}. `quorate repo add` without a directory brings that back, and \
             `quorate repo remove --data` then deletes it"
        )));
    }
    _ = responses.send(Ok(Bytes::new())).await;

    // The supervisor sends nothing before it knows that there is no such repository.
    let first = next(&mut incoming).await?;
    let (chunks, queue) = mpsc::channel(1);
    let snapshots = &node.engine.parts.service.snapshots;
    let (imported, received) =
        tokio::join!(snapshots.import(&path, archive(queue)), receive(first, &mut incoming, chunks));
    imported?;

    if received.is_ok() {
        _ = responses.send(Ok(Bytes::new())).await;
        // Unless the supervisor says otherwise, it may have created the repository.
        if !matches!(timeout(CREATION_MAX, incoming.message()).await, Ok(Ok(Some(_)))) {
            return Ok(());
        }
    }
    snapshots.remove(&path).await.and(received)
}

/// Reads up to the empty chunk, also if the import has stopped at the archive's own end.
async fn receive(mut chunk: Bytes, incoming: &mut Streaming<Bytes>, to: mpsc::Sender<Bytes>) -> io::Result<()> {
    loop {
        _ = to.send(chunk.clone()).await;
        if chunk.is_empty() {
            return Ok(());
        }
        chunk = next(incoming).await?;
    }
}

fn archive(chunks: mpsc::Receiver<Bytes>) -> crate::service::snapshots::Data {
    let data = stream::try_unfold(chunks, |mut chunks| async move {
        let chunk = chunks.recv().await.ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((!chunk.is_empty()).then_some((chunk, chunks)))
    });
    data.boxed()
}
