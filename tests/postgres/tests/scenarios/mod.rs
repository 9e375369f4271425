//! Praefect's test scenarios as acceptance tests on both databases. Each test has the name of its scenario.
//!
//! In profile `praefect` the results are Praefect's: `demote` is release 14.4, `keep` later releases. In profile
//! `default` a scenario has its own result where the rules differ, with the reason.

mod assignments;
mod election;
mod health;
mod lab;
mod routing;
mod shard;
use quorate_test_postgres as support;
