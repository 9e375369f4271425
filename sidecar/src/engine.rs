//! The public handle of all repositories on one node.

use crate::{
    built_in,
    callers::Debts,
    doubts::Doubts,
    findings::Findings,
    handshake::{self, Version1Peers},
    link::{Arrivals, Link, Network, SilentPeers, Stream},
    mailbox::{Caller, Event, Notice},
    metadata::MetadataBudget,
    options::Options,
    payload::{Body, Payload},
    progress::SlowWrites,
    protocol::{self, Call, Claim, Input, Refusal, RequestId, Retry, Route, Write},
    read,
    repositories::Repositories,
    service::{
        self, Service,
        digests::{Comparison, Digests},
        handlers::Handlers,
        new_paths::NewPaths,
        positions::{self, Positions},
        quarantine::Quarantine,
        sampling::Sampler,
    },
    snapshot::{Snapshots, TRANSFERS_MAX, attempts::Attempts, outvoted},
    store::{Batches, Store},
    survey, sweep,
    throttle::Throttle,
    transitions::Transitions,
    write,
};
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use http::{Request, Response};
use quorate::rules::{
    epoch::{Epoch, Generation},
    ids::{RepositoryId, Storage},
    sidecar::{Command, Finding, Order, Totals},
    time::Timestamp,
};
use std::{
    collections::{BTreeSet, HashMap},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{Semaphore, mpsc, oneshot, watch},
    time::{Instant, timeout},
};
use tower::BoxError;

/// Replicas get the time to receive a write at this rate: 20 MB a second.
const NANOS_PER_BYTE: u64 = 50;

/// What an [`Engine`] is connected to.
pub struct Ports<S> {
    /// The gRPC service. An error of `poll_ready` must mean that nothing was sent; any later one counts as a crash.
    pub service: S,
    /// Its exports and imports.
    pub snapshots: Arc<dyn Snapshots>,
    /// The way to other engines.
    pub network: Arc<dyn Network>,
    /// Where supervisors read the node's epochs.
    pub epochs: Arc<dyn Epochs>,
    /// Takes requests for any supervisor, each with its repository's path. Replies come as [`Order::Reply`].
    pub supervisors: mpsc::Sender<(Arc<str>, protocol::Request)>,
}

/// The node's epoch log, by which supervisors notice an older disk and correct an older database.
pub trait Epochs: Send + Sync + 'static {
    /// Returns when a repository's latest election, and the last generation that it got, are on disk.
    fn store(&self, claim: &Claim, recorded: Option<(Epoch, Generation)>) -> BoxFuture<'static, io::Result<()>>;
    /// All repositories that it has. Their primaries are told when the node has lost its log. Default: none.
    fn repositories(&self) -> BTreeSet<RepositoryId> {
        BTreeSet::new()
    }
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
    /// The replicas or the database have not confirmed it within `write_timeout`. A write may have been applied.
    #[error("too few replicas have confirmed the call in time")]
    Unconfirmed,
    /// No write quorum has confirmed the primary before a restore. It had no effect.
    #[error("no write quorum confirms it as the primary")]
    NoQuorum,
    /// An earlier write had this request id, and another request or other credentials. This attempt was not executed, but the earlier
    /// write may be the caller's own.
    #[error("its request id was used by a write with another request or other credentials")]
    RequestIdReused,
    /// The same request of the same caller has crashed the service twice. This attempt was not executed.
    #[error("the service has crashed twice during this request, which is therefore not executed for ten minutes")]
    Quarantined,
    /// The log's disk has failed. A write may have been applied.
    #[error("the log cannot be written or read: {0}")]
    Log(Arc<io::Error>),
    /// A catch-up makes no progress.
    #[error("{0}")]
    Stalled(BoxError),
    /// The primary has no room for the write. It had no effect.
    #[error("{0}")]
    DiskFull(io::Error),
    /// The program whose files are replicated does not run. The call had no effect.
    #[error("{0}")]
    #[doc(hidden)]
    NotRunning(String),
    /// The service would not import this backup. It had no effect.
    #[doc(hidden)]
    #[error("{0}")]
    Unrestorable(io::Error),
    /// That program has received an earlier attempt of the write. This one was not executed.
    #[error("the program has begun an earlier attempt, whose response is not recorded")]
    #[doc(hidden)]
    Begun,
}

