//! Whether a sidecar may add itself. It does so at each start, also if its machine was cloned, or switched on after its removal.

use super::PlacementError;
use crate::{
    config::NodeConfig,
    error::Error,
    rules::{
        epoch::EpochLog,
        health::{Verdict, prober::Via},
        ids::NodeId,
        sidecar::{Responder, is_same_disk, wrong_node},
    },
    supervisor::Supervisor,
};
use std::time::Duration;
use tokio::time::timeout;

/// How long a process may take to say who it is.
const RESPONSE_MAX: Duration = Duration::from_secs(1);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Refuses a change by [`Supervisor::add_node`] that only an operator may make. Changes nothing.
    #[doc(hidden)]
    pub async fn check_join(&self, node: &NodeId, address: &str) -> Result<(), PlacementError> {
        let Some(store) = self.inner.store.epoch_log_store() else { return Ok(()) };
        let name = &node.storage;
        // This supervisor's own probes may lag behind those of the others, or fail alone.
        let verdict = self.health_consensus().map(|consensus| consensus.verdict(node));
        let holder = self.node(node).filter(|holder| holder.is_healthy() || verdict != Some(Verdict::Unhealthy));
        let identify_holder = async { self.identify(node, &holder.as_ref()?.address().to_string()).await };
        let (joining, running) = tokio::join!(self.identify(node, address), identify_holder);
        if running.is_none() && verdict == Some(Verdict::Healthy) {
            // The sidecar asks again, and by then the votes may tell.
            return Err(Error::Timeout(RESPONSE_MAX).into());
        }
        let Some((log, responder)) = joining else {
            // A new name takes nothing from anybody, and its probes will tell what is wrong.
            let is_new = running.is_none() && !self.is_removed(node);
            return if is_new { Ok(()) } else { Err(Error::Timeout(RESPONSE_MAX).into()) };
        };

        let recorded = self.within(store.epoch_logs()).await?;
        let why = if let Some(why) = wrong_node(node, responder.as_ref(), &log, &recorded) {
            format!("{address} cannot be {name}: {why}")
        } else if self.is_removed(node) && recorded.get(node).is_some_and(|old| is_same_disk(old, &log)) {
            format!("{name} was removed, and still has its disk: wipe its data and `--data`, or run `quorate add-node`")
        } else if running.is_some_and(|(_, other)| other.is_none() || other != responder) {
            format!("{name} still runs at another address: stop that first, or run `quorate add-node`")
        } else {
            return Ok(());
        };
        Err(PlacementError::Refused(why))
    }

    /// Asks the fence at this address, with the token of added nodes.
    async fn identify(&self, node: &NodeId, address: &str) -> Option<(EpochLog, Option<Responder>)> {
        let config = self.config();
        let (_, NodeConfig { token, .. }) =
            config.nodes().find(|(first, _)| first.virtual_storage == node.virtual_storage)?;
        let link = self.inner.transport.open(&address.parse().ok()?, token.as_ref()).ok()?;
        let (state, responder) = timeout(RESPONSE_MAX, link.probe.identify(Via::Kept, RESPONSE_MAX)).await.ok()??;
        Some((state.log?, responder))
    }
}
