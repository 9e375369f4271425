//! What is cached and for how long, what a change invalidates, and which reads may be shared (docs/concepts/coordination.md#caches).
//!
//! While the change feed is connected, a cached answer is as good as a read, for at most `ttl` after the last successful check of
//! the feed. The age is taken at the lookup, so a suspended process serves nothing old. While the database is down no primary can
//! change, so cached answers are served for `failsafe_ttl` and marked `Failsafe`.
//!
//! If a change is reported during a read, the read may have seen the old state. It still answers the callers that wait for it, but
//! later callers read again, and its result is not cached.

use super::{
    election::Target,
    ids::{NodeId, RelativePath, VirtualStorage},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// When a cached answer may be served.
#[doc(hidden)]
pub mod lookup {
    pub use super::{CacheTtls, Freshness, Source};
}
#[doc(hidden)]
pub mod in_flight {
    pub use super::{InFlightRead, InFlightReads, ReadRole};
}
/// What a change report covers, and access counts of a cache.
#[doc(hidden)]
pub mod replicas {
    pub use super::{Counts, Scope};
}

/// Whether a cached answer is acceptable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Freshness {
    /// A cached answer is acceptable while the change feed keeps the cache fresh. The default.
    #[default]
    Cached,
    /// Always read the database.
    Latest,
}

/// Where an answer comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// Read from the database for this lookup or a concurrent one.
    Fresh,
    /// Cached; the change feed keeps the cache fresh.
    Memory,
    /// Cached, and the database is down. Reads may use it; no write is acknowledged until the database is back.
    Failsafe,
    /// Read from a stale database: the nodes know of later elections, so an older backup was restored. No primary is
    /// elected and no write is acknowledged until an operator repairs it.
    Behind,
}

impl Source {
    /// The name, as a metric's label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Source::Fresh => "fresh",
            Source::Memory => "memory",
            Source::Failsafe => "failsafe",
            Source::Behind => "behind",
        }
    }
}

/// How long cached answers are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheTtls {
    /// Maximum time since the last successful check of the change feed.
    pub ttl: Duration,
    /// The same while the database is known to be down.
    pub failsafe_ttl: Duration,
}

impl From<Duration> for CacheTtls {
    /// The same limit whether the database is down or not.
    fn from(ttl: Duration) -> Self {
        CacheTtls { ttl, failsafe_ttl: ttl }
    }
}

impl CacheTtls {
    /// How an answer may be served, `age` after the last successful check of the change feed. `heard`: the feed has
    /// been connected since then. `down`: the database is known to be down. `None`: cached answers may not be served.
    #[must_use]
    pub fn source(&self, age: Duration, heard: bool, down: bool) -> Option<Source> {
        if heard && age < self.ttl {
            Some(Source::Memory)
        } else if down && age < self.failsafe_ttl {
            Some(Source::Failsafe)
        } else {
            None
        }
    }
}

/// The repositories that a change report covers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// One repository.
    Repository(VirtualStorage, RelativePath),
    /// Those that had their primary on this node. Only their primaries may have changed.
    LedBy(NodeId),
    /// All of a virtual storage.
    VirtualStorage(VirtualStorage),
    /// All repositories.
    Everything,
}

impl Scope {
    /// Whether the report may be about `target`. Reports name paths, so each may be about a repository known only by
    /// its id; and the primary of a target is not known here, so `LedBy` covers its whole virtual storage.
    pub(crate) fn may_cover(&self, target: &Target) -> bool {
        let Target::Path(virtual_storage, path) = target else { return true };
        match self {
            Scope::Repository(of, changed) => (virtual_storage, path) == (of, changed),
            Scope::LedBy(node) => *virtual_storage == node.virtual_storage,
            Scope::VirtualStorage(of) => virtual_storage == of,
            Scope::Everything => true,
        }
    }
}

/// Cache accesses of one virtual storage. The names are Praefect's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Counts {
    /// Lookups answered from the cache.
    pub hit: u64,
    /// Lookups that read the database or waited for another caller's read.
    pub miss: u64,
    /// Entries stored.
    pub populate: u64,
    /// Entries removed: invalidated or evicted.
    pub evict: u64,
}

impl Counts {
    /// The difference to an earlier reading.
    #[must_use]
    pub fn since(self, earlier: Counts) -> Counts {
        Counts {
            hit: self.hit.saturating_sub(earlier.hit),
            miss: self.miss.saturating_sub(earlier.miss),
            populate: self.populate.saturating_sub(earlier.populate),
            evict: self.evict.saturating_sub(earlier.evict),
        }
    }

    pub(crate) fn add(&mut self, more: Counts) {
        self.hit = self.hit.saturating_add(more.hit);
        self.miss = self.miss.saturating_add(more.miss);
        self.populate = self.populate.saturating_add(more.populate);
        self.evict = self.evict.saturating_add(more.evict);
    }
}

/// A read in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct InFlightRead {
    target: Target,
    number: u64,
}

impl InFlightRead {
    /// The repository that is read.
    #[must_use]
    pub fn target(&self) -> &Target {
        &self.target
    }
}

/// Whether a caller reads or waits. `W` is a handle for waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub enum ReadRole<W> {
    /// Read, then call [`InFlightReads::end`].
    Lead(InFlightRead),
    /// Another caller is reading.
    Join(W),
}

/// All reads in progress.
#[derive(Debug)]
#[doc(hidden)]
pub struct InFlightReads<W> {
    open: BTreeMap<Target, (u64, W)>,
    last_number: u64,
}

impl<W> Default for InFlightReads<W> {
    fn default() -> Self {
        Self { open: BTreeMap::new(), last_number: 0 }
    }
}

impl<W: Clone> InFlightReads<W> {
    /// Starts a read or joins one. `wait` makes the handle for callers that wait, if this caller has to read.
    pub fn board(&mut self, target: &Target, wait: impl FnOnce() -> W) -> ReadRole<W> {
        if let Some((_, waiting)) = self.open.get(target) {
            return ReadRole::Join(waiting.clone());
        }
        self.last_number = self.last_number.saturating_add(1);
        self.open.insert(target.clone(), (self.last_number, wait()));
        ReadRole::Lead(InFlightRead { target: target.clone(), number: self.last_number })
    }

    /// Ends a read. Returns whether its result may be cached: no change was reported since it began.
    pub fn end(&mut self, flight: &InFlightRead) -> bool {
        let current = self.open.get(&flight.target).is_some_and(|(number, _)| *number == flight.number);
        if current {
            self.open.remove(&flight.target);
        }
        current
    }

    /// Applies a change report.
    pub fn forget(&mut self, scope: &Scope) {
        self.open.retain(|target, _| !scope.may_cover(target));
    }
}

#[cfg(test)]
#[path = "cache_tests.rs"]
mod tests;
