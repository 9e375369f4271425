//! Probes a node with the gRPC health service: single checks and the `Watch` stream.
//!
//! tonic-health's client would allocate 8 KiB for two bytes: permanently for each open stream, and twice per probe.

use super::{
    CORRELATION_ID_KEY, Connection, Dialer, NodeChannel,
    calls_in_progress::CallsInProgress,
    classify,
    codec::client,
    connection::{ReportRetired, Retired},
    credentials::Credentials,
    fence::FenceSupport,
};
use crate::{
    fencing,
    rules::{
        epoch::{forgotten::RecordsQuery, log::FenceState, reports::FenceReport},
        health::{
            evidence::{Evidence, Hard, LocalFault, Misconfigured, Soft},
            prober::Via,
            stream::HealthStreamEvent,
        },
        sidecar::Responder,
    },
    support::tls::ClientCertificate,
    transport::{HealthProbe, HealthStream, LatestRecords},
};
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, PollNext},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, time::Instant};
use tonic::{
    Request, Status, Streaming,
    codec::{BufferSettings, Codec},
    codegen::http::uri::PathAndQuery,
    metadata::MetadataValue,
};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus};
use tonic_prost::ProstCodec;
use tracing::Instrument as _;

/// Probes one node.
pub(super) struct GrpcProbe(Arc<Inner>);

struct Inner {
    dialer: Dialer,
    kept: watch::Sender<NodeChannel>,
    calls: CallsInProgress,
    /// Whether the last probe was answered with NOT_SERVING, as by a server that finishes its calls before it ends.
    shuts_down: AtomicBool,
    /// Whether the last probe was refused for the time in its signature.
    has_clock_skew: AtomicBool,
    fence: FenceSupport,
    credentials: Credentials,
}

impl GrpcProbe {
    pub(super) fn new(dialer: Dialer, kept: watch::Sender<NodeChannel>, calls: CallsInProgress) -> Self {
        let (fence, credentials) = (FenceSupport::default(), Credentials::default());
        Self(Arc::new(Inner {
            dialer,
            kept,
            calls,
            shuts_down: AtomicBool::new(false),
            has_clock_skew: AtomicBool::new(false),
            fence,
            credentials,
        }))
    }
}

