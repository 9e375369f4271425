//! The service's digests, and the entries by which replicas compare them.

use super::{Service, retry_until_connected};
use crate::{
    payload::{Comparison, Payload, version},
    protocol::{Evidence, Executed},
    reports::findings::Kind,
};
use bytes::Bytes;
use std::{
    io,
    pin::pin,
    sync::{
        Mutex, OnceLock, PoisonError,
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

/// What the node has seen of its service's digests.
#[derive(Default)]
pub(crate) struct Digests {
    first: OnceLock<u64>,
    has_varied: AtomicBool,
    are_offered: Mutex<Option<bool>>,
}

impl Digests {
    /// `None`: none was needed yet.
    pub(crate) fn are_offered(&self) -> Option<bool> {
        *self.are_offered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_offered(&self, are_offered: bool) {
        *self.are_offered.lock().unwrap_or_else(PoisonError::into_inner) = Some(are_offered);
    }

    /// Equal digests spare a snapshot only once two have differed: a constant one would call all data equal.
    pub(crate) fn has_varied(&self) -> bool {
        self.has_varied.load(Ordering::Relaxed)
    }
}

/// The result belongs to a position only if no write of the repository runs meanwhile.
pub(crate) async fn compute(service: &Service, path: &str, limit: Duration) -> io::Result<u64> {
    let began = Instant::now();
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("the digest takes longer than {limit:?}"));
    let digest = timeout(limit, service.snapshots.digest(path)).await.map_err(late).flatten();
    if began.elapsed() >= service.options.sample_timeout {
        (service.on_slow_digest)(path, began.elapsed());
    }
    match digest.as_ref().map_err(io::Error::kind) {
        Ok(_) | Err(io::ErrorKind::TimedOut) => service.digests.set_offered(true),
        Err(io::ErrorKind::Unsupported) => service.digests.set_offered(false),
        Err(_) => {}
    }

    let digest = xxh3_64(&digest?);
    if *service.digests.first.get_or_init(|| digest) != digest {
        service.digests.has_varied.store(true, Ordering::Relaxed);
    }
    Ok(digest)
}

pub(crate) async fn once_reachable(service: &Service, path: &str, limit: Duration) -> io::Result<u64> {
    retry_until_connected(service, || compute(service, path, limit)).await
}

/// Tries one if the node has not needed any yet.
pub(crate) async fn are_offered(service: &Service, path: &str) -> bool {
    if service.digests.are_offered().is_none() {
        _ = once_reachable(service, path, service.options.sample_timeout.max(Duration::from_secs(1))).await;
    }
    service.digests.are_offered() != Some(false)
}

/// On a primary, after an ambiguous status.
pub(super) async fn settlement(service: &Service, path: &str, write: &Payload) -> Evidence<Payload> {
    let digest = compute(service, path, PAUSE_MAX).await.ok().filter(|_| service.digests.has_varied());
    let comparison = Comparison::Settlement { method: write.method.clone(), has_digest: digest.is_some() };
    let request = comparison.into_request(&version::stamped(&service.options));
    Evidence::Comparison { request: request.with_fingerprint(write.fingerprint), digest }
}

async fn with_report<T>(service: &Service, path: &str, digest: impl Future<Output = T>) -> T {
    let mut digest = pin!(digest);
    loop {
        if let Ok(digest) = timeout(REPORT_AFTER, &mut digest).await {
            service.findings.clear(path, &service.name, Kind::Paused);
            return digest;
        }
        service.findings.note(path, &service.name, Kind::Paused, "its writes wait for the service's digest".to_owned());
    }
}

/// The result of a comparison's entry on a replica whose primary has another version, and this digest.
pub(super) fn compare_across_versions(comparison: &Comparison, expected: u64) -> Executed<Payload> {
    let digest = match comparison {
        Comparison::Verification | Comparison::Sample { .. } => expected,
        // As without digests it differs, so that one side imports.
        Comparison::Settlement { .. } => u64::from(expected == 0),
    };
    Executed::Applied { response: Payload::of(Bytes::new()), digest }
}

/// Executes a comparison's entry. `expected` is the primary's digest, on a replica. The response is empty, or the text of the error.
pub(super) async fn compare(
    service: &Service,
    path: &str,
    comparison: &Comparison,
    expected: Option<u64>,
) -> Executed<Payload> {
    if let (Comparison::Verification, Some(built_in)) = (comparison, service.snapshots.built_in()) {
        _ = timeout(SCRUB_PAUSE_MAX, built_in.scrub(path)).await;
    }
    let digest = match comparison {
        Comparison::Settlement { has_digest: false, .. } => Ok(0),
        Comparison::Sample { .. } if expected.is_none() => compute(service, path, service.options.sample_timeout).await,
        // Giving up counts as a vote for the primary, so a replica tries for longer. But a sample must not stop the repository.
        Comparison::Sample { .. } => compute(service, path, PAUSE_MAX)
            .await
            .or_else(|error| expected.filter(|_| error.kind() != io::ErrorKind::NotConnected).ok_or(error)),
        Comparison::Verification | Comparison::Settlement { .. } => {
            with_report(service, path, compute(service, path, service.options.write_timeout)).await
        }
    };
    match digest {
        Ok(digest) => Executed::Applied { response: Payload::of(Bytes::new()), digest },
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Executed::NotSent,
        Err(error) => Executed::Failed(Payload::of(error.to_string().into())),
    }
}
