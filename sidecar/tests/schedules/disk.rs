//! What a node has stored, and what a power cut leaves of it.

use crate::service::{Body, Data};
use quorate_sidecar::protocol::{
    Context, Durable, Entry, Extent, History, Position, Provenance, Purpose, RequestId, Stored,
};
use std::collections::{BTreeMap, VecDeque};

pub type Table = BTreeMap<RequestId, Body>;

#[derive(Clone, Default)]
pub struct Disk {
    pub data: Data,
    pub durable: Durable,
    pub extent: Option<Extent>,
    /// What was confirmed when each entry was logged, by its index.
    pub confirmed: BTreeMap<u64, Position>,
    /// The same for the last confirmed write.
    pub acknowledged: BTreeMap<u64, Position>,
    pub provenance: Option<Provenance>,
    /// The last write among the entries that were trimmed.
    pub trimmed_write: Option<Position>,
    pub has_other_digest: bool,
    pub has_lost_log: bool,
    pub start: Option<Position>,
    pub entries: VecDeque<Entry<Body>>,
    pub has_intent: bool,
    pub table: Table,
    /// How many of the last entries a reboot may lose.
    pub unsynced: usize,
    pub has_rebooted: bool,
}

impl Disk {
    /// What is left after a damaged log was set aside.
    pub fn without_log(&self) -> Disk {
        Disk { data: self.data.clone(), has_lost_log: true, ..Disk::default() }
    }

    pub fn context(&self, is_built_in: bool) -> Context<Body> {
        let mut context = Context::new(Body::purpose);
        context.extent = self.extent;
        context.confirmed = self.confirmed.values().last().copied();
        context.acknowledged = self.acknowledged.values().last().copied();
        context.provenance.clone_from(&self.provenance);
        context.last_write = self.last_write(u64::MAX);
        context.is_built_in = is_built_in;
        context.has_lost_log = self.has_lost_log;
        context
    }

    /// The last successful write up to this index, unless a restore has followed.
    pub fn last_write(&self, index: u64) -> Option<Position> {
        let mut entries = self.entries.iter().rev().filter(|entry| entry.position.index <= index);
        let last = entries.find_map(|entry| {
            match entry.write.as_ref().filter(|write| write.digest.is_some())?.request.purpose() {
                Purpose::Write => Some(Some(entry.position)),
                Purpose::Restore => Some(None),
                Purpose::Verification | Purpose::Settlement => None,
            }
        });
        last.unwrap_or(self.trimmed_write)
    }

    /// Loses so many of the unsynced entries.
    pub fn lose_power(&mut self, lost: usize) {
        for entry in self.entries.split_off(self.entries.len() - lost) {
            entry.write.iter().for_each(|write| _ = self.table.remove(&write.id));
            self.confirmed.remove(&entry.position.index);
            self.acknowledged.remove(&entry.position.index);
        }
        self.unsynced = 0;
        self.has_rebooted = true;
        self.has_intent &= !self.durable.is_unsynced;
    }

    pub fn stored(&self) -> Stored {
        let mut history = self.start.map(History::new);
        history.iter_mut().for_each(|history| self.entries.iter().for_each(|entry| history.push(entry.position)));
        Stored { durable: self.durable.clone(), history, has_intent: self.has_intent, has_rebooted: self.has_rebooted }
    }
}