impl HealthProbe for GrpcProbe {
    fn check(&self, via: Via, timeout: Duration) -> BoxFuture<'static, Evidence> {
        let inner = Arc::clone(&self.0);
        let id = uuid::Uuid::new_v4().simple().to_string();
        let address = &inner.dialer.shared.address;
        // The node logs this probe under the same id.
        let span = tracing::debug_span!("probe", correlation_id = %id, %address, ?via);
        let probing = async move {
            // tonic reports its own timeout with varying codes, so this timeout is the one that counts.
            let began = Instant::now();
            let evidence = match tokio::time::timeout(timeout, inner.check(via, &id)).await {
                Ok(Evidence::Hard(Hard::Reset)) if inner.dialer.connector.take_alert() => {
                    Evidence::Misconfigured(Misconfigured::Tls)
                }
                Ok(Evidence::Serving) => {
                    // An earlier alert explains no later failure.
                    inner.dialer.connector.take_alert();
                    inner.accepted(timeout.saturating_sub(began.elapsed()) / 2).await
                }
                Ok(evidence) => evidence,
                Err(_) if inner.dialer.connector.awaits_resolver() => Evidence::Ours(LocalFault::NameResolution),
                Err(_) => Evidence::Soft(Soft::Timeout),
            };
            if evidence == Evidence::Serving && inner.dialer.connector.take_moved() {
                inner.reconnect();
            }
            inner.record_shutdown(evidence);
            if evidence != Evidence::Serving {
                // The next process at this address may have a fence.
                inner.fence.invalidate();
                if !matches!(evidence, Evidence::Misconfigured(_)) {
                    inner.credentials.failed();
                }
                tracing::debug!(evidence = evidence.as_str(), "failed checking node health");
            }
            evidence
        };
        Box::pin(probing.instrument(span))
    }

    fn reconnect(&self) {
        self.0.reconnect();
    }

    fn end_calls(&self) {
        if !self.0.shuts_down.load(Ordering::Acquire) {
            self.0.calls.end_all();
        }
    }

    fn name_resolves(&self, limit: Duration) -> BoxFuture<'static, bool> {
        let connector = self.0.dialer.connector.clone();
        Box::pin(async move { tokio::time::timeout(limit, connector.name_resolves()).await.unwrap_or(false) })
    }

    fn host(&self) -> Option<String> {
        self.0.dialer.connector.host()
    }

    fn cause(&self, evidence: Evidence) -> Option<String> {
        let connector = &self.0.dialer.connector;
        if self.0.is_clock_skew(evidence) {
            return Some(format!("the clock of {} is more than five minutes from ours", connector.address()));
        }
        let mismatch = connector.mismatch().filter(|_| evidence == Evidence::Misconfigured(Misconfigured::Tls));
        Some(mismatch.unwrap_or_else(|| connector.address()))
    }

    fn reason(&self, evidence: Evidence) -> &'static str {
        if self.0.is_clock_skew(evidence) {
            return "clock_skew";
        }
        let problem = self.0.dialer.connector.client_certificate();
        match problem.filter(|_| evidence == Evidence::Misconfigured(Misconfigured::Tls)) {
            Some(ClientCertificate::Missing) => "client_certificate_missing",
            Some(ClientCertificate::Refused) => "client_certificate_refused",
            None => evidence.as_str(),
        }
    }

    fn report(&self, limit: Duration) -> BoxFuture<'static, Option<FenceReport>> {
        let state = self.fence_state(Via::Kept, limit);
        Box::pin(async move { state.await.map(|state| state.report) })
    }

    fn fence_state(&self, via: Via, limit: Duration) -> BoxFuture<'static, Option<FenceState>> {
        let identified = self.identify(via, limit);
        Box::pin(async move { Some(identified.await?.0) })
    }

    fn identify(&self, via: Via, limit: Duration) -> BoxFuture<'static, Option<(FenceState, Option<Responder>)>> {
        let inner = Arc::clone(&self.0);
        Box::pin(async move {
            let connection = match via {
                Via::Kept => inner.kept(),
                Via::Fresh => inner.dialer.fresh(),
            };
            inner.fence.state(&inner.dialer.shared.address, connection, limit).await
        })
    }

    fn latest_records(&self, query: RecordsQuery, limit: Duration) -> BoxFuture<'static, LatestRecords> {
        let connection = self.0.kept();
        Box::pin(async move {
            // Each machine of a name has its own records.
            if connection.is_several() {
                return LatestRecords::Unsupported;
            }
            match fencing::latest_records(connection, &query, limit).await {
                Ok(records) => LatestRecords::Known(records),
                Err(status) if status.code() == tonic::Code::Unimplemented => LatestRecords::Unsupported,
                Err(_) => LatestRecords::NoAnswer,
            }
        })
    }

    fn watch(&self) -> HealthStream {
        HealthStream::new(health_stream(self.0.kept()).flatten_stream())
    }
}

impl Inner {
    fn is_clock_skew(&self, evidence: Evidence) -> bool {
        evidence == Evidence::Misconfigured(Misconfigured::Unauthenticated)
            && self.has_clock_skew.load(Ordering::Acquire)
    }

    /// Calls to a node that shuts down may finish, but not if it stops answering meanwhile.
    fn record_shutdown(&self, evidence: Evidence) {
        if matches!(evidence, Evidence::Ours(_)) {
            return;
        }
        let is_answered = matches!(evidence, Evidence::Hard(Hard::NotServing));
        if self.shuts_down.swap(is_answered, Ordering::AcqRel) && !is_answered && evidence != Evidence::Serving {
            self.calls.end_all();
        }
    }

    fn reconnect(&self) {
        self.fence.invalidate();
        self.credentials.invalidate();
        self.kept.send_modify(|kept| kept.get_mut().retire());
    }

    /// The kept connection for probes.
    fn kept(&self) -> Connection {
        self.kept.send_if_modified(|kept| {
            kept.get_mut().follow();
            // No notification: every clone switches by itself.
            false
        });
        self.kept.borrow().get_ref().clone().surviving()
    }

    /// The result for a node that answered that it serves: misconfigured if it refuses the token that signs real calls.
    async fn accepted(&self, limit: Duration) -> Evidence {
        if self.dialer.shared.signer.is_none() {
            return Evidence::Serving;
        }
        let (connection, calls) = (self.kept(), self.kept.borrow().refusals().clone());
        let refusal = self.credentials.refusal(connection, &calls, limit).await;
        refusal.map_or(Evidence::Serving, Evidence::Misconfigured)
    }

