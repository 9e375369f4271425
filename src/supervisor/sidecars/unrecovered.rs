//! Finds the repositories of a lost database that a recovery has left without a record.

use super::inventory::PAGE_MAX;
use crate::{
    error::Error,
    rules::{
        election::Target,
        ids::{NodeId, VirtualStorage},
        sidecar::{Holding, HoldingsQuery, Inventory},
    },
    supervisor::Supervisor,
};
use futures_util::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};

/// The number of paths after which a search ends.
const EXAMPLES_MAX: usize = 3;
/// The number of paths in one query.
const BATCH: usize = 100;

/// What searches remember, so that they cost nothing once all repositories are back.
#[derive(Debug, Default)]
pub struct UnrecoveredSearch(BTreeMap<NodeId, Suspects>);

/// The paths of an inventory that no search has cleared. The inventory itself does not change when a path gets a record.
#[derive(Debug)]
struct Suspects {
    inventory: Inventory,
    paths: BTreeSet<String>,
}

/// Whether the last thing that the holders of one path know is an election by a lost database, and no removal.
fn is_of_lost_database<'a>(holdings: impl Iterator<Item = &'a Holding>) -> bool {
    let latest = holdings
        .max_by_key(|held| (held.claim.as_ref().map(|claim| claim.epoch), held.removed_at(), held.predates_recovery));
    latest.is_some_and(|held| held.predates_recovery && held.removed_at().is_none())
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Some of the paths at which a connected sidecar has a repository of a lost database, and this database has none.
    #[doc(hidden)]
    pub async fn unrecovered(&self, search: &mut UnrecoveredSearch) -> Result<BTreeSet<String>, Error> {
        let connected: BTreeSet<NodeId> = self.sidecar_details().into_keys().collect();
        search.0.retain(|node, _| connected.contains(node));

        let mut found = BTreeSet::new();
        for node in &connected {
            let Some(inventory) = self.inner.sidecars.inventory(node) else { continue };
            if search.0.get(node).is_none_or(|known| known.inventory != inventory) {
                let paths = self.suspects(node, &inventory).await?;
                search.0.insert(node.clone(), Suspects { inventory, paths });
            }
            let Some(Suspects { paths, .. }) = search.0.get_mut(node) else { continue };

            while !paths.is_subset(&found) {
                let batch: Vec<String> = paths.difference(&found).take(BATCH).cloned().collect();
                let peers = connected.iter().filter(|peer| peer.virtual_storage == node.virtual_storage);
                let ask = |peer| self.holdings(peer, HoldingsQuery::Logs(batch.clone()), self.inner.request_timeout);
                let holdings: Vec<Holding> = try_join_all(peers.map(ask)).await?.concat();
                for path in batch {
                    let is_lost = is_of_lost_database(holdings.iter().filter(|held| held.path == path));
                    if is_lost && !self.has_record(&node.virtual_storage, &path).await? {
                        found.insert(path);
                    } else {
                        paths.remove(&path);
                    }
                    if found.len() == EXAMPLES_MAX {
                        return Ok(found);
                    }
                }
            }
        }
        Ok(found)
    }

    /// Reads the node again if its inventory had too many paths to store.
    async fn suspects(&self, node: &NodeId, inventory: &Inventory) -> Result<BTreeSet<String>, Error> {
        if let Some(paths) = &inventory.unknown {
            return Ok(paths.clone());
        }
        let mut paths = BTreeSet::new();
        let mut after = None;
        loop {
            let mut page = self.holdings(node, HoldingsQuery::After(after), PAGE_MAX).await?;
            let Some(last) = page.last() else { return Ok(paths) };
            after = Some(last.path.clone());
            page.retain(|held| held.predates_recovery && held.has_data());
            paths.extend(self.without_record(page).await?.into_iter().map(|held| held.path));
        }
    }

    async fn has_record(&self, virtual_storage: &VirtualStorage, path: &str) -> Result<bool, Error> {
        let Ok(path) = path.parse() else { return Ok(false) };
        match self.repository(&Target::Path(virtual_storage.clone(), path)).await {
            Err(Error::RepositoryNotFound) => Ok(false),
            read => read.map(|_| true),
        }
    }
}
