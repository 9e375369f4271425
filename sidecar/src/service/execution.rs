//! Calls the service for an entry, and finds out what that has done to its data.
//!
//! The futures of rare cases are boxed, because each write allocates and copies the whole future of its job.

use super::{
    NotSent, ROLE_KEY, Service,
    callers::{self, SNAPSHOT_COST},
    digests,
    handlers::{self, Line, Probe},
    load, positions, quarantine, ready, to_its_end,
};
use crate::{
    options::ServiceLife,
    payload::{Body, Comparison, Incomplete, Payload, RESTORE, ServiceVersion, VERIFY},
    peers::Peers,
    protocol::{Event, Evidence, Executed, Execution, Input, Position},
    reports::findings::Kind,
};
use http::{HeaderValue, Request};
use quorate::{
    rules::{
        ids::Storage,
        load::{Ending, Tenant},
        sidecar::Condition,
    },
    transport::grpc::{set_grpc_timeout, span::Span},
};
use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};
use tower::Service as _;

/// gRPC libraries send these by themselves, whatever the handler does: at a shutdown, at a limit, or if the response cannot be encoded.
const AMBIGUOUS: [Code; 7] = [
    Code::Cancelled,
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::ResourceExhausted,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
];
/// How long the repository waits for a handler whose call was cancelled on a connection that lives on.
const CANCELLED_HANDLER_WAIT: Duration = Duration::from_secs(1);

/// The role, the position, the timeout and a credential.
const ADDED_KEYS: usize = 4;
/// A library's timer may be coarse, and end a call so much before its deadline.
const TIMER_SLACK: Duration = Duration::from_millis(20);

/// The call has ended at its deadline, and its handler perhaps not.
#[derive(Debug, thiserror::Error)]
#[error("the write has exceeded its deadline")]
struct Expired;

/// One [`Effect::Execute`](crate::protocol::Effect::Execute).
pub(crate) struct Job {
    pub(crate) service: Arc<Service>,
    pub(crate) path: Arc<str>,
    pub(crate) request: Payload,
    pub(crate) execution: Execution,
    /// For [`Applied::logged`](crate::protocol::Applied::logged).
    pub(crate) last_write: Option<Position>,
    /// Whether a replica runs version 1, which cannot replay the entry for an ambiguous status.
    pub(crate) has_former_peer: bool,
    /// On a primary: the nodes that hear of it if the write crashes the service.
    pub(crate) hosts: BTreeSet<Storage>,
    pub(crate) peers: Arc<Peers>,
}

/// What has become of a write at the service's limit.
enum Turn {
    Called(Result<(Payload, u64), Incomplete>),
    /// It had no effect, because the service has too many calls.
    Shed,
    /// It had no effect. The client gets the service's refusal, so that its router asks for another primary.
    Failed(Payload),
}

impl Job {
    pub(crate) async fn run(self) -> Event<Payload> {
        let (service, path) = (&self.service, &*self.path);
        let executed = match self.request.method.as_str() {
            VERIFY if let Some(expected) = self.of_other_version() => {
                digests::compare_across_versions(Comparison::of(&self.request), expected)
            }
            VERIFY => {
                Box::pin(digests::compare(service, path, Comparison::of(&self.request), self.execution.expected)).await
            }
            RESTORE => {
                let executed = Box::pin(super::restore::execute(service, path, &self.request)).await;
                positions::check_restored(service, path, self.execution.position).await;
                executed
            }
            _ => return self.write().await,
        };
        Input::Executed(executed).into()
    }

    fn is_replay(&self) -> bool {
        self.execution.expected.is_some()
    }

    /// The primary's digest, if that has another version of the service than this replica.
    fn of_other_version(&self) -> Option<u64> {
        self.execution
            .expected
            .filter(|_| ServiceVersion::of(&self.request) != ServiceVersion::own(&self.service.options))
    }

    fn may_outlive_call(&self, line: &Line) -> bool {
        line.is_remote() || self.service.options.service_life != ServiceLife::InProcess
    }

