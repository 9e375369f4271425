//! The actors that follow the stored nodes, move replicas, and delete the data that is left behind.

mod deleter;
mod mover;
mod state;
mod stored_nodes;
#[cfg(test)]
#[cfg(feature = "testing")]
mod tests;

pub(crate) use deleter::{Deleter, DeleterConfig};
pub(crate) use mover::{Mover, MoverConfig};
pub(crate) use state::Placement;
pub(crate) use stored_nodes::StoredNodes;
