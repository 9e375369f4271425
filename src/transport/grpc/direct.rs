//! HTTP/2 without a tonic channel, whose calls each pass through four more tasks. For a sidecar's calls to its service.

use super::{
    CANCELLED_MAX, CONNECTION_WINDOW, GrpcTransport, METADATA_MAX,
    advertised::Advertised,
    connection::{correlate, failed},
    connector::{ConnectFailure, Connector},
    grpc_timeout, origin,
};
use crate::transport::{DialError, DialOptions, NodeAddress};
use futures_util::FutureExt as _;
use h2::{Reason, RecvStream, SendStream, client::SendRequest};
use http::{HeaderValue, Request, Response, Uri, header::USER_AGENT, request::Parts};
use http_body::{Body, Frame};
use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::{sync::Mutex, task::JoinSet, time::timeout};
use tonic::{Status, codegen::Bytes};
use tower::ServiceExt as _;

/// How much of one response may be unread.
const STREAM_WINDOW: u32 = 2 << 20;

/// A lazy connection to one server, without signatures, hooks or pings. [`never_arrived`](super::never_arrived) understands its errors.
pub struct DirectConnection {
    origin: Uri,
    connector: Connector,
    advertised: Arc<Advertised>,
    sender: Mutex<Option<SendRequest<Bytes>>>,
}

debug_fields!(DirectConnection { origin });

impl DirectConnection {
    /// Connects at the first call, and again after GOAWAY or the connection's end.
    pub fn new(address: &NodeAddress, options: DialOptions) -> Result<Self, DialError> {
        let dialer = GrpcTransport::new(options)?.dialer(address, None)?;
        let advertised = Arc::clone(&dialer.shared.advertised);
        Ok(Self { origin: origin(address)?, connector: dialer.connector, advertised, sender: Mutex::default() })
    }

    /// As [`Connection::max_concurrent_streams`](super::Connection::max_concurrent_streams).
    #[must_use]
    pub fn max_concurrent_streams(&self) -> u32 {
        self.advertised.max_streams()
    }

    /// How many connections have ended or got GOAWAY.
    #[must_use]
    pub fn closings(&self) -> u64 {
        self.connector.open().closings()
    }

    /// Allows the next call to connect at once.
    pub fn end_pause(&self) {
        self.connector.backoff().end_pause();
    }

    /// Waits for the response's headers until the request's `grpc-timeout`. Dropping the future or the response cancels the call.
    pub async fn call<B>(&self, mut head: Parts, body: B) -> Result<Response<DirectBody>, Status>
    where
        B: Body<Data = Bytes, Error: Send> + Send + Unpin + 'static,
    {
        let mut uri = self.origin.clone().into_parts();
        uri.path_and_query = head.uri.path_and_query().cloned();
        head.uri = Uri::from_parts(uri).map_err(failed)?;
        head.headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("quorate"));
        correlate(&mut head.headers);
        let limit = grpc_timeout(&head.headers);

        let is_empty = body.is_end_stream();
        let sent = self.ready().await.map_err(unsent)?.send_request(Request::from_parts(head, ()), is_empty);
        let (response, stream) = sent.map_err(|error| unsent(unusable(error)))?;
        let mut upload = Box::pin(upload(body, stream));
        // Most requests are complete, and need no task.
        let is_sent = is_empty || (&mut upload).now_or_never().is_some();
        let upload = (!is_sent).then(|| JoinSet::from_iter([upload]));

        let response = match limit {
            Some(limit) => timeout(limit, response).await.map_err(|_| Status::cancelled("Timeout expired"))?,
            None => response.await,
        };
        let response = response.map_err(failed)?;
        self.connector.backoff().record_answer();
        Ok(response.map(|stream| DirectBody { stream, _upload: upload }))
    }

    async fn ready(&self) -> Result<SendRequest<Bytes>, ConnectFailure> {
        let mut sender = self.sender.lock().await;
        if let Some(open) = sender.clone()
            && let Ok(open) = open.ready().await
        {
            return Ok(open);
        }
        Ok(sender.insert(self.connect().boxed().await?).clone())
    }

    async fn connect(&self) -> Result<SendRequest<Bytes>, ConnectFailure> {
        let socket = self.connector.clone().oneshot(self.origin.clone()).await?.into_inner();
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .initial_max_send_streams(self.max_concurrent_streams().max(1) as usize)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(METADATA_MAX)
            .max_concurrent_reset_streams(CANCELLED_MAX)
            .max_local_error_reset_streams(None)
            .handshake(socket);
        let (sender, connection) = handshake.await.map_err(unusable)?;
        // It ends with its last sender and call, and passes its error to them.
        tokio::spawn(connection);
        Ok(sender)
    }
}

fn unusable(error: h2::Error) -> ConnectFailure {
    ConnectFailure::Socket(Arc::new(io::Error::other(error)))
}

fn unsent(failure: ConnectFailure) -> Status {
    let mut status = Status::unavailable(failure.to_string());
    status.set_source(Arc::new(failure));
    status
}

/// Sends a request's messages. Its errors reach the caller through the response.
async fn upload(mut body: impl Body<Data = Bytes> + Unpin, mut stream: SendStream<Bytes>) -> Result<(), h2::Error> {
    let mut is_first = true;
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let data = match frame.map(Frame::into_data) {
            Ok(Ok(data)) => data,
            Ok(Err(last)) => return stream.send_trailers(last.into_trailers().unwrap_or_default()),
            Err(_) => {
                // The server must not take a part for the whole.
                stream.send_reset(Reason::CANCEL);
                return Ok(());
            }
        };
        // The stream would buffer any amount.
        if !std::mem::take(&mut is_first) && !data.is_empty() {
            stream.reserve_capacity(1);
            while stream.capacity() == 0 {
                poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(Reason::STREAM_CLOSED)??;
            }
        }
        if body.is_end_stream() {
            return stream.send_data(data, true);
        }
        stream.send_data(data, false)?;
    }
    stream.send_data(Bytes::new(), true)
}

/// The body of a response.
#[derive(Debug)]
pub struct DirectBody {
    stream: RecvStream,
    _upload: Option<JoinSet<Result<(), h2::Error>>>,
}

impl Body for DirectBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match ready!(self.stream.poll_data(cx)) {
            Some(data) => data.map(|data| {
                _ = self.stream.flow_control().release_capacity(data.len());
                Some(Frame::data(data))
            }),
            None => ready!(self.stream.poll_trailers(cx)).map(|trailers| trailers.map(Frame::trailers)),
        };
        Poll::Ready(frame.map_err(failed).transpose())
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}
