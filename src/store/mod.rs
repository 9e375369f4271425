//! The database port: small object-safe traits, and the types of their parameters and results.
//!
//! Reads return facts with ages, writes are compare-and-set, and no method makes a decision that belongs to `rules`.
//! Expected outcomes (a lost race, a stale fence) are values; an error means that the database cannot answer.
//!
//! A store of your own implements all traits of [`Store`]. [`InspectionStore`], [`OperationStore`], [`EpochLogStore`] and
//! [`ReplicationStore`] are optional: [`HealthStore`] and [`RepositoryStore`] return them. `examples/custom_store.rs` wraps one.
//!
//! Requirements for implementations, checked by `testing::store_suite`:
//! - Every method is one transaction, and every wait is bounded.
//! - Stamps and ages come from the database's clock.
//! - A change of a repository's replicas, generations, marks or assignments locks its row first and raises
//!   `facts_version`.
//! - A change of a primary takes a new epoch and adds a row of history.
//! - A change of the set of up-to-date replicas is sent to the [`ChangeFeed`].

mod acknowledgement;
mod cache;
mod catalog;
mod commit_rules;
mod election;
mod epoch;
mod error;
mod events;
mod failover;
mod health;
mod inspection;
mod listing;
#[cfg(any(feature = "postgres", feature = "sqlite"))]
mod migration_ledger;
#[cfg(any(feature = "postgres", feature = "sqlite"))]
mod models;
mod operations;
#[cfg(feature = "postgres")]
mod outcome;
#[doc(hidden)]
pub mod placement;
mod replication;
mod repositories;
#[cfg(feature = "postgres")]
mod rows;

pub mod memory;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "sqlite")]
pub mod sqlite;
#[cfg(any(feature = "postgres", feature = "sqlite"))]
mod statement;

#[doc(hidden)]
pub use crate::renamed::store::*;
pub use crate::rules::{cache::replicas::Scope, election::Target};
pub use acknowledgement::{AppliedWrite, Copies, WriteResult};
pub use cache::{Change, ChangeFeed, ChangeKind, FeedPosition, Listener, Polled, UpToDate};
pub use catalog::{AddedRepository, ChangedRepositories, RepositorySearch};
pub use election::{
    CasOutcome, ElectionSnapshot, ElectionStore, Expected, PrimaryChange, Proposal,
    history::{HistoryGap, HistoryPage, HistoryPosition, PrimaryChanged},
    shard::{ShardExpected, ShardProposal, ShardSnapshot, ShardStore},
};
pub use epoch::{COMPARISON_LIMIT, EpochLogChange, EpochLogStore, LOST_AT_ONCE, LostReplicas};
pub use error::{StoreError, StoreErrorKind, StoreOp};
pub use events::{ClusterEvent, EventKind, EventPage};
pub use failover::{FailoverBatch, FailoverOutcome, FailoverSnapshot, FailoverStore};
pub use health::{
    HealthSnapshot, HealthStore, Heartbeat, Registered, Registration, StoredSettings, VoteBatch, VotesWritten,
};
pub use inspection::{ClusterDetails, InspectionStore, SupervisorDetails, VacuumBlocker};
pub use listing::{ListedRepository, RepositoryPage};
pub use operations::{FailoverPause, Maintenance, NewOperation, Operation, OperationSearch, OperationStore};
pub use replication::{
    ClaimedReplication, ReplicationClaim, ReplicationId, ReplicationResult, ReplicationScan, ReplicationStore,
    ReplicationsFound, UnfinishedCopy,
};
pub use repositories::{
    Acknowledged, COUNT_LIMIT, CensusStore, Created, Current, Deleted, NewRepository, Outcome, RecordedStorage,
    Refused, RepositoriesCount, RepositoryStore, StorageChange,
};

use futures_util::future::BoxFuture;

/// Result of every method. Boxed, because a store is called only a few times per second.
pub type Answer<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// All store traits together.
pub trait Store:
    HealthStore + ElectionStore + FailoverStore + ShardStore + RepositoryStore + CensusStore + ChangeFeed
{
}
impl<T: HealthStore + ElectionStore + FailoverStore + ShardStore + RepositoryStore + CensusStore + ChangeFeed> Store
    for T
{
}
