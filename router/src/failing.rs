//! Counts the writes that fail at a primary, and has it replaced when `rules::election::FailedWrites` says so.
//!
//! A call that ends at its deadline is no evidence: it may have waited behind another write, which a change of primary would end.

use super::{acknowledge::Attempt, service::Calls};
use quorate::{
    fencing::ERROR_DOMAIN,
    rules::{
        election::{FailedWrites, Primary, WriteFailure},
        epoch::Epoch,
        ids::RepositoryId,
    },
};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::Semaphore, time::Instant};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

/// Codes with which a service says that it has failed, not the request.
const FAULTS: [Code; 5] = [Code::Unknown, Code::Internal, Code::DataLoss, Code::Unavailable, Code::ResourceExhausted];
/// Time without a further failure after which the earlier ones are forgotten.
const FORGOTTEN: Duration = Duration::from_secs(600);
/// Maximum number of repositories with failures.
const KEPT_MAX: usize = 100_000;
/// Minimum time between two requests to replace the same primary.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of such requests at a time.
const REQUESTS_MAX: usize = 64;

pub(super) struct FailingPrimaries {
    streaks: Mutex<HashMap<Option<RepositoryId>, Streak>>,
    requests: Arc<Semaphore>,
}

/// The writes that have failed in a row.
struct Streak {
    epoch: Option<Epoch>,
    /// Whether they never reached the primary. They are no evidence about its service, and are counted apart.
    is_unreachable: bool,
    count: u32,
    first_sent: Instant,
    last_failed: Instant,
    requested: Option<Instant>,
}

impl Default for FailingPrimaries {
    fn default() -> Self {
        Self { streaks: Mutex::default(), requests: Arc::new(Semaphore::new(REQUESTS_MAX)) }
    }
}

impl FailingPrimaries {
    fn streaks(&self) -> MutexGuard<'_, HashMap<Option<RepositoryId>, Streak>> {
        self.streaks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn succeeded(&self, primary: &Primary) {
        self.streaks().remove(&primary.repository);
    }
}

/// What a primary's status says against it.
pub(super) fn evidence(status: &Status) -> Option<WriteFailure> {
    match status.get_details_error_info().filter(|info| info.domain == ERROR_DOMAIN) {
        Some(info) if info.reason == "TOO_FEW_REPLICAS" => Some(WriteFailure::Replication),
        Some(info) => (info.reason == "DISK_FAILED").then_some(WriteFailure::Primary),
        None => FAULTS.contains(&status.code()).then_some(WriteFailure::Primary),
    }
}

impl Calls {
    /// Returns whether the evidence is enough to replace the primary.
    pub(super) fn write_failed(&self, Attempt { primary, began, .. }: &Attempt, failure: WriteFailure) -> bool {
        if !self.options.replace_failing_primary {
            return false;
        }
        let (mut streaks, now) = (self.failing.streaks(), Instant::now());
        if streaks.len() >= KEPT_MAX {
            streaks.clear();
        }
        let is_unreachable = failure == WriteFailure::Unreachable;
        let new = || Streak {
            epoch: primary.epoch,
            is_unreachable,
            count: 0,
            first_sent: *began,
            last_failed: now,
            requested: None,
        };
        let streak = streaks.entry(primary.repository).or_insert_with(new);
        if streak.epoch > primary.epoch {
            return false;
        } else if streak.epoch < primary.epoch
            || streak.is_unreachable != is_unreachable
            || now - streak.last_failed > FORGOTTEN
        {
            *streak = new();
        }
        (streak.count, streak.last_failed) = (streak.count.saturating_add(1), now);
        let failed = FailedWrites { failure, count: streak.count, lasting: now - streak.first_sent };
        if !failed.is_conclusive() || streak.requested.is_some_and(|at| now - at < INTERVAL) {
            return failed.is_conclusive();
        }
        let Ok(permit) = Arc::clone(&self.failing.requests).try_acquire_owned() else { return true };
        streak.requested = Some(now);
        let (supervisor, primary) = (self.supervisor.clone(), Arc::clone(primary));
        self.background.spawn(async move {
            if let Err(error) = supervisor.replace_failing_primary(&primary, failed).await {
                let (path, node) = (primary.relative_path.as_str(), primary.storage.as_str());
                tracing::debug!(%error, path, node, "a primary whose writes fail was not replaced");
            }
            drop(permit);
        });
        true
    }
}
