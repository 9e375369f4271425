//! The HTTP API as an actix-web scope.

mod activity;
mod body;
mod changes;
mod copies;
mod events;
mod feed;
mod history;
mod import;
mod lists;
mod moves;
mod openapi;
mod operations;
mod overview;
mod page;
mod repositories;
mod routes;
mod snapshots;

pub use openapi::describe;

use crate::{
    access::{self, Access, Caller, Role},
    model::{Answer, Source, TIMEOUT_HEADER, VERSION},
    observer::{Observer, Snapshot},
    operations::{Jobs, measure_backups},
    probes::EventLoop,
    refusal::Refusal,
    response, text,
    trends::Trends,
    words::millis,
};
use actix_web::{HttpRequest, HttpResponse};
use changes::Changes;
use futures_util::TryFutureExt;
use quorate::{Supervisor, telemetry::prometheus::Registry};
use quorate_router::{Router, background::Background};
use serde::Serialize;
use std::{io, ops::RangeInclusive, sync::Arc, time::Duration};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};

/// The range of clients' timeouts that reads of the database go by. The start is the CLI's default.
const CLIENT_TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(3)..=Duration::from_secs(60);
/// The part of a client's timeout that is left for the response, so that it learns the reason of a failure.
const RESPONSE_TIME: Duration = Duration::from_millis(500);
/// Maximum number of requests that read the database at once. The others wait for a third of their timeout.
const READS_MAX: usize = 4;

/// The API of one supervisor. Clones share its state: create it once, and a scope in each worker.
#[derive(Clone)]
pub struct Api<C> {
    supervisor: Supervisor<C>,
    observer: Observer,
    trends: Arc<Trends>,
    event_loop: EventLoop,
    metrics: Option<Arc<Registry>>,
    access: Access,
    reading: Arc<Semaphore>,
    jobs: Jobs,
    /// Where writes are acknowledged, apart from reads that take longer.
    writes: Background,
    changes: Arc<Changes>,
}

