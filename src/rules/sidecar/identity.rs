//! Which process holds a node's name, and whether its disk has all that the node has confirmed.
//!
//! A clone has the name and the epoch log of its original, so neither tells them apart. Each sidecar process therefore stores a new [`Stamp`]
//! twice a second, and then shows it to supervisors and peers, which remember their [`Sightings`]. They talk only to the latest process of a
//! name. A process that hears of a stamp which its [`Lineage`] lacks runs on an outdated copy of the disk. It **forks**: its epoch log gets
//! another identity, so supervisors record its replicas as lost. A restart or a move with the same disk lacks no stamp, and costs nothing.

use super::is_sidecar;
use crate::rules::{
    epoch::EpochLog,
    ids::{EpochLogId, NodeId, Storage},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Metadata of the report of a sidecar's fence: its [`Responder`], as JSON.
pub const RESPONDER_KEY: &str = "quorate-responder-bin";
/// Separates the identity of an epoch log from the number of its last fork.
const FORK_MARK: char = '+';
/// The number of a name's processes that are remembered.
const PROCESSES_MAX: usize = 4;
/// Maximum number of names in a [`Roster`].
const NAMES_MAX: usize = 20_000;

/// A moment in the life of a sidecar process. Later processes sort last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// Above that of every earlier process that it knew of, and at least its start in milliseconds since 1970.
    pub term: u64,
    /// Random.
    pub process: u64,
    /// Counts its stamps.
    pub tick: u64,
}

impl Stamp {
    /// Whether both are of one process.
    #[must_use]
    pub fn is_of(self, other: Stamp) -> bool {
        (self.term, self.process) == (other.term, other.process)
    }
}

/// The last known stamp of each of the latest processes of one name, the latest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sightings(Vec<Stamp>);

impl From<Stamp> for Sightings {
    fn from(stamp: Stamp) -> Self {
        Self(vec![stamp])
    }
}

impl Sightings {
    /// The latest process.
    #[must_use]
    pub fn holder(&self) -> Option<Stamp> {
        self.0.first().copied()
    }

    /// Whether this process holds the name.
    #[must_use]
    pub fn is_holder(&self, process: Stamp) -> bool {
        self.holder().is_some_and(|holder| holder.is_of(process))
    }

    /// Returns whether others should hear of it: anything has changed but the holder's tick.
    pub fn merge(&mut self, other: &Sightings) -> bool {
        let before = self.0.clone();
        self.0.extend(&other.0);
        self.0.sort_unstable_by(|one, other| other.cmp(one));
        self.0.dedup_by(|earlier, later| earlier.is_of(*later));
        self.0.truncate(PROCESSES_MAX);
        before.first().is_some_and(|holder| !self.is_holder(*holder)) || before.get(1..) != self.0.get(1..)
    }
}

/// The sightings of all sidecars that have ever run in a virtual storage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster(pub BTreeMap<Storage, Sightings>);

impl Roster {
    /// With one name.
    #[must_use]
    pub fn of(name: Storage, sightings: Sightings) -> Self {
        Self([(name, sightings)].into())
    }

    /// Returns the entries of which others should hear.
    pub fn merge(&mut self, other: &Roster) -> Roster {
        let mut news = Roster::default();
        for (name, sightings) in &other.0 {
            if self.0.len() < NAMES_MAX || self.0.contains_key(name) {
                let known = self.0.entry(name.clone()).or_default();
                if known.merge(sightings) {
                    news.0.insert(name.clone(), known.clone());
                }
            }
        }
        news
    }
}

/// The processes that have run on one disk. The default is a disk that knows none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The last stamp of each, the latest first.
    stamps: Vec<Stamp>,
    /// Processes with a lower term do not matter: their replicas were recorded as lost, or they are too many restarts ago.
    floor: u64,
    /// The process that has last forked.
    fork: Option<u64>,
}

impl Lineage {
    /// Of an empty disk, which its epoch log tells from all earlier ones. `now` is in milliseconds since 1970.
    #[must_use]
    pub fn of_new_disk(now: u64) -> Self {
        Self { floor: now, ..Self::default() }
    }

