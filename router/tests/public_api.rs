//! The public API of the library `quorate_router`, which each release keeps.

/// The current one, listed by `cargo run -p xtask -- public-api`.
#[path = "public_api/current.rs"]
#[rustfmt::skip]
mod current;
