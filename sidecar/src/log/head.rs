//! The record of a repository that changes with each entry.

use super::size;
use crate::{
    payload::{Comparison, Installation, Payload, purpose},
    protocol::{Entry, Extent, History, Position, Provenance, Purpose},
};
use quorate::rules::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum number of earlier logs that a removal deletes. Older ones only expire.
const REPLACED_MAX: usize = 64;

/// Which log a repository has, and its positions.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) log: u64,
    pub(super) history: Option<History>,
    pub(super) has_intent: bool,
    /// The size of all entries that it has ever had.
    pub(super) bytes: u64,
    /// The time of its first entry, or of its last verification.
    pub(crate) verified: Option<Duration>,
    /// Its earlier logs, of which records may be left.
    #[serde(default)]
    pub(super) replaced: Vec<u64>,
    /// Changes only together with the [`Durable`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) extent: Option<Extent>,
    /// For [`Context::confirmed`](crate::protocol::Context::confirmed).
    #[serde(default)]
    pub(crate) confirmed: Option<Position>,
    /// For [`Context::acknowledged`](crate::protocol::Context::acknowledged).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) acknowledged: Option<Position>,
    /// It is stored with the `Durable`, which changes less often. A release without it drops it there, so it is never outdated.
    #[serde(skip)]
    pub(crate) provenance: Option<Box<Provenance>>,
    /// For [`Applied::logged`](crate::protocol::Applied::logged).
    #[serde(default)]
    pub(crate) last_write: Option<Position>,
    /// Whether the service has stored the position of that write, so that a missing one shows lost data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_position: bool,
    /// The time of its last successful write or import.
    #[serde(default)]
    pub(crate) changed: Option<Duration>,
    /// The position after which it has logged only takeovers and verifications. `None`: its last entry may have changed the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unchanged_since: Option<Position>,
    /// Where its last log ended, while it has none and the service still has that data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) left_over: Option<Position>,
    /// Its digest is too slow for samples. It is tried again at this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unsampled_until: Option<Duration>,
    /// Whether it was outvoted only about a write that has failed, so that its data is not worth keeping.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_lost_settlement: bool,
    /// Whether its digest has differed from the primary's. Between two replicas that does not show which one is right.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_other_digest: bool,
    /// Whether the service has had a write, a restore or an import since the last removal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_data: bool,
    /// The installation of the service under which its data is known to equal the primary's. Under another one it is due for a verification.
    #[serde(default, skip_serializing_if = "Installation::is_first")]
    pub(crate) compared_in: Installation,
}

impl Head {
    /// Notes the next entry.
    pub(super) fn push(&mut self, now: Timestamp, entry: &Entry<Payload>) {
        if let Some(history) = &mut self.history {
            history.push(entry.position);
        }
        self.bytes += size(entry);
        self.has_intent = false;
        self.verified.get_or_insert(now.0);

        // Failed writes and settlements count as changes, because their handlers have run.
        let keeps_data = entry.write.as_ref().is_none_or(|write| purpose(&write.request) == Purpose::Verification);
        self.unchanged_since = keeps_data.then(|| self.unchanged_since.unwrap_or(entry.previous));

        let Some(write) = &entry.write else { return };
        match purpose(&write.request) {
            // Also if it has failed, or each call would start another.
            Purpose::Verification if matches!(Comparison::of(&write.request), Comparison::Verification) => {
                self.verified = Some(now.0)
            }
            Purpose::Write if write.digest.is_some() => {
                self.last_write = Some(entry.position);
                self.has_data = true;
                self.changed = Some(now.0);
            }
            Purpose::Restore => {
                self.last_write = None;
                self.has_data = true;
                self.changed = Some(now.0);
            }
            _ => {}
        }
    }

    /// Begins the log with this number.
    pub(super) fn reset(&mut self, log: u64, start: Option<Position>) {
        let mut replaced = std::mem::take(&mut self.replaced);
        replaced.extend(self.history.is_some().then_some(self.log));
        replaced.drain(..replaced.len().saturating_sub(REPLACED_MAX));
        let Head { extent, changed, unsampled_until, has_data, compared_in, .. } = *self;
        *self = Head {
            log,
            history: start.map(History::new),
            left_over: self.data_position().filter(|_| start.is_none()),
            provenance: self.provenance.take(),
            replaced,
            extent,
            changed,
            unsampled_until,
            has_data,
            compared_in,
            ..Head::default()
        };
    }

    /// Also of a former repository at this path.
    pub(crate) fn data_position(&self) -> Option<Position> {
        self.history.as_ref().map(History::head).or(self.left_over)
    }

    pub(crate) fn has_intent(&self) -> bool {
        self.has_intent
    }

    pub(crate) fn index(&self) -> u64 {
        self.history.as_ref().map_or(0, |history| history.head().index)
    }
}
