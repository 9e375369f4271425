//! Records rebuilds among the operations, because no operator's command explains their moves.

use super::Supervisor;
use crate::{
    error::Error,
    rules::{
        ids::{NodeId, Storage, VirtualStorage},
        placement::{Move, MoveReason},
    },
    store::{EventKind, NewOperation},
};
use std::{collections::BTreeMap, time::Duration};

/// Time for which the store keeps verdicts.
const VERDICTS_KEPT: Duration = Duration::from_secs(30 * 86_400);

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Records one operation for each outage of a node, however often and by whichever supervisor its rebuild is planned.
    pub(super) async fn record_rebuilds(&self, of: &VirtualStorage, moves: &[Move]) -> Result<(), Error> {
        let mut replicas = BTreeMap::<&Storage, usize>::new();
        for planned in moves.iter().filter(|planned| planned.reason == MoveReason::Rebuild) {
            if let Some(dead) = &planned.from {
                *replicas.entry(dead).or_default() += 1;
            }
        }
        if replicas.is_empty() {
            return Ok(());
        }

        let events = self.recent_events(VERDICTS_KEPT).await?;
        for (dead, replicas) in replicas {
            let node = NodeId::new(of.clone(), dead.clone());
            let verdict = EventKind::Node { node: node.clone(), is_healthy: false };
            let outage = events.iter().filter(|event| event.what == verdict).map(|event| event.id).max();
            let operation = NewOperation {
                id: format!("rebuild {node} {}", outage.unwrap_or(0)),
                actor: self.inner.name.to_string(),
                supervisor: self.inner.name.clone(),
                request: format!("rebuild of {dead}"),
                reason: "it was down for longer than `rebuild_delay`".to_owned(),
            };
            self.operation_begin(&operation).await?;
            let result =
                serde_json::json!(format!("moves to other nodes were planned for {replicas} of its replicas."));
            self.operation_end(&operation.id, &result.to_string()).await?;
        }
        Ok(())
    }
}
