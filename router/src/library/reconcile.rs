//! Makes replicas equal after a write that was not acknowledged: some may have it and others not, while all count as up to date.
//!
//! Any later write does that, because a replica that differs refuses it and is recorded as outdated. So if none comes, the router sends one
//! that changes nothing, `quorate.node.v1.Node/Reconcile`, until the database acknowledges it.

use super::attempt::{Attempt, Unacknowledged, confirmed_primary, record, send_write};
use crate::{
    call::{Call, context::Calls, response},
    decision::Failure,
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate::{
    Error,
    fencing::FenceRefusal,
    rules::{
        election::{Primary, Target, WriteFailure},
        ids::Storage,
    },
};
use std::{
    collections::{HashMap, HashSet, VecDeque},
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};
use tonic::Code;

const METHOD: &str = "/quorate.node.v1.Node/Reconcile";
/// The pause before each attempt.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum time of an attempt. The primary waits up to ten seconds for an earlier write.
const ATTEMPT_MAX: Duration = Duration::from_secs(15);
/// The pause between two attempts for which a client waits.
const SHORT_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of attempts at a time.
const CONCURRENCY: usize = 32;
/// Maximum number of repositories that wait.
const PENDING_MAX: usize = 100_000;

/// The repositories whose replicas may differ.
#[derive(Default)]
pub(crate) struct Reconciler {
    pending: Mutex<Pending>,
    added: Notify,
}

#[derive(Default)]
struct Pending {
    /// Each repository that is in `queue` or being reconciled, with the end of its last unacknowledged write. `None`: a later write has
    /// settled it.
    since: HashMap<Target, Option<Instant>>,
    /// With the time of the next attempt, earliest first.
    queue: VecDeque<(Instant, Target)>,
    /// The nodes that were logged for lacking the method.
    unable: HashSet<Storage>,
}

impl Reconciler {
    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A write has ended without an acknowledgement.
    pub(super) fn schedule(&self, target: &Target) {
        let (mut pending, now) = (self.pending(), Instant::now());
        if let Some(since) = pending.since.get_mut(target) {
            *since = Some(now);
        } else if pending.since.len() < PENDING_MAX {
            pending.since.insert(target.clone(), Some(now));
            pending.queue.push_back((now + PAUSE, target.clone()));
            self.added.notify_one();
        }
    }

    /// A write that was sent at `began` was acknowledged.
    pub(super) fn settle(&self, target: &Target, began: Instant) {
        if let Some(since) = self.pending().since.get_mut(target) {
            since.take_if(|since| *since < began);
        }
    }

    /// The next repository that is due.
    async fn next(&self) -> Target {
        loop {
            let due = self.pending().queue.front().map(|(due, _)| *due);
            match due {
                Some(due) => sleep_until(due).await,
                None => self.added.notified().await,
            }
            let mut pending = self.pending();
            let Some((_, target)) = pending.queue.pop_front_if(|(due, _)| *due <= Instant::now()) else { continue };
            if pending.keeps(&target) {
                return target;
            }
        }
    }

    /// Reconciles repositories until the supervisor ends.
    pub(super) async fn run(self: Arc<Self>, calls: Arc<Calls>) {
        let mut attempts = FuturesUnordered::new();
        let mut ended = pin!(calls.supervisor.until_ended());
        loop {
            tokio::select! {
                biased;
                _ = &mut ended => return,
                Some(target) = attempts.next() => {
                    let mut pending = self.pending();
                    if pending.keeps(&target) {
                        pending.queue.push_back((Instant::now() + PAUSE, target));
                    }
                }
                target = self.next(), if attempts.len() < CONCURRENCY => attempts.push(async {
                    let began = Instant::now();
                    let ended = timeout(ATTEMPT_MAX, self.reconcile(&calls, &target)).await;
                    if ended.is_ok_and(|ended| ended != Ended::Failed) {
                        self.settle(&target, began);
                    }
                    target
                }),
            }
        }
    }

    /// Has the replicas copy a primary that has applied a write, until that gives the write its quorum. Returns false when it cannot.
    pub(super) async fn copy_write(&self, calls: &Calls, target: &Target, primary: &Arc<Primary>) -> bool {
        while let Some(call) = calls.own_call(METHOD, target) {
            match self.reconcile_at(calls, call, Arc::clone(primary)).await {
                Ended::Failed => sleep(SHORT_PAUSE).await,
                ended => return ended == Ended::Acknowledged,
            }
            if !calls.supervisor.primary(target).await.is_ok_and(|now| now.epoch == primary.epoch) {
                break;
            }
        }
        false
    }

    async fn reconcile(&self, calls: &Calls, target: &Target) -> Ended {
        let Some(call) = calls.own_call(METHOD, target) else { return Ended::Hopeless };
        let Ok(primary) = confirmed_primary(calls, &call, false).await else {
            let is_gone = matches!(calls.supervisor.primary(target).await, Err(Error::RepositoryNotFound));
            return if is_gone { Ended::Hopeless } else { Ended::Failed };
        };
        self.reconcile_at(calls, call, primary).await
    }

    async fn reconcile_at(&self, calls: &Calls, mut call: Call, primary: Arc<Primary>) -> Ended {
        let mut attempt = Attempt::new(Arc::clone(&primary));
        let mut response = match send_write(calls, &mut call, &mut attempt).await {
            Ok(response) => response,
            Err(failed) => return if failed.failure == Failure::Final { Ended::Hopeless } else { Ended::Failed },
        };
        let finished = response.finish().await;
        let (Ok(()), Some(trailers)) = (finished, response.trailers()) else { return Ended::Failed };
        let status = response::status(trailers);
        match status.code() {
            Code::Ok => match record(calls, &attempt, [trailers, &response.head.headers]).await {
                Ok(()) => {
                    self.settle(&call.target, attempt.began);
                    Ended::Acknowledged
                }
                Err(Unacknowledged::NoStorages) => Ended::Hopeless,
                Err(Unacknowledged::Refused(error)) => {
                    if attempt.has_failed_to_replicate(&error) {
                        calls.failing.failed(&attempt.primary, attempt.began, WriteFailure::Replication);
                    }
                    Ended::Failed
                }
            },
            Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::FailedPrecondition => Ended::Failed,
            _ if FenceRefusal::refused_by(&status).is_some() => Ended::Failed,
            _ => {
                if self.pending().unable.insert(primary.storage.clone()) {
                    let (node, status) = (primary.storage.as_str(), status.message());
                    tracing::warn!(
                        node,
                        status,
                        "the node does not reconcile replicas after writes that were not acknowledged"
                    );
                }
                Ended::Hopeless
            }
        }
    }
}

impl Pending {
    /// Whether a repository still needs an attempt. Forgets it otherwise.
    fn keeps(&mut self, target: &Target) -> bool {
        let is_due = self.since.get(target).is_some_and(Option::is_some);
        if !is_due {
            self.since.remove(target);
        }
        is_due
    }
}

/// How an attempt has ended.
#[derive(PartialEq, Eq)]
enum Ended {
    Acknowledged,
    Failed,
    /// No later one would succeed.
    Hopeless,
}
