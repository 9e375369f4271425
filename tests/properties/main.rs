//! Property tests of the rules in `rules`, and random histories that compare two stores.
//!
//! Failed cases are stored in `regressions/` and run first from then on.

mod assignment;
mod bulk_failover;
mod consensus;
mod coverage;
mod election;
mod epoch;
mod error_tracker;
mod follow;
mod histories;
mod penalty;
mod placement;
mod planted;
mod recovery;
mod round_trips;
mod scene;
mod shard;
mod window;

use proptest::test_runner::{Config, FileFailurePersistence};

/// Returns the configuration: the number of cases in a long run, and the file for failed ones.
fn config(cases: u32, file: &'static str) -> Config {
    let cases = quorate_test_support::sized(cases.div_ceil(4), cases);
    Config { cases, failure_persistence: Some(Box::new(FileFailurePersistence::Direct(file))), ..Config::default() }
}
