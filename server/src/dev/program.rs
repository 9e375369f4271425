//! The repository and the program of a cluster with `--files`.

use super::{
    cluster::{Cluster, VIRTUAL_STORAGE},
    node::Node,
    plan::DEFAULT_PATH,
    wait::{Failure, until},
};
use crate::cli::print::decode;
use quorate::store::{NewRepository, Outcome};
use quorate_server::model::{Answer, FullNode, Verdict};
use std::time::Duration;

/// The timeout of each step of [`fail_over`]: the default of `--start-timeout`.
pub(super) const STEP_MAX: Duration = Duration::from_secs(300);

/// Returns when the program serves the new repository.
pub(super) async fn start(cluster: &mut Cluster, limit: Duration) -> Result<(), Failure> {
    let storages: Vec<_> = cluster.nodes.iter().map(|node| node.storage.clone()).collect();
    let mut new = NewRepository::new(VIRTUAL_STORAGE.parse()?, DEFAULT_PATH.parse()?, storages.clone());
    new.primary = storages.into_iter().next();
    match cluster.store.repository_create(&new).await? {
        Outcome::Done(_) => until_serving(cluster, None, limit).await.map(drop),
        other => Err(format!("{DEFAULT_PATH} was not created: {other:?}").into()),
    }
}

/// Returns the node on which the program serves, other than one that has just `failed`. A failed start is an error, with the end of its log.
pub(super) async fn until_serving(
    cluster: &mut Cluster,
    failed: Option<&str>,
    limit: Duration,
) -> Result<String, Failure> {
    let outcome = until(limit, "waiting for the program's start", async || {
        if let Err(ended) = cluster.nodes.iter_mut().try_for_each(Node::check_alive) {
            return Ok(Err(ended));
        }
        let nodes: Answer<Vec<FullNode>> = decode(&cluster.client.get("nodes").await?)?;
        let mut failures = Vec::new();
        for FullNode { node, programs, .. } in nodes.data {
            if node.verdict != Verdict::Healthy || failed == Some(&node.storage) {
                continue;
            }
            match programs.into_iter().flat_map(|programs| programs.runs).find(|run| run.path == DEFAULT_PATH) {
                Some(run) if run.state == "running" => return Ok(Ok(node.storage)),
                run => failures.push(run.and_then(|run| run.failure).map(|cause| (node.storage, cause))),
            }
        }
        // In a failover, one node may still report an earlier failure while another starts the program.
        let may_start = failed.is_some() && failures.contains(&None);
        let Some((name, cause)) = failures.into_iter().flatten().next().filter(|_| !may_start) else {
            return Err(format!("it is not running, see `quorate explain {DEFAULT_PATH}`").into());
        };
        let log = cluster.node(&name)?.end_of_log();
        Ok(Err(format!("the program did not start on {name}: {cause}{log}").into()))
    });
    outcome.await?
}

/// Kills the node on which the program serves, and starts it again once another has taken over.
pub(super) async fn fail_over(cluster: &mut Cluster) -> Result<String, Failure> {
    if !cluster.has_files {
        return Err("a drill needs a cluster of `quorate dev --files`".into());
    }
    for node in &mut cluster.nodes {
        node.start().await?;
    }
    until(STEP_MAX, "all replicas are in sync", async || {
        for node in &cluster.nodes {
            cluster.in_sync(node.storage.as_str()).await?;
        }
        Ok(())
    })
    .await?;

    let old = until_serving(cluster, None, STEP_MAX).await?;
    cluster.node(&old)?.kill().await?;
    let new = until_serving(cluster, Some(&old), STEP_MAX).await;
    cluster.node(&old)?.start().await?;
    Ok(format!("{old} was killed, and {} took over", new?))
}
