//! The SQLite store on real files, with other processes on the same file.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod closing;
mod drills;
#[cfg(feature = "grpc")]
mod eras;
mod feed;
mod foreign_rows;
mod listing;
mod opening;
mod plans;
mod processes;
mod replication;
#[cfg(feature = "grpc")]
#[path = "../support/restored.rs"]
mod restored;
mod rules;
mod supervisors;
mod support;
#[path = "../support/synced.rs"]
mod synced;
#[path = "../support/votes.rs"]
mod votes;
