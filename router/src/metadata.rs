//! The metadata that the router adds to calls, and that nodes and clients send it.

use super::refusal;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use quorate::{
    Supervisor, WriteTargets,
    actors::NodeHandle,
    fencing::{self, CALL_KEY, PRIMARY_LOG_KEY},
    node::Source,
    rules::{
        election::Primary,
        ids::{NodeId, Storage},
        sidecar::{AGE_KEY, ROUTE_KEY},
    },
    transport::grpc::{
        NodeChannel,
        metadata_budget::{Budget, LARGE_TOTAL, size},
        set_grpc_timeout,
    },
};
use std::{borrow::Cow, collections::BTreeSet};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tonic::{Code, Status, metadata::MetadataMap};

/// Maximum size of a request's metadata as HTTP/2 counts it: keys, values, and 32 bytes for each.
pub(super) const METADATA_MAX: usize = 1_024 * 1_024;

/// Names the virtual storage, if there are several.
pub(super) const VIRTUAL_STORAGE: &str = "quorate-virtual-storage";
/// Metadata that a node gets: the path, the replicas that should have a write, and a name that all attempts of a call share.
pub(super) const PATH_KEY: &str = "quorate-path";
pub(super) const REPLICAS_KEY: &str = "quorate-replicas";
/// Metadata that node libraries need: how many nodes must apply a write, and where replicas find the primary.
pub(super) const COPIES_KEY: &str = "quorate-copies";
pub(super) const PRIMARY_ADDRESS_KEY: &str = "quorate-primary-address";
pub(super) const REQUEST_ID_KEY: &str = "quorate-request-id";
/// Metadata with which the primary names the storages that applied a write.
pub(super) const APPLIED_KEY: &str = "quorate-applied";
/// Metadata of a client that wants to read from the primary, or from any up-to-date replica.
pub(super) const READ_KEY: &str = "quorate-read";
/// Trailer of a read whose replica was chosen without the database: the age of that knowledge in milliseconds.
pub(super) const STALE_KEY: &str = "quorate-stale";
/// The keys `quorate-*` of a client that reach the node.
const OF_CLIENTS: [&str; 4] = [VIRTUAL_STORAGE, READ_KEY, REQUEST_ID_KEY, AGE_KEY];
/// Characters that a list of names cannot contain.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b',').add(b'=');

/// The storages in `quorate-applied`, separated by commas. Values that each name the primary are several writes of one call, and a
/// replica must have applied them all. Other values continue one list.
pub(super) fn applied(headers: &HeaderMap, primary: &Storage) -> Option<BTreeSet<Storage>> {
    let name = |name: &[u8]| percent_decode(name.trim_ascii()).decode_utf8().ok()?.parse().ok();
    let names = |value: &HeaderValue| value.as_bytes().split(|byte| *byte == b',').filter_map(name).collect();
    let lists: Vec<BTreeSet<Storage>> = headers.get_all(APPLIED_KEY).iter().map(names).collect();
    let are_writes = lists.iter().all(|list| list.contains(primary));
    lists.into_iter().reduce(|all, list| if are_writes { &all & &list } else { &all | &list })
}

/// The other nodes that should have a write, as in `g2=10.0.0.2:2305,g3=10.0.0.3:2305`.
fn replicas(nodes: &[NodeHandle<NodeChannel>]) -> HeaderValue {
    let replica = |node: &NodeHandle<NodeChannel>| {
        let Source { storage, target, .. } = Source::new(node.storage(), &node.address());
        format!("{}={}", utf8_percent_encode(&storage, ESCAPED), utf8_percent_encode(&target, ESCAPED))
    };
    // Cannot fail: only printable ASCII is left.
    HeaderValue::try_from(nodes.iter().map(replica).collect::<Vec<_>>().join(","))
        .unwrap_or(HeaderValue::from_static(""))
}

/// Under which primary a call is sent.
pub(super) struct Route<'a> {
    pub(super) primary: &'a Primary,
    /// Whether the database says that the primary is up to date. Only then replicas learn its address, from which they copy.
    pub(super) is_source: bool,
    pub(super) is_write: bool,
    /// Where a node library forwards a write.
    pub(super) targets: Option<&'a WriteTargets<NodeChannel>>,
    /// The same for any call to a sidecar.
    pub(super) of_sidecar: Option<&'a HeaderValue>,
}

impl<'a> Route<'a> {
    pub(super) fn of_read(primary: &'a Primary, is_source: bool) -> Self {
        Self { primary, is_source, is_write: false, targets: None, of_sidecar: None }
    }
}

