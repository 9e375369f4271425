//! A read goes to an up-to-date replica, and to another one if that fails before its first message. With sidecars it goes to the primary,
//! unless the client takes any replica.

use super::{
    Phase,
    call::{Call, Failed, Interruption},
    decision::{Failure, Wait},
    metadata::{READ_KEY, Route, STALE_KEY},
    refusal::{self, REPLICA_OUTDATED},
    response::{self, Ending, Next, Response},
    service::Calls,
    sidecar::{self, Attempts},
    target,
    waiting::millis,
};
use futures_util::future::BoxFuture;
use http::HeaderMap;
use quorate::{
    Error,
    actors::NodeHandle,
    error::GrpcCode,
    fencing::FenceRefusal,
    messages::election::PrimaryAnswer,
    rules::{
        cache::lookup::{Freshness, Source},
        election::{Primary, Target},
        ids::{NodeId, Storage},
    },
    transport::grpc::NodeChannel,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::time::sleep;
use tonic::{Code, Status, body::Body};

/// Age from which a read is watched for its replica to become outdated. Shorter ones pay nothing for it.
const WATCHED_FROM: Duration = Duration::from_millis(50);
/// A stream from an outdated replica goes on while it delivers this many bytes a second: it is a download, and no watch.
const DOWNLOAD_MIN: usize = 64 * 1_024;

/// Where a client wants to read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wish {
    Primary,
    Replica,
}

/// Where a read can go.
struct Replicas {
    /// The primary whose epoch the read carries.
    primary: Arc<Primary>,
    /// Whether the database says that the primary is up to date, so that replicas may copy from it.
    is_source: bool,
    nodes: Vec<NodeHandle<NodeChannel>>,
    /// The age of this knowledge, if the database has not confirmed it lately.
    stale: Option<Duration>,
}

/// A read in progress.
pub(super) struct Read {
    calls: Arc<Calls>,
    call: Call,
    attempts: Attempts,
    /// The nodes that have failed since the last pause.
    tried: Vec<NodeId>,
    /// The nodes whose service has failed this read. Each is asked once.
    failed: Vec<NodeId>,
    stale: Option<Duration>,
    /// Bytes that the client has got.
    delivered: Arc<AtomicUsize>,
    /// Ends when the node of the current attempt has stopped receiving writes.
    outdated: BoxFuture<'static, Status>,
}

impl Read {
    pub(super) fn new(calls: Arc<Calls>, call: Call, attempts: Attempts) -> Self {
        let (tried, failed, stale, delivered) = Default::default();
        Self { calls, call, attempts, tried, failed, stale, delivered, outdated: Box::pin(std::future::pending()) }
    }

    pub(super) async fn respond(mut self) -> http::Response<Body> {
        let mut interruption = Box::pin(self.calls.interruption(self.call.deadline, Phase::EndsReads));
        let responded = tokio::select! {
            biased;
            responded = self.until_response() => responded,
            why = &mut interruption => Err(why.status(false)),
        };
        match responded {
            Ok(response) => {
                self.call.body.commit();
                response.pass_on(Responding { read: self, interruption }).await
            }
            Err(status) => {
                self.call.record.end(status.code());
                status.into_http()
            }
        }
    }

    /// Retries until a response is worth passing on.
    async fn until_response(&mut self) -> Result<Response, Status> {
        let wish = match target::value(&self.call.head.headers, READ_KEY)?.as_deref() {
            None => None,
            Some("primary") => Some(Wish::Primary),
            Some("replica") => Some(Wish::Replica),
            Some(other) => {
                let why = format!("`{READ_KEY}` {other:?} is not allowed: it must be `primary` or `replica`");
                return Err(refusal::invalid(why));
            }
        };
        loop {
            match self.try_once(wish).await {
                Ok(response) => return Ok(response),
                Err(failed) => self.calls.before_retry(&mut self.call, failed, false).await?,
            }
        }
    }

