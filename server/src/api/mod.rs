//! The HTTP API as an actix-web scope.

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
mod refusal;
mod repositories;
mod snapshots;
pub(crate) mod target;

pub use openapi::describe;
pub(crate) use operations::mount;
pub(crate) use refusal::Refusal;

use crate::{
    access::{self, Access, Caller, Role},
    model::{Answer, Source, VERSION},
    observer::{Observer, Snapshot},
    operations::{Jobs, OperationRequest},
    probes::{self, EventLoop},
    text,
    words::millis,
};
use actix_web::{
    HttpRequest, HttpResponse, Route, Scope, guard,
    web::{self, Bytes},
};
use changes::Changes;
use futures_util::TryFutureExt;
use quorate::{Supervisor, telemetry::prometheus::Registry};
use quorate_router::{Router, background::Background};
use serde::Serialize;
use std::{io, sync::Arc, time::Duration};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

/// Maximum time for a read of the database. The command line waits for three seconds in all.
const READ_MAX: Duration = Duration::from_millis(2_500);
/// Maximum number of requests that read the database at once.
const READS_MAX: usize = 4;
/// How long the others wait.
const READ_QUEUE_MAX: Duration = Duration::from_secs(1);

/// The API of one supervisor. Clones share its state: create it once, and a scope in each worker.
pub struct Api<C> {
    pub(crate) supervisor: Supervisor<C>,
    pub(crate) observer: Observer,
    pub(crate) event_loop: EventLoop,
    pub(crate) metrics: Option<Arc<Registry>>,
    access: Access,
    reading: Arc<Semaphore>,
    jobs: Jobs,
    /// Where writes are acknowledged, apart from reads that take longer.
    writes: Background,
    changes: Arc<Changes>,
}