    /// The latest stamp.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.stamps.first().copied().unwrap_or_default()
    }

    /// The latest of these stamps that this disk has never stored.
    #[must_use]
    pub fn lacks(&self, seen: &Sightings) -> Option<Stamp> {
        let is_stored = |seen: &Stamp| self.stamps.iter().any(|own| own.is_of(*seen) && own.tick >= seen.tick);
        seen.0.iter().copied().find(|seen| seen.term >= self.floor && !is_stored(seen))
    }

    /// Begins a process that takes the name from all that were `seen`. Forks if the disk lacks one of their stamps.
    pub fn claim(&mut self, seen: &Sightings, now: u64, process: u64) {
        let latest = seen.0.iter().chain(&self.stamps).map(|stamp| stamp.term).max().unwrap_or(0);
        let term = latest.saturating_add(1).max(now).max(self.floor);
        if self.lacks(seen).is_some() {
            *self = Self::forked(term, process);
        }
        self.stamps.insert(0, Stamp { term, process, tick: 0 });
        if let Some(dropped) = self.stamps.get(PROCESSES_MAX) {
            self.floor = dropped.term.saturating_add(1);
            self.stamps.truncate(PROCESSES_MAX);
        }
    }

    /// Of a disk that does not count as the one that it was before this term.
    #[must_use]
    pub fn forked(term: u64, process: u64) -> Self {
        Self { stamps: Vec::new(), floor: term, fork: Some(process) }
    }

    /// Advances the latest stamp.
    pub fn tick(&mut self) {
        if let Some(own) = self.stamps.first_mut() {
            own.tick = own.tick.saturating_add(1);
        }
    }

    /// The identity under which the epoch log of this disk is reported.
    #[must_use]
    pub fn log(&self, disk: &EpochLogId) -> EpochLogId {
        let forked = self.fork.and_then(|fork| EpochLogId::new(format!("{disk}{FORK_MARK}{fork:x}")).ok());
        forked.unwrap_or_else(|| disk.clone())
    }
}

/// The sidecar that has responded to a probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Responder {
    /// Its own name.
    pub storage: Storage,
    /// Random, and the same for as long as the process runs.
    pub instance: u64,
}

/// Whether two epoch logs are one, or copies of one.
#[must_use]
pub fn is_same_disk(one: &EpochLog, other: &EpochLog) -> bool {
    fn disk(log: &EpochLog) -> Option<&str> {
        let id = log.id.as_ref()?;
        if is_sidecar(id) { id.as_str().split(FORK_MARK).next() } else { Some(id.as_str()) }
    }
    disk(one).is_some() && disk(one) == disk(other)
}

/// Why the process at a node's address is not that node. Its epoch log then says nothing about the node's disk.
#[must_use]
pub fn wrong_node(
    node: &NodeId,
    responder: Option<&Responder>,
    reported: &EpochLog,
    recorded: &BTreeMap<NodeId, EpochLog>,
) -> Option<String> {
    if let Some(Responder { storage, .. }) = responder.filter(|responder| responder.storage != node.storage) {
        return Some(format!("its name is {storage}, and supervisors expect {} at its address", node.storage));
    }
    let own = recorded.get(node);
    if own.is_some_and(|own| is_same_disk(own, reported)) {
        return None;
    }

    // Other nodes than sidecars may serve several virtual storages, and may be renamed.
    let has_one_name = reported.id.as_ref().is_some_and(is_sidecar);
    let is_rival = |other: &NodeId| has_one_name || (own.is_some() && other.virtual_storage == node.virtual_storage);
    let (owner, record) = recorded.iter().find(|(other, record)| is_rival(other) && is_same_disk(record, reported))?;
    // Before the first epoch there is no data to protect, and the records themselves may stem from mixed-up addresses.
    [reported, record].into_iter().chain(own).any(|log| log.highest.is_some()).then(|| {
        format!("it has the disk of {owner}: correct its address, or wipe its data together with its epoch log")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forks(mut disk: Lineage, seen: &Sightings) -> bool {
        let before = disk.fork;
        // The clock of this machine is far behind.
        disk.claim(seen, 0, 99);
        assert!(disk.lacks(seen).is_none() && seen.0.iter().all(|seen| *seen < disk.stamp()));
        disk.fork != before
    }

    #[test]
    fn only_a_disk_that_lacks_a_stamp_forks() {
        let mut disk = Lineage::of_new_disk(1_000);
        let mut seen = Sightings::default();
        disk.claim(&seen, 1_000, 0);
        let first = Sightings::from(disk.stamp());
        for process in 1..10 {
            let copy_while_stopped = disk.clone();
            disk.claim(&seen, 1_000, process);
            assert!(seen.merge(&disk.stamp().into()));
            let copy_while_running = disk.clone();
            disk.tick();
            assert!(!seen.merge(&disk.stamp().into()));

            assert!(forks(copy_while_stopped, &seen) && forks(copy_while_running, &seen));
            assert!(!forks(disk.clone(), &seen) && !forks(disk.clone(), &first));
        }
        assert!(!forks(Lineage::of_new_disk(2_000), &seen));
        assert!(forks(Lineage::default(), &seen));
    }

    #[test]
    fn a_late_witness_of_the_original_exposes_its_clone() {
        let mut original = Lineage::default();
        original.claim(&Sightings::default(), 1, 1);
        let mut clone = original.clone();
        let mut seen = Sightings::from(original.stamp());
        clone.claim(&seen, 2, 2);
        seen.merge(&clone.stamp().into());
        assert_eq!((clone.lacks(&seen), original.lacks(&seen)), (None, Some(clone.stamp())));

        original.tick();
        assert!(seen.merge(&original.stamp().into()) && !seen.is_holder(original.stamp()));
        assert_eq!(clone.lacks(&seen), Some(original.stamp()));
    }
}
