//! Compares all that a sidecar holds with the database: once in each era, and when a removed node returns.

use crate::{
    error::Error,
    rules::{
        ids::{NodeId, RepositoryId},
        sidecar::{Holding, HoldingsQuery, Inventory, SupervisorMessage},
    },
    supervisor::Supervisor,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::timeout;

/// Maximum time for one response. The service may have to list all its repositories for it.
pub(super) const PAGE_MAX: Duration = Duration::from_secs(60);

fn ids(holdings: &[Holding]) -> impl Iterator<Item = RepositoryId> {
    holdings.iter().filter_map(|held| Some(held.claim.as_ref()?.repository))
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Empty for a sidecar of version 1, which cannot tell.
    pub(super) async fn holdings(
        &self,
        node: &NodeId,
        query: HoldingsQuery,
        limit: Duration,
    ) -> Result<Vec<Holding>, Error> {
        let failed = |why| Error::Sidecar { storage: node.storage.clone(), why };
        if self.inner.sidecars.version(node).map_err(failed)? < 2 {
            return Ok(Vec::new());
        }
        let response = self.inner.sidecars.exchange(node, |number| SupervisorMessage::Holdings(number, query));
        Ok(timeout(limit, response).await.map_err(|_| Error::Timeout(limit))?.map_err(failed)?.holdings)
    }

    pub(super) async fn stored_inventory(&self, node: &NodeId) -> Result<Inventory, Error> {
        let Some(store) = self.inner.store.epoch_log_store() else { return Ok(Inventory::default()) };
        Ok(self.within(store.inventory(node)).await?.unwrap_or_default())
    }

    /// The holdings whose repository the database does not have at that path.
    pub(super) async fn without_record(&self, mut holdings: Vec<Holding>) -> Result<Vec<Holding>, Error> {
        let Some(store) = self.inner.store.epoch_log_store() else { return Ok(Vec::new()) };
        let ids: BTreeSet<_> = ids(&holdings).collect();
        let listed = self.within(store.repositories_listed(&ids)).await?;
        let paths: BTreeMap<_, _> = listed.iter().map(|one| (one.repository, one.relative_path.as_str())).collect();
        holdings.retain(|held| {
            held.claim.as_ref().and_then(|claim| paths.get(&claim.repository)) != Some(&held.path.as_str())
        });
        Ok(holdings)
    }

    /// Takes and stores the node's inventory, unless the database has a complete one of this era.
    pub(super) async fn update_inventory(&self, node: &NodeId) -> Result<Inventory, Error> {
        let era = Some(self.epochs_given().await?.era);
        let stored = self.stored_inventory(node).await?;
        if stored.era == era && stored.unknown.is_some() {
            return Ok(stored);
        }
        let Some(store) = self.inner.store.epoch_log_store() else { return Ok(Inventory { era, ..stored }) };

        let mut inventory = Inventory { era, unknown: Some(BTreeSet::new()), ..stored };
        let mut highest = RepositoryId(0);
        let mut after = None;
        loop {
            let page = self.holdings(node, HoldingsQuery::After(after), PAGE_MAX).await?;
            let Some(last) = page.last() else { break };
            after = Some(last.path.clone());

            highest = ids(&page).fold(highest, Ord::max);
            for held in self.without_record(page).await? {
                inventory.add_unknown(held);
            }
        }
        if inventory.was_removed {
            // An operator may have wiped the sidecar's files, and not the service's.
            for held in self.holdings(node, HoldingsQuery::Unlogged, PAGE_MAX).await? {
                inventory.add_unknown(held);
            }
            inventory.was_removed = inventory.unknown.as_ref().is_none_or(|paths| !paths.is_empty());
        }

        self.within(store.inventory_record(node, &inventory, highest)).await?;
        Ok(inventory)
    }
}
