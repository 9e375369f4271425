//! The logs that releases have left in `tests/stored`. `server/tests/program/stored.rs` records them, and continues their clusters.

use super::*;
use crate::fuzzing::tests::{mutated, recorded};
use futures_util::TryStreamExt as _;
use tempfile::TempDir;

/// A copy of the primary's directory of each release.
fn copies() -> impl Iterator<Item = TempDir> {
    recorded("sidecar/g1/quorate").into_iter().map(|recorded| {
        let copy = tempfile::tempdir().unwrap();
        let copied = std::process::Command::new("cp").arg("-R").arg(recorded.join(".")).arg(copy.path()).status();
        assert!(copied.unwrap().success());
        copy
    })
}

#[tokio::test]
async fn the_log_of_every_release_opens_whole_and_then_names_its_format_to_older_versions() {
    for directory in copies() {
        for _restart in 0..2 {
            let store = Arc::new(Store::open(directory.path(), None).unwrap());
            let (head, stored) = store.load("a").unwrap();
            assert!(!store.has_lost_log() && !stored.has_intent && !stored.durable.is_unsynced);
            let entries = store.entries(head.log, 1..head.index() + 1).unwrap().unwrap();
            let mut writes: Vec<_> = entries.into_iter().filter_map(|entry| entry.write).collect();
            assert_eq!(store.responses(head.log).unwrap().map(Result::unwrap).count(), writes.len());
            writes.retain(|write| write.request.method != crate::payload::VERIFY);
            assert_eq!(writes.len(), 3);
            let large: Vec<_> = writes[2].request.file_chunks().try_collect().await.unwrap();
            assert!(large.concat().ends_with(&[b'x'; 66_000]));

            let format = store.records().unwrap().keys.get("format").unwrap().unwrap();
            assert_eq!(crate::payload::encoding::decode::<u32>(&format).unwrap(), FORMAT);
        }
    }
}

#[test]
fn damage_in_the_journal_of_a_release_is_not_taken_for_its_end() {
    for directory in copies() {
        let journal = directory.path().join("log/0.jnl");
        let mut bytes = fs::read(&journal).unwrap();
        let batch = fjall_files::readable_length(&mut &bytes[..bytes.len() / 2]).unwrap();
        bytes[batch as usize] ^= 64;
        fs::write(journal, bytes).unwrap();
        assert!(Store::open(directory.path(), None).unwrap().has_lost_log());
    }
}

/// With `FUZZ_CORPUS` it also writes its samples to that directory.
#[test]
fn a_mutated_record_or_journal_is_refused_or_decoded_consistently() {
    for directory in copies() {
        let mut samples = vec![fs::read(directory.path().join("log/0.jnl")).unwrap()];
        let store = Store::open(directory.path(), None).unwrap();
        for (_, value) in store.records().unwrap().prefix(&[]).map(Result::unwrap).filter(|row| !row.1.is_empty()) {
            // Without its mark, no checksum keeps a mutation from the decoder.
            samples.push(value.strip_prefix(b"\xff").unwrap_or(&value).to_vec());
        }
        let mut outcomes = std::collections::BTreeSet::new();
        for (number, sample) in samples.iter().enumerate() {
            if let Ok(corpus) = std::env::var("FUZZ_CORPUS") {
                fs::write(format!("{corpus}/{number}"), sample).unwrap();
            }
            outcomes.extend((0..200).map(|seed| fuzzing::log(&mutated(sample, seed))));
        }
        assert_eq!(outcomes.len(), 2);
    }
}
