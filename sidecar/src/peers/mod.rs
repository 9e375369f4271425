//! Streams between engines.
//!
//! | file | job |
//! |---|---|
//! | `link` | carries the protocol's messages |
//! | `handshake` | opens and accepts a stream, and chooses its version |
//! | `wire`, `packed` | the formats |
//! | `service_versions` | which version of the service the others run |
//! | `throttle` | limits the rate of replay and snapshots |

pub(crate) mod handshake;
pub(crate) mod link;
pub(crate) mod packed;
mod service_versions;
pub(crate) mod throttle;
pub(crate) mod wire;

use crate::{log::Unreadable, options::Options, payload::ServiceVersion, reports::findings::Findings, runtime::Tasks};
use handshake::Version1Peers;
use link::{Arrivals, Link, Network, SilentPeers};
use quorate::rules::ids::Storage;
use service_versions::ServiceVersions;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};
use throttle::Throttle;

/// Takes what links find out while they send.
pub(crate) trait LinkObserver: Send + Sync {
    /// A message of this repository, or of any, may not have reached the peer.
    fn disconnected(&self, path: Option<&str>, peer: &Storage);
    /// The body of an entry cannot be read.
    fn unreadable(self: Arc<Self>, path: &str, entry: Unreadable);
}

/// This node's streams to the other nodes, and what it knows of them.
pub(crate) struct Peers {
    pub(crate) silent: SilentPeers,
    pub(crate) arrivals: Arrivals,
    pub(crate) service_versions: ServiceVersions,
    version_1_peers: Version1Peers,
    links: Mutex<HashMap<(Storage, bool), Link>>,
    replay_rate: Throttle,
    pub(crate) network: Arc<dyn Network>,
    observer: Weak<dyn LinkObserver>,
    pub(crate) name: Storage,
    findings: Arc<Findings>,
    pub(crate) tasks: Tasks,
}

impl Peers {
    pub(crate) fn new(
        name: Storage,
        network: Arc<dyn Network>,
        options: &Options,
        observer: Weak<dyn LinkObserver>,
        findings: Arc<Findings>,
        tasks: Tasks,
    ) -> Self {
        Self {
            silent: SilentPeers::default(),
            arrivals: Arrivals::default(),
            service_versions: ServiceVersions::new(ServiceVersion::own(options)),
            version_1_peers: Version1Peers::default(),
            links: Mutex::default(),
            replay_rate: Throttle::new(options.snapshot_bytes_per_second),
            network,
            observer,
            name,
            findings,
            tasks,
        }
    }

    /// The link that all repositories share. Replay has another one, so that its pauses delay no write.
    pub(crate) fn link(self: &Arc<Self>, to: Storage, is_throttled: bool) -> Link {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        links.entry((to, is_throttled)).or_insert_with_key(|(to, _)| Link::to(self, to.clone())).clone()
    }

    fn disconnected(&self, path: Option<&str>, peer: &Storage) {
        if let Some(observer) = self.observer.upgrade() {
            observer.disconnected(path, peer);
        }
    }
}
