//! What a node says about itself. All links to its address share that, so a new connection profits from what probes have learnt.

use crate::transport::NodeAddress;
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// The limit of streams that hyper assumes until the server has sent its own.
const ASSUMED_MAX_STREAMS: u32 = 100;
/// How long after its first link a node may take to say where it reads its token. Some servers leave unknown methods unanswered.
const DESCRIBED_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Advertised {
    max_streams: AtomicU32,
    /// `None`: its fence has not responded yet.
    checks_token: watch::Sender<Option<bool>>,
    created: Instant,
}

impl Default for Advertised {
    fn default() -> Self {
        Self {
            max_streams: ASSUMED_MAX_STREAMS.into(),
            checks_token: watch::Sender::new(None),
            created: Instant::now(),
        }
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
        *self.checks_token.borrow() == Some(true)
    }
    pub(super) fn set_checks_token(&self, checks: bool) {
        self.checks_token.send_replace(Some(checks));
    }

    pub(super) async fn until_described(&self) {
        if let Some(left) = DESCRIBED_WITHIN.checked_sub(self.created.elapsed()) {
            _ = timeout(left, self.checks_token.subscribe().wait_for(Option::is_some)).await;
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_never_describes_its_fence_delays_calls_only_at_first() {
        let advertised = Advertised::default();
        for _ in 0..2 {
            timeout(2 * DESCRIBED_WITHIN, advertised.until_described()).await.unwrap();
            assert_eq!(advertised.created.elapsed(), DESCRIBED_WITHIN);
        }
    }
}
