//! What the test binaries of several packages share.

pub mod allowances;
pub mod clock;
pub mod histories;
pub mod restored;
pub mod schema;
pub mod sqlite;
pub mod subscriber;
pub mod synced;
pub mod votes;

pub use quorate_test_rig::ports;
use tokio::runtime::Runtime;

/// The directory of the workspace.
pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// The directory with the data that each release has stored.
pub const STORED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../stored");

pub fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Picks the size of a test that costs much CPU: `long` with `QUORATE_TESTS=long`, as in `scripts/verify`.
pub fn sized<T>(short: T, long: T) -> T {
    let length = std::env::var_os("QUORATE_TESTS");
    assert!(length.as_ref().is_none_or(|length| length == "long"), "QUORATE_TESTS must be `long` or unset");
    if length.is_some() { long } else { short }
}
