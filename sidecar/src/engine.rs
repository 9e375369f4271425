//! The public handle of all repositories on one node.

use crate::{
    driver::{Caller, Event, Notice, random},
    link::{self, Link, Network, Stream},
    options::Options,
    payload::{Body, Incomplete, Payload},
    protocol::{self, Call, Claim, Input, Refusal, Reply, RequestId, Retry, Route, State, Write},
    repositories::Repositories,
    service::{self, Service},
    snapshot::{self, Snapshots, TRANSFERS_MAX},
    store::{Store, Sweeper},
    wire::{self, Hello},
};
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderValue, Request, Response};
use http_body::Body as _;
use http_body_util::{BodyExt as _, StreamBody};
use quorate::rules::{ids::Storage, time::Timestamp};
use std::{
    collections::HashMap,
    io,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, SystemTime},
};
use tokio::{
    io::BufStream,
    sync::{Semaphore, mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tower::{BoxError, Service as _};

/// Changes with each boot of a Linux machine. Elsewhere each start counts as a reboot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Replicas get the time to receive a write at this rate: 20 MB a second.
const NANOS_PER_BYTE: u64 = 50;
const HELLO_WITHIN: Duration = Duration::from_secs(10);

/// What an [`Engine`] is connected to.
pub struct Ports<S> {
    /// The gRPC service. An error of `poll_ready` must mean that nothing was sent; any later one counts as a crash.
    pub service: S,
    /// Its exports and imports.
    pub snapshots: Arc<dyn Snapshots>,
    /// The way to other engines.
    pub network: Arc<dyn Network>,
    /// Takes requests for any supervisor, each with its repository's path. Replies come as [`Order::Reply`].
    pub supervisors: mpsc::Sender<(Arc<str>, protocol::Request)>,
}

/// What a supervisor tells an engine about one repository. Each is the [`Input`] of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// An election, a removal or a rename.
    Fence(Claim),
    /// The reply to the request with this id.
    Reply(u64, Reply),
    /// Import a snapshot.
    Import(Claim, State),
    /// Distrust this replica's data.
    Resync,
}

/// Why a call has no response from the service.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The protocol has ended it.
    #[error("the call was refused: {0:?}")]
    Refused(Refusal),
    /// The request is too large. It had no effect.
    #[error("the request is larger than `write_bytes_max`, {0} bytes")]
    TooLarge(u64),
    /// The request broke off, or could not be spooled. It had no effect.
    #[error("the request did not arrive completely: {0}")]
    Incomplete(BoxError),
    /// The service failed during a read or a digest.
    #[error("the service has failed: {0}")]
    Service(BoxError),
    /// The log's disk has failed. A write may have been applied.
    #[error("the log cannot be written or read: {0}")]
    Log(Arc<io::Error>),
}

pub(crate) struct Shared {
    pub(crate) name: Storage,
    pub(crate) options: Options,
    pub(crate) store: Arc<Store>,
    pub(crate) service: Service,
    pub(crate) snapshots: Arc<dyn Snapshots>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) supervisors: mpsc::Sender<(Arc<str>, protocol::Request)>,
    pub(crate) repositories: Repositories,
    pub(crate) exports: Semaphore,
    pub(crate) imports: Arc<Semaphore>,
    pub(crate) exports_free_from: Mutex<Instant>,
    links: Mutex<HashMap<Storage, Link>>,
    /// The same moment on the monotonic clock and on the store's.
    opened: Instant,
    opened_at: Timestamp,
    /// Closes when the engine is dropped.
    is_open: watch::Receiver<()>,
}

impl Shared {
    pub(crate) fn now(&self) -> Timestamp {
        self.opened_at.after(self.opened.elapsed())
    }

    /// Runs until the engine is dropped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut is_open = self.is_open.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = is_open.changed() => {}
                () = task => {}
            }
        });
    }

    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = Arc::clone(&self.store);
        tokio::task::spawn_blocking(move || work(&store)).await?
    }

    /// The link that all repositories share.
    pub(crate) fn link(self: &Arc<Self>, to: Storage) -> Link {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.entry(to).or_insert_with_key(|to| Link::to(self, to.clone())).clone()
    }
}

