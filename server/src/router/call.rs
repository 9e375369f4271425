//! What happens to one call: it finds a node, waits if there is none, and is sent again if the node surely did not apply it.

use super::{
    acknowledge::Acknowledger,
    answer::{self, Answer},
    hosts::Hosts,
    metadata::{self, APPLIED_KEY, ForWrite, PATH_KEY, READ_KEY, REQUEST_ID_KEY, applied, encoded, time_left},
    nodes::Nodes,
    options::RouterOptions,
    record::Record,
    refusal::{self, APPLIED_MISSING, NO_NODE, REPOSITORY_NOT_FOUND},
    request::{Kept, Messages},
    target,
    waiting::Waiting,
};
use crate::{background::Background, words::quoted};
use http::{HeaderMap, HeaderValue, request::Parts};
use hyper::body::Incoming;
use quorate::{
    Error, Supervisor, Written,
    actors::NodeHandle,
    fencing::{Claim, FenceRefusal},
    rules::{
        cache::lookup::Freshness,
        election::{Primary, Target},
        epoch::Epoch,
        health::error_tracker::Traffic,
        ids::{NodeId, RelativePath, VirtualStorage},
    },
    store::{NewRepository, Refused},
    transport::grpc::{CORRELATION_ID_KEY, NodeChannel, never_arrived},
};
use std::{
    future::poll_fn,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status, body::Body};
use tonic_health::{ServingStatus, pb::health_server::HealthServer, server::HealthService};
use tower::Service as _;
use uuid::Uuid;

/// The first pause before a call is sent to the same node again, and the longest. A new primary ends it.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(100));
/// The longest time for which a call can wait, whatever its client says.
const LONGEST: Duration = Duration::from_secs(3_600);

/// What all threads share.
#[derive(Clone)]
pub(super) struct Shared {
    supervisor: Supervisor,
    options: Arc<RouterOptions>,
    hosts: Hosts,
    acknowledger: Acknowledger,
    waiting: Arc<Waiting>,
    kept: Kept,
}

impl Shared {
    /// `thread` is where writes are acknowledged.
    pub(super) fn new(
        supervisor: Supervisor,
        options: RouterOptions,
        waiting: Arc<Waiting>,
        thread: &Background,
    ) -> Self {
        let (hosts, acknowledger) = (Hosts::new(supervisor.clone()), Acknowledger::new(&supervisor, thread));
        Self { supervisor, options: Arc::new(options), hosts, acknowledger, waiting, kept: Kept::default() }
    }
}

/// Answers the calls of one thread.
pub(super) struct Calls {
    shared: Shared,
    nodes: Nodes,
    health: HealthServer<HealthService>,
    /// Counts reads, to take the replicas in turn.
    turn: AtomicUsize,
    /// A random number and a counter, for the names of calls. A random name for each would cost a system call.
    ids: (u64, AtomicU64),
}

impl Deref for Calls {
    type Target = Shared;
    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// One call.
struct Call {
    head: Parts,
    messages: Messages,
    target: Target,
    virtual_storage: VirtualStorage,
    path: RelativePath,
    is_repeatable: bool,
    /// When its client gives up.
    deadline: Instant,
    /// When the router gives up to find a node.
    until: Instant,
}

/// Why a node did not answer a call.
struct Failed {
    status: Status,
    may_be_applied: bool,
    /// An epoch that the node knows, of a later primary.
    known: Option<Epoch>,
}

impl Failed {
    fn before(status: Status) -> Self {
        Self { status, may_be_applied: false, known: None }
    }
    fn after(status: Status) -> Self {
        Self { status, may_be_applied: true, known: None }
    }
    /// The end of an attempt without an answer.
    fn of(status: Status, messages: &Messages) -> Self {
        Self { may_be_applied: messages.withdraw() && !never_arrived(&status), status, known: None }
    }
}

impl Calls {
    /// Must be called within the thread's runtime.
    pub(super) fn new(shared: Shared) -> Self {
        let supervisor = shared.supervisor.clone();
        let (reporter, _) = tonic_health::server::health_reporter();
        let (ended, health) = (supervisor.until_ended(), reporter.clone());
        tokio::spawn(async move {
            ended.await;
            // Load balancers then use another router.
            health.set_service_status("", ServingStatus::NotServing).await;
        });
        Self {
            nodes: Nodes::new(supervisor),
            shared,
            health: HealthServer::new(HealthService::from_health_reporter(reporter)),
            turn: AtomicUsize::new(0),
            ids: (Uuid::new_v4().as_u64_pair().0, AtomicU64::new(0)),
        }
    }

