//! What must hold for any input of the decoders. `server/fuzz` searches for violations, and the tests try seeded mutations.

#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

pub use crate::log::fuzzing::log;
use crate::{
    log::size,
    payload::{Spool, checksum::unseal, encoding::decode},
    peers::wire::{Framed, Hello, Versions},
};
use std::{io, path::Path};
use tokio::io::{AsyncReadExt as _, duplex};

#[derive(Clone, Copy, PartialEq)]
enum Content {
    Messages,
    Snapshot,
}

fn reader(bytes: &[u8], version: u32) -> Framed {
    let mut stream = Framed::new(Box::new(tokio::io::join(io::Cursor::new(bytes.to_vec()), tokio::io::sink())));
    stream.version = version;
    stream
}

/// Reads the handshake of one direction of a stream.
async fn after_handshake(bytes: &[u8], content: Content) -> io::Result<Framed> {
    let mut stream = reader(bytes, 1);
    let first = stream.read_bytes().await?;
    let agree = |versions| Versions::OWN.highest_common(versions).ok_or(io::ErrorKind::Unsupported);
    if content == Content::Snapshot {
        let Some(response) = unseal(&first, 0) else { return Ok(reader(bytes, 1)) };
        stream.version = agree(decode(response)?)?;
    } else if let Hello::Offer { versions, .. } = decode(&first)? {
        stream.version = agree(versions)?;
        stream.read::<Hello>().await?;
    }
    Ok(stream)
}

/// Decodes a stream to its end, and encodes it in this version.
async fn transcode(mut from: Framed, content: Content, version: u32, spool: &Spool) -> io::Result<Vec<u8>> {
    let (sink, mut written) = duplex(usize::MAX);
    let mut to = Framed::new(Box::new(sink));
    to.version = version;
    if content == Content::Snapshot {
        to.write_snapshot_head(&from.read_snapshot_head().await?).await?;
        while let Some((id, mut response)) = from.read_row(spool).await? {
            // Version 1 ignores it. Without it, its streams come out as they were recorded.
            response.checksum.take_if(|_| version == 1);
            to.write(&Some((id, &response))).await?;
            to.write_body(&response, None).await?;
        }
        to.write(&None::<()>).await?;
    }
    while !from.has_ended().await? {
        if content == Content::Snapshot {
            to.write_bytes(&from.read_bytes().await?).await?;
            continue;
        }
        let (head, entries) = from.read_message(spool).await?;
        to.write_message_head(&head).await?;
        for mut entry in entries {
            assert!(size(&entry) > 0);
            for payload in crate::payload::payloads_mut(&mut entry) {
                payload.checksum.take_if(|_| version == 1);
                payload.end().headers();
            }
            to.write_entry(entry, None).await?;
        }
    }
    to.shutdown().await?;
    let mut bytes = Vec::new();
    written.read_to_end(&mut bytes).await?;
    Ok(bytes)
}

/// Checks streams between engines.
pub struct Wire(Spool);

impl Wire {
    /// Empties the directory, and keeps large bodies there.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self(Spool::open(directory.to_owned()).unwrap())
    }

    /// No input causes a panic. What is accepted survives the latest version unchanged, and no flipped bit does. Returns whether it was accepted.
    pub async fn check(&self, input: &[u8]) -> bool {
        let mut is_accepted = false;
        let version = Versions::OWN.max;
        // In a stream the checksum keeps nearly all input from this decoder.
        if let Ok(entry) = crate::peers::packed::decode_entry(&input.to_vec().into()) {
            crate::payload::payloads(&entry).for_each(|payload| _ = payload.end().headers());
        }
        for content in [Content::Messages, Content::Snapshot] {
            let again = async |bytes: &[u8]| transcode(reader(bytes, version), content, version, &self.0).await;
            _ = again(input).await;
            let Ok(stream) = after_handshake(input, content).await else { continue };
            let Ok(mut checked) = transcode(stream, content, version, &self.0).await else { continue };
            assert!(again(&checked).await.unwrap() == checked);
            if let Some(bit) = (crate::payload::checksum::of(input, 0) as usize).checked_rem(8 * checked.len()) {
                checked[bit / 8] ^= 1 << (bit % 8);
                assert!(again(&checked).await.is_err());
            }
            is_accepted = true;
        }
        is_accepted
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::{fs, path::PathBuf};

    /// This directory in each release that has it.
    pub(crate) fn recorded(directory: &str) -> Vec<PathBuf> {
        let releases = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/stored")).unwrap();
        let all = releases.map(|release| release.unwrap().path().join(directory));
        let found: Vec<_> = all.filter(|path| path.exists()).collect();
        assert!(!found.is_empty());
        found
    }

    pub(crate) fn mutated(bytes: &[u8], seed: u64) -> Vec<u8> {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut bytes = bytes.to_vec();
        // The rest of a long input is a body.
        let offset = random.usize(..bytes.len().min(4_000));
        match seed % 4 {
            0 => bytes.truncate(offset),
            1 => bytes[offset] ^= 1 << random.u8(..8),
            2 => bytes[offset] = random.u8(..),
            // The largest CBOR number, string, array or map.
            _ => {
                let huge = [random.u8(..6) << 5 | 27].into_iter().chain([0xff; 8]);
                bytes[offset..].iter_mut().zip(huge).for_each(|(byte, new)| *byte = new);
            }
        }
        bytes
    }

    fn recorded_streams() -> impl Iterator<Item = (Content, Vec<u8>)> {
        recorded("wire").into_iter().flat_map(|directory| fs::read_dir(directory).unwrap()).filter_map(|file| {
            let path = file.unwrap().path();
            match path.extension()?.to_str()? {
                "messages" => Some((Content::Messages, fs::read(path).unwrap())),
                "snapshot" => Some((Content::Snapshot, fs::read(path).unwrap())),
                _ => None,
            }
        })
    }

    #[tokio::test]
    async fn the_streams_of_every_release_are_read_whole_and_version_1_is_written_alike() {
        let directory = tempfile::tempdir().unwrap();
        let wire = Wire::new(directory.path());
        for (content, bytes) in recorded_streams() {
            assert!(wire.check(&bytes).await);
            let stream = after_handshake(&bytes, content).await.unwrap();
            if stream.version == 1 {
                let hello = 4 + u32::from_be_bytes(*bytes.first_chunk().unwrap()) as usize;
                let expected = if content == Content::Messages { &bytes[hello..] } else { &bytes };
                assert!(transcode(stream, content, 1, &wire.0).await.unwrap() == expected);
            }
        }
    }

    #[tokio::test]
    async fn a_mutated_stream_is_refused_or_decoded_consistently() {
        let directory = tempfile::tempdir().unwrap();
        let wire = Wire::new(directory.path());
        let mut outcomes = std::collections::BTreeSet::new();
        for (_, bytes) in recorded_streams() {
            for seed in 0..if bytes.len() > 10_000 { 30 } else { 200 } {
                outcomes.insert(wire.check(&mutated(&bytes, seed)).await);
            }
        }
        assert_eq!(outcomes.len(), 2);
    }
}