/// Replicates one service. Dropping it ends its tasks as a crash would.
///
/// A repository is named by its path. Calls have no deadlines of their own: drop their futures.
pub struct Engine {
    shared: Arc<Shared>,
    _is_open: watch::Sender<()>,
}

impl Engine {
    /// Opens or creates the log in this directory, which no other process may use. Blocks, and must be called inside a tokio runtime.
    pub fn open<S, B>(name: Storage, directory: &Path, options: Options, ports: Ports<S>) -> io::Result<Self>
    where
        S: tower::Service<Request<Body>, Response = Response<B>, Error: Into<BoxError>, Future: Send>
            + Clone
            + Send
            + Sync
            + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let boot = std::fs::read_to_string(BOOT_ID).unwrap_or_else(|_| random().to_string());
        let store = Store::open(directory, boot)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", directory.display())))?;
        let (Ports { service, snapshots, network, supervisors }, (_is_open, is_open)) = (ports, watch::channel(()));
        let shared = Arc::new(Shared {
            name,
            options,
            opened_at: store.time()?,
            store: Arc::new(store),
            service: service::boxed(service),
            snapshots,
            network,
            supervisors,
            repositories: Repositories::default(),
            exports: Semaphore::new(TRANSFERS_MAX),
            imports: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            exports_free_from: Mutex::new(Instant::now()),
            links: Mutex::default(),
            opened: Instant::now(),
            is_open,
        });
        shared.spawn(sweep(Arc::clone(&shared)));
        Ok(Self { shared, _is_open })
    }

    /// Executes a write once for its id, and returns its response when the write is confirmed.
    ///
    /// The service gets `quorate-time` (milliseconds since the Unix epoch) and `quorate-seed`, which are equal on all replicas, and no deadline.
    pub async fn write(
        &self,
        path: &str,
        route: Route,
        id: RequestId,
        retry: Option<Retry>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        let (shared, arrived, (mut head, body)) = (&self.shared, Instant::now(), request.into_parts());
        head.headers.remove("grpc-timeout");
        head.headers.insert(
            "quorate-time",
            u64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX).into(),
        );
        head.headers.insert("quorate-seed", random().into());
        let (mut request, _) =
            match shared.store.spool.receive(&head.headers, body, shared.options.write_bytes_max).await {
                Ok(received) => received,
                Err(Incomplete::TooLarge) => return Err(Error::TooLarge(shared.options.write_bytes_max)),
                Err(why) => return Err(Error::Incomplete(why.into())),
            };
        head.uri.path().clone_into(&mut request.method);
        let retry = retry.map(|retry| Retry { age: retry.age + arrived.elapsed(), ..retry });
        let stored = self.logged(path, route, id, retry, request).await?;
        let mut response = Response::new(stored.body());
        *response.headers_mut() = stored.headers.headers();
        Ok(response)
    }

    async fn logged(
        &self,
        path: &str,
        route: Route,
        id: RequestId,
        retry: Option<Retry>,
        request: Payload,
    ) -> Result<Payload, Error> {
        let transfer = Duration::from_nanos(request.length.saturating_mul(NANOS_PER_BYTE));
        match self.call(path, Call::Write(route, Write { id, retry, request, transfer })).next().await? {
            Notice::Response(response) => Ok(response),
            Notice::Proceed | Notice::Export { .. } => Err(Error::Refused(Refusal::Interrupted)),
        }
    }

    /// Has all replicas take the digest of their data at one position, while writes pause. Those that differ import a snapshot.
    ///
    /// Returns when a write quorum is equal. If the others outvote the primary, it ends with [`Refusal::Interrupted`].
    pub async fn verify(&self, path: &str, route: Route) -> Result<(), Error> {
        let request = Payload { method: service::VERIFY.to_owned(), ..Payload::of(Bytes::new()) };
        let response = self.logged(path, route, RequestId(uuid::Uuid::new_v4().as_u128()), None, request).await?;
        let error = response.inline.filter(|error| !error.is_empty());
        error.map_or(Ok(()), |error| Err(Error::Service(String::from_utf8_lossy(&error).into())))
    }

    /// Deletes the data of a replica that the database no longer counts on. Refused at the claim's primary.
    pub async fn remove(&self, path: &str, claim: Claim) -> Result<(), Error> {
        self.call(path, Call::Remove(claim)).next().await.map(drop)
    }

    /// A linearizable read. Each part of its response is held until what it may show is confirmed.
    pub async fn read(&self, path: &str, route: Route, mut request: Request<Body>) -> Result<Response<Body>, Error> {
        let mut caller = self.call(path, Call::Read(route));
        caller.next().await?;
        let mut service = service::ready(&self.shared).await.ok_or(Error::Refused(Refusal::ServiceUnavailable))?;
        request.headers_mut().insert("quorate-role", HeaderValue::from_static("primary"));
        let response = unless_refused(&mut caller, service.call(request)).await?.map_err(Error::Service)?;
        caller.confirm().await?;
        if response.body().is_end_stream() {
            return Ok(response);
        }
        let next = async |(mut caller, mut body): (Caller, Body)| -> Result<_, BoxError> {
            let Some(frame) = unless_refused(&mut caller, body.frame()).await?.transpose()? else { return Ok(None) };
            caller.confirm().await?;
            Ok(Some((frame, (caller, body))))
        };
        Ok(response.map(|body| Body::new(StreamBody::new(stream::try_unfold((caller, body), next)))))
    }

    /// A copier's order. Returns when the database may record this replica as up to date.
    pub async fn catch_up(&self, path: &str, route: Route) -> Result<(), Error> {
        self.call(path, Call::CatchUp(route)).next().await.map(drop)
    }

    fn call(&self, path: &str, call: Call<Payload>) -> Caller {
        self.shared.repositories.mailbox(&self.shared, path).call(call)
    }

    /// Passes a supervisor's order to a repository.
    pub fn order(&self, path: &str, order: Order) {
        self.shared.repositories.mailbox(&self.shared, path).input(match order {
            Order::Fence(claim) => Input::Fence(claim),
            Order::Reply(id, reply) => Input::Reply(id, reply),
            Order::Import(claim, replaces) => Input::Import(claim, replaces),
            Order::Resync => Input::Resync,
        });
    }

    /// Tells all repositories that the database was restored or promoted, and returns when they know.
    pub async fn new_era(&self) {
        self.shared.repositories.new_era().await;
    }

    /// Serves a stream that another engine has opened.
    pub fn accept(&self, stream: Box<dyn Stream>) {
        let shared = Arc::clone(&self.shared);
        let served = async move {
            let mut stream = BufStream::new(stream);
            match timeout(HELLO_WITHIN, wire::read(&mut stream)).await?? {
                Hello::Messages { from } => link::receive(&shared, from, stream).await,
                Hello::Export { from, path, claim } => snapshot::serve(&shared, from, &path, claim, stream).await,
            }
        };
        self.shared.spawn(async {
            _ = served.await.inspect_err(|error| tracing::warn!(%error, "a stream of another node has failed"))
        });
    }

    /// The number of repositories that have a task now.
    #[must_use]
    pub fn active(&self) -> usize {
        self.shared.repositories.active()
    }
}

/// A read ends with its epoch, also while the service is silent.
async fn unless_refused<T>(caller: &mut Caller, service: impl Future<Output = T>) -> Result<T, Error> {
    tokio::select! {
        done = service => Ok(done),
        Err(refused) = caller.next() => Err(refused),
    }
}

async fn sweep(shared: Arc<Shared>) {
    let mut sweeper = Sweeper::default();
    loop {
        sleep(SWEEP_INTERVAL).await;
        let (now, Options { log_age_max, log_bytes_max, .. }) = (shared.now(), shared.options.clone());
        let mut own = std::mem::take(&mut sweeper);
        match shared.blocking(move |store| Ok((own.sweep(store, now, log_age_max, log_bytes_max)?, own))).await {
            Ok((trims, next)) => {
                sweeper = next;
                trims
                    .into_iter()
                    .for_each(|(path, trim)| shared.repositories.mailbox(&shared, &path).post(Event::Trim(trim)));
            }
            Err(error) => tracing::error!(%error, "the log cannot be shortened"),
        }
    }
}
