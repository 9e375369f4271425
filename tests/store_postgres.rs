//! Tests that need a real PostgreSQL server: errors, locks, triggers, and failure drills.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)]

use quorate_test_postgres as postgres;

use quorate_test_postgres::pooler;

#[cfg(feature = "grpc")]
#[path = "support/restored.rs"]
mod restored;

use quorate_test_postgres::server;

#[path = "support/synced.rs"]
mod synced;

#[path = "support/votes.rs"]
mod votes;

#[path = "store_postgres/mod.rs"]
mod cases;
