//! Records and journals of a sidecar's log.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    quorate_sidecar::fuzzing::log(input);
});
