//! The steps of a write at a node library, for clients and for the reconciler: find the primary, send, and record who has applied it.

use crate::{
    call::{Call, Failed, context::Calls, response::Response},
    decision::Failure,
    metadata::{Route, applied},
    refusal,
};
use http::HeaderMap;
use quorate::{
    Error, Supervisor, Written,
    rules::{
        cache::lookup::{Freshness, Source},
        election::{Primary, WriteFailure},
        ids::NodeId,
    },
};
use std::{slice, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};
use tonic::Status;

/// The backoff while the database does not respond.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A write that is sent to its primary.
pub(crate) struct Attempt {
    pub(super) primary: Arc<Primary>,
    pub(super) began: Instant,
    /// The write quorum when it was sent.
    pub(super) needed: u32,
}

impl Attempt {
    pub(super) fn new(primary: Arc<Primary>) -> Self {
        Self { primary, began: Instant::now(), needed: 0 }
    }

    /// Whether fewer replicas have applied it than its primary was asked for.
    pub(super) fn has_failed_to_replicate(&self, error: &Error) -> bool {
        matches!(error, Error::TooFewCopies { copies, .. } if *copies < self.needed)
    }
}

/// Why a write that its primary has applied is not acknowledged.
pub(super) enum Unacknowledged {
    /// The response does not say who has applied it.
    NoStorages,
    Refused(Error),
}

/// The primary, if the database confirms it. Otherwise a write could not be acknowledged, and the primary might not be fit as a
/// source for its replicas.
pub(super) async fn confirmed_primary(calls: &Calls, call: &Call, creates: bool) -> Result<Arc<Primary>, Failed> {
    let mut found = calls.supervisor.lookup(&call.target, Freshness::Cached).await;
    if creates && matches!(found, Err(Error::RepositoryNotFound)) {
        calls.creations.create(&call.target).await.map_err(|error| Failed::of(&error, &call.path))?;
        found = calls.supervisor.lookup(&call.target, Freshness::Cached).await;
    }
    let found = match found {
        Ok(found) => found,
        Err(error) => return Err(calls.without_fit_primary(call, &error).await),
    };
    match found.source {
        Source::Fresh | Source::Memory => Ok(found.primary),
        Source::Failsafe | Source::Behind => Err(unconfirmed(calls, call)),
    }
}

/// The failure of a call that needs the database's word, and has only a cached or stale one.
pub(super) fn unconfirmed(calls: &Calls, call: &Call) -> Failed {
    match calls.supervisor.stale_database() {
        Some(stale) => Failed::of(&Error::DatabaseBehind(stale), &call.path),
        None => Failed::new(Failure::Refused, Status::unavailable("this router does not reach the database")),
    }
}

/// Sends a write to the primary, unless it could not get a write quorum.
pub(super) async fn send_write(calls: &Calls, call: &mut Call, attempt: &mut Attempt) -> Result<Response, Failed> {
    let primary = &*attempt.primary;
    let node = NodeId::new(primary.virtual_storage.clone(), primary.storage.clone());
    let node = calls.supervisor.node(&node).ok_or(Error::PrimaryNotConfigured(node));
    let node = node.map_err(|error| Failed::new(Failure::Refused, refusal::of(&error)))?;
    let targets = calls.supervisor.write_quorum(primary, calls.options.copies.into()).await;
    let targets = targets.map_err(|error| match error {
        // It was removed after the lookup, and may be created again.
        Error::RepositoryNotFound => Failed::new(Failure::Pending, Failed::of(&error, &call.path).status),
        error => Failed::of(&error, &call.path),
    })?;
    attempt.needed = targets.needed;
    if calls.nodes.is_down(node.node()) {
        calls.failing.failed(&attempt.primary, attempt.began, WriteFailure::Unreachable);
    }
    let route = Route { primary, is_source: true, is_write: true, targets: Some(&targets), of_sidecar: None };
    calls.send(call, &node, route).await
}

/// Records in the database which storages have applied a write. `metadata`: the trailers and headers of its response.
pub(super) async fn record(calls: &Calls, attempt: &Attempt, metadata: [&HeaderMap; 2]) -> Result<(), Unacknowledged> {
    let applied = metadata.into_iter().find_map(|of| applied(of, &attempt.primary.storage));
    let mut write = Written::new(Primary::clone(&attempt.primary), applied.ok_or(Unacknowledged::NoStorages)?);
    write.copies = calls.options.copies;
    let storing = store(calls.supervisor.clone(), write, Instant::now() + calls.options.hold);
    // Nothing is returned after a panic.
    calls.background.run(storing).await.unwrap_or(Err(Error::Stopped)).map_err(Unacknowledged::Refused)
}

/// Retries until the given time while the database does not respond: an acknowledgement is idempotent.
async fn store(supervisor: Supervisor, write: Written, until: Instant) -> Result<(), Error> {
    let mut pause = BACKOFF_MIN;
    loop {
        match supervisor.acknowledge_all(slice::from_ref(&write)).await {
            Ok(mut results) => return results.pop().unwrap_or(Err(Error::Stopped)).map(drop),
            Err(error) if error.is_retryable() && Instant::now() + pause < until => sleep(pause).await,
            Err(error) => return Err(error),
        }
        pause = (pause * 2).min(BACKOFF_MAX);
    }
}
