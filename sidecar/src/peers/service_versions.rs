//! Which version of the service the other nodes run, and when a rollout has ended.

use crate::payload::ServiceVersion;
use quorate::rules::ids::Storage;
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// The time without news after which a rollout has ended. After a start, the first peer that connects does not speak for the others.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

pub(crate) struct ServiceVersions {
    pub(crate) own: ServiceVersion,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By their last handshakes.
    peers: BTreeMap<Storage, ServiceVersion>,
    /// The time of the last news, until the end of its rollout was reported.
    changed_at: Option<Instant>,
}

impl ServiceVersions {
    pub(crate) fn new(own: ServiceVersion) -> Self {
        Self { own, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note(&self, peer: &Storage, version: ServiceVersion) {
        let mut state = self.state();
        if state.peers.insert(peer.clone(), version) != Some(version) {
            state.changed_at = Some(Instant::now());
        }
    }

    /// A replica has taken an entry or a snapshot of another version, perhaps after that has left the cluster.
    pub(crate) fn note_mixed_data(&self) {
        self.state().changed_at = Some(Instant::now());
    }

    pub(crate) fn differs(&self, peer: &Storage) -> bool {
        self.state().peers.get(peer).is_some_and(|version| *version != self.own)
    }

    /// `true` once after each start and each change, when none of these nodes is known to have another version than this one.
    pub(crate) fn take_end_of_rollout<'a>(&self, mut nodes: impl Iterator<Item = &'a Storage>) -> bool {
        !nodes.any(|node| self.differs(node))
            && self.state().changed_at.take_if(|at| at.elapsed() >= QUIET_PERIOD).is_some()
    }
}
