//! Tells the sidecars which node has gone silent. Its connections stay open, so each primary would wait for its own timeouts first.
//!
//! A node that is down and responds is not named: a sidecar that stops still hands the end of its logs over.

use crate::{
    rules::{
        health::{Evidence, Verdict},
        ids::NodeId,
    },
    supervisor::Supervisor,
};
use std::collections::BTreeSet;

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Follows the consensus until the supervisor ends.
    pub(super) fn announce_silent_sidecars(&self) {
        let (weak, mut consensus, ended) = (self.downgrade(), self.consensus(), self.until_ended());
        let follow = async move {
            let mut known = BTreeSet::new();
            while let (Ok(()), Ok(supervisor)) = (consensus.changed().await, weak.upgrade()) {
                let Some(now) = consensus.borrow_and_update().clone() else { continue };
                let is_down = |node: &&NodeId| now.verdict(node) == Verdict::Unhealthy && supervisor.is_sidecar(node);
                let down: BTreeSet<NodeId> = now.nodes.keys().filter(is_down).cloned().collect();
                for node in down.difference(&known).filter_map(|node| supervisor.node(node)) {
                    if node.health().await.is_some_and(|health| matches!(health.evidence, Some(Evidence::Soft(_)))) {
                        supervisor.inner.sidecars.announce_silence(node.node());
                    }
                }
                known = down;
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = ended => {}
                () = follow => {}
            }
        });
    }
}
