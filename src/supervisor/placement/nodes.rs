//! Nodes that operators add, decommission and remove without editing a file.

use super::{PlacementError, Supervisor};
use crate::{
    config::{Config, NodeConfig},
    error::Error,
    rules::{
        address::NodeAddress,
        ids::{NodeId, RepositoryId, Zone},
        labels::LabelChange,
        placement::{MoveReason, PlacementSettings},
        sidecar::Inventory,
    },
    store::{
        Store, StoreError,
        placement::{NodeState, PlacementRecords, StoredNode},
    },
    supervisor::health::{detection_time, nodes},
    telemetry,
};
use std::{collections::BTreeMap, slice};
use tokio::time::timeout;

/// A configuration with the nodes that are stored in a database, as a supervisor would use it.
pub async fn with_stored_nodes(store: &dyn Store, config: &Config) -> Result<Config, StoreError> {
    Ok(config.with_nodes(&Supervisor::<()>::stored_placement(store).await?.nodes))
}

impl Config {
    /// An added node has the token of the first one in its virtual storage, so the database holds no secret. The last node stays.
    pub(in crate::supervisor) fn with_nodes(&self, stored: &BTreeMap<NodeId, StoredNode>) -> Config {
        let mut config = self.clone();
        for (id, StoredNode { address, state }) in stored {
            let Some(of) = config.virtual_storages.iter_mut().find(|of| of.name == id.virtual_storage) else {
                continue;
            };
            let address = address
                .clone()
                .filter(|address| *state != NodeState::Removed && address.parse::<NodeAddress>().is_ok());
            if let Some(address) = address.filter(|_| of.nodes.iter().all(|known| known.storage != id.storage)) {
                let token = of.nodes.first().and_then(|first| first.token.clone());
                of.nodes.push(NodeConfig { storage: id.storage.clone(), address, token });
            }
        }
        for (id, _) in stored.iter().filter(|(_, stored)| stored.state == NodeState::Removed) {
            for of in
                config.virtual_storages.iter_mut().filter(|of| of.name == id.virtual_storage && of.nodes.len() > 1)
            {
                of.nodes.retain(|node| node.storage != id.storage);
            }
        }
        config
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Checks [`Supervisor::add_node`], and returns whether it would change the node. Changes nothing.
    #[doc(hidden)]
    pub async fn check_add_node(&self, node: &NodeId, address: &str) -> Result<bool, PlacementError> {
        self.placement_store()?;
        let (stored, file) = (self.read_placement().await?.nodes, self.file_config().await);
        if self.configured(&node.virtual_storage).is_empty() {
            return Err(Error::VirtualStorageNotFound(node.virtual_storage.clone()).into());
        }
        let wanted = NodeConfig::new(node.storage.clone(), address);
        nodes::open(self.inner.transport.as_ref(), [(node.clone(), &wanted)]).map_err(Error::from)?;
        let config = self.config();
        let is_rival = |(other, of): &(NodeId, &NodeConfig)| {
            other != node && other.virtual_storage == node.virtual_storage && of.address == address
        };
        if let Some((other, _)) = config.nodes().find(is_rival) {
            return Err(PlacementError::Refused(format!("{} has the address {address} already", other.storage)));
        }
        if file.nodes().any(|(known, of)| known == *node && of.address != address) {
            let why = "is in the configuration file with another address: change it there";
            return Err(PlacementError::Refused(format!("{} {why}", node.storage)));
        }
        let is_stored = stored.get(node).is_some_and(|known| known.address.as_deref() == Some(address));
        Ok(self.node(node).is_none() || (!is_stored && file.nodes().all(|(known, _)| known != *node)))
    }

    /// Adds a node to a configured virtual storage, or gives an added one another address. All supervisors use it within a second, with
    /// the token of the virtual storage's first node. Nothing moves there before a rebalancing, but repositories without a replication
    /// factor get a replica on it. Waits for its first verdict, for as long as it takes to detect a silent node.
    ///
    /// Errors: [`PlacementError::Refused`] if the name or the address is taken, [`Error::Config`] for an invalid
    /// address, [`Error::VirtualStorageNotFound`], and those of [`Supervisor::placement_settings_update`].
    pub async fn add_node(&self, node: &NodeId, address: &str, zone: Option<Zone>) -> Result<(), PlacementError> {
        let is_changed = self.check_add_node(node, address).await?;
        // First, so that no plan knows the node without its zone.
        if zone.is_some() {
            let change = LabelChange::Zone(node.clone(), zone);
            self.within(self.operation_store()?.label_set(&change)).await?;
            self.inner.shared.labels.send_modify(|known| known.apply(&change));
        }
        if let Some(store) = self.inner.store.epoch_log_store().filter(|_| self.is_removed(node)) {
            // Its deletions were given up, so it reports its data before the next repository is created.
            self.within(store.inventory_record(node, &Inventory::RETURNED, RepositoryId(0))).await?;
        }
        if is_changed {
            let is_leaving = self.inner.placement.leaving().contains(node) && self.node(node).is_some();
            let state = if is_leaving { NodeState::Leaving } else { NodeState::Active };
            self.store_node(node, &StoredNode { address: Some(address.to_owned()), state }).await?;
            // Plans take a node without a verdict for down.
            _ = timeout(detection_time(&self.config()), self.until_decided(slice::from_ref(node))).await;
        }
        Ok(())
    }

    /// Has all replicas moved off a node, which may be dead, and gives it no new ones. Returns when that is stored;
    /// [`Supervisor::placement_report`] says when it can be switched off. Errors: those of [`Supervisor::plan_decommission`].
    pub async fn decommission(&self, node: &NodeId) -> Result<(), PlacementError> {
        self.plan_decommission(node).await?;
        Ok(self.set_state(node, NodeState::Leaving).await?)
    }

    /// Ends [`Supervisor::decommission`]. Moves that still copy are rolled back, and finished ones stay.
    pub async fn cancel_decommission(&self, node: &NodeId) -> Result<(), Error> {
        let store = self.placement_store()?;
        self.read_placement().await?;
        if self.inner.placement.leaving().contains(node) {
            self.set_state(node, NodeState::Active).await?;
        }
        self.within(store.moves_cancel(&[MoveReason::Decommission], Some(node), true)).await.map(drop)
    }

    /// Checks [`Supervisor::remove_node`]. Changes nothing.
    #[doc(hidden)]
    pub async fn check_remove_node(&self, node: &NodeId) -> Result<(), PlacementError> {
        if self.node(node).is_none() && self.forgotten_nodes(&node.virtual_storage).await?.contains(&node.storage) {
            return Ok(());
        }
        let report = self.placement_report().await?;
        let usage =
            report.nodes.iter().find(|one| one.node == *node).ok_or_else(|| Error::NodeNotFound(node.clone()))?;
        if usage.can_be_switched_off() {
            return Ok(());
        }
        Err(PlacementError::Refused(format!(
            "{0} is not decommissioned yet: run `quorate decommission {0}` to its end",
            node.storage
        )))
    }

    /// Has all supervisors forget a decommissioned node, even if their files have it. Data that it has not deleted stays on its disk.
    /// Also gives up a sidecar that a restored database has forgotten.
    /// Errors: [`PlacementError::Refused`] unless it can be switched off, [`Error::NodeNotFound`].
    pub async fn remove_node(&self, node: &NodeId) -> Result<(), PlacementError> {
        self.check_remove_node(node).await?;
        Ok(self.set_state(node, NodeState::Removed).await?)
    }

    async fn set_state(&self, node: &NodeId, state: NodeState) -> Result<(), Error> {
        let address = self.inner.placement.records.borrow().nodes.get(node).and_then(|known| known.address.clone());
        self.store_node(node, &StoredNode { address, state }).await
    }

    async fn store_node(&self, node: &NodeId, stored: &StoredNode) -> Result<(), Error> {
        let unchanged = PlacementSettings::default();
        self.within(self.placement_store()?.placement_change(Some((node, stored)), &unchanged, &unchanged)).await?;
        self.read_placement().await.map(drop)
    }

    /// Nothing for a store without placement.
    pub(in crate::supervisor) async fn stored_placement(store: &dyn Store) -> Result<PlacementRecords, StoreError> {
        match store.placement_store() {
            Some(store) => store.placement().await,
            None => Ok(PlacementRecords::default()),
        }
    }

    /// Reads the records, and starts and stops the probes of nodes accordingly.
    pub(super) async fn read_placement(&self) -> Result<PlacementRecords, Error> {
        let (store, placement) = (self.placement_store()?, &self.inner.placement);
        let _reading = placement.reading.lock().await;
        let (mut records, known) = (self.within(store.placement()).await?, placement.records.borrow().nodes.clone());
        // A standby that has taken over may lack a node whose replicas it has to learn of.
        for (node, stored) in &known {
            if !records.nodes.contains_key(node) {
                self.within(store.placement_change(Some((node, stored)), &records.settings, &records.settings)).await?;
                records.nodes.insert(node.clone(), stored.clone());
            }
        }
        if records.nodes != known {
            self.inner.shared.labels.send_replace(self.within(self.operation_store()?.labels()).await?);
            self.use_stored_nodes(records.nodes.clone()).await?;
            let changed = records.nodes.iter().filter(|(node, stored)| known.get(*node) != Some(*stored));
            changed.for_each(|(node, stored)| telemetry::stored_node_changed(node, stored.state));
        }
        self.inner
            .meter
            .placement(&records.moves, placement.unplaced.borrow().values().map(|plan| plan.unplaced).sum());
        placement.records.send_if_modified(|known| std::mem::replace(known, records.clone()) != records);
        Ok(records)
    }
}
