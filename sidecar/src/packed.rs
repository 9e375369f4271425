//! Messages and entries in version 3 of the [`wire`](crate::wire): [postcard](https://postcard.jamesmunns.com/wire-format), whose fields
//! have no names. So any change of their types needs a new version.

use crate::{
    callers::Fingerprint,
    payload::{Content, Metadata, Payload},
    protocol::{Entry, Logged},
    service::digests::Comparison,
    store::payloads,
    wire::invalid,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::io;

/// Room for numbers, lengths and short names.
const OVERHEAD: usize = 192;

#[derive(Serialize, Deserialize)]
struct PackedPayload<'a> {
    method: &'a str,
    #[serde(with = "serde_bytes")]
    headers: &'a [u8],
    #[serde(with = "serde_bytes")]
    trailers: Option<&'a [u8]>,
    length: u64,
    #[serde(with = "serde_bytes")]
    inline: Option<&'a [u8]>,
    checksum: Option<u64>,
    fingerprint: Option<Fingerprint>,
    comparison: Option<Box<Comparison>>,
}

/// `size`: about how many bytes its texts and bodies have.
pub(crate) fn encode(value: &impl Serialize, size: usize) -> io::Result<Vec<u8>> {
    postcard::to_io(value, Vec::with_capacity(size + OVERHEAD)).map_err(io::Error::other)
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(frame: &'a [u8]) -> io::Result<T> {
    postcard::from_bytes(frame).map_err(invalid)
}

fn map<'a, A, B>(entry: &'a Entry<A>, convert: impl Fn(&'a A) -> B) -> Entry<B> {
    let write = entry.write.as_ref().map(|write| Logged {
        id: write.id,
        request: convert(&write.request),
        response: convert(&write.response),
        digest: write.digest,
    });
    Entry { previous: entry.previous, position: entry.position, write }
}

pub(crate) fn encode_entry(entry: &Entry<Payload>) -> io::Result<Vec<u8>> {
    let size =
        payloads(entry).map(|payload| payload.headers.packed().len() + payload.inline.as_ref().map_or(0, Bytes::len));
    let packed = map(entry, |payload| PackedPayload {
        method: &payload.method,
        headers: payload.headers.packed(),
        trailers: payload.trailers.as_ref().map(Metadata::packed),
        length: payload.length,
        inline: payload.inline.as_deref(),
        checksum: payload.checksum,
        fingerprint: payload.fingerprint,
        comparison: payload.comparison.clone(),
    });
    encode(&packed, size.sum())
}

/// Bodies and metadata stay in the frame.
pub(crate) fn decode_entry(frame: &Bytes) -> io::Result<Entry<Payload>> {
    let metadata = |packed: &[u8]| Metadata::from_packed(frame.slice_ref(packed));
    Ok(map(&decode(frame)?, |packed: &PackedPayload<'_>| {
        Content {
            method: packed.method.to_owned(),
            headers: metadata(packed.headers),
            trailers: packed.trailers.map(metadata),
            length: packed.length,
            inline: packed.inline.map(|inline| frame.slice_ref(inline)),
            checksum: packed.checksum,
            fingerprint: packed.fingerprint,
            comparison: packed.comparison.clone(),
            file: None,
            reservation: None,
        }
        .into()
    }))
}
