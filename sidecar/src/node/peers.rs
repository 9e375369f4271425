//! The engine's byte streams to other sidecars. Each is a gRPC call on a connection of its own, so that a snapshot delays no write.

use super::{Node, membership::Membership};
use crate::{Network, Stream};
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use http::uri::PathAndQuery;
use quorate::{
    config::Secret,
    rules::ids::Storage,
    transport::{
        DialOptions,
        grpc::{self, BytesCodec, GrpcTransport},
    },
};
use std::{io, sync::Arc, time::Duration};
use tokio::sync::mpsc;
use tokio_util::{
    io::{CopyToBytes, SinkWriter, StreamReader},
    sync::PollSender,
};
use tonic::{Status, Streaming, body::Body, metadata::MetadataValue};

pub(super) const METHOD: &str = "/quorate.node.v1.Sidecar/Peer";
/// Names the node that the caller means, so that a wrong address leads to no other.
const TO_KEY: &str = "quorate-to-bin";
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

fn joined(incoming: Streaming<Bytes>, outgoing: mpsc::Sender<Bytes>) -> Box<dyn Stream> {
    let outgoing = PollSender::new(outgoing).sink_map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
    Box::new(tokio::io::join(StreamReader::new(incoming.map_err(failed)), SinkWriter::new(CopyToBytes::new(outgoing))))
}

impl Network for Peers {
    fn connect(&self, to: &Storage) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let dialled = self.membership.peer(to).map_err(io::Error::other).and_then(|(address, name)| {
            Ok((self.transport.connection(&address, self.token.as_ref()).map_err(io::Error::other)?, name))
        });
        Box::pin(async move {
            let ((connection, name), (outgoing, mut queue)) = (dialled?, mpsc::channel(QUEUE));
            let mut request = tonic::Request::new(stream::poll_fn(move |context| queue.poll_recv(context)));
            request.metadata_mut().insert_bin(TO_KEY, MetadataValue::from_bytes(name.as_bytes()));
            let mut client = tonic::client::Grpc::new(connection).max_decoding_message_size(MESSAGE_MAX);
            client.ready().await.map_err(failed)?;
            let response = client.streaming(request, PathAndQuery::from_static(METHOD), BytesCodec).await;
            Ok(joined(response.map_err(failed)?.into_inner(), outgoing))
        })
    }
}

pub(super) async fn accept(node: Arc<Node>, request: http::Request<Body>) -> http::Response<Body> {
    let open = tower::service_fn(move |request: tonic::Request<Streaming<Bytes>>| {
        let meant = request.metadata().get_bin(TO_KEY).and_then(|name| name.to_bytes().ok()).unwrap_or_default();
        let accepted = node.membership.is(&meant).map_err(Status::failed_precondition).map(|()| {
            let (outgoing, mut queue) = mpsc::channel(QUEUE);
            node.engine.accept(joined(request.into_inner(), outgoing));
            tonic::Response::new(stream::poll_fn(move |context| queue.poll_recv(context)).map(Ok))
        });
        std::future::ready(accepted)
    });
    tonic::server::Grpc::new(BytesCodec).max_decoding_message_size(MESSAGE_MAX).streaming(open, request).await
}
