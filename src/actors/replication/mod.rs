//! Brings missing and outdated replicas up to date, with the application's own transfer.
//!
//! The actor scans for replicas that need data, claims some of them from the queue that all supervisors share, runs the
//! transfers and records the new generations. `rules::replication` schedules its queries, one at a time. Everything that
//! serves users goes first: a bulk failover pauses replication in its virtual storage.
//!
//! A rebuilt actor releases the claims of its predecessor and starts with a full scan.

mod last_round;
mod query;
mod status;
mod transfer;
mod work;

pub(crate) use status::ReplicationState;
pub use status::{ReplicationEvent, ReplicationFailure, ReplicationProgress};
pub(crate) use transfer::{NewPrimary, StartTransfer, Transfer};
pub use transfer::{NoNodeProtocol, TransferError};
pub(crate) use work::{Replicator, ReplicatorConfig};
