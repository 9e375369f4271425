//! The public handle of all repositories on one node.
//!
//! | file | job |
//! |---|---|
//! | `read`, `write`, `backup` | a client's calls; backups and restores |
//! | `front`, `scrubs` | the handle for `quorate-files`, which takes clients' calls itself; the verification of its images |
//! | `streams` | the streams that other engines open |
//! | `survey`, `upkeep` | the work after a start, and that of every second |

mod backup;
#[doc(hidden)]
pub mod front;
mod read;
mod scrubs;
mod streams;
mod survey;
mod upkeep;
mod write;

use crate::{
    driver::{
        error::Error,
        mailbox::Event,
        metadata::MetadataBudget,
        parts::{Epochs, Parts},
        repositories::Repositories,
    },
    log::{Logs, Store, trim},
    options::Options,
    payload::{Body, Comparison, Installation, Payload, ServiceVersion},
    peers::{
        Peers, handshake,
        link::{Network, Stream},
    },
    protocol::{self, Call, Claim, Input, Refusal, RequestId, Retry, Route},
    reports::{checks::Checks, findings::Findings, progress::SlowWrites, transitions::Transitions},
    runtime::{Tasks, random},
    service::{
        self, Service,
        callers::Debts,
        digests::Digests,
        handlers::Handlers,
        load::Refusing,
        new_paths::NewPaths,
        positions::{self, Positions},
        quarantine::Quarantine,
        snapshots::Snapshots,
    },
    snapshot::{Transfers, kept},
};
use bytes::Bytes;
use futures_util::future::join_all;
use http::{Request, Response};
use quorate::rules::{
    ids::{RepositoryId, Storage},
    sidecar::{Command, Details, Finding, Order, Totals},
};
use quorate::{rules::load::Queue, transport::Limiter};
use std::{
    collections::BTreeSet,
    io,
    path::Path,
    sync::{Arc, Mutex, Weak},
};
use tokio::sync::{mpsc, oneshot, watch};
use tower::BoxError;

const UNPROVEN_DELETION: &str = "the replica stays until the primary shows that it has its writes, which needs 0.1.6 there, or until a copy of it can be kept";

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

/// Replicates one service. Dropping it ends its tasks as a crash would.
///
/// A repository is named by its path. To end a call, drop its future: its `grpc-timeout` only decides whether an overloaded engine
/// refuses it.
pub struct Engine {
    pub(crate) parts: Arc<Parts>,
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
        let Ports { service, snapshots, network, epochs, supervisors } = ports;
        let options = Arc::new(options);
        let findings = Arc::<Findings>::default();
        let (_is_open, tasks) = Tasks::new();
        let store = Store::open(directory, options.boot.clone())
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", directory.display())))?;
        let logs = Arc::new(Logs::start(store, name.clone(), Arc::clone(&findings), &tasks)?);
        let positions = Positions::open(directory)?;
        let installation = Installation::open(directory, ServiceVersion::own(&options));

        // Links and digests report to the tasks of repositories, which use them.
        let parts = Arc::new_cyclic(|weak: &Weak<Parts>| {
            let peers = Arc::new(Peers::new(
                name.clone(),
                network,
                &options,
                weak.clone(),
                Arc::clone(&findings),
                tasks.clone(),
            ));
            let weak = weak.clone();
            let on_slow_digest = Box::new(move |path: &str, took| {
                if let Some(parts) = weak.upgrade() {
                    parts.mailbox(path).post(Event::SlowDigest(took));
                }
            });
            let service = Arc::new(Service {
                calls: service::boxed(service),
                snapshots,
                digests: Digests::default(),
                sampler: Mutex::default(),
                positions,
                handlers: Handlers::default(),
                quarantine: Arc::new(Quarantine::open(directory, logs.clock.now())),
                debts: Debts::default(),
                limiter: Limiter::new(Queue::default()),
                refusing: Refusing::default(),
                last_response: Arc::default(),
                new_paths: NewPaths::default(),
                overdue: watch::Sender::default(),
                on_slow_digest,
                spool: logs.store.spool.clone(),
                name: name.clone(),
                options: Arc::clone(&options),
                findings: Arc::clone(&findings),
                clock: logs.clock,
            });
            let transfers = Transfers::new(directory, Arc::clone(&service), Arc::clone(&logs), Arc::clone(&peers));
            Parts {
                name,
                options,
                tasks,
                instance: random(),
                installation,
                logs,
                service,
                peers,
                transfers: Arc::new(transfers),
                epochs,
                supervisors,
                repositories: Repositories::default(),
                metadata: MetadataBudget::new(),
                lateness: Mutex::default(),
                refusals: Mutex::default(),
                findings,
                checks: Checks::default(),
                slow_writes: SlowWrites::default(),
                transitions: Transitions::default(),
            }
        });