    /// Calls `Check` over a connection of this kind.
    async fn check(&self, via: Via, id: &str) -> Evidence {
        let began = Instant::now();
        let connection = match via {
            Via::Kept => self.kept(),
            Via::Fresh => self.dialer.fresh(),
        };
        if via == Via::Kept {
            connection.end_pause();
        }
        let mut answer = status(connection.clone(), id).await;
        // An attempt to connect makes no progress while nothing polls it. So a probe may get the timeout of an attempt
        // that an earlier probe began, which says nothing about the node's current state.
        if via == Via::Kept
            && answer.as_ref().is_err_and(classify::connecting_timed_out)
            && began.elapsed() < self.dialer.connector.timeout()
        {
            connection.end_pause();
            answer = status(connection, id).await;
        }
        self.has_clock_skew.store(answer.as_ref().is_err_and(fencing::TokenRefusal::is_clock_skew), Ordering::Release);
        answer.map_or_else(|failure| classify::status(&failure), status_evidence)
    }
}

fn status_evidence(status: ServingStatus) -> Evidence {
    match status {
        ServingStatus::Serving => Evidence::Serving,
        ServingStatus::NotServing => Evidence::Hard(Hard::NotServing),
        ServingStatus::ServiceUnknown => Evidence::Hard(Hard::ServiceUnknown),
        // A server that does not know its state must not receive writes.
        ServingStatus::Unknown => Evidence::Hard(Hard::NotServing),
    }
}

/// Opens the `Watch` stream of the same service. The stream ends when the server sends GOAWAY, because a server that
/// shuts down gracefully waits for open streams, and this one never ends by itself.
async fn health_stream(connection: Connection) -> stream::BoxStream<'static, HealthStreamEvent> {
    match watch(connection).await {
        Ok((answers, retired)) => {
            let events = answers.map(|answer| match answer {
                Ok(answer) => HealthStreamEvent::Says(status_evidence(answer.status())),
                Err(status) => HealthStreamEvent::Ended(classify::ended(&status)),
            });
            let ended = stream::iter([HealthStreamEvent::Ended(Evidence::Hard(Hard::Reset))]);
            let graceful_end = stream::once(async move {
                if let Some(Retired(mut retired)) = retired
                    && retired.changed().await.is_ok()
                {
                    return HealthStreamEvent::Ended(Evidence::Graceful);
                }
                std::future::pending().await
            });
            // Events before the graceful end are delivered before it.
            stream::select_with_strategy(events.chain(ended), graceful_end, |&mut ()| PollNext::Left).boxed()
        }
        Err(status) => stream::iter([HealthStreamEvent::Ended(classify::status(&status))]).boxed(),
    }
}

/// Calls `Check` for the service that the address names; an empty name is the server as a whole.
pub(super) async fn status(connection: Connection, id: &str) -> Result<ServingStatus, Status> {
    let mut request = Request::new(HealthCheckRequest { service: connection.service() });
    if let Ok(id) = MetadataValue::try_from(id) {
        request.metadata_mut().insert(CORRELATION_ID_KEY, id);
    }
    let mut node = client(connection);
    node.ready().await?;
    let check = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    Ok(node.unary(request, check, SmallBufferCodec).await?.into_inner().status())
}

async fn watch(connection: Connection) -> Result<(Streaming<HealthCheckResponse>, Option<Retired>), Status> {
    let service = connection.service();
    let mut node = client(connection);
    node.ready().await?;
    let watch = PathAndQuery::from_static("/grpc.health.v1.Health/Watch");
    let mut request = Request::new(HealthCheckRequest { service });
    request.extensions_mut().insert(ReportRetired);
    let response = node.server_streaming(request, watch, SmallBufferCodec).await?;
    let retired = response.extensions().get().cloned();
    Ok((response.into_inner(), retired))
}

/// Protocol buffers with small buffers.
struct SmallBufferCodec;

type DefaultCodec = ProstCodec<HealthCheckRequest, HealthCheckResponse>;

/// Buffer size for one message with its length. The second number is tonic's default.
fn buffers() -> BufferSettings {
    BufferSettings::new(64, 32 * 1_024)
}

impl Codec for SmallBufferCodec {
    type Encode = HealthCheckRequest;
    type Decode = HealthCheckResponse;
    type Encoder = <DefaultCodec as Codec>::Encoder;
    type Decoder = <DefaultCodec as Codec>::Decoder;

    fn encoder(&mut self) -> Self::Encoder {
        DefaultCodec::raw_encoder(buffers())
    }
    fn decoder(&mut self) -> Self::Decoder {
        DefaultCodec::raw_decoder(buffers())
    }
}
