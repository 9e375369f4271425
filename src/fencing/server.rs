//! The fence's own service: receives announcements and reports the node's epochs.

use super::{
    generated::{
        self, AnnounceReply, AnnounceRequest, HoldReply, HoldRequest, RecordWriteReply, RecordWriteRequest,
        ReportLatestReply, ReportLatestRequest, ReportReply, ReportRequest, fence_client::FenceClient, fence_server,
    },
    guard::EpochGuard,
    hold::{HoldKind, Holds},
    running::{CALLS_WITHIN, IDLE_MAX},
    store::{EpochStore, FenceReport},
};
use crate::{
    rules::{
        epoch::{
            Epoch, Generation,
            forgotten::{AcceptedEpoch, NodeRecords, RecordsQuery, WriteRecord},
            log::{EpochLog, FenceState},
        },
        ids::{ClusterId, EpochLogId, RepositoryId, Storage},
        sidecar::{RESPONDER_KEY, Responder},
    },
    support::blocking,
};
use futures_util::future::BoxFuture;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;
use tonic::{Request, Response, Status, body::Body, client::GrpcService, codec::CompressionEncoding};

/// The service `quorate.fence.v1.Fence` for a tonic server. Created by
/// [`FenceLayer::server`](super::FenceLayer::server).
pub type FenceServer = fence_server::FenceServer<FenceReporter>;

/// Maximum number of records of each kind in one answer.
const LATEST_MAX: u32 = 1_000;

/// Time in which each supervisor that looks after a node hears what was in its log at the start.
const STARTS_FOR: Duration = Duration::from_secs(5);

/// The epoch log when the node started. One for the whole node: a second server would not begin with the same log.
pub(super) struct Start {
    at: Instant,
    highest: Option<Epoch>,
    pub(super) is_forgotten: AtomicBool,
}

impl Start {
    pub(super) fn now(store: &dyn EpochStore) -> Self {
        Self { at: Instant::now(), highest: store.report().highest, is_forgotten: AtomicBool::new(false) }
    }

    fn is_reported(&self) -> bool {
        self.at.elapsed() < STARTS_FOR && !self.is_forgotten.load(Ordering::Relaxed)
    }
}

/// Tells a node that the primary of a repository under this epoch will change within this time; zero: no longer. The result returns when
/// the node is ready for that.
#[doc(hidden)]
pub type Prepare = Arc<dyn Fn(RepositoryId, Epoch, Duration) -> BoxFuture<'static, ()> + Send + Sync>;

/// The implementation of the fence's service.
#[derive(Clone)]
pub struct FenceReporter {
    pub(super) store: Arc<dyn EpochStore>,
    pub(super) start: Arc<Start>,
    pub(super) holds: Arc<Holds>,
    pub(super) prepare: Option<Prepare>,
    pub(super) checks_token: bool,
}

impl fmt::Debug for FenceReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FenceReporter").finish_non_exhaustive()
    }
}

impl FenceReporter {
    /// Waits a moment for the calls in progress, and returns the time since the last write has ended.
    async fn await_calls(&self, guard: &EpochGuard, kind: HoldKind, lasting: Duration) -> Duration {
        if let Some(prepare) = self.prepare.as_ref().filter(|_| kind != HoldKind::Copy) {
            let prepared =
                tokio::time::timeout(CALLS_WITHIN, prepare(guard.repository(), guard.epoch(), lasting)).await;
            return prepared.map_or(Duration::ZERO, |()| IDLE_MAX);
        }
        if !lasting.is_zero() {
            self.holds.running.finished(guard.repository(), kind != HoldKind::Move).await;
        }
        self.holds.running.writes_idle(guard.repository())
    }
}

#[tonic::async_trait]
impl fence_server::Fence for FenceReporter {
    /// The layer in front has already recorded the epoch.
    async fn announce(&self, request: Request<AnnounceRequest>) -> Result<Response<AnnounceReply>, Status> {
        let guard = EpochGuard::of(&request)?;
        guard.check()?;
        Ok(Response::new(AnnounceReply { epoch: guard.epoch().to_string(), adoption_due: guard.adoption_due() }))
    }

