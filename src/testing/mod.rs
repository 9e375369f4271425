//! Helpers for tests, also for those of applications: single [`actors`], mocks, a conformance suite for stores, and random histories.
//!
//! Requires the feature `testing`. A failed check panics with a sentence that describes it.

pub mod actors;
#[doc(hidden)] // For quorate's own tests.
pub mod cluster;
pub mod histories;
pub mod inbox;
pub mod manager;
pub mod node;
pub mod probe;
#[cfg(feature = "grpc")]
pub mod storage_node;
pub mod store_suite;
pub mod wait;

pub use crate::rules::health::Opinion;
pub use actors::TestBed;
pub use manager::MockManager;
pub use node::MockNode;

/// Makes this process do all work on the threads that ask for it, also work that would hold them up, such as the check of a large
/// configuration. For simulations, whose course must not depend on the processor.
pub fn use_no_other_threads() {
    crate::support::blocking::run_at_once();
}