pub(crate) struct Shared {
    pub(crate) name: Storage,
    pub(crate) options: Options,
    pub(crate) store: Arc<Store>,
    pub(crate) batches: Batches,
    pub(crate) service: Service,
    pub(crate) snapshots: Arc<dyn Snapshots>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) epochs: Arc<dyn Epochs>,
    pub(crate) findings: Findings,
    pub(crate) slow_writes: SlowWrites,
    pub(crate) transitions: Transitions,
    pub(crate) doubts: Doubts,
    pub(crate) is_surveyed: watch::Sender<bool>,
    pub(crate) debts: Debts,
    pub(crate) metadata: MetadataBudget,
    pub(crate) digests: Digests,
    pub(crate) handlers: Handlers,
    pub(crate) quarantine: Quarantine,
    pub(crate) new_paths: NewPaths,
    pub(crate) positions: Positions,
    sampler: Mutex<Sampler>,
    /// The directory for the exports of outvoted primaries.
    pub(crate) outvoted: PathBuf,
    /// Why the last sweep could not write to the store.
    pub(crate) failure: Mutex<Option<String>>,
    /// The calls that the service should have ended by now.
    pub(crate) overdue: watch::Sender<Vec<String>>,
    pub(crate) supervisors: mpsc::Sender<(Arc<str>, protocol::Request)>,
    pub(crate) repositories: Repositories,
    pub(crate) exports: Semaphore,
    pub(crate) imports: Arc<Semaphore>,
    pub(crate) attempts: Attempts,
    pub(crate) snapshot_rate: Throttle,
    pub(crate) replay_rate: Throttle,
    pub(crate) silent: SilentPeers,
    pub(crate) arrivals: Arrivals,
    pub(crate) version_1_peers: Version1Peers,
    links: Mutex<HashMap<(Storage, bool), Link>>,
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

    pub(crate) fn instant(&self, time: Timestamp) -> Instant {
        self.opened + time.since(self.opened_at)
    }

    pub(crate) fn sampler(&self) -> MutexGuard<'_, Sampler> {
        self.sampler.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when the handlers that the last process may have left running are known.
    pub(crate) async fn until_surveyed(&self) {
        _ = self.is_surveyed.subscribe().wait_for(|is_surveyed| *is_surveyed).await;
    }

    /// Runs until the engine is dropped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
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
        quorate::elsewhere(move || work(&store)).await?
    }

    pub(crate) fn call(self: &Arc<Self>, path: &str, call: Call<Payload>) -> Caller {
        let mailbox = self.repositories.mailbox(self, path);
        if let Call::Write(route, _) | Call::Read(route) = &call {
            mailbox.progress.note_call(self.now(), route.claim.repository);
        }
        mailbox.call(call)
    }

    pub(crate) async fn logged(
        self: &Arc<Self>,
        path: &str,
        route: Route,
        id: RequestId,
        retry: Option<Retry>,
        request: Payload,
    ) -> Result<Payload, Error> {
        let transfer = match Comparison::of(&request) {
            // A sample must not drop a replica.
            Comparison::Sample { .. } => self.options.sample_timeout,
            _ if self.snapshots.built_in().is_some() => built_in::transfer_time(request.length),
            _ => Duration::from_nanos(request.length.saturating_mul(NANOS_PER_BYTE)),
        };
        let mut call = self.call(path, Call::Write(route, Write { id, retry, request, transfer }));
        // The primary and a replica may each take the time of a write.
        match timeout(self.options.write_timeout * 2, call.next()).await.map_err(|_| Error::Unconfirmed)?? {
            Notice::Response(response) if response.is_lost() => Err(Error::Refused(Refusal::OutcomeUnknown)),
            Notice::Response(response) => Ok(response),
            Notice::Proceed | Notice::Export { .. } => Err(Error::Refused(Refusal::Interrupted)),
        }
    }

    /// Returns when a write quorum is equal. If the others outvote the primary, it ends with [`Refusal::Interrupted`].
    pub(crate) async fn compare(self: &Arc<Self>, path: &str, route: Route, why: Comparison) -> Result<(), Error> {
        let request = why.into_request();
        let response = self.logged(path, route, RequestId(uuid::Uuid::new_v4().as_u128()), None, request).await?;
        let error = response.inline.clone().filter(|error| !error.is_empty());
        error.map_or(Ok(()), |error| Err(Error::Service(String::from_utf8_lossy(&error).into())))
    }

    /// The link that all repositories share. Replay has another one, so that its pauses delay no write.
    pub(crate) fn link(self: &Arc<Self>, to: Storage, is_throttled: bool) -> Link {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.entry((to, is_throttled)).or_insert_with_key(|(to, _)| Link::to(self, to.clone())).clone()
    }
}

