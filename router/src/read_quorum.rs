//! Confirms a cached primary without the database, so that the minority side of a network partition serves no stale reads.
//!
//! A write under a later epoch has raised the epoch on a majority of the replicas. While a majority still accepts the cached epoch, its
//! primary has every acknowledged write.

use super::{metadata::Route, response, service::Calls};
use futures_util::{StreamExt as _, future::ready, stream::FuturesUnordered};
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

const METHOD: &str = "/quorate.fence.v1.Fence/Announce";
/// How long a confirmation is reused, and so how stale a read can be.
const LEASE: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of repositories with a confirmation.
const KEPT_MAX: usize = 100_000;

/// The epoch that the replicas of each repository confirmed last, and when they were asked.
#[derive(Default)]
pub(super) struct ConfirmedEpochs(Mutex<HashMap<Target, (Option<Epoch>, Instant)>>);

impl ConfirmedEpochs {
    fn all(&self) -> MutexGuard<'_, HashMap<Target, (Option<Epoch>, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Calls {
    /// Whether a read quorum among `nodes` has lately accepted the epoch of this primary.
    pub(super) async fn has_read_quorum(
        &self,
        target: &Target,
        primary: &Primary,
        nodes: &[NodeHandle<NodeChannel>],
    ) -> bool {
        // Without a cache of replicas only the primary is known, and its fence checks the read itself.
        let (needed, asked) = (self.supervisor.read_quorum(target).await.unwrap_or(1), Instant::now());
        if nodes.len() < needed {
            return false;
        }
        if self.confirmed.all().get(target).is_some_and(|(epoch, at)| *epoch == primary.epoch && asked - *at < LEASE) {
            return true;
        }
        let responses: FuturesUnordered<_> = nodes.iter().map(|node| self.accepts(target, primary, node)).collect();
        let accepted = responses.filter(|accepts| ready(*accepts)).take(needed).count();
        if timeout(TIMEOUT, accepted).await != Ok(needed) {
            return false;
        }
        let mut confirmed = self.confirmed.all();
        if confirmed.len() >= KEPT_MAX {
            confirmed.clear();
        }
        confirmed.insert(target.clone(), (primary.epoch, asked));
        true
    }

    /// Whether a node responds and knows no later epoch. One without a fence knows none.
    async fn accepts(&self, target: &Target, primary: &Primary, node: &NodeHandle<NodeChannel>) -> bool {
        let Some(mut call) = self.own_call(METHOD, target) else { return false };
        let sent = self.send(&mut call, node, Route { primary, is_source: false, write: None }).await;
        let Ok(mut response) = sent else { return false };
        response.finish().await.is_ok()
            && matches!(response.trailers().map(response::code), Some(Code::Ok | Code::Unimplemented))
    }
}
