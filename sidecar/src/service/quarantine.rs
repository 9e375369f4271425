//! Stores the [`Crashes`] of writes, tells the other replicas of them, and lets suspects run one at a time.

use crate::{
    payload::{
        Payload,
        encoding::{decode, encode},
    },
    peers::{Peers, handshake, wire::Hello},
    protocol::quarantine::{CrashNotice, Crashes, WriteKey},
};
use quorate::rules::{ids::Storage, time::Timestamp};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::watch, time::timeout};
use xxhash_rust::xxh3::Xxh3;

/// How long a suspect waits for other suspects to end.
const TURN_WAIT: Duration = Duration::from_secs(3);
/// How long the failover after a crash waits for the notices to arrive.
const NOTICE_WAIT: Duration = Duration::from_millis(100);
const NOTICE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn key(path: &str, request: &Payload) -> WriteKey {
    let mut hash = Xxh3::new();
    for part in [path, "\n", &request.method] {
        hash.update(part.as_bytes());
    }
    if let Some(fingerprint) = request.fingerprint {
        hash.update(&fingerprint.caller.to_be_bytes());
        hash.update(&fingerprint.request.to_be_bytes());
    }
    WriteKey(hash.digest())
}

pub(crate) struct Quarantine {
    records: Mutex<Crashes>,
    file: tokio::sync::Mutex<PathBuf>,
    turn: tokio::sync::Mutex<()>,
}

impl Quarantine {
    /// An unreadable file counts as empty.
    pub(crate) fn open(directory: &Path, now: Timestamp) -> Self {
        let file = directory.join("quarantine");
        let records = fs::read(&file).and_then(|bytes| decode::<Crashes>(&bytes)).unwrap_or_default().reopened(now);
        Self { records: Mutex::new(records), file: file.into(), turn: tokio::sync::Mutex::default() }
    }

    fn records(&self) -> MutexGuard<'_, Crashes> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn contains(&self, write: WriteKey, now: Timestamp) -> bool {
        self.records().is_quarantined(write, now)
    }

    /// A suspect holds the result while it runs, so that one which is guilty does not get the others quarantined.
    pub(super) async fn take_turn(&self, write: WriteKey, now: Timestamp) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        if !self.records().is_suspect(write, now) {
            return None;
        }
        timeout(TURN_WAIT, self.turn.lock()).await.ok()
    }

    async fn store(&self) {
        let file = self.file.lock().await;
        let path = file.clone();
        let records = self.records().to_store();
        let written = quorate::elsewhere(move || {
            let new = path.with_extension("new");
            fs::write(&new, encode(&records)?)?;
            fs::rename(new, path)
        });
        if let Err(error) = written.await.map_err(io::Error::from).flatten() {
            tracing::warn!(%error, "the writes that have crashed the service cannot be stored");
        }
    }

    /// The primary's service has ended or hung during the write.
    pub(super) async fn crashed(
        self: &Arc<Self>,
        write: WriteKey,
        now: Timestamp,
        peers: &Arc<Peers>,
        hosts: &BTreeSet<Storage>,
    ) {
        let notice = self.records().after_crash(write, now);
        let published = self.publish(notice, now, peers, hosts);
        _ = timeout(NOTICE_WAIT, published.closed()).await;
    }

    pub(super) fn survived(
        self: &Arc<Self>,
        write: WriteKey,
        now: Timestamp,
        peers: &Arc<Peers>,
        hosts: &BTreeSet<Storage>,
    ) {
        let Some(notice) = self.records().after_survival(write, now) else { return };
        self.publish(notice, now, peers, hosts);
    }

    /// The result closes when the notice is stored and sent.
    fn publish(
        self: &Arc<Self>,
        notice: CrashNotice,
        now: Timestamp,
        peers: &Arc<Peers>,
        hosts: &BTreeSet<Storage>,
    ) -> watch::Sender<()> {
        let published = watch::Sender::new(());
        if self.records().note(notice, hosts.len() > 1, now) {
            let task = Arc::clone(self);
            let pending = published.subscribe();
            peers.tasks.spawn(async move {
                task.store().await;
                drop(pending);
            });
        }
        for peer in hosts.iter().filter(|host| **host != peers.name && !peers.runs_version_1(host)) {
            let peer = peer.clone();
            let task = Arc::clone(peers);
            let pending = published.subscribe();
            peers.tasks.spawn(async move {
                let sent = async { handshake::open(&task, &peer, &Hello::Crashes(notice)).await?.has_ended().await };
                _ = timeout(NOTICE_TIMEOUT, sent).await;
                drop(pending);
            });
        }
        published
    }

    pub(crate) async fn receive(&self, notice: CrashNotice, now: Timestamp) {
        if self.records().note(notice, true, now) {
            self.store().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::quarantine::TTL;

    const START: Timestamp = Timestamp(Duration::ZERO);

    #[tokio::test]
    async fn a_restart_keeps_quarantines_until_they_expire_and_suspicions_only_without_peers() {
        for (crashes, has_peers, kept) in [(1, true, 0), (1, false, 1), (2, true, 2)] {
            let directory = tempfile::tempdir().unwrap();
            let before = Quarantine::open(directory.path(), START);
            assert_eq!(before.records().note(CrashNotice { write: WriteKey(7), crashes }, has_peers, START), kept > 0);
            before.store().await;

            let after = Quarantine::open(directory.path(), START);
            assert_eq!(after.records().count(WriteKey(7), START), kept);
            assert_eq!(after.records().count(WriteKey(7), START.after(TTL)), 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_suspects_wait_for_each_other_and_not_for_ever() {
        let quarantine = Quarantine::open(tempfile::tempdir().unwrap().path(), START);
        for write in [WriteKey(1), WriteKey(2)] {
            quarantine.records().note(CrashNotice { write, crashes: 1 }, true, START);
        }
        let began = tokio::time::Instant::now();
        let _first = quarantine.take_turn(WriteKey(1), START).await;
        quarantine.take_turn(WriteKey(3), START).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        quarantine.take_turn(WriteKey(2), START).await;
        assert_eq!(began.elapsed(), TURN_WAIT);
    }
}
