//! How far a replica's doubt goes, and what ends it without a snapshot (rules 14 and 16 to 18).
//!
//! Invariants: the extent only grows until the doubt ends; a doubt ends by the service's position only when the log has reached it.

use super::{Applied, Evidence, Executed, Execution, History, Position, Testimony};
use serde::{Deserialize, Serialize};

/// The digest of a write that the primary has applied without learning its response. Any success on a replica matches it.
pub(super) const ANY_RESPONSE: u64 = u64::MAX;
/// The result of a settlement on a primary without digests. No replica matches it, so one side imports the other's data.
const MAY_HAVE_CHANGED: u64 = 1;

/// What a doubt is about. The gravest sorts last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Extent {
    /// Whether the service has applied the one write after the end of the log.
    NextWrite,
    /// The log may have lost its unsynced end, whose writes the service has.
    LogEnd,
    /// The data has all that the replica has confirmed, and perhaps an import, a restore, or its own result of a later write.
    Unconfirmed,
    /// The data itself may be damaged.
    Data,
}

/// What a replica says about itself with each message, beside its [`State`](super::State).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// A position that every in-sync replica has had. One that is not there now has an older disk.
    #[serde(default)]
    pub confirmed: Option<Position>,
    /// `None` unless it has a log and is in doubt.
    #[serde(default)]
    pub(super) doubt: Option<Doubted>,
    /// `None` from a peer before version 4, whose format has no room for it.
    #[serde(skip)]
    pub testimony: Option<Testimony>,
}

impl Standing {
    pub(crate) fn with(self, testimony: Option<Testimony>) -> Self {
        Self { testimony, ..self }
    }

    /// That of a replica whose digests say nothing about this one's.
    pub(crate) fn without_digest(self) -> Self {
        self.with(self.testimony.map(|testimony| Testimony { digest: None, ..testimony }))
    }
}

/// The details of [`State::Doubtful`](super::State::Doubtful).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Doubted {
    pub(super) extent: Extent,
    pub(super) log_head: Position,
    pub(super) inspection: Inspection,
}

impl Doubted {
    /// The position that its data has at least.
    pub(super) fn reached(self) -> Position {
        self.service_position().unwrap_or(self.log_head)
    }

    /// The position that its data has exactly.
    pub(super) fn service_position(self) -> Option<Position> {
        match self.inspection {
            Inspection::Found(position) if self.extent <= Extent::LogEnd => Some(position),
            _ => None,
        }
    }

    /// Whether a primary with this log has the entries that the service has applied and the replica's log lacks.
    pub(super) fn can_refill_from(self, history: &History) -> bool {
        history.contains(self.log_head) && self.service_position().is_some_and(|position| history.contains(position))
    }
}

/// The progress of [`Action::Inspect`](super::Action::Inspect).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Inspection {
    /// None is needed, or it has shown nothing.
    None,
    Due,
    Running,
    /// The data is that of this position.
    Found(Position),
}

impl Inspection {
    /// Whether a handler may still change the data. No import, removal or new history begins then.
    pub(super) fn is_pending(self) -> bool {
        matches!(self, Inspection::Due | Inspection::Running)
    }
}

impl Applied {
    /// The position of the data, for a log that ends at `head`. `None`: the two accounts do not fit.
    pub(super) fn position(self, head: Position) -> Option<Position> {
        match self.stored {
            Some(stored) if stored > head => Some(stored).filter(|stored| stored.index > head.index),
            _ => self.is_consistent().then_some(head),
        }
    }

    /// Whether the service has applied the write at this position, which follows the log. `None`: the two accounts do not fit.
    #[must_use]
    pub fn includes(self, next: Position) -> Option<bool> {
        if self.stored == Some(next) { Some(true) } else { self.is_consistent().then_some(false) }
    }

    /// A missing position proves nothing unless the one before was stored: the service or its sidecar may have been older versions.
    fn is_consistent(self) -> bool {
        self.logged.is_some() && self.stored == self.logged
    }

    /// The service's position, if that is before a write for which it has reported success.
    #[must_use]
    pub fn loss(self) -> Option<Position> {
        let logged = self.logged?;
        self.stored.filter(|stored| (stored.epoch, stored.index) < (logged.epoch, logged.index))
    }
}

impl<B> Evidence<B> {
    /// What an ambiguous status amounts to, with the request that is logged in place of the write.
    pub(super) fn outcome(self, response: B, execution: Execution) -> (Executed<B>, Option<B>) {
        match self {
            Evidence::Position { is_applied: true } => {
                (Executed::Applied { response, digest: execution.expected.unwrap_or(ANY_RESPONSE) }, None)
            }
            Evidence::Position { is_applied: false } => (Executed::Failed(response), None),
            Evidence::Comparison { request, digest } if execution.expected.is_none() => {
                (Executed::Applied { response, digest: digest.unwrap_or(MAY_HAVE_CHANGED) }, Some(request))
            }
            Evidence::Comparison { .. } | Evidence::None => (Executed::Crashed, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_counts_only_if_it_is_the_last_write_of_the_log_or_beyond_its_end() {
        let at = |index, run| Some(Position { epoch: "1.1".parse().unwrap(), index, run });
        for (what, stored, logged, position, shows_loss) in [
            ("the write was not applied", at(4, 1), at(4, 1), at(5, 1), false),
            ("it was applied", at(6, 1), at(4, 1), at(6, 1), false),
            ("no write since an import", None, None, None, false),
            ("the position of the import's source", at(2, 9), None, None, false),
            ("another branch", at(5, 2), at(5, 1), None, false),
            ("positions are new to the service", None, at(4, 1), None, false),
            ("the service is not durable", at(3, 1), at(4, 1), None, true),
        ] {
            let applied = Applied { stored, logged };
            assert_eq!(
                (applied.position(at(5, 1).unwrap()), applied.loss().is_some()),
                (position, shows_loss),
                "{what}"
            );
        }
    }
}
