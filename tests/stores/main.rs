//! The stores that need no server. `tests/postgres` has the tests that need PostgreSQL, and those that compare all stores.

mod memory;
mod sqlite;
