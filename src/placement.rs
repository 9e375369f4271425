//! Placement: nodes are added and retired, and replicas move between them (docs/operations/nodes.md).
//!
//! Start [`Supervisor::start_mover`] on every supervisor, after [`Supervisor::start_replication`]. Then:
//!
//! ```no_run
//! # use quorate::{Supervisor, placement::PlacementError, rules::ids::NodeId};
//! # async fn replace(supervisor: &Supervisor, old: &NodeId, new: &NodeId) -> Result<(), PlacementError> {
//! supervisor.add_node(new, "tcp://10.0.0.4:2305", None).await?;
//! supervisor.decommission(old).await?;
//! let report = supervisor.placement_report().await?;
//! let is_done = report.nodes.iter().any(|usage| usage.node == *old && usage.can_be_switched_off());
//! # Ok(())
//! # }
//! ```
//!
//! [`Supervisor::start_mover`]: crate::Supervisor::start_mover
//! [`Supervisor::start_replication`]: crate::Supervisor::start_replication

#[doc(inline)]
pub use crate::{
    store::placement::{Deletion, MoveCount},
    supervisor::{MoveProgress, MoveState, NodeUsage, PlacementError, PlacementReport, with_stored_nodes},
};