    fn next_id(&self) -> HeaderValue {
        let (random, count) = (self.ids.0, self.ids.1.fetch_add(1, Ordering::Relaxed));
        encoded(&format!("{random:016x}{count:016x}"))
    }

    pub(super) async fn answer(&self, request: http::Request<Incoming>) -> http::Response<Body> {
        let Some(kind) = self.options.kind(request.uri().path()) else {
            return self.about_the_server(request).await.unwrap_or_else(Status::into_http);
        };
        let mut record = Record::new(self.supervisor.meter().clone(), kind);
        let answered = async {
            let call = self.received(request).await?;
            match kind {
                Traffic::Read => self.read(&call, &mut record).await,
                Traffic::Write => self.write(&call, &mut record).await,
            }
        };
        answered.await.unwrap_or_else(|status| {
            record.end(status.code());
            status.into_http()
        })
    }

    /// Health checks are answered here. Reflection is about the nodes' services, so any healthy node answers.
    async fn about_the_server(&self, request: http::Request<Incoming>) -> Result<http::Response<Body>, Status> {
        if request.uri().path().starts_with("/grpc.health.v1.Health/") {
            let Ok(answer) = self.health.clone().call(request).await;
            return Ok(answer);
        }
        let nodes = self.supervisor.nodes();
        let node = nodes.iter().find(|node| node.is_healthy());
        let node = node.ok_or_else(|| refusal::status(Code::Unavailable, NO_NODE, "no node is healthy"))?;
        let mut connection = self.nodes.connection(node, true, false)?;
        poll_fn(|cx| connection.poll_ready(cx)).await?;
        let answer = connection.call(request.map(Body::new)).await?;
        Ok(answer.map(Body::new))
    }

    async fn received(&self, request: http::Request<Incoming>) -> Result<Call, Status> {
        let (mut head, body) = request.into_parts();
        let messages = Messages::new(body, self.kept.clone());
        let virtual_storage = target::virtual_storage(&head.headers, &self.supervisor.config())?;
        let path = match (target::named(&head.headers, &self.options)?, &self.options.field) {
            (Some(path), _) => Some(path),
            (None, Some(field)) => target::in_message(&messages.first().await?, &head.headers, field)?,
            (None, None) => None,
        };
        let path = path.ok_or_else(|| target::missing(&self.options))?;
        head.headers.insert(PATH_KEY, encoded(path.as_str()));
        let id = head.headers.get(REQUEST_ID_KEY).cloned().unwrap_or_else(|| self.next_id());
        head.headers.entry(CORRELATION_ID_KEY).or_insert_with(|| id.clone());
        head.headers.insert(REQUEST_ID_KEY, id);
        let now = Instant::now();
        let deadline = now + time_left(&head.headers).unwrap_or(LONGEST).min(LONGEST);
        Ok(Call {
            is_repeatable: self.options.is_repeatable(head.uri.path()),
            target: Target::Path(virtual_storage.clone(), path.clone()),
            until: deadline.min(now + self.options.hold),
            head,
            messages,
            virtual_storage,
            path,
            deadline,
        })
    }

    async fn write(&self, call: &Call, record: &mut Record) -> Result<http::Response<Body>, Status> {
        let (mut pause, mut later_than) = (PAUSES.0, None);
        loop {
            let primary = self.primary(call, later_than, &mut pause, true).await?;
            let failed = match self.write_to(call, &primary, record).await {
                Ok(answer) => return Ok(answer),
                Err(failed) => failed,
            };
            let is_late = !call.messages.are_kept() || Instant::now() >= call.until;
            if failed.may_be_applied && (is_late || !call.is_repeatable) {
                return Err(refusal::outcome_unknown(failed.status));
            }
            if is_late {
                return Err(refusal::no_node(&failed.status));
            }
            record.repeated();
            later_than = failed.known.max(primary.epoch);
        }
    }

