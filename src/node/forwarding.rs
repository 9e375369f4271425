//! What a primary does with its replicas: has them catch up, forwards writes, and knows which of them are in sync.

use super::{
    CatchUpRequest, Repository, Source,
    generated::node_client::NodeClient,
    metadata::CallMetadata,
    peers::{Peers, ReplicaChannel},
};
use crate::{
    fencing::Claim,
    rules::{epoch::Epoch, replication::WriteTimes},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::HeaderMap;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    task::{JoinHandle, JoinSet},
    time::{Instant, timeout, timeout_at},
};
use tonic::{Code, Status};

/// How long a write waits until enough replicas have caught up.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(1);
/// How much longer it waits for the other replicas, which would otherwise miss the write.
const OTHERS_CAUGHT_UP_WITHIN: Duration = Duration::from_millis(200);
/// How long a replica for which a write waits may leave pings unanswered.
const SILENT_AFTER: Duration = Duration::from_millis(1_500);

/// The replicas that have confirmed the last write of this epoch, or have caught up since.
#[derive(Default)]
pub(super) struct InSync {
    pub(super) epoch: Option<Epoch>,
    pub(super) storages: BTreeSet<String>,
    /// Storages that let a write time out, with the write that is on its way. Later writes do not wait for them.
    late: BTreeMap<String, Option<JoinHandle<Forwarded>>>,
}

/// What became of a forwarded write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Forwarded {
    Applied,
    Refused,
    TimedOut,
}

/// A write that the primary has applied.
pub(super) struct AppliedWrite<'a> {
    pub(super) call: &'a CallMetadata,
    /// The metadata of the forwarded calls.
    pub(super) headers: Arc<HeaderMap>,
    /// When the primary began to apply it.
    pub(super) began: Instant,
    /// The client's deadline.
    pub(super) deadline: Option<Instant>,
}

impl AppliedWrite<'_> {
    fn times(&self) -> WriteTimes {
        let left = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        WriteTimes { elapsed: self.began.elapsed(), left }
    }
}

impl InSync {
    /// The replicas of the call that are in sync.
    pub(super) fn of<'a>(&'a self, call: &'a CallMetadata) -> impl Iterator<Item = &'a str> {
        call.replicas.iter().map(|replica| &*replica.storage).filter(|storage| self.storages.contains(*storage))
    }

    /// Whether they and the primary are as many as the write needs.
    pub(super) fn has_quorum(&self, call: &CallMetadata) -> bool {
        1 + self.of(call).count() >= call.copies.unwrap_or(1)
    }

    /// Asks the other replicas to catch up with the primary. Copies that take longer go on.
    pub(super) async fn catch_up(&mut self, peers: &Peers, claim: &Claim, call: &CallMetadata) {
        let Some(address) = &call.primary else { return };
        let repository = Repository { path: call.path.clone(), ..Repository::default() };
        let source = Some(peers.primary(claim, address));
        let request = CatchUpRequest { repository: Some(repository), source, generation: 0 };
        let headers = Arc::new(call.for_nodes(claim));
        let missing = call.replicas.iter().filter(|replica| !self.storages.contains(&replica.storage));
        let ask = |replica| {
            let ((channel, _), request) = (peers.channel(replica, Arc::clone(&headers), None).ok()?, request.clone());
            Some(async move { (replica, NodeClient::new(channel).catch_up(request).await.is_ok()) })
        };
        let mut asked: FuturesUnordered<_> = missing.filter_map(ask).collect();
        let (mut limit, mut had_quorum) = (Instant::now() + CAUGHT_UP_WITHIN, false);
        while let Ok(Some((replica, has_caught_up))) = timeout_at(limit, asked.next()).await {
            if has_caught_up {
                self.late.remove(&replica.storage);
                self.storages.insert(replica.storage.clone());
            }
            if self.has_quorum(call) && !std::mem::replace(&mut had_quorum, true) {
                limit = Instant::now() + OTHERS_CAUGHT_UP_WITHIN;
            }
        }
        if !had_quorum {
            let missing = call.replicas.iter().filter(|replica| !self.storages.contains(&replica.storage));
            missing.for_each(|replica| peers.reconnect(replica));
        }
    }

    /// Forwards a write to the replicas. Afterwards those that have applied it are in sync.
    pub(super) async fn forward<F, T>(
        &mut self,
        peers: &Arc<Peers>,
        write: AppliedWrite<'_>,
        mut send: impl FnMut(ReplicaChannel) -> F,
    ) where
        F: Future<Output = Result<T, Status>> + Send + 'static,
        T: Send + 'static,
    {
        self.storages.clear();
        let (mut calls, mut awaited, times) = (JoinSet::new(), BTreeMap::new(), write.times());
        for replica in &write.call.replicas {
            let is_late = match self.late.remove(&replica.storage) {
                Some(Some(task)) if !task.is_finished() => {
                    self.late.insert(replica.storage.clone(), Some(task));
                    continue;
                }
                Some(Some(task)) => task.await.is_ok_and(|forwarded| forwarded == Forwarded::TimedOut),
                Some(None) => true,
                None => false,
            };
            let limit = if is_late { times.grace() } else { times.for_quorum() };
            let channel = peers.channel(replica, Arc::clone(&write.headers), Some(Instant::now() + limit));
            let Ok((channel, abandoned)) = channel else { continue };
            let call = forwarded(Arc::clone(peers), replica.clone(), limit, abandoned.unless_finished(send(channel)));
            if is_late {
                self.late.insert(replica.storage.clone(), Some(tokio::spawn(call)));
            } else {
                awaited.insert(calls.spawn(call).id(), replica);
            }
        }
        let mut limit = None;
        loop {
            let is_decided =
                self.has_quorum(write.call) || 1 + self.storages.len() + awaited.len() < write.call.copies.unwrap_or(1);
            let next = if is_decided {
                let limit = limit.get_or_insert_with(|| Instant::now() + write.times().for_others());
                timeout_at(*limit, calls.join_next_with_id()).await.unwrap_or_default()
            } else {
                calls.join_next_with_id().await
            };
            let Some(next) = next else { break };
            let (task, forwarded) = next.unwrap_or_else(|panic| (panic.id(), Forwarded::Refused));
            let Some(Source { storage, .. }) = awaited.remove(&task).cloned() else { continue };
            match forwarded {
                Forwarded::Applied => drop(self.storages.insert(storage)),
                Forwarded::Refused => {}
                Forwarded::TimedOut => drop(self.late.insert(storage, None)),
            }
        }
        // Their calls end with the set.
        for replica in awaited.into_values() {
            self.late.insert(replica.storage.clone(), None);
            peers.reconnect(replica);
        }
    }
}

/// Waits for a replica's response, unless it is silent.
async fn forwarded<T>(
    peers: Arc<Peers>,
    replica: Source,
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Forwarded {
    let response = tokio::select! {
        biased;
        response = timeout(limit, call) => response.ok(),
        () = peers.until_silent(&replica, SILENT_AFTER) => None,
    };
    match response {
        Some(Ok(_)) => Forwarded::Applied,
        Some(Err(status)) if ![Code::DeadlineExceeded, Code::Cancelled].contains(&status.code()) => Forwarded::Refused,
        Some(Err(_)) | None => {
            peers.reconnect(&replica);
            Forwarded::TimedOut
        }
    }
}