    async fn write(&self) -> Event<Payload> {
        let (service, path, method) = (&self.service, &*self.path, &self.request.method);
        let line = Line::default();
        let key = quarantine::key(path, &self.request);
        let turn = if self.is_replay() { None } else { service.quarantine.take_turn(key, service.clock.now()).await };
        let called = match self.call_in_turn(&line).await {
            Turn::Called(called) => called,
            Turn::Shed => return Event::Shed,
            Turn::Failed(response) => return Input::Executed(Executed::Failed(response)).into(),
        };
        // After a crash the next suspect must not run into the dying service.
        let _turn = turn.filter(|_| called.is_err());

        let (response, digest) = match called {
            Ok((response, digest)) => (response.with_fingerprint(self.request.fingerprint), digest),
            Err(Incomplete::Broken(error)) if error.is::<NotSent>() => {
                return Input::Executed(Executed::NotSent).into();
            }
            Err(Incomplete::Broken(error)) if line.is_remote() && !error.is::<Expired>() => {
                return Box::pin(self.broken(&line, Status::from_error(error))).await;
            }
            Err(why @ Incomplete::Broken(_)) => {
                return Box::pin(self.crashed_as_suspect(&line, &why.to_string())).await;
            }
            Err(why) => return self.crashed(&line, &why.to_string()),
        };

        let Some(code) = response.code() else { return self.crashed(&line, "the response has no `grpc-status`") };
        service.quarantine.survived(key, service.clock.now(), &self.peers, &self.hosts);
        if code == Code::Ok {
            if self.is_replay() {
                service.findings.clear(path, &service.name, Kind::Failing);
            }
            positions::check_stored(service, path, method, self.execution.position).await;
            let digest = if service.options.volatile_methods.contains(method) { 0 } else { digest };
            let digest = self.of_other_version().unwrap_or(digest);
            return Input::Executed(Executed::Applied { response, digest }).into();
        }
        let is_built_in = service.snapshots.built_in().is_some();
        if AMBIGUOUS.contains(&code) && !is_built_in {
            return Box::pin(self.ambiguous(&line, code, response)).await;
        }
        self.report_failure(&response);
        if is_built_in && self.is_replay() && matches!(code, Code::ResourceExhausted | Code::Unavailable) {
            // The replica has not diverged: it lags until its disk has room.
            return Input::Executed(Executed::NotSent).into();
        }
        Input::Executed(Executed::Failed(response)).into()
    }

    async fn call_in_turn(&self, line: &Line) -> Turn {
        let service = &self.service;
        // A cut has writes that the program has executed already.
        let has_begun = self.is_replay() || service.snapshots.built_in().is_some();
        let tenant = if has_begun { Tenant::Urgent } else { load::tenant(&self.path) };
        let permit = service.limiter.acquire(tenant, &self.request.method, self.request.deadline).await;
        let Some(permit) = permit else { return Turn::Shed };

        let called = self.call(line).await;
        let Ok((response, _)) = &called else { return Turn::Called(called) };
        service.last_response.record();
        let is_exhausted = response.code() == Some(Code::ResourceExhausted) && service.snapshots.built_in().is_none();
        let is_refusal = is_exhausted && load::is_refusal(service, &response.end().headers());
        let is_failing = service.refusing.record(is_refusal);
        if !is_exhausted {
            permit.end(Ending::Answered);
        } else if is_refusal {
            permit.end(Ending::Refused);
            // The declaration may be wrong. Then the status is as ambiguous as any other.
            match Box::pin(self.is_applied()).await {
                Some(true) => return Turn::Called(called),
                Some(false) => {}
                None => service.handlers.verify_once(&self.path),
            }
            return match is_failing && !self.is_replay() {
                true => Turn::Failed(response.clone().with_fingerprint(self.request.fingerprint)),
                false => Turn::Shed,
            };
        } else if self.is_replay() {
            // The primary has applied it, so neither the request nor a tenant's quota is the cause.
            permit.end(Ending::Refused);
        }
        Turn::Called(called)
    }

    /// Returns the response with its digest.
    async fn call(&self, line: &Line) -> Result<(Payload, u64), Incomplete> {
        let (service, write) = (&self.service, &self.request);
        let (Ok(uri), Some(mut calls)) = (write.method.parse(), ready(service).await) else {
            return Err(Incomplete::Broken(NotSent("the service is not ready".into()).into()));
        };
        let mut request: Request<Body> = Request::new(write.body());
        *request.method_mut() = http::Method::POST;
        *request.version_mut() = http::Version::HTTP_2;
        *request.uri_mut() = uri;
        *request.headers_mut() = write.headers.headers_with_room(ADDED_KEYS);
        request.extensions_mut().insert(line.clone());

        let headers = request.headers_mut();
        let role = if self.is_replay() { "replica" } else { "primary" };
        let span = Span::client(&write.method, headers);
        span.set("quorate.node", service.name.as_str());
        span.set("quorate.role", role);
        headers.insert(ROLE_KEY, HeaderValue::from_static(role));
        positions::attach(headers, self.execution.position);
        set_grpc_timeout(headers, service.options.write_timeout);
        if let Some(credential) = service.options.authorization().filter(|_| self.is_replay()) {
            headers.insert(http::header::AUTHORIZATION, credential);
        }

        let responded = async {
            let mut response = calls.call(request).await.map_err(Incomplete::Broken)?;
            if response.status().is_client_error() && !response.headers().contains_key("grpc-status") {
                let why = format!("the service has responded with {}", response.status());
                response = Status::invalid_argument(why).into_http();
            }
            let (head, body) = response.into_parts();
            service.spool.receive_response(&head.headers, body, service.options.write_bytes_max).await
        };
        let responded = pin!(responded);
        let responded = pin!(self.unless_expired(line, responded));
        let received = to_its_end(service, &write.method, service.options.write_timeout, responded).await;
        span.end(received.as_ref().ok().and_then(|(response, _)| response.code()).unwrap_or(Code::Unavailable));
        received
    }

