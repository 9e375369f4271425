//! Shared by the benchmarks and the binary `bench`: a database of a known size, the measured operations, and
//! statistics.
//!
//! The results are ratios, not times: both operations of a ratio alternate within one run, on one connection pool and
//! one thread, so other load on the machine affects both.

pub mod bulk_failover;
pub mod database;
pub mod false_alarms;
pub mod fleet;
pub mod idle_nodes;
pub mod placement;
pub mod primaries;
pub mod proxy;
pub mod replica_reads;
pub mod replication;
pub mod rounds;
pub mod sample;
pub mod scale;

pub use quorate_test_postgres as postgres;

/// Any error. A failed measurement is not repeated.
pub type Error = Box<dyn std::error::Error + Send + Sync>;
/// The result type of this crate.
pub type Result<T> = std::result::Result<T, Error>;
