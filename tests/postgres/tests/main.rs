//! The supervisor's tests that need a PostgreSQL server and PgBouncer.

mod conformance;
mod scenarios;
mod store;

use quorate_test_postgres::{self as postgres, pooler, server};
use quorate_test_support::{restored, synced, votes};