        positions::report_distrust(&parts.service, "a method");
        parts.tasks.spawn(kept::report(Arc::clone(&parts.transfers)));
        scrubs::watch_damage(&parts);
        parts.tasks.spawn(survey::run(Arc::clone(&parts)));
        parts.tasks.spawn(upkeep::run(Arc::clone(&parts)));
        Ok(Self { parts, _is_open })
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
        write::write(&self.parts, path, route, id, retry, request).await
    }

    /// A linearizable read. Each part of its response is held until what it may show is confirmed.
    pub async fn read(&self, path: &str, route: Route, request: Request<Body>) -> Result<Response<Body>, Error> {
        read::read(&self.parts, path, route, request).await
    }

    /// Passes a supervisor's order to a repository.
    pub fn order(&self, path: &str, order: Order) {
        self.parts.mailbox(path).input(match order {
            Order::Fence(claim) => Input::Fence(claim),
            Order::Reply(id, reply) => Input::Reply(id, reply),
            Order::Import(claim, replaces) => Input::Import(claim, replaces),
        });
    }

    /// Supervisors get no response from this node. It counts as disconnected until it sends a message, so no call waits for it.
    pub fn mark_silent(&self, peer: Storage) {
        self.parts.peers.silent.add(peer.clone());
        self.parts.repositories.disconnected(None, &peer);
    }

    /// No write succeeds without this replica, so a rest after its failed snapshot would only prolong the outage.
    #[doc(hidden)]
    pub fn mark_needed(&self, path: &str) {
        self.parts.transfers.attempts.end_rest(path);
    }

    /// Carries out a supervisor's command.
    pub async fn command(&self, path: &str, command: Command) -> Result<(), Error> {
        let parts = &self.parts;
        match command {
            Command::CatchUp(route) => parts.call(path, Call::CatchUp(route)).next().await.map(drop),
            Command::Remove(claim) => match parts.call(path, Call::Remove(claim.clone())).next().await {
                // A restored database repeats an erasure, although the path has had another repository since.
                Err(Error::Refused(Refusal::Fenced(by)))
                    if claim.primary.is_none() && by.repository != claim.repository =>
                {
                    Ok(())
                }
                Err(Error::Refused(Refusal::Busy)) => Err(Error::Stalled(UNPROVEN_DELETION.into())),
                removed => removed.map(drop),
            },
            Command::Fence(claim) => self.submit_and_store(path, Input::Fence(claim).into()).await,
            Command::Resync => self.submit_and_store(path, Input::Resync.into()).await,
            Command::Verify(route) => match parts.service.snapshots.built_in() {
                Some(service) => scrubs::verify(parts, service, path, route).await,
                None => parts.compare(path, route, Comparison::Verification).await,
            },
            Command::Confirm(route) => {
                let mut caller = parts.call(path, Call::Read(route));
                caller.next().await?;
                caller.confirm().await
            }
        }
    }

    /// An operator has chosen this node's data, whatever it lacks. Returns when that is stored.
    #[doc(hidden)]
    pub async fn accept_loss(&self, path: &str, claim: Claim) -> Result<(), Error> {
        self.submit_and_store(path, protocol::Event::AcceptLoss(claim)).await
    }

    async fn submit_and_store(&self, path: &str, event: protocol::Event<Payload>) -> Result<(), Error> {
        let done = self.parts.mailbox(path).awaited(event);
        done.await.map_err(|_| Error::Log(Arc::new(io::Error::other("see the sidecar's log"))))
    }

    /// Must return before a supervisor reads the generations in [`Epochs`].
    pub async fn before_comparison(&self) {
        join_all(self.parts.repositories.mailboxes().into_iter().map(|of| of.awaited(Input::Comparison.into()))).await;
    }

    /// Returns when the service has finished its work and the log is synced, so that neither a restart nor a reboot costs a snapshot.
    /// Stop passing calls and streams first.
    pub async fn until_at_rest(&self) {
        let at_rest = self.parts.repositories.mailboxes().into_iter().map(|mailbox| {
            let (resting, at_rest) = oneshot::channel();
            mailbox.post(Event::Rest(resting));
            at_rest
        });
        join_all(at_rest).await;
    }

    /// What operators should know about replicas, the gravest first, with the totals of all.
    #[must_use]
    pub fn findings(&self) -> (Vec<Finding>, Totals) {
        self.parts.findings.listed()
    }

    /// For the sidecar's report.
    #[doc(hidden)]
    #[must_use]
    pub fn details(&self) -> Details {
        let mut details = Details::own();
        let log_bytes = self.parts.logs.store.entry_bytes();
        details.log_bytes = Some(log_bytes);
        details.log_limit_bytes =
            Some(trim::log_target(self.parts.logs.store.disk.room(), log_bytes).min(self.parts.options.log_bytes_max));
        details.stalls = self.parts.repositories.stalls(self.parts.now(), &self.parts.name);
        details.slow_work = self.parts.repositories.slow_work();
        details.slow_writes = self.parts.slow_writes.recent();
        details.overloads = self.parts.refusals().overloads(self.parts.now());
        details.straggler = self.parts.lateness().patience(self.parts.now()).straggler;

        details.has_digest = self.parts.service.digests.are_offered();
        let version = self.parts.options.service_version.as_ref();
        details.service_version = version.map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
        details.doubts = self.parts.checks.doubts();
        details
    }

    /// Call it every second with all nodes of the virtual storage. Once they have one version of the service, the replicas that were not
    /// compared under it are verified.
    pub(crate) fn verify_after_rollout<'a>(&self, nodes: impl Iterator<Item = &'a Storage>) {
        if self.parts.peers.service_versions.take_end_of_rollout(nodes) {
            self.parts.tasks.spawn(survey::verify_uncompared(Arc::clone(&self.parts)));
        }
    }

    /// Why the node should not serve: its log cannot be written, or its service [hangs](Engine::until_overdue).
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.parts.logs.failure().or_else(|| self.parts.service.overdue.borrow().first().cloned())
    }

    /// Returns when a call that changes data has exceeded its timeout, and says which. Its repository waits for the response all the
    /// same, or for the end of the service: the call may still take effect.
    pub async fn until_overdue(&self) -> String {
        let mut overdue = self.parts.service.overdue.subscribe();
        overdue.wait_for(|calls| !calls.is_empty()).await.map(|calls| calls[0].clone()).unwrap_or_default()
    }

    /// Tells operators why a repository does not serve, if that goes on.
    pub(crate) fn is_blocked(&self, path: &str, repository: RepositoryId, why: &str) {
        self.parts.findings.block(path, &self.parts.name, repository, why);
    }

    /// Replaces each path by the repository that this node last served there, and leaves the others out.
    pub(crate) async fn by_repository(&self, sizes: Vec<(String, u64)>) -> io::Result<Vec<(RepositoryId, u64)>> {
        let known = |store: &Store, (path, bytes): (String, u64)| {
            let claim = store.load(&path).ok()?.1.durable.fence.filter(|claim| claim.primary.is_some())?;
            Some((claim.repository, bytes))
        };
        self.parts
            .logs
            .blocking(move |store| Ok(sizes.into_iter().filter_map(|size| known(store, size)).collect()))
            .await
    }

    pub(crate) fn blocked(&self) -> BTreeSet<RepositoryId> {
        self.parts.findings.blocked()
    }

    /// Serves a stream that another engine has opened.
    pub fn accept(&self, stream: Box<dyn Stream>) {
        let parts = Arc::clone(&self.parts);
        self.parts.tasks.spawn(async move {
            let serve = |hello, stream| streams::serve(&parts, hello, stream);
            if let Err(error) = handshake::accept(&parts.peers, stream, serve).await {
                tracing::debug!(%error, "a stream of another node has failed");
            }
        });
    }

    /// Frees what idle repositories keep, so that a benchmark can measure it. Each needs the database again.
    #[doc(hidden)]
    pub fn forget_idle(&self) {
        self.parts.repositories.forget_idle();
    }

    /// The number of repositories that have a task now.
    #[must_use]
    pub fn active(&self) -> usize {
        self.parts.repositories.active()
    }
}
