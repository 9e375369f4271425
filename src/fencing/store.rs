//! The port to a node's epoch store.
//!
//! An implementation must guarantee: claims accepted by `observe`, and epochs passed to `adopted`, survive a crash and
//! a power loss before the future resolves; `record` returns only durable data and never an older state; concurrent
//! calls are ordered. [`EpochTable`](super::EpochTable) contains the rules; an implementation only makes them durable.

use super::{
    metadata::Claim,
    refusal::FenceRefusal,
    table::{EpochRecord, EpochTable},
};
pub use crate::rules::epoch::reports::FenceReport;
use crate::rules::{
    epoch::{
        Epoch, Generation,
        forgotten::{NodeRecords, RecordsQuery},
    },
    ids::{ClusterId, EpochLogId, RepositoryId},
};
use futures_util::future::BoxFuture;
use std::{io, path::PathBuf};

/// The result of the asynchronous methods.
pub type StoreAnswer<'a, T> = BoxFuture<'a, Result<T, EpochStoreError>>;

/// The epochs that a node has accepted. A node has exactly one store; opening it loads everything.
pub trait EpochStore: Send + Sync + 'static {
    /// Accepts or refuses a claim. An accepted claim is durable when this resolves.
    fn observe<'a>(&'a self, claim: &'a Claim) -> StoreAnswer<'a, Observed>;
    /// Records that this node adopted the state of the primary of `epoch`. Durable when this resolves. Changes nothing
    /// if a higher epoch was accepted meanwhile.
    fn adopted(&self, repository: RepositoryId, epoch: Epoch) -> StoreAnswer<'_, ()>;
    /// The durable record of a repository, from memory.
    fn record(&self, repository: RepositoryId) -> Option<EpochRecord>;
    /// The report for supervisors, from memory.
    fn report(&self) -> FenceReport;
    /// The identity of the store's data: random, created with the empty store, kept with the data and lost with it.
    /// Supervisors treat the data of a node that reports another identity than before as lost, so a store created
    /// without an identity must never get one. Default `None`: no identity; data loss is then detected only by a lower
    /// highest epoch.
    fn log_id(&self) -> Option<EpochLogId> {
        None
    }
    /// Records that this node has a generation, acknowledged under `epoch`, that another replica missed. Durable when this
    /// resolves. After a restore of the database these records show which replica lacks a write. Returns `false` if the
    /// store keeps none, which is the default.
    fn record_write(&self, repository: RepositoryId, generation: Generation, epoch: Epoch) -> StoreAnswer<'_, bool> {
        let _ = (repository, generation, epoch);
        Box::pin(std::future::ready(Ok(false)))
    }
    /// Moves the node to another cluster, with all its records. Durable when this resolves. Returns `false` if the store cannot, which
    /// is the default.
    #[doc(hidden)]
    fn change_cluster(&self, cluster: ClusterId) -> StoreAnswer<'_, bool> {
        let _ = cluster;
        Box::pin(std::future::ready(Ok(false)))
    }
    /// The latest records, latest first. `None` if the store does not keep their order, which is the default.
    fn latest_records(&self, query: &RecordsQuery) -> Option<NodeRecords> {
        let _ = query;
        None
    }
}

/// Creates an identity for a new epoch log.
pub(super) fn random_id() -> EpochLogId {
    match EpochLogId::new(uuid::Uuid::new_v4().to_string()) {
        Ok(id) => id,
        Err(error) => unreachable!("a uuid is a name: {error}"),
    }
}

/// The answer to a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observed {
    /// The claim was accepted. Contains the repository's current record.
    Accepted(EpochRecord),
    /// The claim was refused, and nothing was changed.
    Refused(FenceRefusal),
}

impl Observed {
    /// The answer to an accepted claim that `table` already contains.
    #[must_use]
    pub fn accepted(table: &EpochTable, claim: &Claim) -> Self {
        Observed::Accepted(table.record(claim.repository).unwrap_or_else(|| EpochRecord {
            epoch: claim.epoch,
            primary: claim.primary.clone(),
            adopted: None,
        }))
    }
}

/// The store failed. No claim was accepted. The text contains the cause.
#[derive(Debug, Clone, thiserror::Error)]
pub enum EpochStoreError {
    /// Another process has the log open.
    #[error("the epoch log {} is in use by another process", path.display())]
    InUse {
        /// The log.
        path: PathBuf,
    },
    /// A complete record is damaged. Its epochs are unknown, so the node must not serve: restore the file, or remove it
    /// and let supervisors start a new era.
    #[error("the epoch log {} is damaged at byte {offset}: {problem}", path.display())]
    Damaged {
        /// The log.
        path: PathBuf,
        /// Offset of the damaged record in bytes.
        offset: u64,
        /// The problem.
        problem: &'static str,
    },
    /// Reading or writing failed. After a failed write the store accepts nothing until it is opened again, because it
    /// is unknown how much reached the disk. Only after a full disk does it go on by itself.
    #[error("the epoch log {} cannot be {operation}: {source}", path.display())]
    Io {
        /// The log.
        path: PathBuf,
        /// The operation that failed.
        operation: &'static str,
        /// The cause. Shared by all callers that waited for the write.
        source: std::sync::Arc<io::Error>,
    },
    /// The store was closed, or an earlier write failed.
    #[error("the epoch store accepts no writes: it was closed or an earlier write failed")]
    Closed,
}