    /// The primary, after a wait if there is none. `later_than`: the epoch under which the call has just failed. The same primary is
    /// returned after a pause, because its node may serve again.
    async fn primary(
        &self,
        call: &Call,
        later_than: Option<Epoch>,
        pause: &mut Duration,
        creates: bool,
    ) -> Result<Arc<Primary>, Status> {
        if later_than.is_none() {
            match self.supervisor.lookup(&call.target, Freshness::Cached).await {
                Ok(found) => return Ok(found.primary),
                Err(Error::RepositoryNotFound) if creates && self.options.create => self.create(call).await?,
                Err(error) if !error.is_retryable() => return Err(self.refused(&error, call)),
                Err(_) => {}
            }
        }
        let _waits = self.waiting.begin(&call.target)?;
        let later = later_than.and_then(|epoch| Epoch::from_i64(epoch.to_i64() + 1).ok());
        if later.is_some() {
            let wait = (*pause).min(call.until.saturating_duration_since(Instant::now()));
            *pause = (*pause * 2).min(PAUSES.1);
            if let Ok(found) = self.supervisor.await_primary(&call.target, later, wait).await {
                return Ok(found.primary);
            }
        }
        let left = call.until.saturating_duration_since(Instant::now());
        let found = self.supervisor.await_primary(&call.target, None, left).await;
        found.map(|found| found.primary).map_err(|error| match error {
            error if error.is_retryable() => refusal::no_node(&refusal::of(&error)),
            error => self.refused(&error, call),
        })
    }

    fn refused(&self, error: &Error, call: &Call) -> Status {
        let Error::RepositoryNotFound = error else { return refusal::of(error) };
        let path = call.path.as_str();
        let message = format!(
            "repository {path:?} is not recorded: add it with `quorate repo add {} --reason TEXT`, or set `create = true` for the \
             router, so that the first write adds it",
            quoted(path)
        );
        refusal::status(Code::NotFound, REPOSITORY_NOT_FOUND, message)
    }

    async fn create(&self, call: &Call) -> Result<(), Status> {
        let config = self.supervisor.config();
        let here = config.virtual_storages.iter().filter(|of| of.name == call.virtual_storage);
        let storages = here.flat_map(|of| of.nodes.iter().map(|node| node.storage.clone())).collect();
        let new = NewRepository::new(call.virtual_storage.clone(), call.path.clone(), storages);
        match self.supervisor.repository_create(&new).await {
            // Another call was faster.
            Ok(_) | Err(Error::Refused(Refused::PathTaken)) => Ok(()),
            Err(error) => Err(refusal::of(&error)),
        }
    }