    async fn hold(&self, request: Request<HoldRequest>) -> Result<Response<HoldReply>, Status> {
        let guard = EpochGuard::of(&request)?;
        guard.check()?;
        let HoldRequest { for_ms, writes_for_ms, drain } = *request.get_ref();
        let kind = match (writes_for_ms, drain) {
            (None, _) => HoldKind::Move,
            (Some(_), true) => HoldKind::Drain,
            (Some(_), false) => HoldKind::Copy,
        };
        let lasting = Duration::from_millis(writes_for_ms.unwrap_or(for_ms).into());
        let is_held = self.holds.hold(guard.claim(), kind, lasting);
        let idle = Some(self.await_calls(&guard, kind, lasting).await).filter(|_| kind == HoldKind::Drain);
        Ok(Response::new(HoldReply {
            writes_held: is_held && kind != HoldKind::Move,
            writes_idle_ms: idle.map(|idle| u32::try_from(idle.as_millis()).unwrap_or(u32::MAX)),
        }))
    }

    async fn report(&self, _: Request<ReportRequest>) -> Result<Response<ReportReply>, Status> {
        let FenceReport { cluster, highest } = self.store.report();
        let text = |epoch: Option<Epoch>| epoch.map(|epoch| epoch.to_string()).unwrap_or_default();
        Ok(Response::new(ReportReply {
            cluster: cluster.map(String::from).unwrap_or_default(),
            highest_epoch: text(highest),
            log: self.store.log_id().map(String::from).unwrap_or_default(),
            highest_epoch_at_start: self.start.is_reported().then(|| text(self.start.highest)),
            checks_token: self.checks_token,
        }))
    }

    async fn record_write(&self, request: Request<RecordWriteRequest>) -> Result<Response<RecordWriteReply>, Status> {
        let guard = EpochGuard::of(&request)?;
        guard.check()?;
        let generation = Generation(request.get_ref().generation);
        match self.store.record_write(guard.repository(), generation, guard.epoch()).await {
            Ok(true) => Ok(Response::new(RecordWriteReply {})),
            Ok(false) => Err(Status::unimplemented("this node's epoch store keeps no writes")),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    async fn report_latest(
        &self,
        request: Request<ReportLatestRequest>,
    ) -> Result<Response<ReportLatestReply>, Status> {
        let ReportLatestRequest { epochs_below, writes_below, limit } = request.into_inner();
        let epochs_below = non_empty(epochs_below).map(|epoch| epoch.parse()).transpose();
        let mut query = RecordsQuery::latest(limit.clamp(1, LATEST_MAX) as usize);
        query.epochs_below =
            epochs_below.map_err(|error| Status::invalid_argument(format!("epochs_below: {error}")))?;
        query.writes_below = Some(writes_below).filter(|below| *below > 0);
        let store = Arc::clone(&self.store);
        // Reads all records of the node, up to some ten milliseconds for a million.
        let records = blocking::elsewhere(move || store.latest_records(&query)).await;
        match records {
            Ok(Some(records)) => Ok(Response::new(reply(records))),
            Ok(None) => Err(Status::unimplemented("this node's epoch store does not keep the order of its records")),
            Err(error) => Err(Status::internal(error.to_string())),
        }
    }
}

fn reply(records: NodeRecords) -> ReportLatestReply {
    let epoch = |record: AcceptedEpoch| generated::AcceptedEpoch {
        repository: record.repository.0,
        epoch: record.epoch.to_string(),
        primary: record.primary.into(),
    };
    let write = |record: WriteRecord| generated::RecordedWrite {
        number: record.number,
        repository: record.repository.0,
        generation: record.generation.0,
        epoch: record.epoch.to_string(),
    };
    ReportLatestReply {
        epochs: records.epochs.into_iter().map(epoch).collect(),
        writes: records.writes.into_iter().map(write).collect(),
    }
}

/// A client that reads compressed answers, too: some servers compress whatever their client accepts.
pub(super) fn client<C>(channel: C) -> FenceClient<C>
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    let client = FenceClient::new(channel);
    client.accept_compressed(CompressionEncoding::Gzip).accept_compressed(CompressionEncoding::Deflate)
}

/// Asks a node's fence for its cluster and its highest epoch. `UNIMPLEMENTED` means that the node has no fence.
pub async fn report<C>(channel: C, timeout: Duration) -> Result<FenceReport, Status>
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    state(channel, timeout).await.map(|state| state.report)
}

