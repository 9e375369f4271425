//! Whether the node serves, and why not. Its service needs no health service: any response shows that it runs.

use super::Node;
use crate::service::{Channel, snapshots::Snapshots};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use std::{collections::BTreeMap, error::Error as _, ops::ControlFlow, pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use tonic::{
    Code, Status,
    body::Body,
    codec::CompressionEncoding::{Deflate, Gzip},
};
use tonic_health::{
    ServingStatus,
    pb::{HealthCheckRequest, health_check_response, health_client::HealthClient, health_server::HealthServer},
    server::{HealthReporter, HealthService},
};
use tower::ServiceExt as _;

/// The pause between two checks of the service, and that after a failed call.
const PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(10));
/// How long the service may be silent during a check.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a health check's request.
const REQUEST_MAX: usize = 4_096;

/// The part that has a problem. The first is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Stop,
    Membership,
    Displacement,
    Epochs,
    Log,
    Lineage,
    Disk,
    Service,
}

pub(super) struct Health {
    problems: watch::Sender<BTreeMap<Cause, String>>,
    reporter: HealthReporter,
    suspicion: Notify,
    /// Whether the reporter has been told: it begins with `SERVING`.
    is_published: watch::Sender<bool>,
}

impl Health {
    pub(super) fn new() -> Self {
        let problems = watch::Sender::new([(Cause::Service, "it starts".to_owned())].into());
        Self { problems, reporter: HealthReporter::new(), suspicion: Notify::new(), is_published: Default::default() }
    }

    pub(super) fn set(&self, cause: Cause, problem: Option<String>) {
        self.problems.send_if_modified(|problems| match problem {
            Some(problem) => problems.insert(cause, problem.clone()) != Some(problem),
            None => problems.remove(&cause).is_some(),
        });
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.problems.borrow().values().next().cloned()
    }

    /// A call to the service has failed.
    pub(super) fn check_now(&self) {
        self.suspicion.notify_one();
    }
}

/// Tells the health service and the log of each change.
pub(super) async fn publish(node: Arc<Node>) {
    let (health, mut changes, mut last) = (&node.health, node.health.problems.subscribe(), None);
    loop {
        let problem = health.problem();
        if last.replace(problem.clone()).as_ref() != Some(&problem) {
            let status = if problem.is_some() { ServingStatus::NotServing } else { ServingStatus::Serving };
            health.reporter.set_service_status("", status).await;
            match problem {
                _ if !health.is_published.send_replace(true) => {}
                Some(why) => tracing::warn!(why, "the node does not serve"),
                None => tracing::info!("the node serves"),
            }
        }
        _ = changes.changed().await;
    }
}

pub(super) async fn watch_service(node: Arc<Node>, service: Channel, snapshots: Arc<dyn Snapshots>) {
    let health = &node.health;
    let mut client = HealthClient::new(service).accept_compressed(Gzip).accept_compressed(Deflate);
    let mut has_snapshots = false;
    loop {
        let checked = async {
            match client.check(HealthCheckRequest::default()).await {
                Ok(reply) if reply.get_ref().status() == health_check_response::ServingStatus::NotServing => {
                    Err("its service says that it does not serve".to_owned())
                }
                // A status of the service itself has no source.
                Err(status) if status.source().is_some() || status.code() == Code::Unavailable => {
                    node.engine.parts.service.positions.service_ended();
                    Err(format!("its service is not there: {}", status.message()))
                }
                _ => Ok(()),
            }
        };
        let late = |what| Some(format!("its service does not respond to {what} within {TIMEOUT:?}"));
        let mut problem = unless_silent(&node, checked).await.map_or_else(|| late("a health check"), Result::err);
        if problem.is_none() && !has_snapshots {
            let checked = unless_silent(&node, snapshots.check()).await;
            let failed = |error| format!("it cannot take snapshots: {error}");
            problem = checked.map_or_else(|| late("an Import without messages"), |checked| checked.err().map(failed));
        }
        has_snapshots = problem.is_none();
        health.set(Cause::Service, problem);
        health.set(Cause::Log, node.engine.failure());
        sleep(PAUSE.1).await;
        _ = timeout(if has_snapshots { PAUSE.0 } else { PAUSE.0 / 4 }, health.suspicion.notified()).await;
    }
}

/// Waits for a check while the service responds to other calls, behind which the check may be queued.
async fn unless_silent<T>(node: &Node, check: impl Future<Output = T>) -> Option<T> {
    let mut check = pin!(check);
    let mut wait = TIMEOUT;
    loop {
        if let Ok(checked) = timeout(wait, &mut check).await {
            return Some(checked);
        } else if !node.engine.parts.service.last_response.is_within(TIMEOUT) {
            return None;
        }
        node.health.set(Cause::Log, node.engine.failure());
        wait = PAUSE.0;
    }
}

/// Responds to a check of the whole node. Gives back one that names a service.
pub(super) async fn respond_for_node(
    node: &Node,
    request: Request<Body>,
) -> ControlFlow<Response<Body>, Request<Body>> {
    let (head, body) = request.into_parts();
    let Ok(Ok(message)) = timeout(TIMEOUT, Limited::new(body, REQUEST_MAX).collect()).await else {
        return ControlFlow::Break(Status::invalid_argument("the health check has no complete request").into_http());
    };
    let message = message.to_bytes();
    let is_own = message.len() <= 5
        || !["Check", "Watch"].iter().any(|method| head.uri.path().rsplit('/').next() == Some(method));
    let request = Request::from_parts(head, Body::new(Full::new(message)));
    if !is_own {
        return ControlFlow::Continue(request);
    }

    _ = node.health.is_published.subscribe().wait_for(|is_published| *is_published).await;
    let own = HealthServer::new(HealthService::from_health_reporter(node.health.reporter.clone()));
    let Ok(response) = own.oneshot(request).await;
    ControlFlow::Break(response)
}

/// Passes on a check that names a service, while the node serves.
pub(super) async fn respond_for_service(node: &Node, request: Request<Body>) -> Response<Body> {
    match node.health.problem() {
        Some(why) => Status::unavailable(why).into_http(),
        None => node.service.clone().oneshot(request).await.unwrap_or_else(Status::into_http),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::control_tests::open;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_service_is_not_silent_while_it_responds_to_other_calls() {
        let directory = tempfile::tempdir().unwrap();
        let sidecar = open("g1", directory.path());
        let began = Instant::now();
        let queued_check = async {
            for _ in 0..10 {
                sleep(TIMEOUT / 2).await;
                sidecar.node.engine.parts.service.last_response.record();
            }
            // The heartbeats of an old stream do not count.
            for _ in 0..10 {
                sleep(TIMEOUT / 2).await;
                sidecar.node.engine.parts.service.last_response.record_part(began);
            }
        };
        assert_eq!(unless_silent(&sidecar.node, queued_check).await, None);
        assert_eq!(began.elapsed().as_secs(), (6 * TIMEOUT).as_secs());
    }
}