impl<C: Clone + Send + Sync + 'static> Clone for Api<C> {
    fn clone(&self) -> Self {
        Self {
            supervisor: self.supervisor.clone(),
            observer: self.observer.clone(),
            event_loop: self.event_loop.clone(),
            metrics: self.metrics.clone(),
            access: Arc::clone(&self.access),
            reading: Arc::clone(&self.reading),
            jobs: self.jobs.clone(),
            writes: self.writes.clone(),
            changes: Arc::clone(&self.changes),
        }
    }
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
        Self { metrics: Some(registry), ..self }
    }

    /// Also shows what waits in this router.
    #[must_use]
    pub fn with_router(self, router: &Router) -> Self {
        self.observer.watch_router(router.waiting());
        self
    }

    /// The page, the API and the probes under a path, such as `/quorate`, or `""` for the whole server.
    #[must_use]
    pub fn scope(&self, path: &str) -> Scope {
        let at =
            |path: &str, route: Route| web::resource(path).route(route).default_service(web::to(refusal::wrong_method));
        let json =
            |limit| web::JsonConfig::default().limit(limit).error_handler(|error, _| Refusal::of_body(&error).into());
        let api = web::scope("/api/v1")
            .service(at("/overview", get().to(overview::overview::<C>)))
            .service(at("/status", get().to(overview::status::<C>)))
            .service(at("/nodes", get().to(overview::nodes::<C>)))
            .service(at("/nodes/{storage}", get().to(overview::node::<C>)))
            .service(at("/supervisors", get().to(overview::supervisors::<C>)))
            .service(at("/what-if", get().to(overview::what_if::<C>)))
            .service(at("/moves", get().to(moves::moves::<C>)))
            .service(at("/history", get().to(history::history::<C>)))
            .service(
                web::resource("/repositories")
                    .app_data(json(import::REQUEST_MAX))
                    .route(get().to(lists::by_id::<C>))
                    .route(web::post().to(import::import::<C>))
                    .default_service(web::to(refusal::wrong_method)),
            )
            .service(at("/repositories/by-path", get().to(lists::by_path::<C>)))
            .service(at("/primary", get().to(repositories::primary::<C>)))
            .service(at("/explain", get().to(repositories::explain::<C>)))
            .service(at("/lookup", web::post().to(repositories::lookup::<C>)))
            .service(at("/replica", web::post().to(repositories::replica::<C>)))
            .service(at("/acknowledge", web::post().to(repositories::acknowledge::<C>)))
            .service(
                web::resource("/operations")
                    .route(get().to(operations::list::<C>))
                    .route(web::post().to(operations::start::<C, OperationRequest>))
                    .default_service(web::to(refusal::wrong_method)),
            )
            .service(at("/changes", web::get().to(changes::stream::<C>)))
            .service(
                web::resource("/copies")
                    .route(get().to(copies::list::<C>))
                    .route(web::post().to(copies::record::<C>))
                    .default_service(web::to(refusal::wrong_method)),
            )
            .service(
                at("/snapshot", web::get().to(snapshots::backup::<C>)).route(web::put().to(snapshots::restore::<C>)),
            )
            .configure(crate::operations::routes::<C>)
            .service(at("/events", web::get().to(events::stream::<C>)))
            .service(at("/openapi.json", get().to(openapi::document)))
            .default_service(web::to(refusal::not_found));
        web::scope(path)
            .app_data(web::Data::new(self.clone()))
            .app_data(json(64 * 1_024))
            .app_data(web::QueryConfig::default().error_handler(|error, _| Refusal::invalid(error).into()))
            .route("", get().to(page::page::<C>))
            .route("/", get().to(page::page::<C>))
            .service(api)
            .configure(probes::routes::<C>)
    }

    /// Only the probes and the metrics, for a port without credentials.
    #[must_use]
    pub fn probes(&self) -> Scope {
        let scope = web::scope("").app_data(web::Data::new(self.clone())).configure(probes::routes::<C>);
        // Load balancers ask for this path unless they are told another one.
        scope.route("/", probes::route().to(probes::ready::<C>))
    }

    /// Checks that the client may do this.
    pub(crate) fn admit(&self, request: &HttpRequest, needed: Role) -> Result<Caller, Refusal> {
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
    pub(crate) async fn read<T, F>(&self, call: impl FnOnce(Supervisor<C>) -> F) -> Result<HttpResponse, Refusal>
    where
        T: Serialize + Send + 'static,
        F: Future<Output = Result<T, quorate::Error>> + Send + 'static,
    {
        self.read_or_refuse(|supervisor| call(supervisor).map_err(Refusal::from)).await
    }

    /// Like [`Api::read`], for a call that has refusals of its own.
    pub(crate) async fn read_or_refuse<T, F>(
        &self,
        call: impl FnOnce(Supervisor<C>) -> F,
    ) -> Result<HttpResponse, Refusal>
    where
        T: Serialize + Send + 'static,
        F: Future<Output = Result<T, Refusal>> + Send + 'static,
    {
        if let Some(error) = self.supervisor.database_error() {
            return Err(Refusal::unavailable(format!("the database does not answer: {error}")));
        }
        let began = Instant::now();
        let permit = timeout(READ_QUEUE_MAX, Arc::clone(&self.reading).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else { return Err(Refusal::busy()) };
        let (call, from) = (call(self.supervisor.clone()), self.name());
        let answer = self.observer.reads.run(async move {
            // Held until the call has ended, even if its client has gone.
            let _permit = permit;
            let data = call.await?;
            let answer = Answer { v: VERSION, from, source: Source::Database, age_ms: 0, data };
            Ok::<_, Refusal>(text::to_json(&answer))
        });
        let silent = |_| Refusal::unavailable("the database does not answer in time");
        let answer = timeout(READ_MAX.saturating_sub(began.elapsed()), answer).await.map_err(silent)?;
        let answer = answer.ok_or_else(|| Refusal::unavailable("the supervisor is stopping"))??;
        let answer = answer.map_err(|error| Refusal::unavailable(error.to_string()))?;
        Ok(body::written(&mut HttpResponse::Ok(), [answer.into()]))
    }

    /// Acknowledges a write.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, quorate::Error>> + Send + 'static,
    ) -> Result<Result<T, quorate::Error>, Refusal> {
        let written = self.writes.run(call).await;
        written.ok_or_else(|| Refusal::unavailable("the supervisor is stopping"))
    }

    fn name(&self) -> String {
        self.supervisor.config().name.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    pub(crate) fn answer<T: Serialize>(&self, source: Source, age: Duration, data: T) -> HttpResponse {
        json(&Answer { v: VERSION, from: self.name(), source, age_ms: millis(age), data })
    }
}

fn json<T: Serialize>(answer: &Answer<T>) -> HttpResponse {
    body::json(&mut HttpResponse::Ok(), answer)
}

/// A route that reads. Monitoring and load balancers also send `HEAD`.
fn get() -> Route {
    web::route().guard(guard::Any(guard::Get()).or(guard::Head()))
}

impl Snapshot {
    /// A part of the state as an answer.
    pub(crate) fn answer<'a, T>(&'a self, data: &'a T) -> Answer<&'a T> {
        let age_ms = millis(self.built.age.saturating_add(self.at.elapsed()));
        Answer { v: VERSION, from: self.built.from.clone(), source: self.built.source, age_ms, data }
    }

    /// The whole state as an answer in JSON.
    fn whole(&self) -> [Bytes; 3] {
        self.around(self.json())
    }

    /// The part of it that matters most.
    fn brief(&self) -> [Bytes; 3] {
        self.around(self.brief_json())
    }

    /// An answer with data that is written once for all clients.
    fn around(&self, data: Bytes) -> [Bytes; 3] {
        let around = text::to_json(&self.answer(&())).unwrap_or_default();
        let before = around.strip_suffix("null}").unwrap_or_default().to_owned();
        [before.into(), data, Bytes::from_static(b"}")]
    }
}
