//! The manifest and the snapshot files of a backup. Their readers are private to the binary, so they are compiled here.

#![no_main]
#![allow(dead_code)]

#[path = "../src/checksum.rs"]
mod checksum;
#[path = "../src/cli/backup/manifest.rs"]
mod manifest;

use manifest::{Line, Manifest, Snapshot, read_lines};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut checker = checksum::Checker::default();
    let chunks = input.chunks(1 + usize::from(input.last().copied().unwrap_or(0)));
    let export: Vec<u8> = chunks.flat_map(|chunk| checker.add(chunk)).collect();
    assert_eq!(export, input[..input.len().saturating_sub(32)]);
    _ = checker.finish();

    let Ok((lines, length)) = read_lines::<Line>(input) else { return };
    assert_eq!(read_lines::<Line>(&input[..length as usize]).unwrap().0.len(), lines.len());
    let Ok(manifest) = Manifest::of(lines) else { return };
    for snapshot in manifest.snapshots.into_values() {
        assert_eq!(serde_json::from_slice::<Snapshot>(&serde_json::to_vec(&snapshot).unwrap()).unwrap(), snapshot);
    }
});
