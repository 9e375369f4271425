//! The public API of the library `quorate_server`, which each release keeps.

/// The current one, listed by `cargo run -p xtask -- public-api`.
#[path = "public_api/current.rs"]
#[rustfmt::skip]
mod current;
/// That of the second release, which was the first with this library. It must always compile.
#[path = "public_api/0a44549.rs"]
#[rustfmt::skip]
mod second_release;
/// That of the third release. It must always compile.
#[path = "public_api/1211aaa7.rs"]
#[rustfmt::skip]
mod third_release;
/// That of the fourth release. It must always compile.
#[path = "public_api/da580a7b.rs"]
#[rustfmt::skip]
mod fourth_release;