    /// Sends a write to the primary, and lets its client know that it succeeded only after the database has acknowledged it.
    async fn write_to(
        &self,
        call: &Call,
        primary: &Arc<Primary>,
        record: &mut Record,
    ) -> Result<http::Response<Body>, Failed> {
        let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        let node = self.supervisor.node(&node).ok_or(Error::PrimaryNotConfigured(node));
        let node = node.map_err(|error| Failed::before(refusal::of(&error)))?;
        let hosts = self.hosts.of(&call.target).await;
        let others = hosts.iter().filter(|storage| **storage != primary.storage);
        let others = others.map(|storage| NodeId::new(primary.virtual_storage.clone(), storage.clone()));
        let others = others.filter_map(|node| self.supervisor.node(&node).filter(NodeHandle::is_healthy));
        let write = ForWrite::new(others, self.options.copies, hosts.len());
        write.check(self.hosts.up_to_date(&call.target).await).map_err(Failed::before)?;
        let mut answer = self.send(call, primary, &node, Some(&write), record).await?;
        if call.is_repeatable {
            answer.finish().await.map_err(Failed::after)?;
        }
        if let Some((status, _)) = answer.end().filter(|(status, _)| status.code() != Code::Ok) {
            if FenceRefusal::refused_by(&status).as_ref() == Some(&primary.storage) {
                return Err(Failed { known: refusal::known_epoch(&status), ..Failed::before(status) });
            }
            if call.is_repeatable && status.code() == Code::Unavailable {
                return Err(Failed::after(status));
            }
        }
        let (acknowledger, head) = (self.acknowledger.clone(), answer.head.headers.clone());
        let (primary, copies, until) = (Arc::clone(primary), self.options.copies, call.until);
        let (hosts, target) = (self.hosts.clone(), call.target.clone());
        let acknowledge = async move |trailers: &HeaderMap| {
            let applied = applied(trailers).or_else(|| applied(&head)).ok_or_else(|| {
                let what = format!(
                    "{} did not say in the trailer `{APPLIED_KEY}` which storages applied the write, so it does not count",
                    primary.storage
                );
                refusal::status(Code::FailedPrecondition, APPLIED_MISSING, what)
            })?;
            let mut write = Written::new(Primary::clone(&primary), applied);
            write.copies = copies;
            let acknowledged = acknowledger.acknowledge(write, until).await;
            hosts.doubt(
                &target,
                acknowledged.as_ref().is_err_and(|error| matches!(**error, Error::TooFewCopies { .. })),
            );
            acknowledged.map_err(|error| refusal::outcome_unknown(Status::aborted(error.to_string())))
        };
        if let Some((status, trailers)) = answer.end()
            && call.is_repeatable
            && status.code() == Code::Ok
        {
            let began = Instant::now();
            acknowledge(trailers).await.map_err(Failed::after)?;
            record.added(began.elapsed());
            let mut record = record.take();
            return Ok(answer.pass_on(async move |last| ended(last, &mut record)));
        }
        call.messages.forget();
        let mut record = record.take();
        Ok(answer.pass_on(async move |last| {
            let is_ok = last.as_ref().is_ok_and(|trailers| {
                Status::from_header_map(trailers).is_some_and(|status| status.code() == Code::Ok)
            });
            let last = match last {
                Ok(trailers) if is_ok => {
                    let began = Instant::now();
                    let acknowledged = acknowledge(&trailers).await;
                    record.added(began.elapsed());
                    acknowledged.map(|()| trailers)
                }
                Err(status) if never_arrived(&status) => Err(status),
                Err(status) => Err(refusal::outcome_unknown(status)),
                Ok(trailers) => Ok(trailers),
            };
            ended(last, &mut record)
        }))
    }

    /// Sends a read to an up-to-date replica, and to another one if that fails before its first message.
    async fn read(&self, call: &Call, record: &mut Record) -> Result<http::Response<Body>, Status> {
        let (mut pause, mut later_than, mut tried) = (PAUSES.0, None, Vec::new());
        let wants_primary = match target::value(&call.head.headers, READ_KEY)?.as_deref() {
            None => false,
            Some("primary") => true,
            Some(other) => {
                return Err(refusal::invalid(format!("`{READ_KEY}` {other:?} is not allowed: it must be `primary`")));
            }
        };
        loop {
            let mut primary = if wants_primary || later_than.is_some() {
                self.primary(call, later_than, &mut pause, false).await?
            } else {
                self.last_primary(call, &mut pause).await?
            };
            let mut nodes = if wants_primary { Vec::new() } else { self.replicas(call).await };
            if nodes.is_empty() {
                if !wants_primary {
                    // The recorded primary may lack writes. A lookup names none that does.
                    primary = self.primary(call, None, &mut pause, false).await?;
                }
                nodes.extend(
                    self.supervisor.node(&NodeId::new(primary.virtual_storage.clone(), primary.storage.clone())),
                );
            }
            nodes.retain(|node| !tried.contains(node.node()));
            let turn = self.turn.fetch_add(1, Ordering::Relaxed).checked_rem(nodes.len()).unwrap_or(0);
            let Some(node) = nodes.get(turn) else {
                // All have failed. One of them may serve again soon.
                let _waits = self.waiting.begin(&call.target)?;
                sleep_until(call.until.min(Instant::now() + pause)).await;
                pause = (pause * 2).min(PAUSES.1);
                tried.clear();
                continue;
            };
            let failed = match self.send(call, &primary, node, None, record).await {
                Ok(answer) => match answer.end().map(|(status, _)| status) {
                    Some(status)
                        if status.code() == Code::Unavailable || FenceRefusal::refused_by(&status).is_some() =>
                    {
                        Failed { known: refusal::known_epoch(&status), ..Failed::before(status) }
                    }
                    Some(_) | None => {
                        call.messages.forget();
                        let mut record = record.take();
                        return Ok(answer.pass_on(async move |last| ended(last, &mut record)));
                    }
                },
                Err(failed) => failed,
            };
            if !call.messages.are_kept() || Instant::now() >= call.until {
                return Err(refusal::no_node(&failed.status));
            }
            record.repeated();
            // The node knows a later primary than this supervisor, so the epoch was wrong and not the node.
            later_than = failed.known.and_then(|known| Epoch::from_i64(known.to_i64() - 1).ok());
            if later_than.is_none() || wants_primary {
                tried.push(node.node().clone());
            }
        }
    }

