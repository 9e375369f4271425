//! Calls to nodes with a node library. The router chooses the replica for a read, and acknowledges a write in the database.

mod attempt;
mod read;
mod read_quorum;
mod reconcile;
mod write;

pub(crate) use attempt::Attempt;
pub(crate) use read::{ReadAttempts, Reads};
pub(crate) use read_quorum::Confirmations;
pub(crate) use reconcile::Reconciler;
pub(crate) use write::Writes;
