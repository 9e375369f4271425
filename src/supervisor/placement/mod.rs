//! Moves replicas between nodes, by the rules of `rules::placement`.
//!
//! | file | job |
//! |---|---|
//! | `nodes` | adds, decommissions and removes nodes, and follows what other supervisors do to them |
//! | `admission` | whether a sidecar may add itself |
//! | `planning` | collects the facts for a plan, and stores its moves |
//! | `mover` | the task that plans for dead and leaving nodes, and makes the steps of all moves |
//! | `deletions` | the task that has nodes delete data |
//! | `report` | what operators see |

mod admission;
mod deletions;
mod mover;
mod nodes;
mod planning;
mod report;

pub use nodes::with_stored_nodes;
pub use report::{MoveProgress, MoveState, NodeUsage, PlacementReport};

use super::Supervisor;
use crate::{
    config::{ConfigError, ElectionStrategy, Problem},
    error::Error,
    rules::{
        health::Verdict,
        ids::{NodeId, VirtualStorage},
        placement::{NodeCondition, NodeConditions, PlacementSettings, Plan},
    },
    store::placement::{NodeState, PlacementRecords, PlacementStore},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::AtomicBool,
};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};

/// Why a change of placement was not made.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// It is not possible, for this reason. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// It failed.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// What this supervisor knows about placement.
#[derive(Default)]
pub(super) struct Placement {
    /// As last read.
    records: watch::Sender<PlacementRecords>,
    /// Locked from a read until it is applied, so that no older one follows.
    reading: Mutex<()>,
    /// Since when this supervisor has had each node as unhealthy. A restart begins the rebuild delay again.
    down_since: watch::Sender<BTreeMap<NodeId, Instant>>,
    /// This supervisor's last plans, without their moves.
    unplaced: watch::Sender<BTreeMap<VirtualStorage, Plan>>,
    has_mover: AtomicBool,
}

/// The facts of placement beside the repositories, from one moment.
struct Survey {
    records: PlacementRecords,
    is_paused: bool,
    nodes: BTreeMap<VirtualStorage, NodeConditions>,
}

impl Survey {
    fn each(&self) -> impl Iterator<Item = (NodeId, &NodeCondition)> {
        self.nodes.iter().flat_map(|(of, nodes)| {
            nodes.iter().map(|(storage, node)| (NodeId::new(of.clone(), storage.clone()), node))
        })
    }

    fn of(&self, virtual_storage: &VirtualStorage) -> Result<&NodeConditions, Error> {
        self.nodes.get(virtual_storage).ok_or_else(|| Error::VirtualStorageNotFound(virtual_storage.clone()))
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// The settings of placement, as last read.
    #[must_use]
    pub fn placement_settings(&self) -> PlacementSettings {
        self.inner.placement.records.borrow().settings.clone()
    }

    /// Changes settings of placement for the whole cluster, also for the moves that wait. Errors: [`Error::Config`] with all invalid
    /// values, [`Error::Unsupported`] where replicas do not move, [`Error::StoreUnavailable`].
    pub async fn placement_settings_update(
        &self,
        change: impl FnOnce(&mut PlacementSettings) + Send,
    ) -> Result<(), Error> {
        let store = self.placement_store()?;
        let before = self.read_placement().await?.settings;
        let mut after = before.clone();
        change(&mut after);
        let problems: Vec<_> = after.problems().into_iter().map(|what| Problem::new("settings", what)).collect();
        if !problems.is_empty() {
            return Err(ConfigError { problems }.into());
        }
        self.within(store.placement_change(None, &before, &after)).await?;
        self.read_placement().await.map(drop)
    }

    /// Fails unless replicas can move in this cluster.
    fn placement_store(&self) -> Result<&dyn PlacementStore, Error> {
        if self.takes_unfenced() {
            return Err(Error::Unsupported("in profile `praefect` nodes and replicas are left to Praefect"));
        }
        if self.inner.config.borrow().failover.election_strategy != ElectionStrategy::PerRepository {
            return Err(Error::Unsupported(
                "replicas move only with `failover.election_strategy = \"per_repository\"`",
            ));
        }
        self.inner.store.placement_store().ok_or(Error::Unsupported("this store does not move replicas"))
    }

    /// Whether this supervisor can trust its view and its database.
    fn may_move(&self) -> bool {
        let is_ready = !*self.inner.shared.is_starting.borrow() && self.voter().is_some() && self.recused().is_none();
        is_ready && self.stale_database().is_none() && self.database_error().is_none()
    }

    /// The nodes that have been down for longer than the rebuild delay.
    fn overdue(&self) -> BTreeSet<NodeId> {
        let (delay, down) = (self.placement_settings().rebuild_delay, self.inner.placement.down_since.borrow());
        let overdue = down.iter().filter(|(_, since)| since.elapsed() >= delay).map(|(node, _)| node.clone());
        // The times follow a verdict a moment later.
        &overdue.collect::<BTreeSet<_>>() - &self.quorum_healthy()
    }

    /// The nodes that get no new repositories.
    pub(super) fn leaving(&self) -> BTreeSet<NodeId> {
        let records = self.inner.placement.records.borrow();
        records
            .nodes
            .iter()
            .filter(|(_, stored)| stored.state == NodeState::Leaving)
            .map(|(node, _)| node.clone())
            .collect()
    }

    pub(super) fn is_removed(&self, node: &NodeId) -> bool {
        self.inner.placement.records.borrow().nodes.get(node).is_some_and(|stored| stored.state == NodeState::Removed)
    }

    /// Whether a node reports a disk that is filled beyond the watermark.
    pub(super) fn is_full(&self, node: &NodeId) -> bool {
        let space = self.inner.sidecars.usage(node).space;
        !NodeCondition { space, ..NodeCondition::default() }.has_room(0, self.placement_settings().watermark)
    }

    async fn survey(&self) -> Result<Survey, Error> {
        self.placement_store()?;
        let records = self.read_placement().await?;
        let storages = self.within(self.inspection()?.cluster_details()).await?.storages;
        let (is_paused, labels) =
            (self.maintenance().await?.pause.is_some(), self.within(self.operation_store()?.labels()).await?);
        let (consensus, overdue, leaving) = (self.health_consensus(), self.overdue(), self.leaving());
        let mut nodes = BTreeMap::<_, NodeConditions>::new();
        let config = self.config();
        let left =
            leaving.iter().filter(|node| config.virtual_storages.iter().any(|of| of.name == node.virtual_storage));
        for node in config.nodes().map(|(node, _)| node).chain(left.cloned()) {
            let (attributes, is_configured) =
                (storages.get(&node).copied().unwrap_or_default(), self.node(&node).is_some());
            let condition = NodeCondition {
                zone: labels.zones.get(&node).cloned(),
                is_configured,
                is_up: is_configured
                    && consensus.as_ref().is_some_and(|known| known.verdict(&node) == Verdict::Healthy),
                is_silent: self.inner.sidecars.failure(&node).is_some(),
                is_draining: attributes.draining,
                priority: u32::try_from(attributes.priority).unwrap_or(0),
                is_leaving: leaving.contains(&node),
                is_dead: overdue.contains(&node) && !attributes.draining,
                space: self.inner.sidecars.usage(&node).space,
                is_freeing: records.deletions.contains_key(&node),
            };
            nodes.entry(node.virtual_storage).or_default().insert(node.storage, condition);
        }
        Ok(Survey { records, is_paused, nodes })
    }
}
