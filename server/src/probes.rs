//! Probes for orchestrators and load balancers, and the metrics. They read memory only, and need no credentials.

use crate::observer::WatchedRouter;
use actix_web::{HttpRequest, HttpResponse, Route, guard, http::header, web};
use quorate::{
    Supervisor,
    telemetry::prometheus::{Registry, page},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, interval};

/// How long the event loop may stand still before `/livez` fails.
const STALL_MAX: Duration = Duration::from_secs(10);

/// What the probes read.
pub(crate) struct Probed<C> {
    pub(crate) supervisor: Supervisor<C>,
    pub(crate) event_loop: EventLoop,
    pub(crate) router: WatchedRouter,
    pub(crate) metrics: Option<Arc<Registry>>,
}

/// Watches the event loop of the thread that runs the supervisor.
#[derive(Debug, Clone)]
pub(crate) struct EventLoop {
    began: Instant,
    /// Seconds from `began` to the last turn of the loop.
    last: Arc<AtomicU64>,
}

impl EventLoop {
    /// Watches the current thread's event loop until all clones are dropped.
    pub(crate) fn watch() -> EventLoop {
        let event_loop = EventLoop { began: Instant::now(), last: Arc::default() };
        let (began, last) = (event_loop.began, Arc::downgrade(&event_loop.last));
        actix_web::rt::spawn(async move {
            let mut due = interval(Duration::from_secs(1));
            while let Some(last) = last.upgrade() {
                last.store(began.elapsed().as_secs(), Ordering::Relaxed);
                drop(last);
                due.tick().await;
            }
        });
        event_loop
    }

    fn is_running(&self) -> bool {
        let last = Duration::from_secs(self.last.load(Ordering::Relaxed));
        self.began.elapsed().saturating_sub(last) <= STALL_MAX
    }
}

pub(crate) fn routes<C: Clone + Send + Sync + 'static>(config: &mut web::ServiceConfig) {
    config
        .route("/livez", route().to(live::<C>))
        .route("/readyz", route().to(ready::<C>))
        .route("/router/health", route().to(router::<C>))
        .route("/nodes/{storage}/health", route().to(node::<C>))
        .route("/metrics", route().to(metrics::<C>));
}

/// A route with all methods that load balancers send: HAProxy's default is `OPTIONS`.
pub(crate) fn route() -> Route {
    web::route().guard(guard::Any(guard::Get()).or(guard::Head()).or(guard::Options()))
}

fn word(is_good: bool, word: &'static str) -> HttpResponse {
    let mut response = if is_good { HttpResponse::Ok() } else { HttpResponse::ServiceUnavailable() };
    response.insert_header((header::CACHE_CONTROL, "no-store")).body(word)
}

/// Whether the process works. Restart it if not.
async fn live<C: Clone + Send + Sync + 'static>(state: web::Data<Probed<C>>) -> HttpResponse {
    if state.event_loop.is_running() { word(true, "ok") } else { word(false, "stalled") }
}

/// Whether a lookup that is asked here is answered now.
pub(crate) async fn ready<C: Clone + Send + Sync + 'static>(state: web::Data<Probed<C>>) -> HttpResponse {
    match unready(&state.supervisor) {
        None => word(true, "ok"),
        Some(why) => word(false, why),
    }
}

fn unready<C: Clone + Send + Sync + 'static>(supervisor: &Supervisor<C>) -> Option<&'static str> {
    if supervisor.is_stopping() {
        Some("stopping")
    } else if supervisor.ended().is_some() {
        Some("superseded")
    } else if supervisor.database_error().is_some() && !supervisor.answers_from_memory() {
        Some("database")
    } else if supervisor.recused().is_some() {
        Some("recused")
    } else if supervisor.voter().is_none() || supervisor.health_consensus().is_none() {
        Some("starting")
    } else {
        None
    }
}

/// The router's own gRPC health check, for load balancers that only speak HTTP.
async fn router<C: Clone + Send + Sync + 'static>(state: web::Data<Probed<C>>) -> HttpResponse {
    match state.router.get().map(|router| router.is_serving()) {
        Some(true) => word(true, "up"),
        Some(false) => word(false, "down"),
        None => HttpResponse::NotFound().body("no router"),
    }
}

/// Whether this supervisor reaches a node, for load balancers in front of the nodes.
async fn node<C: Clone + Send + Sync + 'static>(
    state: web::Data<Probed<C>>,
    storage: web::Path<String>,
) -> HttpResponse {
    let nodes = state.supervisor.nodes();
    let mut known = nodes.iter().filter(|node| node.storage().as_str() == storage.as_str()).peekable();
    if known.peek().is_none() {
        return HttpResponse::NotFound().body("unknown");
    }
    if known.all(|node| node.is_healthy()) { word(true, "up") } else { word(false, "down") }
}

async fn metrics<C: Clone + Send + Sync + 'static>(state: web::Data<Probed<C>>, request: HttpRequest) -> HttpResponse {
    let Some(registry) = &state.metrics else { return HttpResponse::NotFound().body("no metrics are recorded") };
    let accept = request.headers().get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    match page(registry, accept) {
        Ok(page) => HttpResponse::Ok().content_type(page.content_type).body(page.text),
        Err(error) => HttpResponse::InternalServerError().body(error.to_string()),
    }
}
