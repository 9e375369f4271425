//! Stores this process's stamps and remembers those of the others, as its [`Tenancy`] decides. While it is displaced or fenced it closes
//! all connections, and neither serves nor replicates.

use super::{
    health::{Cause, Health},
    identity_files::{ClusterMemory, Files},
    membership::NO_SUPERVISOR,
};
use crate::{
    protocol::tenancy::Tenancy,
    runtime::{Clock, random},
};
use quorate::{
    elsewhere,
    rules::{
        epoch::Epoch,
        ids::{ClusterId, EpochLogId, Storage},
        recovery::Seal,
        sidecar::{Details, Lineage, Responder, Roster, Sightings, Stamp, ToSidecar},
        time::Timestamp,
    },
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};
use tokio::{
    sync::{Notify, OwnedMutexGuard, watch},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

/// The pause between two stamps. A copy of the disk is noticed if its original has been seen for this long afterwards.
const TICK: Duration = Duration::from_millis(500);
const DISPLACED: &str =
    "another process has run under its name: stop one of them, and give all supervisors the same address";
pub(super) const FENCED: &str = "`quorate recover` has fenced it, and must run to its end";

pub(super) struct Identity {
    pub(super) responder: Responder,
    clock: Clock,
    state: Mutex<State>,
    /// Locked from the choice of the next stamp until it is published.
    files: Arc<tokio::sync::Mutex<Files>>,
    /// The last one on disk. `None` until a supervisor has accepted this process.
    stamp: watch::Sender<Option<Stamp>>,
    hurry: Notify,
    health: Arc<Health>,
}

struct State {
    tenancy: Tenancy,
    highest: Option<Epoch>,
    /// As a supervisor has last named them.
    addresses: BTreeMap<Storage, String>,
    seal: Option<Seal>,
    /// The last heartbeat of a supervisor that reaches its database.
    watched_at: Option<Instant>,
    /// Cancelled by a displacement.
    connections: CancellationToken,
    /// Ends the streams to and from each peer.
    streams: BTreeMap<Storage, CancellationToken>,
}

/// What each side of a stream between sidecars says first.
#[derive(Serialize, Deserialize)]
pub(super) struct Introduction {
    pub(super) name: Storage,
    pub(super) stamp: Stamp,
    /// Of the other side's name.
    pub(super) seen: Sightings,
}

fn unix_millis() -> u64 {
    u64::try_from(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(0)
}

impl State {
    fn is_fenced(&self) -> bool {
        self.seal.as_ref().is_some_and(|seal| !seal.is_released)
    }

    fn close_connections(&mut self) {
        self.streams.clear();
        std::mem::take(&mut self.connections).cancel();
    }

    fn disconnect(&mut self, peer: &Storage) {
        if let Some(streams) = self.streams.remove(peer) {
            streams.cancel();
        }
    }
}

impl Identity {
    /// `highest`: of the epoch log `disk`.
    pub(super) fn open(
        name: Storage,
        directory: &Path,
        disk: EpochLogId,
        highest: Option<Epoch>,
        health: Arc<Health>,
    ) -> io::Result<Self> {
        let files = Files::open(directory);
        let lineage = match files.read_lineage() {
            Ok(Some(lineage)) => lineage,
            Ok(None) if highest.is_none() => Lineage::of_new_disk(unix_millis()).into(),
            // A disk from before the upgrade, or a copy of one.
            Ok(None) => Lineage::default().into(),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::error!(%error, "the disk may be an outdated copy, so its replicas count as lost");
                Lineage::forked(unix_millis(), random()).into()
            }
            Err(error) => return Err(error),
        };
        let state = State {
            tenancy: Tenancy::new(name.clone(), disk, lineage),
            highest: None,
            addresses: files.memory.addresses.clone(),
            seal: files.read_seal()?,
            watched_at: None,
            connections: CancellationToken::new(),
            streams: BTreeMap::new(),
        };
        health.set(Cause::Membership, state.is_fenced().then(|| FENCED.to_owned()));
        Ok(Self {
            responder: Responder { storage: name, instance: random() },
            clock: Clock::starting_at(Timestamp::default()),
            state: Mutex::new(state),
            files: Arc::new(files.into()),
            stamp: watch::Sender::new(None),
            hurry: Notify::new(),
            health,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn log(&self) -> EpochLogId {
        self.state().tenancy.log()
    }

    pub(super) fn continuity(&self) -> Option<u64> {
        self.state().tenancy.continuity()
    }

    pub(super) fn stamps(&self) -> watch::Receiver<Option<Stamp>> {
        self.stamp.subscribe()
    }

    /// Its stamp, if this process holds the node's name.
    pub(super) fn holder(&self) -> Result<Stamp, &'static str> {
        if self.state().tenancy.is_displaced() {
            return Err(DISPLACED);
        }
        if self.is_fenced() {
            return Err(FENCED);
        }
        self.stamp.borrow().ok_or(NO_SUPERVISOR)
    }

    /// Ends a connection that is accepted now, so that its client resolves the node's address again.
    pub(super) fn until_displaced(&self) -> impl Future<Output = ()> + use<> {
        self.state().connections.child_token().cancelled_owned()
    }

    pub(super) fn describe(&self, details: &mut Details) {
        details.instance = Some(self.responder.instance);
        details.stamp = *self.stamp.borrow();
        details.highest = self.state().highest;
    }

    /// A supervisor takes this process for the node. The first one makes it claim the name.
    pub(super) async fn greet(&self, cluster: &ClusterId, roster: &Roster) -> io::Result<()> {
        self.observe(roster);
        if self.stamp.borrow().is_some() {
            return Ok(());
        }
        let mut files = Arc::clone(&self.files).lock_owned().await;
        if files.memory.cluster.as_ref() != Some(cluster) {
            files.memory = ClusterMemory { cluster: Some(cluster.clone()), ..ClusterMemory::default() };
        }
        self.observe(&Roster(files.memory.nodes.iter().map(|name| (name.clone(), Sightings::default())).collect()));
        self.note_highest(files.memory.highest);
        self.store_next_stamp(files).await
    }

    pub(super) fn note_remembered(&self, watched: Option<Stamp>) {
        self.state().tenancy.note_remembered(watched);
    }

    pub(super) fn note_highest(&self, epoch: Option<Epoch>) {
        let mut state = self.state();
        state.highest = state.highest.max(epoch);
    }

    /// A supervisor that knows the current addresses watches this process.
    pub(super) fn note_watched(&self) {
        self.state().watched_at = Some(Instant::now());
        self.state().tenancy.note_watched(self.clock.now());
    }

    pub(super) fn is_watched(&self) -> bool {
        self.state().watched_at.is_some_and(|heard| heard.elapsed() < ToSidecar::SILENCE_MAX)
    }

    pub(super) fn note_addresses(&self, addresses: &BTreeMap<Storage, String>) {
        self.state().addresses.clone_from(addresses);
    }

    /// All sidecars that it has heard of, also before its restart.
    pub(super) async fn peers(&self) -> BTreeMap<Storage, Option<String>> {
        let files = self.files.lock().await;
        let state = self.state();
        let names = files.memory.nodes.iter().chain(state.tenancy.roster().0.keys()).chain(state.addresses.keys());
        names.map(|name| (name.clone(), state.addresses.get(name).cloned())).collect()
    }

    pub(super) fn seal(&self) -> Option<Seal> {
        self.state().seal.clone()
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.state().is_fenced()
    }

    /// Whether a lost database has issued this epoch.
    pub(super) fn predates_recovery(&self, epoch: Epoch) -> bool {
        self.state().seal.as_ref().is_some_and(|seal| epoch.era() < seal.era)
    }

    /// Fences or releases the node. Fencing closes all connections, so that no call in progress is confirmed any more.
    pub(super) async fn store_seal(&self, seal: Seal) -> io::Result<()> {
        let mut files = Arc::clone(&self.files).lock_owned().await;
        let (seal, _files) = elsewhere(move || files.write_seal(&seal).map(|()| (seal, files))).await??;

        let mut state = self.state();
        if !seal.is_released && !state.is_fenced() {
            state.close_connections();
        }
        self.health.set(Cause::Membership, (!seal.is_released).then(|| FENCED.to_owned()));
        state.seal = Some(seal);
        state.highest = None;
        Ok(())
    }

    /// Takes in what others have seen, and ends the streams of processes that have lost their names.
    pub(super) fn observe(&self, roster: &Roster) {
        let mut state = self.state();
        for name in state.tenancy.observe(roster) {
            state.disconnect(&name);
        }
        self.check_own_name(&mut state);
    }

    fn check_own_name(&self, state: &mut State) {
        if !state.tenancy.displace_if_outdated(self.clock.now()) {
            return;
        }
        state.close_connections();
        self.health.set(Cause::Displacement, Some(DISPLACED.to_owned()));
        self.hurry.notify_one();
    }

    /// What this sidecar knows beyond a supervisor's roster, of the names that `is_asked`.
    pub(super) fn beyond(&self, theirs: &Roster, is_asked: impl Fn(&Storage) -> bool) -> Roster {
        let is_news = |(name, own): &(&Storage, &Sightings)| {
            is_asked(name) && theirs.0.get(*name).is_none_or(|known| known.clone().merge(own))
        };
        Roster(
            self.state()
                .tenancy
                .roster()
                .0
                .iter()
                .filter(is_news)
                .map(|(name, own)| (name.clone(), own.clone()))
                .collect(),
        )
    }

    pub(super) fn introduce(&self, to: &Storage) -> Result<Introduction, &'static str> {
        Ok(Introduction {
            name: self.responder.storage.clone(),
            stamp: self.holder()?,
            seen: self.state().tenancy.seen(to),
        })
    }

    /// Returns what ends a new stream with this peer; `None` unless both sides hold their names. The former release has no introduction.
    pub(super) fn meet(&self, peer: &Storage, introduction: Option<&Introduction>) -> Option<CancellationToken> {
        if let Some(Introduction { stamp, seen, .. }) = introduction {
            self.observe(&Roster(
                [(peer.clone(), (*stamp).into()), (self.responder.storage.clone(), seen.clone())].into(),
            ));
        }
        let state = &mut *self.state();
        if state.is_fenced() || !state.tenancy.may_meet(peer, introduction.map(|other| other.stamp)) {
            return None;
        }
        Some(state.streams.entry(peer.clone()).or_insert_with(|| state.connections.child_token()).child_token())
    }

    /// Ends the streams to and from a peer.
    pub(super) fn disconnect(&self, peer: &Storage) {
        self.state().disconnect(peer);
    }

    /// Stores stamps until the sidecar is dropped.
    pub(super) async fn keep(self: Arc<Self>) {
        _ = self.stamps().wait_for(Option::is_some).await;
        loop {
            _ = timeout(TICK, self.hurry.notified()).await;
            // The node's health shows an error.
            _ = self.store_next_stamp(Arc::clone(&self.files).lock_owned().await).await;
        }
    }

    async fn store_next_stamp(&self, mut files: OwnedMutexGuard<Files>) -> io::Result<()> {
        let (next, memory) = {
            let state = self.state();
            let next = state.tenancy.next_lineage(unix_millis(), random());
            let nodes = state.tenancy.roster().0.keys().cloned().collect();
            (
                next,
                ClusterMemory {
                    cluster: files.memory.cluster.clone(),
                    highest: state.highest,
                    nodes,
                    addresses: state.addresses.clone(),
                },
            )
        };

        let written = elsewhere(move || {
            // Other sidecars remember the same, and the next stamp tries again.
            if let Err(error) = files.write_memory(memory) {
                tracing::debug!(%error, "the sidecar cannot store what it knows of the cluster");
            }
            files.write_lineage(&next).map(|()| (next, files))
        });
        let written =
            written.await?.map_err(|error| io::Error::other(format!("its file `lineage` cannot be written: {error}")));
        self.health.set(Cause::Lineage, written.as_ref().err().map(ToString::to_string));
        let (next, _files) = written?;

        let mut state = self.state();
        let stamp = next.lineage.stamp();
        if state.tenancy.note_stored(next) {
            tracing::warn!(
                "another process has run under this name since the disk was copied, so its replicas count as lost"
            );
            self.health.set(Cause::Displacement, None);
        }
        self.stamp.send_replace(Some(stamp));
        self.check_own_name(&mut state);
        Ok(())
    }
}
