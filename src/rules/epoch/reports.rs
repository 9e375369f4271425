//! Detects a stale database: a restored backup that knows less than its nodes (docs/operations/restore.md).
//!
//! Each node's fence reports its cluster and the highest epoch that it accepted. If the database never issued an epoch
//! that high, an older backup has replaced it, and its next elections would reuse epochs. Then nothing is elected and
//! no write is acknowledged until a repair starts a new era.
//!
//! The last issued epoch is read after a report, never before: a node may learn of an epoch earlier than this
//! supervisor. A stale database stays stale until its era is raised, even if its epoch counter passes the reported
//! value: the epochs in between were issued twice.

use super::{ERA_MAX, Epoch, Given};
use crate::rules::backoff::Backoff;
use crate::rules::ids::{ClusterId, NodeId};
use std::{fmt, time::Duration};

/// Pauses before the database is read again, while nothing changes.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1)).at_once();
/// Highest plausible era, which a database reaches in the year 2089. Reports above it are ignored. The eras above it
/// remain for a repair after a node accepted an invented epoch of this era.
const PLAUSIBLE_ERA_MAX: i64 = ERA_MAX / 2;

/// The report of a node's fence, sent with each probe.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FenceReport {
    /// The node's cluster; `None` until it has accepted a request of one.
    pub cluster: Option<ClusterId>,
    /// The highest epoch that the node accepted for any repository.
    pub highest: Option<Epoch>,
}

impl FenceReport {
    /// Whether the node's fence belongs to another cluster. Its epochs then say nothing about this one.
    #[must_use]
    pub fn is_foreign(&self, here: &ClusterId) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster != here)
    }

    /// Returns the highest epoch, if a database can have issued it. A client that invents an epoch damages one
    /// repository on one node; it must not stop the whole cluster for ever.
    #[must_use]
    pub fn plausible_epoch(&self) -> Option<Epoch> {
        self.highest.filter(|epoch| epoch.era().0 <= PLAUSIBLE_ERA_MAX)
    }
}

/// An epoch that a node of this cluster accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reported {
    /// The node.
    pub node: NodeId,
    /// The epoch.
    pub epoch: Epoch,
}

impl Reported {
    /// Whether this epoch is higher than that of an earlier report.
    #[must_use]
    pub fn exceeds(&self, before: Option<&Reported>) -> bool {
        before.is_none_or(|before| self.epoch > before.epoch)
    }
}

/// A stale database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StaleDatabase {
    /// The highest epoch that a node accepted.
    pub reported: Reported,
    /// What the database had issued, read after that report.
    pub given: Given,
}

impl fmt::Display for StaleDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StaleDatabase { reported: Reported { node, epoch }, given } = self;
        if given.reaches(*epoch) {
            write!(f, "node {node} has accepted epoch {epoch} in an election that the database does not know")
        } else {
            write!(f, "node {node} has accepted epoch {epoch}, but the database has issued none above {given}")
        }
    }
}

/// The next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// None, until a higher epoch is reported or this supervisor registers again.
    Rest,
    /// Read the last issued epoch after this pause and pass it to [`EpochReports::read`].
    Read {
        /// Zero for the first read after a report.
        after: Duration,
    },
}

/// Compares the epochs that nodes report with those that the database has issued.
#[derive(Debug, Clone, Default)]
pub struct EpochReports {
    highest: Option<Reported>,
    /// What the database is known to have issued.
    given: Option<Given>,
    stale_database: Option<StaleDatabase>,
    /// Whether only a new era ends the stale state.
    needs_new_era: bool,
    retry: Option<Backoff>,
}

impl EpochReports {
    /// Continues from the result of a predecessor.
    #[must_use]
    pub fn resume(stale_database: Option<StaleDatabase>) -> Self {
        Self { needs_new_era: stale_database.is_some(), stale_database, ..Self::default() }
    }

    /// Records the highest epoch reported so far.
    pub fn observe(&mut self, reported: Option<&Reported>) {
        if let Some(reported) = reported.filter(|reported| reported.exceeds(self.highest.as_ref())) {
            self.highest = Some(reported.clone());
        }
    }

    /// Discards what was read, because the database may have been replaced: this supervisor registered again, or the
    /// database was down. A stale database may also have been replaced by a complete one.
    pub fn forget(&mut self) {
        (self.given, self.needs_new_era, self.retry) = (None, false, None);
    }

    /// Returns why the database is stale; `None` if it is not known to be.
    #[must_use]
    pub fn stale_database(&self) -> Option<&StaleDatabase> {
        self.stale_database.as_ref()
    }

    /// Returns the highest reported epoch, if the database is known to have issued it.
    #[must_use]
    pub fn reached(&self) -> Option<Epoch> {
        let highest = self.highest.as_ref()?.epoch;
        self.given.is_some_and(|given| given.reaches(highest)).then_some(highest)
    }

    /// Returns the next action. While nothing changes there is none.
    #[must_use]
    pub fn next(&self) -> Next {
        let must_read = self.stale_database.is_some() || (self.highest.is_some() && self.reached().is_none());
        if must_read { Next::Read { after: self.retry.unwrap_or(RETRY).next() } } else { Next::Rest }
    }

    /// Records that the database does not know an election of its present era, although it has issued higher epochs: it is
    /// stale until its era is raised. Returns whether [`stale_database`](Self::stale_database) changed.
    pub fn miss(&mut self, reported: Reported, given: Given) -> bool {
        let is_new = self.stale_database.is_none();
        if is_new {
            self.stale_database = Some(StaleDatabase { reported, given });
        }
        self.needs_new_era = true;
        is_new
    }

    /// Records what the database has issued, read after all observed reports; `None` if it did not answer. Returns
    /// whether [`stale_database`](Self::stale_database) changed.
    pub fn read(&mut self, given: Option<Given>) -> bool {
        self.retry.get_or_insert(RETRY).pause();
        let (Some(given), Some(highest)) = (given, &self.highest) else { return false };
        self.given = Some(given);
        let raised =
            self.stale_database.as_ref().is_none_or(|known| !self.needs_new_era || given.era > known.given.era);
        let now = if given.reaches(highest.epoch) && raised {
            (self.retry, self.needs_new_era) = (None, false);
            None
        } else {
            self.needs_new_era = true;
            // Kept from the first detection: a new era must be above it.
            let issued = self.stale_database.as_ref().map_or(given, |known| known.given);
            // The node with the highest epoch may agree with the database.
            let witness = self.stale_database.as_ref().filter(|_| issued.reaches(highest.epoch));
            Some(StaleDatabase { reported: witness.map_or(highest, |known| &known.reported).clone(), given: issued })
        };
        let changed = self.stale_database != now;
        self.stale_database = now;
        changed
    }
}

#[cfg(test)]
#[path = "reports_tests.rs"]
mod tests;
