//! What a node says about itself. All links to its address share that, so a new connection profits from what probes have learnt.

use crate::transport::NodeAddress;
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};

/// The limit of streams that hyper assumes until the server has sent its own.
const ASSUMED_MAX_STREAMS: u32 = 100;

#[derive(Debug)]
pub(super) struct Advertised {
    max_streams: AtomicU32,
    checks_token: AtomicBool,
}

impl Default for Advertised {
    fn default() -> Self {
        Self { max_streams: ASSUMED_MAX_STREAMS.into(), checks_token: false.into() }
    }
}

impl Advertised {
    /// How many calls one connection may have in progress.
    pub(super) fn max_streams(&self) -> u32 {
        self.max_streams.load(Ordering::Relaxed)
    }
    pub(super) fn set_max_streams(&self, limit: u32) {
        self.max_streams.store(limit, Ordering::Relaxed);
    }

    /// Whether the node reads its token from `quorate-token`, so that `authorization` is free for its clients.
    pub(super) fn checks_token(&self) -> bool {
        self.checks_token.load(Ordering::Relaxed)
    }
    pub(super) fn set_checks_token(&self, checks: bool) {
        self.checks_token.store(checks, Ordering::Relaxed);
    }
}

/// The nodes to which a transport has links. Clones share them.
#[derive(Clone, Default)]
pub(super) struct AdvertisedByAddress(Arc<Mutex<HashMap<NodeAddress, Weak<Advertised>>>>);

impl AdvertisedByAddress {
    pub(super) fn of(&self, address: &NodeAddress) -> Arc<Advertised> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = all.get(address).and_then(Weak::upgrade) {
            return known;
        }
        if all.len() == all.capacity() {
            all.retain(|_, known| known.strong_count() > 0);
        }
        let new = Arc::default();
        all.insert(address.clone(), Arc::downgrade(&new));
        new
    }
}
