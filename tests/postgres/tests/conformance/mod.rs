//! The store suite and random histories on PostgreSQL, and the tests that run alike on all stores.

mod inventories;
mod optional;
mod placement;
mod postgres;
mod reports;
mod schema;
mod stored;

use quorate_test_postgres as support;
use quorate_test_support::{runtime, sqlite};
