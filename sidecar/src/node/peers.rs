//! The engine's byte streams to other sidecars. Each is a gRPC call on a connection of its own, so that a snapshot delays no write.
//!
//! Both sides introduce themselves in its metadata, and it ends when either loses its name. The caller sends an empty message for each of its
//! later stamps, so its peers witness it even while no supervisor does.

use super::{Node, identity::Introduction, membership::Membership};
use crate::peers::link::{Network, Stream};
use bytes::Bytes;
use futures_util::{
    SinkExt as _, StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::{Extensions, uri::PathAndQuery};
use quorate::{
    config::Secret,
    rules::{
        ids::Storage,
        sidecar::{Roster, Stamp},
    },
    transport::{
        DialOptions,
        grpc::{self, BytesCodec, GrpcTransport},
    },
};
use serde::Serialize;
use std::{future::ready, io, sync::Arc, task::Poll, time::Duration};
use tokio::sync::{mpsc, watch};
use tokio_util::{
    io::{CopyToBytes, SinkWriter, StreamReader},
    sync::{CancellationToken, PollSender},
};
use tonic::{
    Status, Streaming,
    body::Body,
    metadata::{BinaryMetadataValue, MetadataMap, MetadataValue},
};

pub(super) const METHOD: &str = "/quorate.node.v1.Sidecar/Peer";
/// Names the node that the caller means, so that a wrong address leads to no other.
const TO_KEY: &str = "quorate-to-bin";
const INTRODUCTION_KEY: &str = "quorate-introduction-bin";
const REPLACED: &str = "another process has taken the name of one side";
/// Above the engine's largest frame.
const MESSAGE_MAX: usize = 32 << 20;
/// The number of messages that wait to be sent.
const QUEUE: usize = 4;
/// The interval and the timeout of pings. After a partition TCP would take its time to recover a connection.
const KEEPALIVE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(3));

pub(super) struct Peers {
    membership: Arc<Membership>,
    transport: GrpcTransport,
    token: Option<Secret>,
}

impl Peers {
    pub(super) fn new(
        membership: Arc<Membership>,
        dial: DialOptions,
        token: Option<Secret>,
        network: Option<Arc<dyn grpc::Network>>,
    ) -> io::Result<Self> {
        let dial = DialOptions { keepalive: Some(KEEPALIVE.0), keepalive_timeout: KEEPALIVE.1, ..dial };
        let transport = GrpcTransport::new(dial).map_err(io::Error::other)?;
        Ok(Self { membership, transport: network.into_iter().fold(transport, GrpcTransport::with_network), token })
    }
}

fn failed(status: Status) -> io::Error {
    io::Error::other(status.message().to_owned())
}

/// Cannot fail: all keys are text.
pub(super) fn json(value: &impl Serialize) -> BinaryMetadataValue {
    MetadataValue::from_bytes(&serde_json::to_vec(value).unwrap_or_default())
}

/// `None` from a sidecar of the former release.
fn introduction(metadata: &MetadataMap) -> Option<Introduction> {
    serde_json::from_slice(&metadata.get_bin(INTRODUCTION_KEY)?.to_bytes().ok()?).ok()
}

/// Reads fail once `ended` is cancelled, even if bytes have arrived.
fn joined(
    incoming: BoxStream<'static, Result<Bytes, Status>>,
    outgoing: mpsc::Sender<Bytes>,
    ended: CancellationToken,
) -> Box<dyn Stream> {
    let incoming = incoming.map_err(failed).take_until(ended.clone().cancelled_owned());
    let last = stream::poll_fn(move |_| Poll::Ready(ended.is_cancelled().then(|| Err(io::Error::other(REPLACED)))));
    let outgoing = PollSender::new(outgoing).sink_map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
    Box::new(tokio::io::join(
        StreamReader::new(incoming.chain(last).boxed()),
        SinkWriter::new(CopyToBytes::new(outgoing)),
    ))
}

