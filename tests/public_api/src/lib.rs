//! What programs of every release may rely on. This crate is type-checked and never run: if it does not compile, a change breaks them.
//!
//! The directory `current` lists the API of this version for review, and is not compiled. `cargo run -p xtask -- public-api` writes it.

#![allow(dead_code, reason = "the type check is the test")]

/// For each library, statements that use all that its releases have promised.
#[rustfmt::skip]
#[allow(deprecated, unused, clippy::all, reason = "generated")]
mod released {
    mod quorate;
    mod quorate_router;
    mod quorate_server;
    mod quorate_sidecar;
}
mod threads;
