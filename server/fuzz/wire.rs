//! Streams between sidecars.

#![no_main]

use quorate_sidecar::fuzzing::Wire;
use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Builder::new_current_thread().enable_time().build().unwrap());
static WIRE: LazyLock<Wire> =
    LazyLock::new(|| Wire::new(concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/spool").as_ref()));

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    RUNTIME.block_on(WIRE.check(input));
});
