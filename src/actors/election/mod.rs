//! Electors answer which node is primary, and first make a change if one is due. The configuration selects one of four.
//!
//! | elector | one primary for | recorded | epoch |
//! |---|---|---|---|
//! | [`PerRepositoryElector`] | each repository | in the database | yes |
//! | [`VirtualStorageElector`] | each virtual storage | in the database | yes |
//! | [`LocalElector`] | each virtual storage | in memory, for one supervisor | none |
//! | [`FixedElector`] | each virtual storage | in the configuration | none |
//!
//! All answer [`GetPrimary`](crate::messages::election::GetPrimary) and
//! [`GetShard`](crate::messages::election::GetShard), so callers need not know which one is used. One actor with four
//! strategies was rejected: only the last two share their code.

pub(super) mod common;
mod front;
mod known;
mod local;
mod per_repository;
mod virtual_storage;

pub use common::{ConfiguredNodes, NodeNames, StaleDatabaseCell};
pub(crate) use common::{commit, decision_id, proposal};
pub(crate) use front::ElectorFront;
pub use known::VirtualStoragePrimaries;
pub use local::{FixedElector, FixedElectorConfig, InMemoryElector, LocalElector, LocalElectorConfig};
pub(crate) use per_repository::RunningWrites;
pub use per_repository::{ElectorConfig, PerRepositoryElector};
pub use virtual_storage::{VirtualStorageElector, VirtualStorageElectorConfig};
