//! What both protocols do with a call: one attempt at a node, the wait before the next, and the deadline.

use super::{
    Age, BACKOFF_MAX, BACKOFF_MIN, Call, Effect, Failed, Interruption, LONG_POLL_AGE, Phase, Retries,
    create::Creations,
    failing::FailingPrimaries,
    nodes::{Lane, Nodes, SHARED_METADATA_MAX},
    progress::{Progress, Step},
    record::Record,
    replay::{BufferedTotal, ReplayBody},
    response::Response,
};
use crate::{
    background::Background,
    decision::{self, Decision, Facts, Failure, Wait},
    listener::Listener,
    metadata::{self, LargeMetadata, PATH_KEY, Route, encoded},
    options::RouterOptions,
    refusal,
    traffic::RecentTraffic,
    waiting::Waiting,
};
use futures_util::future::{BoxFuture, OptionFuture, pending};
use http_body_util::Full;
use quorate::{
    Error, Supervisor,
    actors::NodeHandle,
    rules::{election::Target, health::error_tracker::Traffic},
    telemetry::Meter,
    transport::grpc::{NodeChannel, metadata_budget, never_arrived, span::Span, tunnel},
};
use std::{future::poll_fn, ops::Deref, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};
use tonic::{Status, body::Body, codegen::Bytes};
use tower::Service as _;

/// What all threads share.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) supervisor: Supervisor,
    pub(crate) options: Arc<RouterOptions>,
    /// Where the database is changed. It ends after the router's threads.
    pub(crate) background: Background,
    pub(crate) creations: Arc<Creations>,
    pub(crate) failing: Arc<FailingPrimaries>,
    pub(crate) waiting: Arc<Waiting>,
    pub(crate) traffic: Arc<RecentTraffic>,
    pub(crate) buffered: BufferedTotal,
    pub(crate) large_metadata: LargeMetadata,
    pub(crate) phases: watch::Receiver<Phase>,
}

impl Shared {
    pub(crate) fn new(
        supervisor: Supervisor,
        options: RouterOptions,
        listeners: Vec<Arc<Listener>>,
        phases: watch::Receiver<Phase>,
        background: Background,
    ) -> Self {
        Self {
            creations: Arc::new(Creations::new(supervisor.clone(), background.clone())),
            failing: Arc::new(FailingPrimaries::new(supervisor.clone(), background.clone(), &options)),
            waiting: Arc::new(Waiting::new(supervisor.meter().clone(), listeners)),
            supervisor,
            traffic: Arc::default(),
            options: Arc::new(options),
            background,
            buffered: BufferedTotal::default(),
            large_metadata: LargeMetadata::new(SHARED_METADATA_MAX),
            phases,
        }
    }
}

/// Sends the calls of one thread, over connections of its own.
pub(crate) struct Calls {
    shared: Shared,
    pub(crate) nodes: Nodes,
}

