//! Confirms a cached primary without the database, so that no side of a network partition serves stale reads.
//!
//! An acknowledged write is on a majority of the replicas, and has raised their epoch. So the cached primary has every write while a
//! majority accepts its epoch. Other replicas may have missed writes since they were cached, and serve no reads.

use crate::{
    call::{context::Calls, response},
    metadata::Route,
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quorate::{
    actors::NodeHandle,
    rules::{
        election::{Primary, Target},
        epoch::Epoch,
    },
    transport::grpc::NodeChannel,
};
use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, timeout};
use tonic::Code;

const ANNOUNCE: &str = "/quorate.fence.v1.Fence/Announce";
/// How long a confirmation is reused, and so how stale a read can be.
const LEASE: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of nodes that are asked about a repository whose replicas are not cached.
const ASKED_MAX: usize = 9;
/// Maximum number of repositories with a confirmation.
const KEPT_MAX: usize = 100_000;

/// The last confirmation for each repository.
#[derive(Default)]
pub(crate) struct Confirmations(Mutex<HashMap<Target, Confirmation>>);

struct Confirmation {
    epoch: Option<Epoch>,
    asked: Instant,
}

impl Confirmations {
    fn all(&self) -> MutexGuard<'_, HashMap<Target, Confirmation>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The primary's node, if it is among the reachable `nodes` and a read quorum of them has lately accepted its epoch.
    pub(super) async fn confirm(
        &self,
        calls: &Calls,
        target: &Target,
        primary: &Primary,
        nodes: &[NodeHandle<NodeChannel>],
    ) -> Option<NodeHandle<NodeChannel>> {
        let own = nodes.iter().find(|node| *node.storage() == primary.storage)?;
        let asked = Instant::now();
        let (nodes, needed) = match calls.supervisor.read_quorum(target).await {
            Ok(needed) => (nodes.to_vec(), needed),
            Err(_) => quorum_of_unknown_replicas(calls, primary)?,
        };
        if nodes.len() < needed {
            return None;
        }
        let is_valid = |known: &Confirmation| known.epoch == primary.epoch && asked - known.asked < LEASE;
        if self.all().get(target).is_some_and(is_valid) {
            return Some(own.clone());
        }
        let responses: FuturesUnordered<_> = nodes.iter().map(|node| accepts(calls, target, primary, node)).collect();
        let accepted = responses.filter_map(std::future::ready).take(needed).count();
        if timeout(TIMEOUT, accepted).await.ok()? < needed {
            return None;
        }
        let mut confirmed = self.all();
        if confirmed.len() >= KEPT_MAX {
            confirmed.clear();
        }
        confirmed.insert(target.clone(), Confirmation { epoch: primary.epoch, asked });
        Some(own.clone())
    }
}

/// The nodes to ask, and how many must accept. Any two nodes may have taken a write, so that is all but one.
fn quorum_of_unknown_replicas(calls: &Calls, primary: &Primary) -> Option<(Vec<NodeHandle<NodeChannel>>, usize)> {
    let all = calls.supervisor.nodes();
    let all = all.iter().filter(|node| node.node().virtual_storage == primary.virtual_storage);
    let needed = all.clone().count().saturating_sub(1).max(1);
    (needed < ASKED_MAX).then(|| (all.filter(|node| node.is_healthy()).cloned().collect(), needed))
}

/// `None` if the node does not respond, or its fence knows a later epoch. A node without a fence accepts every epoch.
async fn accepts(calls: &Calls, target: &Target, primary: &Primary, node: &NodeHandle<NodeChannel>) -> Option<()> {
    let route = Route::of_read(primary, false);
    let mut response = calls.send(&mut calls.own_call(ANNOUNCE, target)?, node, route).await.ok()?;
    response.finish().await.ok()?;
    matches!(response::code(response.trailers()?), Code::Ok | Code::Unimplemented).then_some(())
}
