//! The calls that wait for a primary or an up-to-date replica, and the router's status.

use super::{
    guess::Guesses,
    listener::{Listener, ListenerStatus},
    refusal::{self, TOO_MANY_WAIT},
};
use quorate::{
    rules::{election::Target, health::error_tracker::Traffic, load::RetryBudget, time::Timestamp},
    telemetry::{Meter, metrics},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;
use tonic::{Code, Status};
use utoipa::ToSchema;

/// Maximum number of calls that wait. A supervisor allows as many callers to wait for a primary.
const WAITING_MAX: usize = 4_096;
/// Maximum number of repositories in a status.
const LISTED_MAX: usize = 5;

/// What waits in a router, and which methods it has classified by their names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RouterStatus {
    /// Number of calls that wait for a primary or an up-to-date replica.
    pub waiting: usize,
    /// How long the first of them has waited.
    pub longest_ms: u64,
    /// The paths of their repositories, those with the most calls first, at most 5.
    pub repositories: Vec<String>,
    /// Methods called since the router's start that count as reads only because of their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guessed_reads: Vec<String>,
    /// The same for methods that begin like a read and count as writes, such as `GetOrCreate`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guessed_writes: Vec<String>,
    /// Whether these lists lack methods. Together they hold 100, of at most 200 bytes each.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub guesses_truncated: bool,
    /// Its TCP listeners.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listeners: Vec<ListenerStatus>,
}

/// The calls that wait in one router, and what else its status shows.
pub struct Waiting {
    calls: Mutex<Calls>,
    meter: Meter,
    created: Instant,
    pub(super) guesses: Guesses,
    pub(super) listeners: Vec<Arc<Listener>>,
    /// The result of the router's own health check.
    pub(super) is_serving: AtomicBool,
}

#[derive(Default)]
struct Calls {
    total: usize,
    by_repository: BTreeMap<Target, Here>,
    is_closed: bool,
    retries: RetryBudget,
}

/// The calls for one repository.
struct Here {
    calls: usize,
    since: Instant,
}

impl Waiting {
    pub(super) fn new(meter: Meter, listeners: Vec<Arc<Listener>>) -> Self {
        Self {
            calls: Mutex::default(),
            meter,
            created: Instant::now(),
            guesses: Guesses::default(),
            listeners,
            is_serving: AtomicBool::new(false),
        }
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What waits now.
    pub fn status(&self) -> RouterStatus {
        let calls = self.calls();
        let mut most: Vec<(&Target, &Here)> = calls.by_repository.iter().collect();
        most.sort_by_key(|(_, here)| std::cmp::Reverse(here.calls));
        let path = |(target, _): &(&Target, &Here)| match target {
            Target::Path(_, path) => path.to_string(),
            Target::Id(id) => id.to_string(),
        };
        RouterStatus {
            waiting: calls.total,
            longest_ms: calls.by_repository.values().map(|here| millis(here.since.elapsed())).max().unwrap_or(0),
            repositories: most.iter().take(LISTED_MAX).map(path).collect(),
            guessed_reads: self.guesses.list(Traffic::Read),
            guessed_writes: self.guesses.list(Traffic::Write),
            guesses_truncated: self.guesses.is_truncated(),
            listeners: self.listeners.iter().map(|listener| listener.status()).collect(),
        }
    }

    /// Whether the router's own gRPC health check says SERVING.
    pub fn is_serving(&self) -> bool {
        self.is_serving.load(Ordering::Relaxed)
    }

    pub(super) fn try_spend_retry(&self) -> bool {
        self.calls().retries.try_spend(Timestamp(self.created.elapsed()))
    }

    /// Lets no further call wait, because the router stops.
    pub(super) fn close(&self) {
        self.calls().is_closed = true;
    }

    /// Counts a call until the result is dropped. Fails if too many wait already.
    pub(super) fn begin(self: &Arc<Self>, target: &Target) -> Result<Waits, Status> {
        let mut calls = self.calls();
        if calls.is_closed {
            return Err(refusal::stops());
        }
        if calls.total >= WAITING_MAX {
            let message = format!("{WAITING_MAX} calls wait already for a node that can answer them");
            return Err(refusal::status(Code::Unavailable, TOO_MANY_WAIT, message));
        }
        calls.total += 1;
        calls.by_repository.entry(target.clone()).or_insert_with(|| Here { calls: 0, since: Instant::now() }).calls +=
            1;
        self.report(calls.total);
        Ok(Waits(Arc::clone(self), target.clone()))
    }

    fn report(&self, waiting: usize) {
        if let Some(to) = self.meter.recorder() {
            to.set(&metrics::ROUTED_WAITING, &[], u32::try_from(waiting).unwrap_or(u32::MAX).into());
        }
    }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A call that waits.
pub(super) struct Waits(Arc<Waiting>, Target);

impl Drop for Waits {
    fn drop(&mut self) {
        let Self(waiting, target) = self;
        let mut calls = waiting.calls();
        calls.total -= 1;
        if let Some(here) = calls.by_repository.get_mut(target) {
            here.calls -= 1;
            if here.calls == 0 {
                calls.by_repository.remove(target);
            }
        }
        waiting.report(calls.total);
    }
}