    async fn try_once(&mut self, wish: Option<Wish>) -> Result<Response, Failed> {
        let (calls, wants_primary) = (Arc::clone(&self.calls), wish == Some(Wish::Primary));
        if wish != Some(Wish::Replica)
            && let Some(route) = calls.sidecar_route(&self.call, false).await?
        {
            (self.stale, self.outdated) = (None, Box::pin(std::future::pending()));
            return calls.try_sidecar(&mut self.call, &mut self.attempts, &route, false).await;
        }
        let Replicas { primary, is_source, mut nodes, stale } = calls.replicas(&self.call, wants_primary).await?;
        if nodes.iter().all(|node| self.tried.contains(node.node())) {
            self.tried.clear();
        }
        nodes.retain(|node| !self.tried.contains(node.node()));
        let turn = calls.turn.fetch_add(1, Ordering::Relaxed).checked_rem(nodes.len()).unwrap_or(0);
        let Some(node) = nodes.get(turn) else {
            let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
            return Err(Failed::new(Failure::Refused, refusal::of(&Error::PrimaryNotConfigured(node))));
        };
        self.stale = stale;
        self.outdated = Box::pin(calls.outdated(&self.call.target, node.storage(), Arc::clone(&self.delivered)));
        let sent = tokio::select! {
            biased;
            sent = calls.send(&mut self.call, node, Route::of_read(&primary, is_source)) => sent,
            status = &mut self.outdated => return Err(Failed::new(Failure::Final, status)),
        };
        // The service's own failure passes if no other replica is left to ask.
        let is_last = self.failed.contains(node.node()) || !self.call.body.can_replay() || nodes.len() == 1;
        let mut failed = match sent {
            Ok(response) => {
                let error = response.trailers().filter(|trailers| response::code(trailers) != Code::Ok);
                match error.map(response::status) {
                    Some(status) if FenceRefusal::refused_by(&status).is_some() => {
                        Failed::new(Failure::Refused, status)
                    }
                    Some(status) if status.code() == Code::Unavailable && !is_last => {
                        self.failed.push(node.node().clone());
                        Failed::new(Failure::Refused, status)
                    }
                    Some(_) | None => return Ok(response),
                }
            }
            Err(failed) if refusal::is_reset(&failed.status) && !self.call.is_expired() => {
                self.failed.push(node.node().clone());
                if is_last { Failed::new(Failure::Final, failed.status) } else { failed }
            }
            Err(failed) => failed,
        };
        let known = refusal::known_epoch(&failed.status);
        if known.is_none() {
            self.tried.push(node.node().clone());
        }
        failed.wait = Wait::after_read(primary.epoch.filter(|_| wants_primary), known, nodes.len() > 1);
        Err(failed)
    }
}

/// A read whose response is on its way to the client.
struct Responding {
    read: Read,
    interruption: BoxFuture<'static, Interruption>,
}

impl Ending for Responding {
    async fn next(&mut self, response: &mut Response) -> Next {
        let next = tokio::select! {
            biased;
            next = response.next() => next,
            why = &mut self.interruption => return Next::End(Err(why.status(false))),
            status = &mut self.read.outdated => return Next::End(Err(status)),
        };
        match next {
            Next::Data(data) => {
                self.read.delivered.fetch_add(data.len(), Ordering::Relaxed);
                Next::Data(data)
            }
            Next::End(Err(_)) if self.read.call.is_expired() => Next::End(Err(refusal::deadline_exceeded())),
            Next::End(Ok(trailers)) if sidecar::outcome(&trailers).is_some() => {
                let why = format!("{}: begin the call again", response::status(&trailers).message());
                Next::End(Err(refusal::status(Code::Unavailable, REPLICA_OUTDATED, why)))
            }
            Next::End(last) => Next::End(last.map_err(refusal::broken)),
        }
    }

    async fn end(mut self, last: Result<HeaderMap, Status>, response: &mut Response) -> Result<HeaderMap, Status> {
        self.read.call.record.end(last.as_ref().map_or_else(Status::code, response::code));
        let mut trailers = match last {
            Err(status) if status.code() == Code::Unavailable && response.is_within_message() => {
                return Err(response::reset_as_unavailable(status));
            }
            last => last.unwrap_or_else(|status| response::trailers(&status)),
        };
        if let Some(age) = self.read.stale {
            trailers.insert(STALE_KEY, millis(age).into());
        }
        Ok(trailers)
    }
}