/// Adds what a node needs to the metadata of a call.
pub(super) fn set(
    headers: &mut HeaderMap,
    Route { primary, is_source, is_write, targets, of_sidecar }: &Route<'_>,
    supervisor: &Supervisor,
    deadline: Option<Instant>,
) -> Result<(), Status> {
    let mut metadata = MetadataMap::from_headers(std::mem::take(headers));
    fencing::attach(primary, &mut metadata).map_err(|error| refusal::invalid(error.to_string()))?;
    *headers = metadata.into_headers();
    headers.insert(CALL_KEY, HeaderValue::from_static(if *is_write { "write" } else { "read" }));
    if let Some(log) = supervisor.epoch_log(primary) {
        headers.insert(PRIMARY_LOG_KEY, encoded(log.as_str()));
    }
    if *is_source
        && let Some(node) = supervisor.node(&NodeId::new(primary.virtual_storage.clone(), primary.storage.clone()))
    {
        headers.insert(PRIMARY_ADDRESS_KEY, encoded(&Source::new(node.storage(), &node.address()).target));
    }
    if let Some(route) = *of_sidecar {
        headers.insert(ROUTE_KEY, route.clone());
    }
    if let Some(write) = targets {
        headers.insert(REPLICAS_KEY, replicas(&write.replicas));
        headers.insert(COPIES_KEY, HeaderValue::from(write.needed));
    }
    if let Some(deadline) = deadline {
        set_grpc_timeout(headers, deadline.saturating_duration_since(Instant::now()));
    }
    Ok(())
}

/// Removes the keys that nodes take for the word of the router, or of another node.
pub(super) fn strip(headers: &mut HeaderMap) {
    let is_reserved = |key: &&HeaderName| key.as_str().starts_with("quorate-") && !OF_CLIENTS.contains(&key.as_str());
    for key in headers.keys().filter(is_reserved).cloned().collect::<Vec<_>>() {
        headers.remove(key);
    }
}

/// Bounds the memory of calls with much metadata. Ordinary calls are bounded by their number, so large ones cannot crowd them out.
#[derive(Clone)]
pub(crate) struct LargeMetadata {
    ordinary_max: usize,
    bytes: Budget,
}

impl LargeMetadata {
    pub(super) fn new(ordinary_max: usize) -> Self {
        Self { ordinary_max, bytes: Budget::new(LARGE_TOTAL) }
    }

    /// Counts a call until the result is dropped.
    pub(super) fn reserve(&self, headers: &HeaderMap) -> Result<Option<OwnedSemaphorePermit>, Status> {
        let size = size(headers);
        if size <= self.ordinary_max {
            return Ok(None);
        } else if size > METADATA_MAX {
            let what = format!("the call has {size} bytes of metadata, and the router allows {METADATA_MAX}");
            return Err(refusal::status(Code::ResourceExhausted, refusal::INVALID_CALL, what));
        }
        self.bytes.reserve(size).map(Some).ok_or_else(|| {
            let what = format!("calls with {} MiB of metadata wait already", LARGE_TOTAL >> 20);
            refusal::status(Code::Unavailable, refusal::TOO_MANY_WAIT, what)
        })
    }
}

/// Refuses an empty id, as from an unset variable: all such writes would pass as retries of the first one.
pub(super) fn check_request_id(headers: &HeaderMap) -> Result<(), Status> {
    if headers.get_all(REQUEST_ID_KEY).iter().all(|id| !id.as_bytes().trim_ascii().is_empty()) {
        return Ok(());
    }
    Err(refusal::invalid(format!(
        "`{REQUEST_ID_KEY}` is empty, so the write was not applied: send a unique id, or leave the key out"
    )))
}

pub(super) fn encoded(text: &str) -> HeaderValue {
    const UNSAFE: &AsciiSet = &CONTROLS.add(b' ').add(b'%');
    let encoded = Cow::from(utf8_percent_encode(text, UNSAFE));
    // Cannot fail: only printable ASCII is left.
    HeaderValue::from_str(&encoded).unwrap_or_else(|_| HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_metadata_is_bounded_in_bytes_and_leaves_room_for_ordinary_calls() {
        let of = |bytes| HeaderMap::from_iter([(http::header::COOKIE, "x".repeat(bytes).try_into().unwrap())]);
        let budget = LargeMetadata::new(1_000);
        let large = of(METADATA_MAX - size(&of(0)));
        let mut waiting: Vec<_> = (0..64).map(|_| budget.reserve(&large).unwrap()).collect();
        assert_eq!(budget.reserve(&of(1_000)).unwrap_err().code(), Code::Unavailable);
        assert!(budget.reserve(&of(900)).is_ok());
        waiting.pop();
        assert!(budget.reserve(&large).is_ok());
    }
}
