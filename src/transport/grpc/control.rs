//! The supervisor's end of a sidecar's control stream.

use super::{BytesCodec, Connection, codec};
use crate::rules::sidecar::{FromSidecar, ToSidecar};
use futures_util::{Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream::BoxStream};
use http::uri::PathAndQuery;
use prost::bytes::Bytes;
use std::{
    pin::Pin,
    task::{Context, Poll},
};
use tonic::{Request, Status};

pub(super) fn open(
    connection: Connection,
    messages: BoxStream<'static, ToSidecar>,
) -> BoxStream<'static, Result<FromSidecar, String>> {
    let responses = async move {
        let (mut client, method) = (codec::client(connection), PathAndQuery::from_static(ToSidecar::METHOD));
        client.ready().await?;
        Ok::<_, Status>(client.streaming(Request::new(Encoded(messages)), method, BytesCodec).await?.into_inner())
    };
    let decoded = |message: Result<Bytes, Status>| {
        let unreadable = |error| format!("it has another version than this supervisor: {error}");
        serde_json::from_slice(&message.map_err(|status| status.message().to_owned())?).map_err(unreadable)
    };
    responses.try_flatten_stream().into_stream().map(decoded).boxed()
}

struct Encoded(BoxStream<'static, ToSidecar>);

impl Stream for Encoded {
    type Item = Bytes;
    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.0.poll_next_unpin(context).map(|message| serde_json::to_vec(&message?).ok().map(Bytes::from))
    }
}
