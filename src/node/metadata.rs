//! The metadata that nodes and the router exchange.

use super::Source;
use crate::fencing::{CALL_KEY, Claim, PRIMARY_LOG_KEY, TOKEN_KEY};
use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

const PATH: &str = "quorate-path";
const REQUEST_ID: &str = "quorate-request-id";
const PRIMARY_ADDRESS: &str = "quorate-primary-address";
const REPLICAS: &str = "quorate-replicas";
const COPIES: &str = "quorate-copies";
const AFTER: &str = "quorate-after";
const VERSION: &str = "quorate-version";
pub(super) const APPLIED: &str = "quorate-applied";
/// Keys that describe one connection or one encoding of a call.
const OF_HTTP: [&str; 6] = ["content-type", "content-length", "te", "user-agent", "host", "accept-encoding"];

/// Characters that a list of names cannot contain.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b',').add(b'=');

/// What a call says beside its claim.
#[derive(Debug, Clone, Default)]
pub(super) struct CallMetadata {
    pub(super) path: String,
    /// The address of the primary.
    pub(super) primary: Option<String>,
    /// The other nodes that should have a write.
    pub(super) replicas: Vec<Source>,
    /// How many nodes must apply it.
    pub(super) copies: Option<usize>,
    /// The versions of the data before and after a forwarded write.
    pub(super) versions: Option<(String, String)>,
    pub(super) headers: HeaderMap,
}

impl CallMetadata {
    pub(super) fn of(headers: HeaderMap) -> Self {
        let text = |key| headers.get(key).map(|value| decoded(value.as_bytes())).filter(|text| !text.is_empty());
        let listed = headers.get(REPLICAS).map(|value| value.as_bytes()).unwrap_or_default();
        let replica = |entry: &[u8]| {
            let (storage, target) = entry.split_at_checked(entry.iter().position(|byte| *byte == b'=')?)?;
            Some(Source { storage: decoded(storage), target: decoded(&target[1..]), tls: false })
        };
        Self {
            path: path(&headers),
            primary: text(PRIMARY_ADDRESS),
            replicas: listed.split(|byte| *byte == b',').filter_map(replica).collect(),
            copies: text(COPIES).and_then(|copies| copies.parse().ok()),
            versions: text(AFTER).zip(text(VERSION)),
            headers,
        }
    }

    /// For calls to other nodes on behalf of this call. Has none of its client's metadata, whose rights might hide a part of the data
    /// from a copy.
    pub(super) fn for_nodes(&self, claim: &Claim) -> HeaderMap {
        let mut metadata = MetadataMap::new();
        claim.attach(&mut metadata);
        if !self.path.is_empty() {
            metadata.insert(PATH, encoded(&self.path));
        }
        let mut headers = metadata.into_headers();
        // With the primary's log nothing is copied from a primary that has lost its data.
        for key in [PRIMARY_LOG_KEY, REQUEST_ID, TOKEN_KEY] {
            if let Some(value) = self.headers.get(key) {
                headers.insert(key, value.clone());
            }
        }
        let signature = self.headers.get(AUTHORIZATION).filter(|value| value.to_str().is_ok_and(is_of_gitaly));
        headers.extend(signature.map(|signature| (AUTHORIZATION, signature.clone())));
        headers
    }

    /// For the calls of a copy to its source.
    pub(super) fn for_copy(&self, claim: &Claim) -> HeaderMap {
        let mut headers = self.for_nodes(claim);
        headers.insert(CALL_KEY, HeaderValue::from_static("read"));
        headers
    }

    /// For this write on a replica that has the version `after`.
    pub(super) fn for_write(&self, claim: &Claim, after: &str, version: &str) -> HeaderMap {
        let is_of_client =
            |key: &str| !(key.starts_with("quorate-") || key.starts_with("grpc-") || OF_HTTP.contains(&key));
        let of_client = self.headers.iter().filter(|(key, _)| is_of_client(key.as_str()));
        let mut metadata =
            MetadataMap::from_headers(of_client.map(|(key, value)| (key.clone(), value.clone())).collect());
        metadata.insert(CALL_KEY, MetadataValue::from_static("write"));
        metadata.insert(AFTER, encoded(after));
        metadata.insert(VERSION, encoded(version));
        let mut headers = metadata.into_headers();
        headers.extend(self.for_nodes(claim));
        headers
    }
}

/// Whether an `authorization` has the form of Gitaly's signature. Tokens of clients, such as PASETO's, begin in the same way.
fn is_of_gitaly(value: &str) -> bool {
    value.strip_prefix("Bearer v2.").and_then(|rest| rest.split_once('.')).is_some_and(|(signature, time)| {
        signature.len() == 64 && signature.bytes().all(|byte| byte.is_ascii_hexdigit()) && time.parse::<u64>().is_ok()
    })
}

/// The path that clients use; empty if the call does not name it.
pub(super) fn path(headers: &HeaderMap) -> String {
    headers.get(PATH).map(|value| decoded(value.as_bytes())).unwrap_or_default()
}

fn decoded(bytes: &[u8]) -> String {
    percent_decode(bytes).decode_utf8_lossy().trim().to_owned()
}

pub(super) fn encoded(text: &str) -> MetadataValue<Ascii> {
    let encoded = utf8_percent_encode(text, ESCAPED).to_string();
    // Cannot fail: only printable ASCII is left.
    MetadataValue::try_from(encoded).unwrap_or_else(|_| MetadataValue::from_static(""))
}

/// The value of `quorate-applied`.
pub(super) fn applied<'a>(storages: impl Iterator<Item = &'a str>) -> MetadataValue<Ascii> {
    let names: Vec<String> = storages.map(|name| utf8_percent_encode(name, ESCAPED).to_string()).collect();
    MetadataValue::try_from(names.join(",")).unwrap_or_else(|_| MetadataValue::from_static(""))
}
