//! Keeps a write that crashes the service from running again. A client's retry can come through any router and under a new request id,
//! so a write is known by its repository, method, caller and request, and the replicas tell each other of its crashes.
//!
//! One crash makes a write a suspect, because the service may have been killed, or crashed by another write. Suspects run one at a time,
//! and are cleared if the service survives. A second crash quarantines the write. No guarantee rests on this: a lost notice costs one
//! more crash.

use crate::{
    engine::Shared,
    handshake,
    payload::Payload,
    wire::{Hello, decode, encode},
};
use quorate::rules::{ids::Storage, time::Timestamp};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::watch, time::timeout};
use xxhash_rust::xxh3::Xxh3;

const CRASHES_MAX: u8 = 2;
/// How long a crash counts.
const TTL: Duration = Duration::from_secs(600);
/// Maximum number of writes whose crashes are counted.
const KEPT_MAX: usize = 10_000;
/// How long a suspect waits for other suspects to end.
const TURN_WAIT: Duration = Duration::from_secs(3);
/// How long the failover after a crash waits for the notices to arrive.
const NOTICE_WAIT: Duration = Duration::from_millis(100);
const NOTICE_TIMEOUT: Duration = Duration::from_secs(5);

/// Equal for all attempts of a write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WriteKey(u64);

impl WriteKey {
    pub(crate) fn of(path: &str, request: &Payload) -> Self {
        let mut hash = Xxh3::new();
        for part in [path, "\n", &request.method] {
            hash.update(part.as_bytes());
        }
        if let Some(fingerprint) = request.fingerprint {
            hash.update(&fingerprint.caller.to_be_bytes());
            hash.update(&fingerprint.request.to_be_bytes());
        }
        Self(hash.digest())
    }
}

/// What a primary tells the other replicas.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct CrashNotice {
    write: WriteKey,
    /// Zero: the service has survived the write.
    crashes: u8,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Record {
    crashes: u8,
    /// On the store's clock.
    expires: Duration,
    is_stored: bool,
}

pub(crate) struct Quarantine {
    records: Mutex<BTreeMap<WriteKey, Record>>,
    file: tokio::sync::Mutex<PathBuf>,
    turn: tokio::sync::Mutex<()>,
}

impl Quarantine {
    /// An unreadable file counts as empty.
    pub(crate) fn open(directory: &Path, now: Timestamp) -> Self {
        let file = directory.join("quarantine");
        let mut records: BTreeMap<WriteKey, Record> =
            fs::read(&file).and_then(|bytes| decode(&bytes)).unwrap_or_default();
        // The clock begins again with a new log.
        for record in records.values_mut() {
            record.expires = record.expires.min(now.0 + TTL);
        }
        Self { records: Mutex::new(records), file: file.into(), turn: tokio::sync::Mutex::default() }
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<WriteKey, Record>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn crashes(&self, write: WriteKey, now: Timestamp) -> u8 {
        self.records().get(&write).filter(|record| now.0 < record.expires).map_or(0, |record| record.crashes)
    }

    pub(crate) fn contains(&self, write: WriteKey, now: Timestamp) -> bool {
        self.crashes(write, now) >= CRASHES_MAX
    }

    /// A suspect holds the result while it runs, so that one which is guilty does not get the others quarantined.
    pub(super) async fn take_turn(&self, write: WriteKey, now: Timestamp) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        if self.crashes(write, now) == 0 {
            return None;
        }
        timeout(TURN_WAIT, self.turn.lock()).await.ok()
    }

    /// Returns whether the file must be written.
    fn note(&self, CrashNotice { write, crashes }: CrashNotice, has_peers: bool, now: Timestamp) -> bool {
        let mut records = self.records();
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

    async fn store(&self) {
        let file = self.file.lock().await;
        let path = file.clone();
        let mut records = self.records().clone();
        records.retain(|_, record| record.is_stored);
        let written = quorate::elsewhere(move || {
            let new = path.with_extension("new");
            fs::write(&new, encode(&records)?)?;
            fs::rename(new, path)
        });
        if let Err(error) = written.await.map_err(io::Error::from).flatten() {
            tracing::warn!(%error, "the writes that have crashed the service cannot be stored");
        }
    }
}

/// The primary's service has ended or hung during the write.
pub(super) async fn crashed(shared: &Arc<Shared>, write: WriteKey, hosts: &BTreeSet<Storage>) {
    let crashes = shared.quarantine.crashes(write, shared.now()).saturating_add(1);
    let published = publish(shared, CrashNotice { write, crashes }, hosts);
    _ = timeout(NOTICE_WAIT, published.closed()).await;
}

pub(super) fn survived(shared: &Arc<Shared>, write: WriteKey, hosts: &BTreeSet<Storage>) {
    if shared.quarantine.crashes(write, shared.now()) > 0 {
        publish(shared, CrashNotice { write, crashes: 0 }, hosts);
    }
}

/// The result closes when the notice is stored and sent.
fn publish(shared: &Arc<Shared>, notice: CrashNotice, hosts: &BTreeSet<Storage>) -> watch::Sender<()> {
    let published = watch::Sender::new(());
    if shared.quarantine.note(notice, hosts.len() > 1, shared.now()) {
        let task = Arc::clone(shared);
        let pending = published.subscribe();
        shared.spawn(async move {
            task.quarantine.store().await;
            drop(pending);
        });
    }
    for peer in hosts.iter().filter(|host| **host != shared.name && !shared.runs_version_1(host)) {
        let peer = peer.clone();
        let task = Arc::clone(shared);
        let pending = published.subscribe();
        shared.spawn(async move {
            let sent = async { handshake::open(&task, &peer, &Hello::Crashes(notice)).await?.has_ended().await };
            _ = timeout(NOTICE_TIMEOUT, sent).await;
            drop(pending);
        });
    }
    published
}

pub(crate) async fn receive(shared: &Shared, notice: CrashNotice) {
    if shared.quarantine.note(notice, true, shared.now()) {
        shared.quarantine.store().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp(Duration::ZERO);

    #[tokio::test]
    async fn a_restart_keeps_quarantines_until_they_expire_and_suspicions_only_without_peers() {
        for (crashes, has_peers, kept) in [(1, true, 0), (1, false, 1), (2, true, 2)] {
            let directory = tempfile::tempdir().unwrap();
            let before = Quarantine::open(directory.path(), START);
            assert_eq!(before.note(CrashNotice { write: WriteKey(7), crashes }, has_peers, START), kept > 0);
            before.store().await;

            let after = Quarantine::open(directory.path(), START);
            assert_eq!(after.crashes(WriteKey(7), START), kept);
            assert_eq!(after.crashes(WriteKey(7), START.after(TTL)), 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_suspects_wait_for_each_other_and_not_for_ever() {
        let quarantine = Quarantine::open(tempfile::tempdir().unwrap().path(), START);
        for write in [WriteKey(1), WriteKey(2)] {
            quarantine.note(CrashNotice { write, crashes: 1 }, true, START);
        }
        let began = tokio::time::Instant::now();
        let _first = quarantine.take_turn(WriteKey(1), START).await;
        quarantine.take_turn(WriteKey(3), START).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        quarantine.take_turn(WriteKey(2), START).await;
        assert_eq!(began.elapsed(), TURN_WAIT);
    }
}
