//! Detects nodes that lost data (docs/operations/replicas.md#lost-data).
//!
//! A node keeps its epoch log beside its data, so both share the same fate. A new log, or one that went back, means an
//! empty or an older disk. The database records each node's log, and a node is compared with its record before it
//! counts as up. A node without a record has lost nothing: fencing may have been enabled just now.

use super::{Epoch, reports::FenceReport};
use crate::rules::ids::EpochLogId;

/// The identity and the highest epoch of a node's epoch log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EpochLog {
    /// Created with the log. `None` if the log or the node's software predates identities.
    pub id: Option<EpochLogId>,
    /// The highest epoch in it.
    pub highest: Option<Epoch>,
}

/// The complete report of a node's fence.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FenceState {
    /// The node's cluster and highest epoch.
    pub report: FenceReport,
    /// The node's log. `None` if it is unknown: there is no fence, or several machines answer under one name.
    pub log: Option<EpochLog>,
}

impl From<FenceReport> for FenceState {
    /// Converts a report without a log. An empty report may come from a node without a fence, so it contains no log.
    fn from(report: FenceReport) -> Self {
        let log = report.cluster.is_some().then_some(EpochLog { id: None, highest: report.highest });
        Self { report, log }
    }
}

/// The result of comparing a reported log with the recorded one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Continuity {
    /// The logs are equal.
    Same,
    /// The recorded log with newer entries, or the first log of this node. Record this one.
    Continued(EpochLog),
    /// A new log, or an older copy of the recorded one: the node has lost data. Record this one after the node's
    /// replicas were marked as outdated.
    Lost(EpochLog),
}

impl EpochLog {
    /// Compares a reported log with the record that was read before the node was queried. A later record may include
    /// epochs that the node accepted after its answer, and any log would look outdated.
    #[must_use]
    pub fn compare(self, recorded: Option<&EpochLog>) -> Continuity {
        let Some(recorded) = recorded else { return Continuity::Continued(self) };
        let is_another = match (&recorded.id, &self.id) {
            (Some(before), Some(now)) => before != now,
            // An identity is created with its log, never later.
            (None, Some(_)) => true,
            // Older software does not report the identity.
            (_, None) => false,
        };
        if is_another || self.highest < recorded.highest {
            return Continuity::Lost(self);
        }
        let now = EpochLog { id: self.id.or_else(|| recorded.id.clone()), highest: self.highest };
        if now == *recorded { Continuity::Same } else { Continuity::Continued(now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::epoch::Era;

    fn log(id: Option<&str>, highest: Option<i64>) -> EpochLog {
        let id = id.map(|id| id.parse().unwrap());
        EpochLog { id, highest: highest.map(|number| Epoch::new(Era(1), number).unwrap()) }
    }

    #[test]
    fn a_log_without_a_record_counts_as_complete() {
        for first in [log(None, None), log(Some("a"), None), log(Some("a"), Some(5)), log(None, Some(5))] {
            assert_eq!(first.clone().compare(None), Continuity::Continued(first));
        }
    }

    #[test]
    fn a_new_or_older_log_means_lost_data() {
        for (before, now) in [
            (log(Some("a"), Some(5)), log(Some("b"), None)),
            // The empty node has already accepted writes.
            (log(Some("a"), Some(5)), log(Some("b"), Some(9))),
            (log(Some("a"), None), log(Some("b"), None)),
            (log(Some("a"), Some(5)), log(Some("a"), Some(4))),
            (log(None, Some(5)), log(None, None)),
            (log(None, Some(5)), log(None, Some(4))),
            (log(None, Some(5)), log(Some("b"), Some(5))),
        ] {
            assert_eq!(now.clone().compare(Some(&before)), Continuity::Lost(now), "{before:?}");
        }
    }

    #[test]
    fn a_log_continues_across_elections_and_software_versions() {
        let before = log(Some("a"), Some(5));
        assert_eq!(before.clone().compare(Some(&before)), Continuity::Same);
        assert_eq!(log(None, Some(5)).compare(Some(&before)), Continuity::Same, "older software reports no identity");
        for now in [log(Some("a"), Some(6)), log(None, Some(6))] {
            assert_eq!(now.compare(Some(&before)), Continuity::Continued(log(Some("a"), Some(6))));
        }
    }

    #[test]
    fn an_empty_report_contains_no_log() {
        assert_eq!(FenceState::from(FenceReport::default()).log, None);
        let report = FenceReport { cluster: Some("c".parse().unwrap()), highest: None };
        assert_eq!(FenceState::from(report).log, Some(EpochLog::default()));
    }
}
