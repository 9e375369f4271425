//! Failovers with real processes: the complete example, and drills that kill or freeze processes.
//!
//! The processes run the example's program, which `cargo test` builds. With `--test failover` alone, build it first
//! (`cargo build --example failover`). The tests run one at a time, because they measure time.
#![allow(clippy::unwrap_used, clippy::expect_used)]
#![allow(clippy::disallowed_types, reason = "banned for the crate's core alone")]

#[allow(dead_code, reason = "the example uses the rest")]
#[path = "../../examples/failover/cluster/mod.rs"]
mod cluster;
#[allow(dead_code, reason = "the example uses the rest")]
#[path = "../../examples/failover/roles/disk.rs"]
mod disk;

#[cfg(feature = "postgres")]
use quorate_test_postgres as postgres;

mod adoption;
mod fence;
mod log;
mod stage;
mod story;
mod voters;