    /// At the deadline gRPC libraries end a call whatever its handler does. Such a write stays overdue, as one without a response is.
    async fn unless_expired(
        &self,
        line: &Line,
        call: impl Future<Output = Result<(Payload, u64), Incomplete>>,
    ) -> Result<(Payload, u64), Incomplete> {
        let began = Instant::now();
        let ended = call.await;
        let is_ambiguous = match &ended {
            Ok((response, _)) => response.code().is_none_or(|code| AMBIGUOUS.contains(&code)),
            Err(why) => matches!(why, Incomplete::Broken(error) if !error.is::<NotSent>()),
        };
        let is_late = began.elapsed() + TIMER_SLACK >= self.service.options.write_timeout;
        if is_ambiguous && is_late && self.may_outlive_call(line) {
            Box::pin(handlers::outwait_expired(&self.service)).await;
            return Err(Incomplete::Broken(Expired.into()));
        }
        ended
    }

    /// The stream was reset, or the connection has ended.
    async fn broken(&self, line: &Line, status: Status) -> Event<Payload> {
        if self.is_cut_off(line).await {
            return self.crashed_as_suspect(line, status.message()).await;
        }
        let status = Status::internal(format!("the service has reset the call: {}", status.message()));
        self.wait_for_cancelled_handler(line).await;
        self.resolve(Payload::of_status(status).with_fingerprint(self.request.fingerprint)).await
    }

    /// Whether the handler has ended follows from the code, and from what has become of the connection.
    async fn ambiguous(&self, line: &Line, code: Code, response: Payload) -> Event<Payload> {
        if self.may_outlive_call(line) && matches!(code, Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable) {
            if self.is_cut_off(line).await {
                return self.crashed(line, &format!("the service has closed the connection, with {code:?}"));
            } else if code != Code::Unavailable {
                self.wait_for_cancelled_handler(line).await;
            }
        }
        self.resolve(response).await
    }

    /// The probe's round trip lets the end of the connection arrive, which follows the status.
    async fn is_cut_off(&self, line: &Line) -> bool {
        line.has_closed() || handlers::probe(&self.service).await == Probe::Gone || line.has_closed()
    }

    async fn wait_for_cancelled_handler(&self, line: &Line) {
        self.service.handlers.may_run(&self.path, line.has_closed());
        sleep(CANCELLED_HANDLER_WAIT.min(self.service.options.handler_timeout)).await;
        self.charge(CANCELLED_HANDLER_WAIT / 2);
    }

    async fn resolve(&self, response: Payload) -> Event<Payload> {
        let (service, path) = (&self.service, &*self.path);
        if self.has_former_peer && !self.is_replay() {
            if self.is_applied().await == Some(true) {
                return Input::Executed(Executed::Crashed).into();
            }
            // The verifications that follow repair a difference.
            service.handlers.may_run(path, false);
            return Input::Executed(Executed::Failed(response)).into();
        }

        let began = Instant::now();
        let mut is_applied = self.is_applied().await;
        if is_applied == Some(false) && handlers::until_ended_unless_verified(service, path).await {
            is_applied = self.is_applied().await;
        }
        let evidence = match is_applied {
            Some(is_applied) => Evidence::Position { is_applied },
            None if self.is_replay() => Evidence::None,
            None => digests::settlement(service, path, &self.request).await,
        };
        if !matches!(evidence, Evidence::Position { is_applied: true }) {
            self.report_failure(&response);
        }
        self.charge(began.elapsed());
        Event::Ambiguous(response, evidence)
    }

    /// By the service's position.
    async fn is_applied(&self) -> Option<bool> {
        positions::applied(&self.service, &self.path, self.last_write).await?.includes(self.execution.position)
    }

    fn charge(&self, cost: Duration) {
        if let Some(fingerprint) = self.request.fingerprint.filter(|_| !self.is_replay()) {
            callers::charge(&self.service, &self.path, &self.request.method, fingerprint.caller, cost);
        }
    }

    /// On the primary an error is the client's business.
    fn report_failure(&self, response: &Payload) {
        if let Some(status) = self.is_replay().then(|| Status::from_header_map(&response.end().headers())).flatten() {
            let why = format!("{} fails with {:?}: {}", self.request.method, status.code(), status.message());
            self.service.findings.set(&self.path, &self.service.name, Condition::Failing(why));
        }
    }

    /// The service has sent no status, as it would at a shutdown, so the write may be the cause.
    async fn crashed_as_suspect(&self, line: &Line, why: &str) -> Event<Payload> {
        let event = self.crashed(line, why);
        if !self.is_replay() {
            let key = quarantine::key(&self.path, &self.request);
            self.service.quarantine.crashed(key, self.service.clock.now(), &self.peers, &self.hosts).await;
        }
        event
    }

    fn crashed(&self, line: &Line, why: &str) -> Event<Payload> {
        let (path, method) = (&*self.path, &self.request.method);
        tracing::error!(path, method, why, "the outcome of a write is unknown, so this replica is in doubt");
        if self.may_outlive_call(line) {
            self.service.handlers.may_run(path, line.has_closed());
        }
        self.charge(SNAPSHOT_COST);
        Input::Executed(Executed::Crashed).into()
    }
}
