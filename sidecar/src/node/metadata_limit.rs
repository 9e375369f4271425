//! Keeps a call from the service if its metadata is beyond the limit of the service's gRPC library.
//!
//! Libraries reset such a call, or close its connection with all other calls, and either looks like a crash during a write. Few announce
//! their limits. So unusually large metadata is first sent with a health check, on a connection of its own.

use crate::service::NotSent;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use quorate::transport::{
    DialOptions, NodeAddress,
    grpc::{dial, metadata_budget},
};
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};
use tonic::{Code, Status, body::Body};
use tower::{BoxError, ServiceExt as _};

/// Every common library accepts this by default.
const ALWAYS_ACCEPTED: Size = Size { keys: 90, bytes: (8 << 10) - PSEUDO_HEADERS };
/// Between [`ALWAYS_ACCEPTED`] and this size gRPC's C core refuses calls at random, and at this size nearly all.
const RANDOM_UP_TO: usize = (16 << 10) - PSEUDO_HEADERS;
/// So many probes must pass, so that none passes by chance.
const PROBES: usize = 3;
/// The same below [`RANDOM_UP_TO`], where the C core refuses one call in 16 for each 512 bytes above its limit.
const PROBES_IF_RANDOM: usize = 128;
/// Room for `:method`, `:scheme`, `:authority`, `:path` and `user-agent`.
const PSEUDO_HEADERS: usize = 320;
/// Maximum number of connections for probes.
const CONNECTIONS_MAX: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(10);
/// Some libraries never respond to a call beyond their limit. A probe may take this much longer than ordinary calls.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// How long a size needs no probe. The service may restart with another limit.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct Size {
    keys: usize,
    bytes: usize,
}

impl Size {
    fn is_within(self, limit: Self) -> bool {
        self.keys <= limit.keys && self.bytes <= limit.bytes
    }
}

pub(super) struct MetadataLimit {
    address: NodeAddress,
    connections: Semaphore,
    accepted: Mutex<Option<(Size, Instant)>>,
    /// Spares repeated calls the probe, during which their repository waits.
    refused: Mutex<Option<(Size, Instant)>>,
}

impl MetadataLimit {
    pub(super) fn of(address: NodeAddress) -> Self {
        Self {
            address,
            connections: Semaphore::new(CONNECTIONS_MAX),
            accepted: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    fn accepted(&self) -> MutexGuard<'_, Option<(Size, Instant)>> {
        self.accepted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn refused(&self) -> MutexGuard<'_, Option<(Size, Instant)>> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The status for a call that must not be sent. Its code is not ambiguous, so it costs no digest.
    pub(super) async fn refusal(&self, method: &str, headers: &HeaderMap) -> Result<Option<Status>, NotSent> {
        let size = Size { keys: headers.len(), bytes: metadata_budget::size(headers) + method.len() };
        let covers = |(known, since): (Size, Instant)| size.is_within(known) && since.elapsed() < REMEMBERED_FOR;
        if size.is_within(ALWAYS_ACCEPTED) || self.accepted().is_some_and(covers) {
            return Ok(None);
        }
        if self.refused().is_some_and(|(known, since)| known.is_within(size) && since.elapsed() < REMEMBERED_FOR) {
            return Ok(Some(too_large(size)));
        }

        let probed = timeout(TIMEOUT, Box::pin(self.probe(headers, size))).await;
        if probed.map_err(|_| NotSent("the service does not respond to a probe".into()))?.map_err(NotSent)? {
            // Whether a longer value passes also depends on how it compresses.
            *self.accepted() = Some((Size { bytes: size.bytes.min(RANDOM_UP_TO), ..size }, Instant::now()));
            return Ok(None);
        }
        *self.refused() = Some((size, Instant::now()));
        Ok(Some(too_large(size)))
    }

    /// Whether the service accepts such metadata. Fails if it accepts no call at all.
    async fn probe(&self, headers: &HeaderMap, size: Size) -> Result<bool, BoxError> {
        let _connection = self.connections.acquire().await?;
        let bytes = if size.bytes > ALWAYS_ACCEPTED.bytes { size.bytes.max(RANDOM_UP_TO) } else { size.bytes };
        if self.check_health(headers, bytes, PROBES, SILENCE_MAX).await.is_ok() {
            return Ok(true);
        }
        let began = Instant::now();
        self.check_health(&HeaderMap::new(), 0, PROBES, TIMEOUT).await?;
        // The service may have been starting, or overloaded.
        let limit = SILENCE_MAX + began.elapsed() * 4;
        // Or its limit lies between this call's size and the padded one.
        let probes = if size.bytes < bytes { PROBES_IF_RANDOM } else { PROBES };
        Ok(self.check_health(headers, size.bytes, probes, limit).await.is_ok())
    }

    /// Succeeds if the library lets each call through within `limit`, also to a service without health checks.
    async fn check_health(
        &self,
        headers: &HeaderMap,
        bytes: usize,
        probes: usize,
        limit: Duration,
    ) -> Result<(), BoxError> {
        let headers = look_alike(headers, bytes)?;
        let connection = dial(&self.address, None, DialOptions::default())?;
        for _ in 0..probes {
            let message = Body::new(Full::new(Bytes::from_static(&[0; 5])));
            let mut check =
                Request::post("/grpc.health.v1.Health/Check").version(http::Version::HTTP_2).body(message)?;
            *check.headers_mut() = headers.clone();

            let (head, body) = timeout(limit, connection.clone().oneshot(check)).await??.into_parts();
            let body = timeout(limit, body.collect()).await??;
            let code = Status::from_header_map(body.trailers().unwrap_or(&head.headers)).map(|status| status.code());
            if head.status == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE || code == Some(Code::ResourceExhausted) {
                return Err("the service refuses a health check".into());
            }
        }
        Ok(())
    }
}

fn too_large(size: Size) -> Status {
    Status::invalid_argument(format!(
        "the service refuses metadata of {} keys and {} bytes, quorate's own included: stay within {} keys and {} bytes, \
         or raise the limit of its gRPC library",
        size.keys, size.bytes, ALWAYS_ACCEPTED.keys, ALWAYS_ACCEPTED.bytes
    ))
}

/// The same values under keys that mean nothing to the service, padded to so many bytes.
fn look_alike(headers: &HeaderMap, bytes: usize) -> Result<HeaderMap, BoxError> {
    let mut probe = HeaderMap::new();
    probe.insert("content-type", HeaderValue::from_static("application/grpc"));
    probe.insert("te", HeaderValue::from_static("trailers"));
    probe.insert("padding", HeaderValue::from_static(""));
    for (key, value) in headers {
        probe.try_append(HeaderName::try_from(format!("x{key}"))?, value.clone())?;
    }
    probe.try_insert("padding", "0".repeat(bytes.saturating_sub(metadata_budget::size(&probe))).try_into()?)?;
    Ok(probe)
}
