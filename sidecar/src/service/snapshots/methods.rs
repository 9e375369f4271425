//! Snapshots by the gRPC methods of `quorate.snapshot.v1.Snapshots`.

use super::{
    Data, Snapshots,
    proto::{
        AppliedRequest, DigestRequest, ExportRequest, ImportRequest, ListRequest, RemoveRequest,
        positions_client::PositionsClient, sizes_client::SizesClient, snapshots_client::SnapshotsClient,
    },
};
use crate::{
    payload::Body,
    service::{self, Channel},
};
use bytes::Bytes;
use futures_util::{
    Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::{Request, Response};
use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};
use tokio::sync::oneshot;
use tonic::{
    Code, Status,
    codec::CompressionEncoding::{Deflate, Gzip},
};
use tower::BoxError;

/// Above the 16 MiB that the `.proto` allows.
const MESSAGE_MAX: usize = 17 << 20;

/// Calls the service's own methods.
#[derive(Clone)]
pub struct Methods {
    snapshots: SnapshotsClient<Channel>,
    sizes: SizesClient<Channel>,
    positions: PositionsClient<Channel>,
}

impl Methods {
    /// Takes what [`Ports::service`](crate::Ports::service) does.
    pub fn new<S, B>(service: S) -> Self
    where
        S: tower::Service<Request<Body>, Response = Response<B>, Error: Into<BoxError>, Future: Send>
            + Clone
            + Send
            + Sync
            + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let channel = service::channel(service::boxed(service));
        Self {
            snapshots: SnapshotsClient::new(channel.clone())
                .accept_compressed(Gzip)
                .accept_compressed(Deflate)
                .max_decoding_message_size(MESSAGE_MAX),
            sizes: SizesClient::new(channel.clone()).accept_compressed(Gzip).accept_compressed(Deflate),
            positions: PositionsClient::new(channel).accept_compressed(Gzip).accept_compressed(Deflate),
        }
    }
}

/// Hides the trait object, with which the compiler cannot prove that the call is `Send`.
struct Messages(BoxStream<'static, ImportRequest>);

impl Stream for Messages {
    type Item = ImportRequest;
    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ImportRequest>> {
        self.0.poll_next_unpin(context)
    }
}

fn failed(method: &'static str) -> impl Fn(Status) -> io::Error + Copy {
    move |status| match status.code() {
        Code::Unimplemented => io::Error::new(
            io::ErrorKind::Unsupported,
            format!("the service has no method quorate.snapshot.v1.Snapshots/{method}"),
        ),
        code => io::Error::new(
            match code {
                Code::Unavailable => io::ErrorKind::NotConnected,
                Code::InvalidArgument => io::ErrorKind::InvalidInput,
                _ => io::ErrorKind::Other,
            },
            format!("the service's {method} has failed with {code:?}: {}", status.message()),
        ),
    }
}

/// For a call that has arrived completely. If the transport has ended it, its handler may go on.
fn change_failed(method: &'static str) -> impl Fn(Status) -> io::Error {
    move |status| {
        let is_cut_off = std::error::Error::source(&status).is_some();
        let error = failed(method)(status);
        if is_cut_off { io::Error::new(io::ErrorKind::ConnectionAborted, error) } else { error }
    }
}

impl Snapshots for Methods {
    /// An import without messages changes nothing.
    fn check(&self) -> BoxFuture<'static, io::Result<()>> {
        let mut client = self.snapshots.clone();
        Box::pin(async move {
            match client.import(Messages(stream::empty().boxed())).await {
                Err(status) if [Code::Unimplemented, Code::Unauthenticated].contains(&status.code()) => {
                    Err(failed("Import")(status))
                }
                _ => Ok(()),
            }
        })
    }

    fn export(&self, path: &str) -> Data {
        let (mut client, request) = (self.snapshots.clone(), ExportRequest { path: path.to_owned() });
        let replies = async move { client.export(request).await.map(tonic::Response::into_inner) };
        replies.try_flatten_stream().map_ok(|reply| reply.data.into()).map_err(failed("Export")).boxed()
    }

    fn import(&self, path: &str, data: Data) -> BoxFuture<'static, io::Result<()>> {
        let (mut client, path, (ended, mut end)) = (self.snapshots.clone(), path.to_owned(), oneshot::channel());
        let messages = stream::unfold(Some((path, data, ended)), |state| async move {
            let (path, mut data, ended) = state?;
            match data.try_next().await {
                Ok(Some(chunk)) => Some((
                    ImportRequest { path: path.clone(), data: chunk.into(), is_last: false },
                    Some((path, data, ended)),
                )),
                // Once the call is over for the sidecar, the service must not get its last message.
                Ok(None) => {
                    ended.send(Ok(())).ok().map(|()| (ImportRequest { path, data: Vec::new(), is_last: true }, None))
                }
                Err(error) => ended.send(Err(error)).ok().and(None),
            }
        });
        let messages = Messages(messages.boxed());
        Box::pin(async move {
            let imported = client.import(messages).await.map(drop);
            match end.try_recv() {
                Ok(sent) => sent.and(imported.map_err(change_failed("Import"))),
                Err(_) => imported
                    .map_err(failed("Import"))
                    .and(Err(io::Error::other("the service's Import has responded before the last message"))),
            }
        })
    }

    fn remove(&self, path: &str) -> BoxFuture<'static, io::Result<()>> {
        let (mut client, request) = (self.snapshots.clone(), RemoveRequest { path: path.to_owned() });
        Box::pin(async move { client.remove(request).await.map(drop).map_err(change_failed("Remove")) })
    }

    fn position(&self, path: &str) -> BoxFuture<'static, io::Result<String>> {
        let (mut client, request) = (self.positions.clone(), AppliedRequest { path: path.to_owned() });
        Box::pin(async move { Ok(client.applied(request).await.map_err(failed("Applied"))?.into_inner().position) })
    }

    fn sizes(&self) -> BoxStream<'static, io::Result<(String, u64)>> {
        let mut client = self.sizes.clone();
        let replies = async move { client.list(ListRequest {}).await.map(tonic::Response::into_inner) };
        replies.try_flatten_stream().map_ok(|size| (size.path, size.bytes)).map_err(failed("List")).boxed()
    }

    fn digest(&self, path: &str) -> BoxFuture<'static, io::Result<Bytes>> {
        let (mut client, request) = (self.snapshots.clone(), DigestRequest { path: path.to_owned() });
        Box::pin(async move { Ok(client.digest(request).await.map_err(failed("Digest"))?.into_inner().digest.into()) })
    }
}