impl Calls {
    async fn replicas(&self, call: &Call, wants_primary: bool) -> Result<Replicas, Failed> {
        let freshness = if wants_primary { Freshness::Latest } else { Freshness::Cached };
        let mut replicas = match self.supervisor.lookup(&call.target, freshness).await {
            Ok(found) => self.led_by(&call.target, found, wants_primary).await,
            Err(error) if wants_primary => return Err(self.without_fit_primary(call, &error).await),
            Err(error) => {
                self.without_primary(&call.target, &error).await.ok_or_else(|| Failed::of(&error, &call.path))?
            }
        };
        if replicas.stale.is_some() {
            if wants_primary || !self.options.stale_reads {
                return Err(self.unconfirmed(call));
            }
            let confirmed =
                Box::pin(self.confirmed_by_read_quorum(&call.target, &replicas.primary, &replicas.nodes)).await;
            replicas.nodes = vec![confirmed.ok_or_else(|| self.unconfirmed(call))?];
        }
        Ok(replicas)
    }

    async fn led_by(&self, target: &Target, found: PrimaryAnswer, wants_primary: bool) -> Replicas {
        let PrimaryAnswer { primary, age, source } = found;
        let is_confirmed = match source {
            Source::Fresh => true,
            Source::Memory => self.has_missed_no_check(age),
            Source::Failsafe | Source::Behind => false,
        };
        let is_alone = wants_primary || (source == Source::Fresh && !self.knows_replicas());
        let mut nodes =
            if is_alone { Vec::new() } else { self.supervisor.synced_nodes(target).await.unwrap_or_default() };
        let is_source = is_confirmed && nodes.iter().any(|node| *node.storage() == primary.storage);
        if nodes.is_empty() {
            // A lookup names no primary that lacks writes.
            nodes.extend(self.supervisor.node(&NodeId::new(primary.virtual_storage.clone(), primary.storage.clone())));
        }
        Replicas { primary, is_source, nodes, stale: (!is_confirmed).then_some(age) }
    }

    fn has_missed_no_check(&self, age: Duration) -> bool {
        let feed = &self.supervisor.config().feed;
        age <= feed.check.max(feed.poll) * 2
    }

    /// Whether the cached replicas are current. After a partition the database responds before the change feed has caught up.
    fn knows_replicas(&self) -> bool {
        self.supervisor.feed_lag().is_some_and(|lag| self.has_missed_no_check(lag))
    }

    /// While no node can take over, up-to-date replicas can still be read under the recorded epoch. Its primary may lack writes.
    async fn without_primary(&self, target: &Target, error: &Error) -> Option<Replicas> {
        if !error.is_retryable() && error.grpc_code() != GrpcCode::FailedPrecondition {
            return None;
        }
        let facts = self.supervisor.repository(target).await.ok()?.facts;
        let primary = Arc::new(facts.led_by(facts.primary.clone()?, facts.epoch));
        if !self.knows_replicas() {
            return None;
        }
        let nodes = self.supervisor.synced_nodes(target).await.ok().filter(|nodes| !nodes.is_empty())?;
        let stale = self.supervisor.stale_database().map(|_| Duration::ZERO);
        Some(Replicas { primary, is_source: false, nodes, stale })
    }

    /// Returns when a replica has missed a write, and the read there is no download: a watch would stay silent for ever.
    fn outdated(
        &self,
        target: &Target,
        storage: &Storage,
        delivered: Arc<AtomicUsize>,
    ) -> impl Future<Output = Status> + use<> {
        let (supervisor, target, storage) = (self.supervisor.clone(), target.clone(), storage.clone());
        async move {
            sleep(WATCHED_FROM).await;
            Box::pin(supervisor.until_outdated(&target, &storage)).await;
            delivered.store(0, Ordering::Relaxed);
            loop {
                sleep(Duration::from_secs(1)).await;
                if delivered.swap(0, Ordering::Relaxed) < DOWNLOAD_MIN {
                    let why = format!("{storage} has missed a write of this repository: begin the call again");
                    return refusal::status(Code::Unavailable, REPLICA_OUTDATED, why);
                }
            }
        }
    }
}
