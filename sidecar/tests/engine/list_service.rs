//! A stand-in for the user's service, which misbehaves on request.

use super::pool;
use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use quorate_sidecar::{
    Body, Methods,
    proto::{
        snapshots_server::{Snapshots, SnapshotsServer},
        *,
    },
};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::watch;
use tonic::{Status, Streaming};
use tower::BoxError;

type Replied<T> = Result<tonic::Response<T>, Status>;

/// Keeps a list of lines for each repository.
#[derive(Clone, Default)]
pub struct Service(Arc<ServiceState>);

#[derive(Default)]
pub struct ServiceState {
    pub habits: Mutex<Habits>,
    pub pool: Mutex<pool::Pool>,
    pub digests: Mutex<u32>,
    pub positions: Mutex<HashMap<String, String>>,
    pub lists: Mutex<HashMap<String, Vec<String>>>,
    pub last_write: Mutex<HeaderMap>,
    pub imports: Mutex<u32>,
    /// While it is set, imports wait. They are counted before.
    pub holds_imports: watch::Sender<bool>,
    /// While it is set, writes wait after they have changed the data.
    pub holds_responses: watch::Sender<bool>,
    /// While it is set, exports wait before they read the data. They are counted before.
    pub holds_exports: watch::Sender<bool>,
    pub exports: Mutex<u32>,
    /// The bytes of each export, after which it fails.
    pub export_breaks_after: Mutex<Option<usize>>,
}

/// What a service offers, and how it misbehaves.
#[derive(Clone, Copy, Default)]
pub struct Habits {
    pub lacks_digest: bool,
    pub has_constant_digest: bool,
    /// It is a later version, with another column in its digests and another field in its responses.
    pub has_new_column: bool,
    pub digest_takes: Duration,
    pub tells_position: bool,
    pub forgets_position: bool,
    pub ignores_imports: bool,
    pub is_killed: bool,
    /// It has closed its port, as at the beginning of a shutdown.
    pub refuses_connections: bool,
    /// The export shows a write that came after its first byte.
    pub exports_late: bool,
    /// The code of each write, before it has changed the data.
    pub fails_before: Option<u32>,
    /// The same afterwards.
    pub fails_after: Option<u32>,
    /// Each write ends with DEADLINE_EXCEEDED at once, and its handler takes so long.
    pub commits_after: Option<Duration>,
}

impl std::ops::Deref for Service {
    type Target = ServiceState;
    fn deref(&self) -> &ServiceState {
        &self.0
    }
}

fn response(data: impl futures_util::Stream<Item = Bytes> + Send + 'static, status: u32) -> Response<Body> {
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), status.into())]);
    Response::new(Body::new(StreamBody::new(
        data.map(Frame::data).chain(stream::iter([Frame::trailers(trailers)])).map(Ok),
    )))
}

impl Service {
    fn habits(&self) -> Habits {
        *self.habits.lock().unwrap()
    }

    pub fn methods(&self) -> Methods {
        let routes = tonic::service::Routes::new(SnapshotsServer::new(self.clone()));
        Methods::new(routes.add_service(positions_server::PositionsServer::new(self.clone())))
    }

    pub fn list(&self, path: &str) -> Vec<String> {
        self.lists.lock().unwrap().get(path).cloned().unwrap_or_default()
    }

    async fn commit(self, path: String, line: String, position: Option<String>) {
        if let Some(position) = position {
            assert!(self.positions.lock().unwrap().insert(path.clone(), position.clone()) < Some(position));
        }
        self.lists.lock().unwrap().entry(path).or_default().push(line);
    }