    async fn replicas(&self, call: &Call) -> Vec<NodeHandle<NodeChannel>> {
        self.supervisor.synced_nodes(&call.target).await.unwrap_or_default()
    }

    /// The primary whose epoch a read carries. The recorded one will do while no node can take over: replicas can still be read.
    async fn last_primary(&self, call: &Call, pause: &mut Duration) -> Result<Arc<Primary>, Status> {
        match self.supervisor.lookup(&call.target, Freshness::Cached).await {
            Ok(found) => return Ok(found.primary),
            Err(error)
                if !error.is_retryable() && error.grpc_code() != quorate::error::GrpcCode::FailedPrecondition =>
            {
                return Err(self.refused(&error, call));
            }
            Err(_) => {}
        }
        if let Ok(read) = self.supervisor.repository(&call.target).await
            && let Some(storage) = read.facts.primary.clone()
        {
            return Ok(Arc::new(read.facts.led_by(storage, read.facts.epoch)));
        }
        self.primary(call, None, pause, false).await
    }

    /// Sends the call to a node, under the epoch of this primary. Returns the beginning of the answer.
    async fn send(
        &self,
        call: &Call,
        primary: &Primary,
        node: &NodeHandle<NodeChannel>,
        write: Option<&ForWrite>,
        record: &mut Record,
    ) -> Result<Answer, Failed> {
        record.sent(node.node());
        let claim = Claim::of(primary).map_err(|error| Failed::before(refusal::invalid(error.to_string())))?;
        let mut head = call.head.clone();
        let main = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
        let main = self.supervisor.node(&main).map(|node| (node, self.supervisor.epoch_log(primary)));
        let left = call.deadline.saturating_duration_since(Instant::now());
        metadata::set(&mut head.headers, &claim, main.as_ref(), write, left);
        let is_short = call.messages.are_short().await;
        let gone = || Failed::before(Status::unavailable("the messages of the call are no longer kept"));
        let request = http::Request::from_parts(head, call.messages.again().ok_or_else(gone)?);
        let mut connection = self.nodes.connection(node, is_short, record.is_repeated()).map_err(Failed::before)?;
        let failed = |status| Failed::of(status, &call.messages);
        poll_fn(|cx| connection.poll_ready(cx)).await.map_err(failed)?;
        let answering = connection.call(request);
        // The calls of a node that is voted down are ended once, and this one may have begun just after that.
        if self.nodes.is_down(node.node()) {
            return Err(failed(Status::unavailable(format!("{} was voted down", node.storage()))));
        }
        Answer::begin(answering.await.map_err(failed)?).await.map_err(failed)
    }
}

/// The end of an answer, for its client and for the metrics.
fn ended(last: Result<HeaderMap, Status>, record: &mut Record) -> HeaderMap {
    let trailers = last.unwrap_or_else(|status| answer::trailers(&status));
    record.end(Status::from_header_map(&trailers).map_or(Code::Unknown, |status| status.code()));
    trailers
}
