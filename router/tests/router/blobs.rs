//! A storage service for tests of the router. It stores bytes by repository, copies its writes to the replicas that the router names, and
//! does what a test wants with the next calls.

use futures_util::{
    StreamExt as _,
    future::{BoxFuture, join_all},
    stream::{self, BoxStream},
};
use http::{HeaderMap, uri::PathAndQuery};
use quorate::{
    fencing::{Claim, FenceLayer, MemoryEpochStore},
    testing::storage_node::StorageNode,
    transport::grpc::BytesCodec,
};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll},
};
use tonic::{
    Code, Request, Response, Status, Streaming,
    body::Body,
    client,
    codegen::Bytes,
    metadata::MetadataMap,
    server::{self, NamedService},
    service::Routes,
    transport::Endpoint,
};

/// What a node does with the next write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Next {
    #[default]
    Applies,
    /// Applies it and names no storages.
    NamesNobody,
    /// Applies it alone.
    Alone,
    /// Applies it and never answers.
    Hangs,
}

#[derive(Default)]
struct State {
    blobs: BTreeMap<String, Vec<Bytes>>,
    /// The metadata of all calls, oldest first.
    seen: Vec<(String, HeaderMap)>,
    next: Next,
    /// Number of calls that were dropped before their end.
    cancelled: usize,
}

/// A storage node.
pub struct BlobNode {
    pub node: Arc<StorageNode>,
    pub name: &'static str,
    blobs: Blobs,
}

#[derive(Clone)]
struct Blobs {
    name: &'static str,
    state: Arc<Mutex<State>>,
}

impl BlobNode {
    pub fn start(name: &'static str) -> Self {
        let fence = FenceLayer::new(name.parse().unwrap(), Arc::new(MemoryEpochStore::default()));
        let blobs = Blobs { name, state: Arc::default() };
        let node = Arc::new(StorageNode::serving(&fence, Routes::default().add_service(blobs.clone())));
        Self { node, name, blobs }
    }

    pub fn next(&self, next: Next) {
        self.blobs.state().next = next;
    }
    pub fn blobs(&self, path: &str) -> Vec<String> {
        let blobs = self.blobs.state().blobs.get(path).cloned().unwrap_or_default();
        blobs.iter().map(|blob| String::from_utf8_lossy(blob).into_owned()).collect()
    }
    /// The metadata of all calls of a method.
    pub fn seen(&self, method: &str) -> Vec<HeaderMap> {
        let state = self.blobs.state();
        state.seen.iter().filter(|(seen, _)| seen == method).map(|(_, metadata)| metadata.clone()).collect()
    }
    pub fn cancelled(&self) -> usize {
        self.blobs.state().cancelled
    }
}

type Answers = BoxStream<'static, Result<Bytes, Status>>;

/// Counts a call that is dropped before its end.
struct Counted(Blobs);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.state().cancelled += 1;
    }
}

impl Blobs {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    async fn answer(self, method: String, request: Request<Streaming<Bytes>>) -> Result<Response<Answers>, Status> {
        let (metadata, _, mut messages) = request.into_parts();
        self.state().seen.push((method.clone(), metadata.clone().into_headers()));
        let path = metadata.get("quorate-path").unwrap().to_str().unwrap().to_owned();
        match method.as_str() {
            "Get" => Ok(Response::new(stream::iter(self.stored(&path).into_iter().map(Ok)).boxed())),
            // Answers each message before the next one arrives.
            "Exchange" => {
                let echo = stream::unfold(Some((self, messages, metadata, path)), |state| async move {
                    let (blobs, mut messages, metadata, path) = state?;
                    match messages.message().await {
                        Ok(Some(message)) => {
                            blobs.state().blobs.entry(path.clone()).or_default().push(message.clone());
                            Some((Ok(message), Some((blobs, messages, metadata, path))))
                        }
                        Ok(None) => Some((Err(applied(&[blobs.name.to_owned()])), None)),
                        Err(status) => Some((Err(status), None)),
                    }
                });
                Ok(Response::new(echo.boxed()))
            }
            // Reads and answers nothing.
            "Wait" => {
                let _counted = Counted(self.clone());
                std::future::pending().await
            }
            // A write of one or several messages.
            _ => {
                let mut blob = Vec::new();
                while let Some(message) = messages.message().await? {
                    blob.extend_from_slice(&message);
                }
                let next = std::mem::take(&mut self.state().next);
                let blob = Bytes::from(blob);
                self.state().blobs.entry(path).or_default().push(blob.clone());
                if method == "Copy" {
                    return Ok(Response::new(stream::iter([Ok(Bytes::new())]).boxed()));
                }
                let mut names = vec![self.name.to_owned()];
                match next {
                    Next::Hangs => std::future::pending().await,
                    Next::NamesNobody => return Ok(Response::new(stream::iter([Ok(blob)]).boxed())),
                    Next::Alone => {}
                    Next::Applies => names.extend(copy(&metadata, &blob).await),
                }
                Ok(Response::new(stream::iter([Ok(blob), Err(applied(&names))]).boxed()))
            }
        }
    }

    fn stored(&self, path: &str) -> Vec<Bytes> {
        self.state().blobs.get(path).cloned().unwrap_or_default()
    }
}

/// The end of a write.
fn applied(names: &[String]) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert("quorate-applied", names.join(",").parse().unwrap());
    Status::with_metadata(Code::Ok, "", metadata)
}

/// Copies a write to the replicas that the router names. Returns those that have it.
async fn copy(metadata: &MetadataMap, blob: &Bytes) -> Vec<String> {
    let replicas = metadata.get("quorate-replicas").map_or("", |replicas| replicas.to_str().unwrap());
    let replicas = replicas.split(',').filter_map(|replica| replica.split_once('='));
    let claim = Claim::from_headers(&metadata.clone().into_headers()).unwrap();
    let path = metadata.get("quorate-path").unwrap();
    let copies = replicas.map(async |(name, address)| {
        let channel = Endpoint::from_shared(format!("http://{address}")).ok()?.connect().await.ok()?;
        let mut request = Request::new(blob.clone());
        claim.attach(request.metadata_mut());
        request.metadata_mut().insert("quorate-path", path.clone());
        let mut client = client::Grpc::new(channel);
        client.ready().await.ok()?;
        let copied = client.unary(request, PathAndQuery::from_static("/test.Blobs/Copy"), BytesCodec).await;
        copied.ok().map(|_| name.to_owned())
    });
    join_all(copies).await.into_iter().flatten().collect()
}

impl NamedService for Blobs {
    const NAME: &'static str = "test.Blobs";
}

impl tower::Service<http::Request<Body>> for Blobs {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (blobs, method) = (self.clone(), request.uri().path().rsplit('/').next().unwrap().to_owned());
        Box::pin(async move {
            let service = tower::service_fn(move |request| blobs.clone().answer(method.clone(), request));
            let grpc = server::Grpc::new(BytesCodec).max_decoding_message_size(usize::MAX);
            Ok(grpc.max_encoding_message_size(usize::MAX).streaming(service, request).await)
        })
    }
}
