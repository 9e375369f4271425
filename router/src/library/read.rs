//! A read at a replica that the database knows to be up to date. Sidecars also serve such reads, for `quorate-read: replica`.

use super::{attempt::unconfirmed, read_quorum::Confirmations};
use crate::{
    call::{
        Call, Failed,
        context::Calls,
        response::{self, Response},
    },
    decision::{Failure, Wait},
    metadata::Route,
    refusal::{self, REPLICA_OUTDATED},
};
use futures_util::future::BoxFuture;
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
use tonic::{Code, Status};

/// Age from which a read is watched for its replica to become outdated. Shorter ones pay nothing for it.
const WATCHED_FROM: Duration = Duration::from_millis(50);
/// A stream from an outdated replica goes on while it delivers this many bytes a second: it is a download, and no watch.
const DOWNLOAD_MIN: usize = 64 * 1_024;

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

/// The state of one read across its attempts.
#[derive(Default)]
pub(crate) struct ReadAttempts {
    /// The nodes that have failed since the last backoff.
    tried: Vec<NodeId>,
    /// The nodes whose service has failed this read. Each is asked once.
    failed: Vec<NodeId>,
    /// [`Replicas::stale`] of the current attempt.
    pub(crate) stale: Option<Duration>,
    /// Bytes that the client has got.
    pub(crate) delivered: Arc<AtomicUsize>,
    /// Ends when the node of the current attempt has stopped receiving writes.
    pub(crate) outdated: Option<BoxFuture<'static, Status>>,
}

impl ReadAttempts {
    /// Forgets the replica of the last attempt, because the next attempt uses another protocol.
    pub(crate) fn leave_replica(&mut self) {
        self.stale = None;
        self.outdated = None;
    }

    pub(crate) async fn try_once(
        &mut self,
        reads: &Reads,
        call: &mut Call,
        wants_primary: bool,
    ) -> Result<Response, Failed> {
        let Replicas { primary, is_source, mut nodes, stale } = reads.replicas(call, wants_primary).await?;
        if nodes.iter().all(|node| self.tried.contains(node.node())) {
            self.tried.clear();
        }
        nodes.retain(|node| !self.tried.contains(node.node()));
        let turn = reads.turn.fetch_add(1, Ordering::Relaxed).checked_rem(nodes.len()).unwrap_or(0);
        let Some(node) = nodes.get(turn) else {
            let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
            return Err(Failed::new(Failure::Refused, refusal::of(&Error::PrimaryNotConfigured(node))));
        };

        self.stale = stale;
        let outdated = Box::pin(reads.outdated(&call.target, node.storage(), Arc::clone(&self.delivered)));
        let sent = tokio::select! {
            biased;
            sent = reads.calls.send(call, node, Route::of_read(&primary, is_source)) => sent,
            status = self.outdated.insert(outdated) => return Err(Failed::new(Failure::Final, status)),
        };

        // The service's own failure passes if no other replica is left to ask.
        let is_last = self.failed.contains(node.node()) || !call.body.can_replay() || nodes.len() == 1;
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
            Err(failed) if refusal::is_reset(&failed.status) && !call.is_expired() => {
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

/// Chooses the replicas for the reads of one thread.
pub(crate) struct Reads {
    pub(crate) calls: Arc<Calls>,
    pub(crate) confirmations: Arc<Confirmations>,
    /// Counts reads, to take the replicas in turn.
    pub(crate) turn: AtomicUsize,
}

impl Reads {
    async fn replicas(&self, call: &Call, wants_primary: bool) -> Result<Replicas, Failed> {
        let freshness = if wants_primary { Freshness::Latest } else { Freshness::Cached };
        let mut replicas = match self.calls.supervisor.lookup(&call.target, freshness).await {
            Ok(found) => self.led_by(&call.target, found, wants_primary).await,
            Err(error) if wants_primary => return Err(self.calls.without_fit_primary(call, &error).await),
            Err(error) => {
                self.without_primary(&call.target, &error).await.ok_or_else(|| Failed::of(&error, &call.path))?
            }
        };
        if replicas.stale.is_some() {
            if wants_primary || !self.calls.options.stale_reads {
                return Err(unconfirmed(&self.calls, call));
            }
            let confirmed =
                Box::pin(self.confirmations.confirm(&self.calls, &call.target, &replicas.primary, &replicas.nodes))
                    .await;
            replicas.nodes = vec![confirmed.ok_or_else(|| unconfirmed(&self.calls, call))?];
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
            if is_alone { Vec::new() } else { self.calls.supervisor.synced_nodes(target).await.unwrap_or_default() };
        let is_source = is_confirmed && nodes.iter().any(|node| *node.storage() == primary.storage);
        if nodes.is_empty() {
            // A lookup names no primary that lacks writes.
            nodes.extend(
                self.calls.supervisor.node(&NodeId::new(primary.virtual_storage.clone(), primary.storage.clone())),
            );
        }
        Replicas { primary, is_source, nodes, stale: (!is_confirmed).then_some(age) }
    }

    fn has_missed_no_check(&self, age: Duration) -> bool {
        let feed = &self.calls.supervisor.config().feed;
        age <= feed.check.max(feed.poll) * 2
    }

    /// Whether the cached replicas are current. After a partition the database responds before the change feed has caught up.
    fn knows_replicas(&self) -> bool {
        self.calls.supervisor.feed_lag().is_some_and(|lag| self.has_missed_no_check(lag))
    }

    /// While no node can take over, up-to-date replicas can still be read under the recorded epoch. Its primary may lack writes.
    async fn without_primary(&self, target: &Target, error: &Error) -> Option<Replicas> {
        if !error.is_retryable() && error.grpc_code() != GrpcCode::FailedPrecondition {
            return None;
        }
        let facts = self.calls.supervisor.repository(target).await.ok()?.facts;
        let primary = Arc::new(facts.led_by(facts.primary.clone()?, facts.epoch));
        if !self.knows_replicas() {
            return None;
        }
        let nodes = self.calls.supervisor.synced_nodes(target).await.ok().filter(|nodes| !nodes.is_empty())?;
        let stale = self.calls.supervisor.stale_database().map(|_| Duration::ZERO);
        Some(Replicas { primary, is_source: false, nodes, stale })
    }

    /// Returns when a replica has missed a write, and the read there is no download: a watch would stay silent for ever.
    fn outdated(
        &self,
        target: &Target,
        storage: &Storage,
        delivered: Arc<AtomicUsize>,
    ) -> impl Future<Output = Status> + use<> {
        let (supervisor, target, storage) = (self.calls.supervisor.clone(), target.clone(), storage.clone());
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
