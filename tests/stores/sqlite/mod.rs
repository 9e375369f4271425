//! The SQLite store on real files, with other processes on the same file.

mod closing;
mod conformance;
mod drills;
mod eras;
mod feed;
mod foreign_rows;
mod listing;
mod opening;
mod plans;
mod processes;
mod replication;
mod rules;
mod schema;
mod sharing;
mod supervisors;
mod support;

use quorate_test_support::{restored, synced, votes};
