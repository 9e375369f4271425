//! The public API of the library `quorate_sidecar`, which each release keeps.

/// The current one, listed by `cargo run -p xtask -- public-api`.
#[path = "public_api/current.rs"]
#[rustfmt::skip]
mod current;
/// That of the fourth release, which was the first with this library. It must always compile.
#[path = "public_api/da580a7b.rs"]
#[rustfmt::skip]
mod fourth_release;
