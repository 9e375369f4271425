//! What calls have of a run, and how they talk to its gate.

use super::{End, blocking};
use crate::{
    cut::Row,
    gate::{Input, Verdict},
    image::Reader,
    program::Addresses,
};
use futures_util::future::BoxFuture;
use http::{Request, Response};
use quorate::transport::LastResponse;
use quorate_sidecar::{
    Body, Error,
    front::Attempt,
    protocol::{CallId, Refusal, RequestId},
};
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering},
};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tower::{BoxError, ServiceExt as _, util::BoxCloneSyncService};

/// The connections to the program.
pub(super) type Service = BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>;

pub(super) enum Event {
    Arrived { call: CallId, attempt: Attempt, is_long: bool, reply: oneshot::Sender<Verdict> },
    Asked { call: CallId, input: Input, reply: oneshot::Sender<Verdict> },
    Input(Input),
}

/// Which calls a run takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Starting,
    Serving,
    /// New writes wait, while the running ones finish.
    Finishing,
    /// New writes wait, and the primary may change.
    Finished,
    /// All calls have ended, or wait for the next run.
    Stopping,
}

impl Phase {
    pub(super) fn takes(self, is_write: bool) -> bool {
        match self {
            Self::Serving => true,
            Self::Finishing | Self::Finished => !is_write,
            Self::Starting | Self::Stopping => false,
        }
    }
}

/// One start of a repository's program.
pub(crate) struct Run {
    pub(super) service: Service,
    pub(crate) addresses: Addresses,
    pub(super) image: Reader,
    /// Bounded by the number of tickets, each of which has two events here at most.
    pub(super) events: mpsc::UnboundedSender<Event>,
    calls: AtomicU64,
    pub(crate) last_response: LastResponse,
    pub(super) phase: watch::Sender<Phase>,
    /// Each write for which a planned change waits has a receiver.
    pub(super) writes: watch::Sender<()>,
    /// Set before `events` closes.
    pub(super) end: OnceLock<End>,
}

impl Run {
    pub(super) fn new(
        service: Service,
        addresses: Addresses,
        image: Reader,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<Event>) {
        let (events, receiver) = mpsc::unbounded_channel();
        (
            Arc::new(Self {
                service,
                addresses,
                image,
                events,
                calls: AtomicU64::new(0),
                last_response: LastResponse::default(),
                phase: watch::Sender::new(Phase::Starting),
                writes: watch::Sender::default(),
                end: OnceLock::new(),
            }),
            receiver,
        )
    }

    /// Returns when its calls must end.
    pub(crate) async fn until_ended(&self) {
        tokio::select! {
            () = self.events.closed() => {}
            () = self.until_phase(|phase| phase == Phase::Stopping) => {}
        }
    }

    pub(super) async fn until_phase(&self, is_reached: impl Fn(Phase) -> bool) {
        _ = self.phase.subscribe().wait_for(|phase| is_reached(*phase)).await;
    }

    pub(crate) fn takes(&self, is_write: bool) -> bool {
        self.end.get().is_none() && self.phase.borrow().takes(is_write)
    }

    /// Returns when all that its processes have written is confirmed, as for a response. Never returns if the run ends first.
    pub(super) async fn until_replicated(&self) {
        let call = self.next_call();
        let (reply, verdict) = oneshot::channel();
        _ = self.events.send(Event::Asked { call, input: Input::Output(call), reply });
        if verdict.await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    fn next_call(&self) -> CallId {
        CallId(self.calls.fetch_add(1, Ordering::Relaxed))
    }

    /// The error of a call that the program had received when the run ended.
    pub(crate) fn interruption(&self) -> Error {
        match self.end.get() {
            Some(End::Crashed(why)) => Error::Service(why.as_str().into()),
            Some(end) => Error::Stalled(end.to_string().into()),
            None => Error::Refused(Refusal::Interrupted),
        }
    }

    pub(crate) async fn row(&self, id: RequestId) -> Result<Option<Row>, Error> {
        let image = self.image.clone();
        blocking(move || image.row(id)).await.map_err(|error| Error::Stalled(error.into()))
    }
}

/// How far a write has got.
#[derive(PartialEq, Eq)]
enum Stage {
    /// The gate expects nothing of it. A read is always so.
    Free,
    Arrived,
    Sent,
}

/// One call at the gate. Dropping it withdraws a write, or records it as begun if the program may have it.
pub(crate) struct Ticket {
    run: Arc<Run>,
    call: CallId,
    stage: Stage,
    /// While a planned change waits for it.
    awaited: Option<watch::Receiver<()>>,
    _permit: OwnedSemaphorePermit,
}

impl Ticket {
    pub(crate) fn new(run: Arc<Run>, permit: OwnedSemaphorePermit) -> Self {
        Self { call: run.next_call(), run, stage: Stage::Free, awaited: None, _permit: permit }
    }

    /// Makes a planned change wait until the first part of the response is delivered. A stream that has begun may never end.
    pub(crate) fn delay_changes(&mut self) {
        self.awaited = Some(self.run.writes.subscribe());
    }

    pub(crate) fn note_delivered(&mut self) {
        self.awaited = None;
    }

    pub(crate) fn run(&self) -> &Arc<Run> {
        &self.run
    }

    pub(crate) async fn arrive(&mut self, attempt: Attempt, is_long: bool) -> Result<Verdict, Error> {
        let (reply, verdict) = oneshot::channel();
        self.stage = Stage::Arrived;
        _ = self.run.events.send(Event::Arrived { call: self.call, attempt, is_long, reply });
        let verdict = verdict.await.map_err(|_| Error::NotRunning(self.run.interruption().to_string()))?;
        if verdict != Verdict::Admit {
            self.stage = Stage::Free;
        }
        Ok(verdict)
    }

    /// Calls the program.
    pub(crate) fn send(&mut self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, BoxError>> {
        if self.stage == Stage::Arrived {
            self.stage = Stage::Sent;
        }
        Box::pin(self.run.service.clone().oneshot(request))
    }

    /// The program has not received the call.
    pub(crate) fn withdraw(&mut self) {
        self.stage = Stage::Free;
        _ = self.run.events.send(Event::Input(Input::Withdrawn(self.call)));
    }

    /// Waits until what the program has sent may leave. The end of a write has a row. `None`: the run has ended.
    pub(crate) async fn until_released(&mut self, row: Option<Row>) -> Option<()> {
        let call = self.call;
        if row.is_some() {
            self.stage = Stage::Free;
        }
        let input = row.map_or(Input::Output(call), |row| Input::Ended(call, row));
        let (reply, verdict) = oneshot::channel();
        _ = self.run.events.send(Event::Asked { call, input, reply });
        (verdict.await == Ok(Verdict::Release)).then_some(())
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        match self.stage {
            Stage::Free => {}
            Stage::Arrived => self.withdraw(),
            Stage::Sent => _ = self.run.events.send(Event::Input(Input::Ended(self.call, Row::Begun))),
        }
    }
}