impl Deref for Calls {
    type Target = Shared;
    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Calls {
    /// Must be called within the thread's runtime.
    pub(crate) fn new(shared: Shared) -> Self {
        Self { nodes: Nodes::new(shared.supervisor.clone()), shared }
    }

    /// The failure of a call that needs the primary, and whose lookup has failed. An outdated primary is replaced as soon as the node of
    /// an up-to-date replica is voted up.
    pub(crate) async fn without_fit_primary(&self, call: &Call, error: &Error) -> Failed {
        if matches!(error, Error::PrimaryOutdated { .. })
            && let Ok(read) = self.supervisor.repository(&call.target).await
            && !read.facts.up_to_date().is_empty()
        {
            return Failed::new(Failure::Pending, refusal::of(error));
        }
        Failed::of(error, &call.path)
    }

    /// A call of the router itself, with one empty message. It is not counted in metrics.
    pub(crate) fn own_call(&self, method: &'static str, target: &Target) -> Option<Call> {
        let Target::Path(_, path) = target else { return None };
        let request = http::Request::post(method).header("content-type", "application/grpc").header("te", "trailers");
        let (head, ()) = request.header(PATH_KEY, encoded(path.as_str())).body(()).ok()?.into_parts();
        let body = Body::new(Full::new(Bytes::from_static(&[0; 5])));
        Some(Call {
            head,
            body: ReplayBody::new(body, self.buffered.clone()),
            target: target.clone(),
            path: path.clone(),
            deadline: None,
            record: Record::new(Meter::default(), Span::default(), Traffic::Write),
            progress: Progress::new(target.clone(), Traffic::Write),
            is_idempotent: true,
            is_for_program: false,
            retries: Retries::new(Duration::ZERO),
            age: Age { arrived: Instant::now(), given: None },
            effect: Effect::default(),
        })
    }

    /// Returns at the deadline, or when the router's stop has reached this phase.
    pub(crate) fn interruption(
        &self,
        deadline: Option<Instant>,
        at: Phase,
    ) -> impl Future<Output = Interruption> + use<> {
        let mut phases = self.phases.clone();
        async move {
            let stopped = async {
                if phases.wait_for(|phase| *phase >= at).await.is_err() {
                    pending::<()>().await;
                }
            };
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => Interruption::Deadline,
                () = stopped => Interruption::Stop,
            }
        }
    }

    pub(crate) fn replicates_files(&self, target: &Target) -> bool {
        matches!(target, Target::Path(of, _) if self.supervisor.replicates_files(of))
    }

