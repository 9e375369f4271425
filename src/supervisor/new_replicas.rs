//! Has the missing replicas of new repositories copied at once. A creation changes no replica that anybody has cached, so the change
//! feed does not report it, and the next full scan may be an hour away.

use super::Supervisor;
use crate::{
    error::Error,
    rules::ids::{RepositoryId, VirtualStorage},
    store::{NewRepository, ReplicationScan},
    telemetry,
};
use std::collections::BTreeSet;

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Queues the replicas that these repositories should have and lack. The repositories exist whatever becomes of this, so an error
    /// is logged, and the next full scan finds them.
    pub(super) async fn queue_missing_replicas(
        &self,
        of: &VirtualStorage,
        created: Vec<(RepositoryId, &NewRepository)>,
    ) {
        let configured = self.configured(of);
        let is_incomplete = |new: &NewRepository| {
            let mut hosts =
                configured.iter().filter(|host| new.assignments.is_empty() || new.assignments.contains(host));
            hosts.any(|host| !new.replicas.contains(host))
        };
        let incomplete = created.into_iter().filter(|(_, new)| is_incomplete(new)).map(|(id, _)| id).collect();
        if let Err(error) = self.queue(of, incomplete).await {
            telemetry::new_replicas_not_queued(&error.to_string());
        }
    }

    async fn queue(&self, of: &VirtualStorage, mut ids: BTreeSet<RepositoryId>) -> Result<(), Error> {
        let (Some(store), Some(&last)) = (self.inner.store.replication_store(), ids.last()) else { return Ok(()) };
        while let Some(first) = ids.pop_first() {
            let scan = ReplicationScan {
                virtual_storage: of.clone(),
                configured: self.configured(of),
                only: None,
                after: RepositoryId(first.0.saturating_sub(1)),
                limit: u32::try_from(last.0.abs_diff(first.0).saturating_add(1)).unwrap_or(u32::MAX),
            };
            let next = self.within(store.replications_find(&scan)).await?.next;
            ids.retain(|id| next.is_some_and(|next| *id > next));
        }
        // Each supervisor scans this one repository, and then claims from the whole queue.
        self.within(store.replications_announce(last)).await
    }
}