    /// `Append` adds the first bytes and the length of its request, and responds with the length of the list. `Push` responds with nothing.
    pub async fn call(self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        if self.habits().refuses_connections {
            return Err(quorate_sidecar::NotSent("connection refused".into()).into());
        }
        let (head, mut body) = request.into_parts();
        let Some(path) = head.headers.get("quorate-path") else { return Ok(response(stream::empty(), 12)) };
        let path = path.to_str()?;
        if let Err(refusal) = pool::work(&self.pool).await {
            return Ok(refusal.into_http());
        }
        let one = |text: String| stream::iter([Bytes::from(text)]);
        match head.uri.path() {
            "/t.List/Get" => return Ok(response(one(self.list(path).join(",")), 0)),
            "/t.List/Watch" => return Ok(response(one(self.list(path).join(",")).chain(stream::pending()), 0)),
            "/t.List/Refuse" => return Ok(response(stream::empty(), 9)),
            "/t.List/WrongType" => return Ok(Response::builder().status(415).body(Body::default())?),
            "/t.List/Touch" => return Ok(response(stream::empty(), 0)),
            _ => {}
        }
        let (mut first, mut length) = (Vec::new(), 0);
        while let Some(data) = body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok()) {
            first.extend(data.iter().take(8 - first.len()));
            length += data.len();
        }
        let habits = self.habits();
        if let Some(code) = habits.fails_before {
            return Ok(response(stream::empty(), code));
        }
        let mut line = String::from_utf8(first)? + &if length > 8 { format!("/{length}") } else { String::new() };
        if head.uri.path() == "/t.List/Stamp" {
            line += &format!("{:p}", Arc::as_ptr(&self.0));
        }
        let position =
            head.headers.get("quorate-position").filter(|_| habits.tells_position && !habits.forgets_position);
        let commit = self.clone().commit(path.to_owned(), line, position.map(|text| text.to_str().unwrap().to_owned()));
        if let Some(pause) = habits.commits_after {
            tokio::spawn(tokio::time::sleep(pause).then(|()| commit));
            return Ok(response(stream::empty(), 4));
        }
        commit.await;
        let count = self.lists.lock().unwrap()[path].len();
        *self.last_write.lock().unwrap() = head.headers.clone();
        self.holds_responses.subscribe().wait_for(|holds| !holds).await?;
        if let Some(code) = habits.fails_after {
            return Ok(response(stream::empty(), code));
        }
        match head.uri.path() {
            _ if self.pool.lock().unwrap().sheds_late => Ok(pool::refusal().into_http()),
            _ if habits.is_killed => Err("the service was killed".into()),
            "/t.List/Crash" => Err("the connection was reset".into()),
            "/t.List/Push" => Ok(response(stream::empty(), 0)),
            _ if habits.has_new_column => Ok(response(one(format!("{count}+")), 0)),
            "/t.List/Clock" => Ok(response(one(format!("{:p}", Arc::as_ptr(&self.0))), 0)),
            "/t.List/Large" => Ok(response(one(count.to_string().repeat(300_000)), 0)),
            _ => Ok(response(one(count.to_string()), 0)),
        }
    }
}

#[tonic::async_trait]
impl Snapshots for Service {
    type ExportStream = BoxStream<'static, Result<ExportReply, Status>>;

    async fn export(&self, request: tonic::Request<ExportRequest>) -> Replied<Self::ExportStream> {
        *self.exports.lock().unwrap() += 1;
        self.holds_exports.subscribe().wait_for(|holds| !holds).await.unwrap();
        let mut data: Vec<u8> =
            self.list(&request.get_ref().path).iter().flat_map(|line| format!("{line}\n").into_bytes()).collect();
        if self.habits().exports_late {
            data.extend(b"later\n");
        }
        let error = self.export_breaks_after.lock().unwrap().map(|length| {
            data.truncate(length);
            Err(Status::data_loss("a disk error"))
        });
        Ok(stream::iter([Ok(ExportReply { data })].into_iter().chain(error)).boxed().into())
    }

    async fn import(&self, request: tonic::Request<Streaming<ImportRequest>>) -> Replied<ImportReply> {
        *self.imports.lock().unwrap() += 1;
        self.holds_imports.subscribe().wait_for(|holds| !holds).await.unwrap();
        let messages: Vec<ImportRequest> = request.into_inner().try_collect().await?;
        // As a careless service does, it responds with success also if the data is incomplete.
        if let Some(last) = messages.last().filter(|last| last.is_last && !self.habits().ignores_imports) {
            self.positions.lock().unwrap().remove(&last.path);
            let data = String::from_utf8(messages.iter().flat_map(|message| message.data.clone()).collect()).unwrap();
            self.lists.lock().unwrap().insert(last.path.clone(), data.lines().map(str::to_owned).collect());
        }
        Ok(ImportReply {}.into())
    }

    async fn remove(&self, request: tonic::Request<RemoveRequest>) -> Replied<RemoveReply> {
        self.lists.lock().unwrap().remove(&request.get_ref().path);
        Ok(RemoveReply {}.into())
    }

    async fn digest(&self, request: tonic::Request<DigestRequest>) -> Replied<DigestReply> {
        let habits = self.habits();
        *self.digests.lock().unwrap() += 1;
        tokio::time::sleep(habits.digest_takes).await;
        match request.get_ref().path.as_str() {
            _ if habits.lacks_digest => Err(Status::unimplemented("")),
            _ if habits.has_constant_digest => Ok(DigestReply::default().into()),
            path if habits.has_new_column => Ok(DigestReply { digest: format!("{:?}", self.list(path)).into() }.into()),
            "without digest" => Err(Status::unimplemented("")),
            "without service" => Err(Status::unavailable("")),
            path => Ok(DigestReply { digest: self.list(path).join(",").into() }.into()),
        }
    }
}

#[tonic::async_trait]
impl positions_server::Positions for Service {
    async fn applied(&self, request: tonic::Request<AppliedRequest>) -> Replied<AppliedReply> {
        let position = self.positions.lock().unwrap().get(&request.get_ref().path).cloned().unwrap_or_default();
        self.habits().tells_position.then(|| AppliedReply { position }.into()).ok_or(Status::unimplemented(""))
    }
}
