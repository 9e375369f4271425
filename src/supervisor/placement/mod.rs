//! Moves replicas between nodes, by the rules of `rules::placement`.
//!
//! | file | job |
//! |---|---|
//! | `nodes` | adds, decommissions and removes nodes |
//! | `admission` | whether a sidecar may add itself |
//! | `planning` | collects the facts for a plan, and stores its moves |
//! | `steps` | the operations of the mover: its plans, and the steps of moves |
//! | `deletions` | erases repositories, and has a node delete data |
//! | `uncompared` | holds changes back while the database may be an older one |
//! | `failures` | finds the moves that make no progress |
//! | `report`, `history` | what operators see |

mod admission;
mod deletions;
mod failures;
mod history;
mod nodes;
mod planning;
mod report;
mod steps;
mod uncompared;

pub use nodes::with_stored_nodes;
pub use report::{MoveProgress, MoveState, NodeUsage, PlacementReport};

use super::Supervisor;
use crate::{
    actors::{ChildSpec, Deleter, DeleterConfig, Mover, MoverConfig, StoredNodes},
    config::{ConfigError, ElectionStrategy, Problem},
    error::Error,
    rules::{
        ids::{NodeId, VirtualStorage},
        placement::{MoveReason, NodeCondition, NodeConditions, PlacementSettings, Survey, schedule::Outlook},
    },
    store::placement::{NodeState, PlacementRecords, PlacementStore},
    support::causes::Causes,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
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

impl Survey {
    fn of(&self, virtual_storage: &VirtualStorage) -> Result<&NodeConditions, Error> {
        self.nodes.get(virtual_storage).ok_or_else(|| Error::VirtualStorageNotFound(virtual_storage.clone()))
    }
}

impl<C: Clone + Send + Sync + 'static> Supervisor<C> {
    /// Starts to move replicas and to delete their old data, until the supervisor ends: for dead and decommissioned nodes, for a
    /// rebalancing, and as [`Supervisor::start_moves`] has stored it. Start it on every supervisor, after
    /// [`Supervisor::start_replication`], whose transfer copies and deletes. A second call does nothing.
    ///
    /// Errors: [`Error::Unsupported`] in profile `praefect`, without a primary for each repository, and for a store of your own.
    pub fn start_mover(&self) -> Result<(), Error> {
        self.placement_store()?;
        if self.inner.has_mover.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let mover = MoverConfig {
            name: self.inner.name.clone(),
            placement: Arc::clone(&self.inner.placement),
            survey: self.operation(async |this, ()| this.survey().await),
            plan: self.operation(async |this, order| this.replan(order).await),
            advance: self.operation(async |this, steps| Ok(this.advance_moves(steps).await)),
        };
        let delete = self.operation(async |this, deletion| {
            Ok(this.delete(&deletion).await.err().map(|error| Causes(error.as_ref()).to_string()))
        });
        let deleter = DeleterConfig { placement: Arc::clone(&self.inner.placement), delete };
        self.start_children(vec![
            ChildSpec::new("mover", move || Mover::new(mover.clone()), |_| {}),
            ChildSpec::new("deleter", move || Deleter::new(deleter.clone()), |_| {}),
        ]);
        Ok(())
    }

    /// `None` where replicas do not move.
    pub(super) fn stored_nodes(&self) -> Option<ChildSpec> {
        self.placement_store().ok()?;
        let placement = Arc::clone(&self.inner.placement);
        self.inner.meter.placement(&placement.records.borrow().moves, 0);
        let read = self.operation(async |this, ()| this.read_placement().await.map(drop));
        Some(ChildSpec::new("stored nodes", move || StoredNodes::new(placement.clone(), read.clone()), |_| {}))
    }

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
        self.inner.placement.store()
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
        self.survey_with(&self.read_placement().await?).await
    }

    async fn survey_with(&self, records: &PlacementRecords) -> Result<Survey, Error> {
        let storages = self.within(self.inspection()?.cluster_details()).await?.storages;
        let (is_paused, labels) =
            (self.maintenance().await?.pause.is_some(), self.within(self.operation_store()?.labels()).await?);
        let failing = self.failing_copies(records).await?;
        let Outlook { healthy, overdue, leaving, .. } = self.inner.placement.outlook();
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
                is_up: is_configured && healthy.contains(&node),
                is_silent: self.inner.sidecars.failure(&node).is_some(),
                is_draining: attributes.draining,
                priority: u32::try_from(attributes.priority).unwrap_or(0),
                is_leaving: leaving.contains(&node),
                is_dead: overdue.contains(&node) && !attributes.draining,
                space: self.inner.sidecars.usage(&node).space,
                is_freeing: records.deletions.contains_key(&node),
                failed_copies: self.inner.placement.failures().targets.of(&node).map(|(id, _)| id).collect(),
            };
            nodes.entry(node.virtual_storage).or_default().insert(node.storage, condition);
        }
        let mut uncompared = BTreeMap::new();
        for of in nodes.keys() {
            uncompared.extend(self.uncompared(of).await?.map(|found| (of.clone(), found)));
        }
        let is_requested = |reason| matches!(reason, MoveReason::Operator | MoveReason::Factor);
        Ok(Survey {
            settings: records.settings.clone(),
            is_paused,
            nodes,
            is_leased_elsewhere: records.mover.as_ref().is_some_and(|name| name != self.inner.name.as_str()),
            waiting: records.moves.iter().filter(|count| !count.has_started).map(|count| count.reason).collect(),
            has_requested_moves: records.moves.iter().any(|count| is_requested(count.reason)),
            failing,
            uncompared,
        })
    }
}
