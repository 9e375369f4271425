//! Health checks and reflection: the only calls that are for no repository.

use crate::{
    call::{
        Interruption, Phase,
        context::Calls,
        nodes::{Lane, SHARED_METADATA_MAX},
        replay::ReplayBody,
        response::{self, Ending, Next, Response},
    },
    field,
    protocols::Protocols,
    reflection::{self, is_internal},
    refusal::{self, NO_NODE},
};
use futures_util::future::BoxFuture;
use http::{HeaderMap, request::Parts};
use quorate::transport::grpc::metadata_budget;
use std::{future::poll_fn, pin::pin, time::Duration};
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
        tokio::spawn(async move {
            let (mut ended, mut reported) = (pin!(supervisor.until_ended()), ServingStatus::Serving);
            while *phases.borrow() == Phase::Runs {
                // As long as reads are served it stays in: the database may be down for all routers.
                let can_route = supervisor.database_error().is_none()
                    || (stale_reads && supervisor.answers_from_memory())
                    || !routes.is_empty();
                let can_serve = can_route && !reached.borrow_and_update().is_empty();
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
            health.set_service_status("", ServingStatus::NotServing).await;
        });
        Self(HealthServer::new(HealthService::from_health_reporter(reporter)))
    }
}

/// The router reports its own health. All else is about the nodes' services, so any healthy node responds.
pub(super) async fn respond(
    calls: &Calls,
    health: &OwnHealth,
    head: Parts,
    body: ReplayBody,
) -> Result<http::Response<Body>, Status> {
    let method = head.uri.path().strip_prefix(HEALTH).map(str::to_owned);
    let mut is_own = false;
    if matches!(method.as_deref(), Some("Check" | "Watch")) {
        let service = field::first_text(&body, &head.headers, &[1]).await?;
        is_own = service.is_none_or(|service| is_internal(&service));
    }
    let lane = if metadata_budget::size(&head.headers) > SHARED_METADATA_MAX { Lane::Alone } else { Lane::Long };
    let request = http::Request::from_parts(head, body.replay().unwrap_or_default());
    if is_own {
        let Ok(response) = health.0.clone().call(request).await;
        return Ok(response);
    }
    let nodes = calls.supervisor.nodes();
    let node = nodes.iter().find(|node| node.is_healthy() && calls.supervisor.ended().is_none());
    let node = node.ok_or_else(|| refusal::status(Code::Unavailable, NO_NODE, "no node is healthy"))?;
    let (mut connection, slot) = calls.nodes.connection(node, lane, false)?;
    let responded = async {
        poll_fn(|cx| connection.poll_ready(cx)).await?;
        Response::begin(connection.call(request).await?, slot).await
    };
    let response = responded.await.map_err(refusal::broken)?;
    let interruption = Box::pin(calls.interruption(None, Phase::Stops));
    let response = response.pass_on(Passing { _body: body, interruption }).await;
    Ok(if method.is_some() { response } else { reflection::without_internal(response) })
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