/// Like [`report`], with the node's epoch log.
pub async fn state<C>(channel: C, timeout: Duration) -> Result<FenceState, Status>
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    describe(channel, timeout).await.map(|description| description.state)
}

/// All that a fence reports.
pub(crate) struct Description {
    pub(crate) state: FenceState,
    pub(crate) checks_token: bool,
    pub(crate) responder: Option<Responder>,
}

pub(crate) async fn describe<C>(channel: C, timeout: Duration) -> Result<Description, Status>
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    let mut client = client(channel);
    let (metadata, reply, _) = tokio::time::timeout(timeout, client.report(ReportRequest {}))
        .await
        .map_err(|_| Status::deadline_exceeded("the fence did not report in time"))??
        .into_parts();
    let responder =
        metadata.get_bin(RESPONDER_KEY).and_then(|json| serde_json::from_slice(&json.to_bytes().ok()?).ok());
    let unreadable = || Status::internal("the fence's report cannot be read");
    let cluster = non_empty(reply.cluster).map(ClusterId::new).transpose().map_err(|_| unreadable())?;
    let epoch = |text| non_empty(text).map(|epoch| epoch.parse()).transpose().map_err(|_| unreadable());
    let highest = epoch(reply.highest_epoch)?;
    let in_log = reply.highest_epoch_at_start.map_or(Ok(highest), epoch)?;
    let id = non_empty(reply.log).map(EpochLogId::new).transpose().map_err(|_| unreadable())?;
    let state = FenceState { report: FenceReport { cluster, highest }, log: Some(EpochLog { id, highest: in_log }) };
    Ok(Description { state, checks_token: reply.checks_token, responder })
}

/// Reads a node's latest records. `UNIMPLEMENTED` means that the node has no fence, or one that keeps none.
pub async fn latest_records<C>(channel: C, query: &RecordsQuery, timeout: Duration) -> Result<NodeRecords, Status>
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    let request = ReportLatestRequest {
        epochs_below: query.epochs_below.map(|epoch| epoch.to_string()).unwrap_or_default(),
        writes_below: query.writes_below.unwrap_or_default(),
        limit: u32::try_from(query.limit).unwrap_or(LATEST_MAX),
    };
    let mut client = client(channel);
    let ReportLatestReply { epochs, writes } = tokio::time::timeout(timeout, client.report_latest(request))
        .await
        .map_err(|_| Status::deadline_exceeded("the fence did not report its latest records in time"))??
        .into_inner();
    let epoch = |record: generated::AcceptedEpoch| {
        let (epoch, primary) = (record.epoch.parse().ok()?, Storage::new(record.primary).ok()?);
        Some(AcceptedEpoch::new(RepositoryId(record.repository), epoch, primary))
    };
    let write = |record: generated::RecordedWrite| {
        let (repository, generation) = (RepositoryId(record.repository), Generation(record.generation));
        Some(WriteRecord::new(record.number, repository, generation, record.epoch.parse().ok()?))
    };
    let epochs = epochs.into_iter().map(epoch).collect::<Option<_>>();
    let writes = writes.into_iter().map(write).collect::<Option<_>>();
    let records = epochs.zip(writes).map(|(epochs, writes)| NodeRecords::new(epochs, writes));
    records.ok_or_else(|| Status::internal("the fence's latest records cannot be read"))
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}
