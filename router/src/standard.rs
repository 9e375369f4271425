//! Health checks and reflection: the only calls that need not name a repository.

use crate::{
    call::{
        Interruption, Phase,
        context::Calls,
        nodes::{Lane, SHARED_METADATA_MAX},
        replay::ReplayBody,
        response::{self, Ending, Next, Response},
    },
    field, metadata,
    protocols::Protocols,
    reflection::{self, is_internal},
    refusal::{self, NO_NODE},
    target,
};
use futures_util::future::BoxFuture;
use http::{HeaderMap, Uri, request::Parts};
use quorate::{
    actors::NodeHandle,
    rules::{
        ids::{RelativePath, VirtualStorage},
        sidecar::{PROGRAM_PREFIX, ProgramState},
    },
    transport::grpc::{NodeChannel, metadata_budget},
};
use std::{future::poll_fn, pin::pin, sync::atomic::Ordering, time::Duration};
use tokio::time::sleep;
use tonic::{Code, Status, body::Body};
use tonic_health::{ServingStatus, pb::health_server::HealthServer, server::HealthService};
use tower::Service as _;

const HEALTH: &str = "/grpc.health.v1.Health/";
/// How often the router checks whether it still has its database.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);

/// The health of the router itself, for load balancers.
pub(super) struct OwnHealth(HealthServer<HealthService>);

impl OwnHealth {
    pub(super) fn new(Protocols { calls, sidecar_routes, .. }: &Protocols) -> Self {
        let (reporter, _) = tonic_health::server::health_reporter();
        let (health, supervisor, mut phases) = (reporter.clone(), calls.supervisor.clone(), calls.phases.clone());
        let (stale_reads, mut reached) = (calls.options.stale_reads, supervisor.watch_healthy_nodes());
        let routes = std::sync::Arc::clone(&sidecar_routes.cache);
        let waiting = std::sync::Arc::clone(&calls.waiting);
        tokio::spawn(async move {
            let (mut ended, mut reported) = (pin!(supervisor.until_ended()), ServingStatus::Serving);
            while *phases.borrow() == Phase::Runs {
                // As long as reads are served it stays in: the database may be down for all routers.
                let can_route = supervisor.database_error().is_none()
                    || (stale_reads && supervisor.answers_from_memory())
                    || !routes.is_empty();
                let can_serve = can_route && !reached.borrow_and_update().is_empty();
                waiting.is_serving.store(can_serve, Ordering::Relaxed);
                let status = if can_serve { ServingStatus::Serving } else { ServingStatus::NotServing };
                if std::mem::replace(&mut reported, status) != status {
                    health.set_service_status("", status).await;
                }
                tokio::select! {
                    biased;
                    _ = &mut ended => break,
                    Ok(()) = phases.changed() => {}
                    Ok(()) = reached.changed() => {}
                    () = sleep(HEALTH_INTERVAL) => {}
                }
            }
            waiting.is_serving.store(false, Ordering::Relaxed);
            health.set_service_status("", ServingStatus::NotServing).await;
        });
        Self(HealthServer::new(HealthService::from_health_reporter(reporter)))
    }

    pub(super) async fn respond(&self, head: Parts, body: ReplayBody) -> http::Response<Body> {
        let Ok(response) =
            self.0.clone().call(http::Request::from_parts(head, body.replay().unwrap_or_default())).await;
        response
    }
}

/// Who responds to a health check or to reflection.
pub(super) enum Responder {
    /// It reports its own health. All else is about the nodes' services.
    Router,
    /// Any healthy one.
    Node(NodeHandle<NodeChannel>),
    /// Where files are replicated, only primaries run the service. So the call is a read of this repository.
    Program(VirtualStorage, RelativePath),
}

pub(super) async fn responder(calls: &Calls, head: &Parts, body: &ReplayBody) -> Result<Responder, Status> {
    if matches!(head.uri.path().strip_prefix(HEALTH), Some("Check" | "Watch"))
        && field::first_text(body, &head.headers, &[1]).await?.is_none_or(|service| is_internal(&service))
    {
        return Ok(Responder::Router);
    }

    let supervisor = &calls.supervisor;
    let no_node = |why| refusal::status(Code::Unavailable, NO_NODE, why);
    let nodes = supervisor.nodes();
    let of = match target::virtual_storage(&head.headers, &supervisor.config()) {
        Ok(of) if supervisor.replicates_files(&of) => of,
        _ => {
            let has_programs = |node: &&NodeHandle<_>| supervisor.replicates_files(&node.node().virtual_storage);
            let healthy = nodes.iter().filter(|node| node.is_healthy() && supervisor.ended().is_none());
            let node = healthy.min_by_key(has_programs).ok_or_else(|| no_node("no node is healthy"))?;
            if !has_programs(&node) {
                return Ok(Responder::Node(node.clone()));
            }
            node.node().virtual_storage.clone()
        }
    };

    let mut path = target::value(&head.headers, &calls.options.path_key)?;
    if path.is_none() && calls.options.default_path.is_none() {
        let sidecars = supervisor.sidecar_details().into_iter().filter(|(node, _)| node.virtual_storage == of);
        let runs = sidecars.filter_map(|(_, details)| details.programs).flat_map(|programs| programs.runs);
        let run = runs.max_by_key(|run| run.state == ProgramState::Running);
        path = Some(run.ok_or_else(|| no_node("no repository's program runs"))?.path);
    }
    Ok(Responder::Program(of, target::path(path, &calls.options)?))
}

/// The URI under which a sidecar passes the call to the program, instead of responding itself.
pub(super) fn for_program(uri: &Uri) -> Result<Uri, Status> {
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = format!("{PROGRAM_PREFIX}{}", uri.path()).parse().ok();
    Uri::from_parts(parts).map_err(|error| refusal::invalid(error.to_string()))
}

pub(super) async fn pass_on(
    calls: &Calls,
    node: &NodeHandle<NodeChannel>,
    mut head: Parts,
    body: ReplayBody,
) -> Result<http::Response<Body>, Status> {
    metadata::strip(&mut head.headers);
    let is_health = head.uri.path().starts_with(HEALTH);
    let lane = if metadata_budget::size(&head.headers) > SHARED_METADATA_MAX { Lane::Alone } else { Lane::Long };
    let request = http::Request::from_parts(head, body.replay().unwrap_or_default());
    let (mut connection, slot) = calls.nodes.connection(node, lane, false)?;
    let responded = async {
        poll_fn(|cx| connection.poll_ready(cx)).await?;
        Response::begin(connection.call(request).await?, slot).await
    };
    let response = responded.await.map_err(refusal::broken)?;
    let interruption = Box::pin(calls.interruption(None, Phase::Stops));
    let response = response.pass_on(Passing { _body: body, interruption }).await;
    Ok(if is_health { response } else { reflection::without_internal(response) })
}

/// A response that passes as it is.
struct Passing {
    _body: ReplayBody,
    interruption: BoxFuture<'static, Interruption>,
}

impl Ending for Passing {
    async fn next(&mut self, response: &mut Response) -> Next {
        tokio::select! {
            biased;
            next = response.next() => next,
            why = &mut self.interruption => Next::End(Err(why.status(false))),
        }
    }

    async fn end(self, last: Result<HeaderMap, Status>, _: &mut Response) -> Result<HeaderMap, Status> {
        Ok(last.unwrap_or_else(|status| response::trailers(&refusal::broken(status))))
    }
}
