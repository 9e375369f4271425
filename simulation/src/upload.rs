//! Writes that are streams: in many parts, slow, cancelled halfway, or to a node that responds before it reads.

use crate::records::Entry;
use futures_util::{Stream, StreamExt as _, stream};
use http::uri::PathAndQuery;
use quorate::transport::grpc::BytesCodec;
use std::time::Duration;
use tokio::time::sleep;
use tonic::{
    Request, Status,
    body::Body,
    client::{Grpc, GrpcService},
    codegen::Bytes,
    metadata::MetadataMap,
};

pub(crate) const SERVICE: &str = "simulation.Uploads";
const METHOD: &str = "/simulation.Uploads/Upload";
const KEY: &str = "x-upload";
/// Parts are slices of this, each with another beginning.
static CONTENT: [u8; 200_256] = {
    let (mut content, mut place) = ([0; 200_256], 0);
    while place < content.len() {
        content[place] = place as u8;
        place += 1;
    }
    content
};

/// One upload. Its metadata describes it, so that each node can check what it has received.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Upload {
    pub(crate) entry: Entry,
    parts: u32,
    /// Bytes of each part.
    size: u32,
    /// How long each node needs to apply it, in milliseconds.
    takes: u32,
    /// Whether the primary sends a message before it reads the request.
    pub(crate) responds_early: bool,
}

impl Upload {
    pub(crate) fn random(entry: Entry, random: &mut fastrand::Rng) -> Self {
        let size = if random.u8(..) < 32 { 200_000 } else { random.u32(1..2_000) };
        let takes = if random.u8(..) < 64 { random.u32(300..2_000) } else { 0 };
        Self { entry, parts: random.u32(1..=5), size, takes, responds_early: random.bool() }
    }

    /// One small part that takes so long to apply.
    pub(crate) fn slow(entry: Entry, takes: Duration) -> Self {
        Self { entry, parts: 1, size: 1, takes: takes.as_millis() as u32, responds_early: false }
    }

    /// More than a connection takes before the node reads, and less than the router keeps for a retry.
    pub(crate) fn large(entry: Entry) -> Self {
        Self { entry, parts: 15, size: 200_000, takes: 0, responds_early: true }
    }

    pub(crate) fn of(metadata: &MetadataMap) -> Option<Self> {
        let numbers: Vec<u32> = metadata.get(KEY)?.to_str().ok()?.split(' ').flat_map(str::parse).collect();
        let [entry, parts, size, takes, early] = numbers[..] else { return None };
        Some(Self { entry, parts, size, takes, responds_early: early == 1 })
    }

    pub(crate) fn describe(self, metadata: &mut MetadataMap) {
        let Self { entry, parts, size, takes, responds_early } = self;
        if let Ok(text) = format!("{entry} {parts} {size} {takes} {}", u8::from(responds_early)).parse() {
            metadata.insert(KEY, text);
        }
    }

    pub(crate) fn takes(self) -> Duration {
        Duration::from_millis(self.takes.into())
    }

    pub(crate) fn parts(self) -> Vec<Bytes> {
        (0..self.parts as usize).map(|part| Bytes::from_static(&CONTENT[part..][..self.size as usize])).collect()
    }

    /// The parts, each after a pause.
    pub(crate) fn stream(self, pause: Duration) -> impl Stream<Item = Bytes> + Send {
        stream::iter(self.parts()).then(move |part| async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            part
        })
    }
}

/// Sends an upload, and reads the response to its end.
pub(crate) async fn send<C>(
    channel: C,
    request: Request<impl Stream<Item = Bytes> + Send + 'static>,
) -> Result<(), Status>
where
    C: GrpcService<Body, ResponseBody: Send + 'static>,
    C::ResponseBody: tonic::codegen::Body<Data = Bytes, Error: Into<tonic::codegen::StdError>>,
{
    let mut client = Grpc::new(channel);
    client.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let mut responses = client.streaming(request, PathAndQuery::from_static(METHOD), BytesCodec).await?.into_inner();
    while responses.message().await?.is_some() {}
    Ok(())
}
