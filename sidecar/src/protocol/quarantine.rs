//! Keeps a write that crashes the service from running again. A client's retry can come through any router and under a new request id,
//! so a write is known by its repository, method, caller and request, and the replicas tell each other of its crashes.
//!
//! One crash makes a write a suspect, because the service may have been killed, or crashed by another write. Suspects run one at a time,
//! and are cleared if the service survives. A second crash quarantines the write. No guarantee rests on this: a lost notice costs one
//! more crash.

use quorate::rules::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

const CRASHES_MAX: u8 = 2;
/// How long a crash counts.
pub(crate) const TTL: Duration = Duration::from_secs(600);
/// Maximum number of writes whose crashes are counted.
const KEPT_MAX: usize = 10_000;

/// Equal for all attempts of a write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WriteKey(pub(crate) u64);

/// What a primary tells the other replicas.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct CrashNotice {
    pub(crate) write: WriteKey,
    /// Zero: the service has survived the write.
    pub(crate) crashes: u8,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Record {
    crashes: u8,
    /// On the store's clock.
    expires: Duration,
    is_stored: bool,
}

/// The writes during which the service has lately crashed.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Crashes(BTreeMap<WriteKey, Record>);

impl Crashes {
    /// What counts of stored crashes after a start. The clock begins again with a new log.
    pub(crate) fn reopened(mut self, now: Timestamp) -> Self {
        for record in self.0.values_mut() {
            record.expires = record.expires.min(now.0 + TTL);
        }
        self
    }

    /// The crashes that must outlast the process.
    pub(crate) fn to_store(&self) -> Self {
        let mut records = self.0.clone();
        records.retain(|_, record| record.is_stored);
        Self(records)
    }

    pub(crate) fn count(&self, write: WriteKey, now: Timestamp) -> u8 {
        self.0.get(&write).filter(|record| now.0 < record.expires).map_or(0, |record| record.crashes)
    }

    pub(crate) fn is_suspect(&self, write: WriteKey, now: Timestamp) -> bool {
        self.count(write, now) > 0
    }

    pub(crate) fn is_quarantined(&self, write: WriteKey, now: Timestamp) -> bool {
        self.count(write, now) >= CRASHES_MAX
    }

    pub(crate) fn after_crash(&self, write: WriteKey, now: Timestamp) -> CrashNotice {
        CrashNotice { write, crashes: self.count(write, now).saturating_add(1) }
    }

    /// `None`: the write was no suspect, so there is nothing to tell.
    pub(crate) fn after_survival(&self, write: WriteKey, now: Timestamp) -> Option<CrashNotice> {
        self.is_suspect(write, now).then_some(CrashNotice { write, crashes: 0 })
    }

    /// Returns whether [`Crashes::to_store`] must be stored again.
    pub(crate) fn note(
        &mut self,
        CrashNotice { write, crashes }: CrashNotice,
        has_peers: bool,
        now: Timestamp,
    ) -> bool {
        let records = &mut self.0;
        records.retain(|_, record| now.0 < record.expires);
        let earlier = records.remove(&write);
        if crashes == 0 || records.len() >= KEPT_MAX {
            return earlier.is_some_and(|record| record.is_stored);
        }
        let crashes = crashes.max(earlier.map_or(0, |record| record.crashes));
        // A stored suspicion would outlast the write's success on a peer while this node is down.
        let is_stored = crashes >= CRASHES_MAX || !has_peers;
        records.insert(write, Record { crashes, expires: now.0 + TTL, is_stored });
        is_stored
    }
}
