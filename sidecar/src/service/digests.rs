//! The service's digests, and the entries by which replicas compare them.

use super::{VERIFY, retry_until_connected};
use crate::{
    engine::Shared,
    findings::Kind,
    mailbox::Event,
    payload::Payload,
    protocol::{Evidence, Executed},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{
    io,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64;

/// How long writes may pause for the digest of a snapshot, or for that after an ambiguous status.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A verification that keeps calls waiting for so long is reported.
const REPORT_AFTER: Duration = Duration::from_secs(4);
/// How long a verification waits for a scrub, which then goes on beside the writes. A member that took 200 ms would be dropped.
const SCRUB_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Why an entry compares digests.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Comparison {
    /// An operator, the daily schedule or a handler that may have run on.
    Verification,
    /// After a write of this method.
    Sample { method: String },
    /// In place of a write of this method that has ended with an ambiguous status.
    Settlement { method: String, has_digest: bool },
}

impl Comparison {
    pub(crate) fn of(request: &Payload) -> &Self {
        request.comparison.as_deref().unwrap_or(&Comparison::Verification)
    }

    pub(crate) fn into_request(self) -> Payload {
        let mut request = Payload::of(Bytes::new()).with_method(VERIFY);
        request.comparison = Some(Box::new(self));
        request
    }
}

/// What the node has seen of its service's digests.
#[derive(Default)]
pub(crate) struct Digests {
    first: OnceLock<u64>,
    has_varied: AtomicBool,
}

impl Digests {
    /// Equal digests spare a snapshot only once two have differed: a constant one would call all data equal.
    pub(crate) fn has_varied(&self) -> bool {
        self.has_varied.load(Ordering::Relaxed)
    }
}

/// The result belongs to a position only if no write of the repository runs meanwhile.
pub(crate) async fn compute(shared: &Arc<Shared>, path: &str, limit: Duration) -> io::Result<u64> {
    let began = Instant::now();
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("the digest takes longer than {limit:?}"));
    let digest = timeout(limit, shared.snapshots.digest(path)).await.map_err(late).flatten();
    if began.elapsed() >= shared.options.sample_timeout {
        shared.repositories.mailbox(shared, path).post(Event::SlowDigest(began.elapsed()));
    }
    match digest.as_ref().map_err(io::Error::kind) {
        Ok(_) | Err(io::ErrorKind::TimedOut) => shared.doubts.set_has_digest(true),
        Err(io::ErrorKind::Unsupported) => shared.doubts.set_has_digest(false),
        Err(_) => {}
    }

    let digest = xxh3_64(&digest?);
    if *shared.digests.first.get_or_init(|| digest) != digest {
        shared.digests.has_varied.store(true, Ordering::Relaxed);
    }
    Ok(digest)
}

pub(crate) async fn once_reachable(shared: &Arc<Shared>, path: &str, limit: Duration) -> io::Result<u64> {
    retry_until_connected(shared, || compute(shared, path, limit)).await
}

/// Tries one if the node has not needed any yet.
pub(crate) async fn are_offered(shared: &Arc<Shared>, path: &str) -> bool {
    if shared.doubts.has_digest().is_none() {
        _ = once_reachable(shared, path, shared.options.sample_timeout.max(Duration::from_secs(1))).await;
    }
    shared.doubts.has_digest() != Some(false)
}

/// On a primary, after an ambiguous status.
pub(super) async fn settlement(shared: &Arc<Shared>, path: &str, write: &Payload) -> Evidence<Payload> {
    let digest = compute(shared, path, PAUSE_MAX).await.ok().filter(|_| shared.digests.has_varied());
    let comparison = Comparison::Settlement { method: write.method.clone(), has_digest: digest.is_some() };
    Evidence::Comparison { request: comparison.into_request().with_fingerprint(write.fingerprint), digest }
}

async fn with_report<T>(shared: &Shared, path: &str, digest: impl Future<Output = T>) -> T {
    let mut digest = pin!(digest);
    loop {
        if let Ok(digest) = timeout(REPORT_AFTER, &mut digest).await {
            shared.findings.clear(path, &shared.name, Kind::Paused);
            return digest;
        }
        shared.findings.note(path, &shared.name, Kind::Paused, "its writes wait for the service's digest".to_owned());
    }
}

/// Executes a comparison's entry. `expected` is the primary's digest, on a replica. The response is empty, or the text of the error.
pub(super) async fn compare(
    shared: &Arc<Shared>,
    path: &str,
    comparison: &Comparison,
    expected: Option<u64>,
) -> Executed<Payload> {
    if let (Comparison::Verification, Some(service)) = (comparison, shared.snapshots.built_in()) {
        _ = timeout(SCRUB_PAUSE_MAX, service.scrub(path)).await;
    }
    let digest = match comparison {
        Comparison::Settlement { has_digest: false, .. } => Ok(0),
        Comparison::Sample { .. } if expected.is_none() => compute(shared, path, shared.options.sample_timeout).await,
        // Giving up counts as a vote for the primary, so a replica tries for longer. But a sample must not stop the repository.
        Comparison::Sample { .. } => compute(shared, path, PAUSE_MAX)
            .await
            .or_else(|error| expected.filter(|_| error.kind() != io::ErrorKind::NotConnected).ok_or(error)),
        Comparison::Verification | Comparison::Settlement { .. } => {
            with_report(shared, path, compute(shared, path, shared.options.write_timeout)).await
        }
    };
    match digest {
        Ok(digest) => Executed::Applied { response: Payload::of(Bytes::new()), digest },
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Executed::NotSent,
        Err(error) => Executed::Failed(Payload::of(error.to_string().into())),
    }
}
