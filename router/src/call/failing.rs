//! Counts the writes that fail at a primary, and has it replaced when `rules::election::FailedWrites` says so.
//!
//! A call that ends at its deadline is no evidence: it may have waited behind another write, which a change of primary would end.

use crate::{background::Background, decision::Failure, options::RouterOptions};
use quorate::{
    Supervisor,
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

pub(crate) struct FailingPrimaries {
    supervisor: Supervisor,
    background: Background,
    is_enabled: bool,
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

impl FailingPrimaries {
    pub(crate) fn new(supervisor: Supervisor, background: Background, options: &RouterOptions) -> Self {
        let is_enabled = options.replace_failing_primary;
        Self {
            supervisor,
            background,
            is_enabled,
            streaks: Mutex::default(),
            requests: Semaphore::new(REQUESTS_MAX).into(),
        }
    }

    fn streaks(&self) -> MutexGuard<'_, HashMap<Option<RepositoryId>, Streak>> {
        self.streaks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn succeeded(&self, primary: &Primary) {
        self.streaks().remove(&primary.repository);
    }

    /// Counts a failed write that was sent at `began`. Returns whether the evidence is enough to replace the primary.
    pub(crate) fn failed(&self, primary: &Arc<Primary>, began: Instant, failure: WriteFailure) -> bool {
        if !self.is_enabled {
            return false;
        }
        let (mut streaks, now) = (self.streaks(), Instant::now());
        if streaks.len() >= KEPT_MAX {
            streaks.clear();
        }
        let is_unreachable = failure == WriteFailure::Unreachable;
        let new = || Streak {
            epoch: primary.epoch,
            is_unreachable,
            count: 0,
            first_sent: began,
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
        let Ok(permit) = Arc::clone(&self.requests).try_acquire_owned() else { return true };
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

/// What a primary's status says against it.
pub(crate) fn evidence(status: &Status) -> Option<WriteFailure> {
    match status.get_details_error_info().filter(|info| info.domain == ERROR_DOMAIN) {
        Some(info) if info.reason == "TOO_FEW_REPLICAS" => Some(WriteFailure::Replication),
        Some(info) => (info.reason == "DISK_FAILED").then_some(WriteFailure::Primary),
        None => FAULTS.contains(&status.code()).then_some(WriteFailure::Primary),
    }
}

/// The same for a write that a sidecar has not confirmed. Only a full disk counts: its other refusals also occur in a healthy takeover.
pub(crate) fn evidence_of_sidecar(failure: Failure, status: &Status) -> Option<WriteFailure> {
    (failure == Failure::Refused && status.code() == Code::ResourceExhausted).then_some(WriteFailure::Primary)
}

/// Whether the node library has failed a write, rather than the service, and not because of its request.
pub(crate) fn is_of_library(status: &Status) -> bool {
    status.code() != Code::InvalidArgument
        && status.get_details_error_info().is_some_and(|info| info.domain == ERROR_DOMAIN)
}