/// The engine's messages, and an empty one for each stamp after `first`.
fn with_ticks(
    mut queue: mpsc::Receiver<Bytes>,
    first: Stamp,
    stamps: watch::Receiver<Option<Stamp>>,
) -> impl futures_util::Stream<Item = Bytes> {
    let ticks = stream::unfold((stamps, first.tick), move |(mut stamps, sent)| async move {
        stamps.wait_for(|now| now.is_some_and(|now| now.is_of(first) && now.tick > sent)).await.ok()?;
        Some((Bytes::new(), (stamps, sent + 1)))
    });
    let mut ticks = ticks.boxed().fuse();
    let mut messages =
        stream::poll_fn(move |context| queue.poll_recv(context)).filter(|bytes| ready(!bytes.is_empty()));
    stream::poll_fn(move |context| match ticks.poll_next_unpin(context) {
        Poll::Ready(Some(tick)) => Poll::Ready(Some(tick)),
        Poll::Ready(None) | Poll::Pending => messages.poll_next_unpin(context),
    })
}

impl Network for Peers {
    fn connect(&self, to: &Storage) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let dialled = self.membership.peer(to).map_err(io::Error::other).and_then(|(address, name)| {
            Ok((self.transport.connection(&address, self.token.as_ref()).map_err(io::Error::other)?, name))
        });
        let identity = Arc::clone(&self.membership.identity);
        let to = to.clone();
        Box::pin(async move {
            let (connection, name) = dialled?;
            let own = identity.introduce(&to).map_err(io::Error::other)?;
            let (outgoing, queue) = mpsc::channel(QUEUE);
            let mut request = tonic::Request::new(with_ticks(queue, own.stamp, identity.stamps()));
            request.metadata_mut().insert_bin(TO_KEY, MetadataValue::from_bytes(name.as_bytes()));
            request.metadata_mut().insert_bin(INTRODUCTION_KEY, json(&own));

            let mut client = tonic::client::Grpc::new(connection).max_decoding_message_size(MESSAGE_MAX);
            client.ready().await.map_err(failed)?;
            let response =
                client.streaming(request, PathAndQuery::from_static(METHOD), BytesCodec).await.map_err(failed)?;
            let ended = identity.meet(&to, introduction(response.metadata()).as_ref());
            Ok(joined(response.into_inner().boxed(), outgoing, ended.ok_or_else(|| io::Error::other(REPLACED))?))
        })
    }
}

pub(super) async fn accept(node: Arc<Node>, request: http::Request<Body>) -> http::Response<Body> {
    let open = tower::service_fn(move |request| {
        let (outgoing, mut queue) = mpsc::channel(QUEUE);
        let messages = stream::poll_fn(move |context| queue.poll_recv(context)).map(Ok);
        let admitted = admit(&node, request, outgoing).map_err(Status::failed_precondition);
        ready(admitted.map(|metadata| tonic::Response::from_parts(metadata, messages, Extensions::new())))
    });
    tonic::server::Grpc::new(BytesCodec).max_decoding_message_size(MESSAGE_MAX).streaming(open, request).await
}

/// Passes the stream to the engine, and returns the metadata of the response. A caller that has lost its name gets only that.
fn admit(
    node: &Node,
    request: tonic::Request<Streaming<Bytes>>,
    outgoing: mpsc::Sender<Bytes>,
) -> Result<MetadataMap, String> {
    let meant = request.metadata().get_bin(TO_KEY).and_then(|name| name.to_bytes().ok()).unwrap_or_default();
    node.membership.is(&meant)?;
    let identity = Arc::clone(&node.membership.identity);
    let mut metadata = MetadataMap::new();
    let Some(mut caller) = introduction(request.metadata()) else {
        identity.holder()?;
        node.engine.accept(joined(request.into_inner().boxed(), outgoing, CancellationToken::new()));
        return Ok(metadata);
    };

    let ended = identity.meet(&caller.name, Some(&caller));
    metadata.insert_bin(INTRODUCTION_KEY, json(&identity.introduce(&caller.name)?));
    let incoming = request.into_inner().inspect_ok(move |message| {
        if message.is_empty() {
            caller.stamp.tick = caller.stamp.tick.saturating_add(1);
            identity.observe(&Roster::of(caller.name.clone(), caller.stamp.into()));
        }
    });
    if let Some(ended) = ended {
        node.engine.accept(joined(incoming.boxed(), outgoing, ended));
    }
    Ok(metadata)
}
