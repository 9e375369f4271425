//! What a user does to the running cluster, and the report of what followed.

use super::{
    cluster::Cluster,
    program,
    traffic::Recent,
    wait::{Failure, until},
};
use quorate_server::model::Verdict;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// How long an action waits for each of its consequences.
const CHANGE_MAX: Duration = Duration::from_secs(15);
/// How long a node that was voted down may be without a successor.
const SUCCESSOR_MAX: Duration = Duration::from_secs(5);

/// What happens to a node of the running cluster.
#[derive(Debug, Serialize, Deserialize, clap::Subcommand)]
pub(crate) enum Action {
    /// Kill a node with SIGKILL
    Kill {
        /// g1, g2 or g3
        node: String,
    },
    /// Stop a node's process without closing its connections
    Freeze {
        /// g1, g2 or g3
        node: String,
    },
    /// Delay everything that a node does
    Slow {
        /// g1, g2 or g3
        node: String,
        /// As in 500ms
        delay: String,
    },
    /// Start a node again, or let it continue
    Restart {
        /// g1, g2 or g3
        node: String,
    },
    /// Report on the client's writes since the last report
    Writes,
    /// For a drill: kills the program's node, and brings it back.
    #[command(skip)]
    FailOver,
}

impl Action {
    pub(super) async fn apply(&self, cluster: &mut Cluster) -> Result<String, Failure> {
        let is_fault = matches!(self, Action::Kill { .. } | Action::Freeze { .. });
        let primary = if is_fault { primary_of_client(cluster).await } else { None };
        let began = Instant::now();
        let name = match self {
            Action::Kill { node } => cluster.node(node)?.kill().await.map(|()| node)?,
            Action::Freeze { node } => cluster.node(node)?.freeze().map(|()| node)?,
            Action::Slow { node, delay } => {
                let delay = milliseconds(delay)?;
                cluster.node(node)?.slow(delay)?;
                return Ok(format!("{node} responds up to {delay:?} later until `quorate dev restart {node}`"));
            }
            Action::Restart { node } => return restart(cluster, node).await,
            Action::Writes => return writes(cluster).await,
            Action::FailOver => return program::fail_over(cluster).await,
        };
        let voted_down =
            until(CHANGE_MAX, "the node is voted down", async || cluster.verdict(name, Verdict::Unhealthy).await);
        voted_down.await?;
        let text = format!("{name} was voted down after {} ms", began.elapsed().as_millis());
        if cluster.has_files {
            return Ok(match program::until_serving(cluster, Some(name), CHANGE_MAX).await {
                Ok(node) => format!("{text}. The program serves on {node}"),
                Err(why) => format!("{text}. No program serves yet: {why}"),
            });
        }
        let Some(traffic) = &cluster.traffic else { return Ok(text) };
        if primary.as_ref() != Some(name) {
            return Ok(format!("{text}. It was not primary of {}, so no write waited", traffic.path));
        }
        let Ok(new) = until(SUCCESSOR_MAX, "another node takes a write", async || traffic.successor_of(name)).await
        else {
            return Ok(format!(
                "{name} is down, and no other node can take over: `quorate explain {}` says why",
                traffic.path
            ));
        };
        let took = began.elapsed().as_millis();
        let (acknowledged, lost) =
            until(CHANGE_MAX, "all writes are read", async || cluster.verify(&new).await).await?;
        Ok(format!("{new} is primary after {took} ms; {acknowledged} writes acknowledged, {lost} lost"))
    }
}

/// The node that takes the client's writes. Right after a planned change, that is not yet the one that took the last.
async fn primary_of_client(cluster: &Cluster) -> Option<String> {
    let traffic = cluster.traffic.as_ref()?;
    let last = traffic.primary().ok()?;
    if cluster.lookup().await.is_ok_and(|recorded| recorded.storage != last) {
        return until(SUCCESSOR_MAX, "the new primary takes a write", async || traffic.successor_of(&last)).await.ok();
    }
    Some(last)
}

async fn restart(cluster: &mut Cluster, name: &str) -> Result<String, Failure> {
    let began = Instant::now();
    cluster.node(name)?.start().await?;
    let Some(traffic) = &cluster.traffic else {
        until(CHANGE_MAX, "the node is healthy", async || cluster.verdict(name, Verdict::Healthy).await).await?;
        return Ok(format!("{name} is back after {:.1} s", began.elapsed().as_secs_f32()));
    };
    Ok(match until(CHANGE_MAX, "the node catches up", async || cluster.in_sync(name).await).await {
        Ok(()) => format!("{name} is back and up to date after {:.1} s", began.elapsed().as_secs_f32()),
        Err(_) => format!("{name} runs again, but cannot catch up: `quorate explain {}` says why", traffic.path),
    })
}

async fn writes(cluster: &Cluster) -> Result<String, Failure> {
    let traffic = cluster.traffic()?;
    let Recent { acknowledged, retried, failed, longest_gap } = traffic.take_recent();
    // A primary that has just changed may have to adopt the state first.
    let (_, lost) =
        until(CHANGE_MAX, "all writes are read", async || cluster.verify(&traffic.primary()?).await).await?;
    let gap = longest_gap.as_millis();
    Ok(format!(
        "{acknowledged} writes acknowledged, {lost} lost, {retried} repeated once, {failed} failed; longest pause {gap} ms"
    ))
}

fn milliseconds(text: &str) -> Result<Duration, Failure> {
    let digits = text.trim().trim_end_matches("ms");
    let millis = digits.parse::<u64>().ok().filter(|millis| (1..=10_000).contains(millis));
    Ok(Duration::from_millis(millis.ok_or_else(|| format!("{text:?} is not allowed: it must be 1ms to 10000ms"))?))
}