    /// The [`interruption`](Self::interruption) of a call. One for a program may never end, so a stop waits only for a young one.
    pub(crate) fn interruption_of(&self, call: &Call, at: Phase) -> BoxFuture<'static, Interruption> {
        if !call.is_for_program {
            return Box::pin(self.interruption(call.deadline, at));
        }
        let interruption = self.interruption(call.deadline, Phase::Stops);
        let deadline = call.deadline;
        let aged = call.age.arrived + LONG_POLL_AGE;
        Box::pin(async move {
            let why = interruption.await;
            let deadline = deadline.filter(|deadline| *deadline < aged);
            sleep_until(deadline.unwrap_or(aged)).await;
            deadline.map_or(why, |_| Interruption::Deadline)
        })
    }

    /// Sends the call to a node. Returns the beginning of the response.
    pub(crate) async fn send(
        &self,
        call: &mut Call,
        node: &NodeHandle<NodeChannel>,
        route: Route<'_>,
    ) -> Result<Response, Failed> {
        let down = || Status::unavailable(format!("{} is down, or this router does not reach it", node.storage()));
        if self.nodes.is_down(node.node()) {
            return Err(Failed::new(Failure::Refused, down()));
        }
        call.record.sent(node.node());
        call.progress.set(Step::Outside);
        call.retries.sent = Some(Instant::now());
        let mut head = call.head.clone();
        metadata::set(&mut head.headers, &route, &self.supervisor, call.deadline)
            .map_err(|status| Failed::new(Failure::Final, status))?;
        let size = metadata_budget::size(&head.headers);
        let lane = match (call.body.is_short().await, route.is_write) {
            _ if size > SHARED_METADATA_MAX => Lane::Alone,
            (true, false) => Lane::Reads,
            (true, true) => Lane::Writes,
            (false, _) if head.uri.path() == tunnel::METHOD => Lane::Tunnels,
            (false, _) => Lane::Long,
        };
        if lane == Lane::Writes
            && route.of_sidecar.is_some()
            && !call.is_for_program
            && let Some(repository) = route.primary.repository
        {
            call.progress.set(Step::Sidecar(node.node().clone(), repository));
        }
        let refused = |status| Failed::new(Failure::Refused, status);
        let body =
            call.body.replay().ok_or_else(|| refused(Status::unavailable("the request is no longer buffered")))?;
        let (mut connection, slot) = self.nodes.connection(node, lane, call.record.is_retried()).map_err(refused)?;
        let responded = async {
            if head.headers.contains_key(http::header::AUTHORIZATION) {
                connection.get_ref().until_described().await;
            }
            poll_fn(|cx| connection.poll_ready(cx)).await?;
            let responding = connection.call(http::Request::from_parts(head, body));
            // The calls of a node that is down are ended once, and this one may have begun just after that.
            if self.nodes.is_down(node.node()) {
                return Err(down());
            }
            Response::begin(responding.await?, slot).await
        };
        responded.await.map_err(|status| {
            let may_have_arrived = call.body.withdraw() && !never_arrived(&status);
            if lane == Lane::Alone && refusal::is_protest(&status) && !may_have_arrived {
                return Failed::new(Failure::Final, refusal::metadata_refused(node.storage(), size));
            }
            Failed::new(if may_have_arrived { Failure::Lost } else { Failure::Refused }, status)
        })
    }

    /// Waits until the call can be retried, or returns the error for its client. `may_be_applied`: whether it is a write that any
    /// attempt may have applied.
    pub(crate) async fn before_retry(
        &self,
        call: &mut Call,
        failed: Failed,
        may_be_applied: bool,
    ) -> Result<(), Status> {
        let Failed { status, failure, wait } = failed;
        call.body.withdraw();
        if call.is_expired() {
            return Err(refusal::deadline_exceeded());
        }
        call.progress.note_failure(&self.supervisor, failure, &status);
        let was_sent = call.retries.sent.is_some();
        let took = call.retries.sent.take().map_or(Duration::ZERO, |sent| sent.elapsed());
        if call.is_for_program && failure == Failure::Lost {
            // A long poll can outlast many primaries, and waits for the start of each.
            call.retries.until += took;
        } else {
            call.retries.longest = call.retries.longest.max(took);
        }
        let left = (call.retries.until + call.retries.longest).saturating_duration_since(Instant::now());
        let (is_idempotent, can_replay) = (call.is_idempotent, call.body.can_replay());
        match decision::decide(Facts { failure, may_be_applied, is_idempotent, can_replay, is_late: left.is_zero() }) {
            Decision::Retry => call.record.retried(),
            Decision::Fail => return Err(status),
            Decision::NoNode => return Err(refusal::no_node(&status)),
            Decision::Shed => return Err(refusal::overloaded(status, may_be_applied)),
            Decision::OutcomeUnknown => return Err(refusal::outcome_unknown(status)),
        }
        if wait == Wait::Nothing {
            return Ok(());
        }
        let unknown = |status| if may_be_applied { refusal::outcome_unknown(status) } else { status };
        let _waits = self.waiting.begin(&call.target).map_err(unknown)?;
        // Only a node that refuses a call again and again needs the protection of the budget.
        let is_free = !was_sent || call.retries.backoff < BACKOFF_MAX;
        let until = Instant::now() + left;
        loop {
            let has_news = self.pause(call, wait, until - Instant::now()).await;
            if has_news || is_free || Instant::now() >= until || self.waiting.try_spend_retry() {
                return Ok(());
            }
        }
    }

    /// Waits for the end of the backoff, `left` at most. Returns whether a new primary has cut that short.
    async fn pause(&self, call: &mut Call, wait: Wait, left: Duration) -> bool {
        let is_first = call.retries.backoff == BACKOFF_MIN;
        let backoff = sleep(call.retries.backoff.min(left));
        call.retries.backoff = (call.retries.backoff * 2).min(BACKOFF_MAX);
        let has_news = match wait {
            Wait::Nothing | Wait::Backoff => false,
            Wait::Epoch(epoch) if call.retries.awaited >= Some(epoch) => false,
            Wait::Epoch(epoch) => {
                let limit = backoff.deadline().saturating_duration_since(Instant::now());
                let is_elected = self.supervisor.await_primary(&call.target, Some(epoch), limit).await.is_ok();
                call.retries.awaited = call.retries.awaited.max(is_elected.then_some(epoch));
                is_elected
            }
            // A cached primary ends this wait at once, also if the call cannot use it.
            Wait::Primary => self.supervisor.await_primary(&call.target, None, left).await.is_ok() && is_first,
        };
        if !has_news {
            backoff.await;
        }
        has_news
    }
}