/// Replicates one service. Dropping it ends its tasks as a crash would.
///
/// A repository is named by its path. Calls have no deadlines of their own: drop their futures.
pub struct Engine {
    pub(crate) shared: Arc<Shared>,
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
        let store = Store::open(directory, options.boot.clone())
            .map(Arc::new)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", directory.display())))?;
        let (Ports { service, snapshots, network, epochs, supervisors }, (_is_open, is_open)) =
            (ports, watch::channel(()));
        let (batches, run_batches) = Batches::new(Arc::clone(&store));
        let shared = Arc::new(Shared {
            name,
            snapshot_rate: Throttle::new(options.snapshot_bytes_per_second),
            replay_rate: Throttle::new(options.snapshot_bytes_per_second),
            options,
            opened_at: store.time()?,
            quarantine: Quarantine::open(directory, store.time()?),
            new_paths: NewPaths::default(),
            store,
            batches,
            service: service::boxed(service),
            snapshots,
            network,
            epochs,
            findings: Findings::default(),
            slow_writes: SlowWrites::default(),
            transitions: Transitions::default(),
            doubts: Doubts::default(),
            is_surveyed: watch::Sender::default(),
            debts: Debts::default(),
            metadata: MetadataBudget::new(),
            digests: Digests::default(),
            handlers: Handlers::default(),
            positions: Positions::open(directory)?,
            sampler: Mutex::default(),
            outvoted: outvoted::directory(directory),
            failure: Mutex::default(),
            overdue: watch::Sender::default(),
            supervisors,
            repositories: Repositories::default(),
            exports: Semaphore::new(TRANSFERS_MAX),
            imports: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            attempts: Attempts::default(),
            silent: SilentPeers::default(),
            arrivals: Arrivals::default(),
            version_1_peers: Version1Peers::default(),
            links: Mutex::default(),
            opened: Instant::now(),
            is_open,
        });
        if let Some(note) = shared.store.damage_note() {
            shared.findings.set_damaged("", &shared.name, &note);
        }
        positions::report_distrust(&shared, "a method");
        shared.spawn(run_batches);
        built_in::watch_damage(&shared);
        shared.spawn(survey::run(Arc::clone(&shared)));
        shared.spawn(sweep::run(Arc::clone(&shared)));
        Ok(Self { shared, _is_open })
    }

    /// Executes a write once for its id, and returns its response when the write is confirmed.
    ///
    /// The service gets `quorate-time` (milliseconds since the Unix epoch), `quorate-seed` and `quorate-position`, which are equal on all
    /// replicas. Its deadline is [`Options::write_timeout`], and never the client's.
    pub async fn write(
        &self,
        path: &str,
        route: Route,
        id: RequestId,
        retry: Option<Retry>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Error> {
        write::write(&self.shared, path, route, id, retry, request).await
    }

    /// A linearizable read. Each part of its response is held until what it may show is confirmed.
    pub async fn read(&self, path: &str, route: Route, request: Request<Body>) -> Result<Response<Body>, Error> {
        read::read(&self.shared, path, route, request).await
    }

    /// Passes a supervisor's order to a repository.
    pub fn order(&self, path: &str, order: Order) {
        self.shared.repositories.mailbox(&self.shared, path).input(match order {
            Order::Fence(claim) => Input::Fence(claim),
            Order::Reply(id, reply) => Input::Reply(id, reply),
            Order::Import(claim, replaces) => Input::Import(claim, replaces),
        });
    }

    /// Supervisors get no response from this node. It counts as disconnected until it sends a message, so no call waits for it.
    pub fn mark_silent(&self, peer: Storage) {
        self.shared.silent.add(peer.clone());
        self.shared.repositories.disconnected(None, &peer);
    }

    /// No write succeeds without this replica, so a rest after its failed snapshot would only prolong the outage.
    #[doc(hidden)]
    pub fn mark_needed(&self, path: &str) {
        self.shared.attempts.end_rest(path);
    }

    /// Carries out a supervisor's command.
    pub async fn command(&self, path: &str, command: Command) -> Result<(), Error> {
        let shared = &self.shared;
        let stored = async |input| {
            let done = shared.repositories.mailbox(shared, path).awaited(input);
            done.await.map_err(|_| Error::Log(Arc::new(io::Error::other("see the sidecar's log"))))
        };
        match command {
            Command::CatchUp(route) => shared.call(path, Call::CatchUp(route)).next().await.map(drop),
            Command::Remove(claim) => match shared.call(path, Call::Remove(claim.clone())).next().await {
                // A restored database repeats an erasure, although the path has had another repository since.
                Err(Error::Refused(Refusal::Fenced(by)))
                    if claim.primary.is_none() && by.repository != claim.repository =>
                {
                    Ok(())
                }
                removed => removed.map(drop),
            },
            Command::Fence(claim) => stored(Input::Fence(claim)).await,
            Command::Resync => stored(Input::Resync).await,
            Command::Verify(route) => match shared.snapshots.built_in() {
                Some(service) => built_in::verify(shared, service, path, route).await,
                None => shared.compare(path, route, Comparison::Verification).await,
            },
            Command::Confirm(route) => {
                let mut caller = shared.call(path, Call::Read(route));
                caller.next().await?;
                caller.confirm().await
            }
        }
    }

    /// Must return before a supervisor reads the generations in [`Epochs`].
    pub async fn before_comparison(&self) {
        join_all(self.shared.repositories.mailboxes().into_iter().map(|of| of.awaited(Input::Comparison))).await;
    }

    /// Returns when the service has finished its work and the log is synced, so that neither a restart nor a reboot costs a snapshot.
    /// Stop passing calls and streams first.
    pub async fn until_at_rest(&self) {
        let at_rest = self.shared.repositories.mailboxes().into_iter().map(|mailbox| {
            let (resting, at_rest) = oneshot::channel();
            mailbox.post(Event::Rest(resting));
            at_rest
        });
        join_all(at_rest).await;
    }

    /// What operators should know about replicas, the gravest first, with the totals of all.
    #[must_use]
    pub fn findings(&self) -> (Vec<Finding>, Totals) {
        self.shared.findings.listed()
    }

    /// Why the node should not serve: its log cannot be written, or its service [hangs](Engine::until_overdue).
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let of_log = self.shared.failure.lock().unwrap_or_else(PoisonError::into_inner).clone();
        of_log.or_else(|| self.shared.overdue.borrow().first().cloned())
    }

    /// Returns when a call that changes data has exceeded its timeout, and says which. Its repository waits for the response all the
    /// same, or for the end of the service: the call may still take effect.
    pub async fn until_overdue(&self) -> String {
        let mut overdue = self.shared.overdue.subscribe();
        overdue.wait_for(|calls| !calls.is_empty()).await.map(|calls| calls[0].clone()).unwrap_or_default()
    }

    /// Tells operators why a repository does not serve, if that goes on.
    pub(crate) fn is_blocked(&self, path: &str, repository: RepositoryId, why: &str) {
        self.shared.findings.block(path, &self.shared.name, repository, why);
    }

    /// Replaces each path by the repository that this node last served there, and leaves the others out.
    pub(crate) async fn by_repository(&self, sizes: Vec<(String, u64)>) -> io::Result<Vec<(RepositoryId, u64)>> {
        let known = |store: &Store, (path, bytes): (String, u64)| {
            let claim = store.load(&path).ok()?.1.durable.fence.filter(|claim| claim.primary.is_some())?;
            Some((claim.repository, bytes))
        };
        self.shared.blocking(move |store| Ok(sizes.into_iter().filter_map(|size| known(store, size)).collect())).await
    }

    pub(crate) fn blocked(&self) -> BTreeSet<RepositoryId> {
        self.shared.findings.blocked()
    }

    /// Serves a stream that another engine has opened.
    pub fn accept(&self, stream: Box<dyn Stream>) {
        let shared = Arc::clone(&self.shared);
        self.shared.spawn(async move {
            if let Err(error) = handshake::accept(&shared, stream).await {
                tracing::debug!(%error, "a stream of another node has failed");
            }
        });
    }

    /// Frees what idle repositories keep, so that a benchmark can measure it. Each needs the database again.
    #[doc(hidden)]
    pub fn forget_idle(&self) {
        self.shared.repositories.forget_idle();
    }

    /// The number of repositories that have a task now.
    #[must_use]
    pub fn active(&self) -> usize {
        self.shared.repositories.active()
    }
}
