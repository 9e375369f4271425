//! The configured nodes, in the order of the configuration, with an index by name for clusters with thousands of nodes.

use crate::{
    actors::health::node_handle::NodeHandle,
    rules::ids::{NodeId, Storage, VirtualStorage},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(crate) struct NodeList<C> {
    in_order: Arc<[NodeHandle<C>]>,
    positions: BTreeMap<NodeId, usize>,
}

impl<C: Clone> NodeList<C> {
    pub(crate) fn new(in_order: Arc<[NodeHandle<C>]>) -> Self {
        let positions =
            in_order.iter().enumerate().map(|(position, handle)| (handle.node().clone(), position)).collect();
        Self { in_order, positions }
    }

    /// All nodes, in the order of the configuration.
    pub(crate) fn all(&self) -> &Arc<[NodeHandle<C>]> {
        &self.in_order
    }

    pub(crate) fn node(&self, node: &NodeId) -> Option<&NodeHandle<C>> {
        self.positions.get(node).and_then(|position| self.in_order.get(*position))
    }

    /// The nodes of a virtual storage with these names, without duplicates, in the order of the configuration.
    pub(crate) fn named<'a>(
        &self,
        virtual_storage: &VirtualStorage,
        names: impl IntoIterator<Item = &'a Storage>,
    ) -> Vec<NodeHandle<C>> {
        let position = |name: &Storage| self.positions.get(&NodeId::new(virtual_storage.clone(), name.clone()));
        let positions: BTreeSet<usize> = names.into_iter().filter_map(position).copied().collect();
        positions.into_iter().filter_map(|position| self.in_order.get(position)).cloned().collect()
    }
}
