//! Asks the sidecars what they have at the paths of new repositories, and applies [`first_replicas`].

use crate::{
    error::Error,
    rules::{
        backoff::Backoff,
        election::Target,
        epoch::{Era, StaleDatabase},
        ids::{NodeId, RelativePath, Storage, VirtualStorage},
        sidecar::{Creation, CreationRefusal, HoldingsQuery, NodeData, first_replicas},
    },
    store::NewRepository,
    supervisor::Supervisor,
};
use futures_util::future::try_join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// How long a creation waits for a healthy sidecar: for its control stream and its inventory, and again for its response.
const PATIENCE: Duration = Duration::from_secs(2);
const POLL: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(100));

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Gives each new repository the replicas that it must begin with, or fails. Those whose path is taken are left to the store.
    pub(in crate::supervisor) async fn place_on_existing_data(
        &self,
        of: &VirtualStorage,
        all: &mut [NewRepository],
    ) -> Result<(), Error> {
        if !self.has_sidecars(of) {
            return Ok(());
        }
        self.ensure_database_current()?;
        let era = self.epochs_given().await?.era;
        let paths: Vec<String> = all.iter().map(|new| new.relative_path.to_string()).collect();
        let configured = self.configured(of);
        let ask = async |storage: &Storage| {
            let data = self.node_data(&NodeId::new(of.clone(), storage.clone()), era, &paths).await?;
            Ok::<_, Error>((storage.clone(), data))
        };
        let sidecars =
            configured.iter().filter(|storage| self.is_sidecar(&NodeId::new(of.clone(), (*storage).clone())));
        let mut nodes: BTreeMap<Storage, NodeData> = try_join_all(sidecars.map(ask)).await?.into_iter().collect();
        for storage in self.forgotten_nodes(of).await? {
            // It has one if a recovery has given it up since this supervisor read the epoch logs.
            let inventory = self.stored_inventory(&NodeId::new(of.clone(), storage.clone())).await?;
            nodes.entry(storage).or_insert(NodeData { inventory, holdings: None });
        }
        self.ensure_reports_reached().await?;

        for new in all {
            let replicas: BTreeSet<Storage> = new.replicas.iter().cloned().collect();
            let is_assigned = replicas == new.assignments.iter().cloned().collect();
            let is_named = !is_assigned && !replicas.is_superset(&configured);
            let creation = Creation { path: new.relative_path.as_str(), replicas: &new.replicas, is_named };
            match first_replicas(creation, era, &nodes) {
                Ok(first) if first == new.replicas => {}
                Ok(first) => {
                    if !is_named && first.iter().any(|storage| !new.assignments.contains(storage)) {
                        new.assignments.clear();
                    }
                    // The other hosts catch up only under a primary.
                    new.primary = first.first().cloned();
                    new.replicas = first;
                }
                Err(refusal) => match self.repository(&Target::Path(of.clone(), new.relative_path.clone())).await {
                    Err(Error::RepositoryNotFound) => return Err(refused(new.relative_path.clone(), refusal)),
                    read => drop(read?),
                },
            }
        }
        Ok(())
    }

    async fn node_data(&self, node: &NodeId, era: Era, paths: &[String]) -> Result<NodeData, Error> {
        let sidecars = &self.inner.sidecars;
        let is_up = || self.inner.shared.local.borrow().contains(node);
        let current = || sidecars.inventory(node).filter(|inventory| inventory.era == Some(era));
        let mut inventory = match current() {
            Some(inventory) => inventory,
            None => self.stored_inventory(node).await?,
        };
        // A node that was just added has no stored inventory until its service has started.
        if inventory.era != Some(era)
            && self.inner.shared.epoch_logs.of(node).is_none()
            && self.holdings(node, HoldingsQuery::After(None), PATIENCE).await.is_ok_and(|page| page.is_empty())
        {
            inventory.era = Some(era);
        }
        let deadline = Instant::now() + PATIENCE;
        let mut poll = POLL;
        while is_up() && (inventory.era != Some(era) || sidecars.version(node).is_err()) && Instant::now() < deadline {
            sleep(poll.pause()).await;
            inventory = current().unwrap_or(inventory);
        }

        let query = HoldingsQuery::Paths(paths.to_vec());
        let holdings = if is_up() { self.holdings(node, query, PATIENCE).await.ok() } else { None };
        let holdings = holdings.map(|all| all.into_iter().map(|held| (held.path.clone(), held)).collect());
        Ok(NodeData { inventory, holdings })
    }

    /// The nodes that sidecars have worked with, and of which the database has neither an epoch log nor a removal.
    pub(in crate::supervisor) async fn forgotten_nodes(&self, of: &VirtualStorage) -> Result<Vec<Storage>, Error> {
        let known = self.inner.sidecars.roster(of).0.into_keys().map(|storage| NodeId::new(of.clone(), storage));
        let mut forgotten: Vec<NodeId> =
            known.filter(|node| self.inner.shared.epoch_logs.of(node).is_none() && !self.is_removed(node)).collect();
        if let Some(store) = self.inner.store.epoch_log_store().filter(|_| !forgotten.is_empty()) {
            // Only another supervisor may have it in its configuration.
            let recorded = self.within(store.epoch_logs()).await?;
            forgotten.retain(|node| !recorded.contains_key(node) || self.node(node).is_some());
        }
        Ok(forgotten.into_iter().map(|node| node.storage).collect())
    }

    /// Fails if the database is behind the nodes, also before the detector has noticed it.
    async fn ensure_reports_reached(&self) -> Result<(), Error> {
        // In this order: a node may learn of an epoch right after the read.
        let Some(reported) = self.reported() else { return Ok(()) };
        let given = self.epochs_given().await?;
        if given.reaches(reported.epoch) {
            Ok(())
        } else {
            Err(Error::DatabaseBehind(StaleDatabase { reported, given }))
        }
    }
}

fn refused(path: RelativePath, refusal: CreationRefusal) -> Error {
    let (storages, advice) = match refusal {
        CreationRefusal::Unreported(storage) => return Error::DataUnreported { path, storage },
        CreationRefusal::UnknownData(storages) => {
            (storages, "name the node whose data counts, with `quorate repo add --replica`")
        }
        CreationRefusal::LaterData(storages) => (
            storages,
            "it is the latest of a repository that the database has forgotten, so name one of these nodes, or none",
        ),
        CreationRefusal::MaybeErased(storages) => (
            storages,
            "it may have been erased while that node was removed. `quorate repo add --replica` keeps it with that node, and discards it with another",
        ),
        CreationRefusal::Erased(storages) => (storages, "it was erased, so name another node, or none"),
    };
    Error::DataExists { path, storages, advice }
}