impl<C: Clone + Send + Sync + 'static> Api<C> {
    /// Creates the API and starts its thread. Call it on the thread that started the supervisor, so that `/livez` watches
    /// that thread's event loop.
    pub fn new(supervisor: Supervisor<C>) -> io::Result<Self> {
        let observer = Observer::start(supervisor.clone())?;
        let (event_loop, access) = (EventLoop::watch(), access::read_only());
        let reading = Arc::new(Semaphore::new(READS_MAX));
        let (jobs, writes) = (Jobs::new(observer.clone())?, Background::start("quorate-writes", 0)?);
        Ok(Self {
            trends: Trends::start(&supervisor, &observer.reads),
            supervisor,
            observer,
            event_loop,
            metrics: None,
            access,
            reading,
            jobs,
            writes,
            changes: Arc::default(),
        })
    }

    /// Asks this function who sent a request, and what that client may do. Default: every client may read.
    #[must_use]
    pub fn with_access(self, access: Access) -> Self {
        Self { access, ..self }
    }

    /// Also serves these metrics, under `/metrics`.
    #[must_use]
    pub fn with_metrics(self, registry: Arc<Registry>) -> Self {
        self.observer.reads.spawn(measure_backups(self.supervisor.clone()));
        Self { metrics: Some(registry), ..self }
    }

    /// Also shows what waits in this router.
    #[must_use]
    pub fn with_router(self, router: &Router) -> Self {
        _ = self.trends.traffic.set(router.traffic());
        self.observer.watch_router(router.waiting());
        self
    }

    /// Checks that the client may do this.
    fn admit(&self, request: &HttpRequest, needed: Role) -> Result<Caller, Refusal> {
        let caller = (self.access)(request).ok_or_else(Refusal::unauthenticated)?;
        if caller.role < needed { Err(Refusal::forbidden(&caller, needed)) } else { Ok(caller) }
    }

    /// Returns a recent state for a client that may read.
    async fn recent(&self, request: &HttpRequest) -> Result<Arc<Snapshot>, Refusal> {
        self.admit(request, Role::Viewer)?;
        self.observer.recent().await.ok_or_else(|| Refusal::unavailable("the supervisor is starting"))
    }

    /// Answers with what a call reads from the database. Only a few calls run at once, and their answers are written on
    /// the same thread, so that lookups and the supervisor find workers and database free.
    async fn read<T, F>(
        &self,
        request: &HttpRequest,
        call: impl FnOnce(Supervisor<C>) -> F,
    ) -> Result<HttpResponse, Refusal>
    where
        T: Serialize + Send + 'static,
        F: Future<Output = Result<T, quorate::Error>> + Send + 'static,
    {
        self.read_or_refuse(request, |supervisor| call(supervisor).map_err(Refusal::from)).await
    }

    /// Like [`Api::read`], for a call that has refusals of its own.
    async fn read_or_refuse<T, F>(
        &self,
        request: &HttpRequest,
        call: impl FnOnce(Supervisor<C>) -> F,
    ) -> Result<HttpResponse, Refusal>
    where
        T: Serialize + Send + 'static,
        F: Future<Output = Result<T, Refusal>> + Send + 'static,
    {
        if let Some(error) = self.supervisor.database_error() {
            return Err(Refusal::unavailable(format!("the database does not answer: {error}")));
        }
        let limit = client_timeout(request)?;
        let deadline = Instant::now() + limit - RESPONSE_TIME;
        let permit = timeout(limit / 3, Arc::clone(&self.reading).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else { return Err(Refusal::busy()) };
        let (call, from) = (call(self.supervisor.clone()), self.name());
        let answer = self.observer.reads.run(async move {
            // Held until the call has ended, even if its client has gone.
            let _permit = permit;
            let data = call.await?;
            let answer = Answer { v: VERSION, from, source: Source::Database, age_ms: 0, data };
            Ok::<_, Refusal>(text::to_json(&answer))
        });
        let silent = |_| {
            Refusal::unavailable(format!(
                "the database does not answer in time: the timeout is {limit:?}, and --timeout allows up to {:?}",
                CLIENT_TIMEOUTS.end()
            ))
        };
        let answer = timeout_at(deadline, answer).await.map_err(silent)?;
        let answer = answer.ok_or_else(|| Refusal::unavailable("the supervisor is stopping"))??;
        let answer = answer.map_err(|error| Refusal::unavailable(error.to_string()))?;
        Ok(response::written(&mut HttpResponse::Ok(), [answer.into()]))
    }

    /// Acknowledges a write.
    async fn write<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, quorate::Error>> + Send + 'static,
    ) -> Result<Result<T, quorate::Error>, Refusal> {
        let written = self.writes.run(call).await;
        written.ok_or_else(|| Refusal::unavailable("the supervisor is stopping"))
    }

    fn name(&self) -> String {
        self.supervisor.config().name.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    fn answer<T: Serialize>(&self, source: Source, age: Duration, data: T) -> HttpResponse {
        json(&Answer { v: VERSION, from: self.name(), source, age_ms: millis(age), data })
    }
}

/// How long the client says that it waits, within [`CLIENT_TIMEOUTS`].
fn client_timeout(request: &HttpRequest) -> Result<Duration, Refusal> {
    let Some(value) = request.headers().get(TIMEOUT_HEADER) else { return Ok(*CLIENT_TIMEOUTS.start()) };
    let millis = value.to_str().ok().and_then(|text| text.parse().ok()).ok_or_else(|| {
        Refusal::invalid(format!(
            "{TIMEOUT_HEADER} {value:?} is not allowed: it must be a whole number of milliseconds"
        ))
    })?;
    Ok(Duration::from_millis(millis).clamp(*CLIENT_TIMEOUTS.start(), *CLIENT_TIMEOUTS.end()))
}

fn json<T: Serialize>(answer: &Answer<T>) -> HttpResponse {
    response::json(&mut HttpResponse::Ok(), answer)
}
