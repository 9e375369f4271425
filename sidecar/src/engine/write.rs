//! A client's write, from its arrival to its confirmed response.

use crate::{
    driver::{error::Error, parts::Parts},
    payload::{Body, Fingerprint, Incomplete, disk, version},
    protocol::{Refusal, RequestId, Retry, Route},
    runtime::random,
    service::{
        callers::{self, Account},
        quarantine,
    },
};
use http::{HeaderName, Request, Response};
use quorate::{rules::sidecar::Condition, transport::grpc::grpc_timeout};
use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::time::{Instant, timeout};

/// How long a write of a throttled caller waits for its turn.
const THROTTLED_MAX: Duration = Duration::from_secs(30);

pub(crate) async fn write(
    parts: &Arc<Parts>,
    path: &str,
    route: Route,
    id: RequestId,
    retry: Option<Retry>,
    request: Request<Body>,
) -> Result<Response<Body>, Error> {
    let reservation = Some(Arc::new(parts.metadata.reserve(request.headers())?));
    let arrived = Instant::now();
    let (mut head, body) = request.into_parts();
    let method = head.uri.path();
    let time = u64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
    let deadline = grpc_timeout(&head.headers).and_then(|timeout| arrived.checked_add(timeout));
    head.headers.remove("grpc-timeout");
    head.headers.insert(const { HeaderName::from_static("quorate-time") }, time.into());
    head.headers.insert(const { HeaderName::from_static("quorate-seed") }, random().into());
    version::stamp(&parts.options, &mut head.headers);

    let limit = parts.options.write_bytes_max;
    let (request, digest) =
        parts.logs.store.spool.receive(&head.headers, body, limit).await.map_err(|why| match why {
            Incomplete::TooLarge => Error::TooLarge(limit),
            Incomplete::Disk(error) if disk::is_full(&error) => Error::DiskFull(error),
            why => Error::Incomplete(why.into()),
        })?;
    let caller = callers::identify(&head.headers, &parts.options.caller_keys);
    let fingerprint = Fingerprint { caller, request: digest };
    let mut request = request.with_method(method).with_fingerprint(Some(fingerprint));
    request.reservation = reservation;
    request.deadline = deadline;

    let repository = route.claim.repository;
    let account = Account::of(caller, path, method);
    let admitted = pin!(parts.service.debts.admit(account));
    let admitted = parts.slow_writes.watch(repository, admitted);
    let _turn = timeout(THROTTLED_MAX, admitted).await.map_err(|_| Error::Refused(Refusal::Busy))?;
    let retry = retry.map(|retry| Retry { age: retry.age.saturating_add(arrived.elapsed()), ..retry });

    // A retry after too many crashes is not executed, but gets its response if the request table has one.
    let is_quarantined = parts.service.quarantine.contains(quarantine::key(path, &request), parts.now());
    let retry = if is_quarantined { Some(Retry { age: Duration::ZERO, crashes: u8::MAX }) } else { retry };
    let stored = match parts.slow_writes.watch(repository, pin!(parts.logged(path, route, id, retry, request))).await {
        Err(Error::Refused(Refusal::OutcomeUnknown)) if is_quarantined => {
            let why = format!("a request of {method} is quarantined, because it has crashed the service twice");
            parts.findings.set(path, &parts.name, Condition::Failing(why));
            return Err(Error::Quarantined);
        }
        logged => logged?,
    };

    // Rows that have passed through version 1 have no fingerprint.
    if stored.fingerprint.is_some_and(|first| first != fingerprint) {
        return Err(Error::RequestIdReused);
    }
    let mut response = Response::new(stored.body());
    *response.headers_mut() = stored.headers.headers();
    Ok(response)
}
