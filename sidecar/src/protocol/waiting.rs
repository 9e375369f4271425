//! What the calls of a repository wait for. Only reports depend on it.

use super::{Purpose, Replica, local::Task, replica::Role};
use quorate::rules::time::Timestamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    Takeover,
    Export,
    Digest,
    EarlierWrite,
    Replicas,
    Database,
    /// Anything else that keeps a call in the queue.
    Turn,
}

/// The work of a primary that holds calls up, or would.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wait {
    pub(crate) awaited: Awaited,
    /// From when on a call waits for it. `None`: none does, except the one that the service executes.
    pub(crate) from: Option<Timestamp>,
    /// The deadline of the oldest unconfirmed position, which changes when that is confirmed.
    pub(crate) oldest: Option<Timestamp>,
}

impl<B: Clone> Replica<B> {
    /// `None`: nothing holds a call up.
    pub(crate) fn wait(&self, now: Timestamp) -> Option<Wait> {
        let Role::Primary(primary) = &self.role else {
            let is_waiting = matches!(self.role, Role::Takeover(_)) || self.queue.len() > 0;
            return is_waiting.then_some(Wait { awaited: Awaited::Takeover, from: Some(now), oldest: None });
        };
        let confirmation = &primary.confirmation;
        let is_unconfirmed = confirmation.backlog(self.local.certain()?.head().index) > 0;
        let has_queue = !self.queue.writes.is_empty();

        let awaited = match &self.local.task {
            // Reads go on during an export, and must not count as progress of the writes.
            Some(Task::Export(_)) => {
                let is_waiting = has_queue || confirmation.is_overdue(now);
                return Some(Wait { awaited: Awaited::Export, from: is_waiting.then_some(now), oldest: None });
            }
            _ if is_unconfirmed => {
                let awaited = if confirmation.awaits_database(now) { Awaited::Database } else { Awaited::Replicas };
                // Until a write is due, the replicas' services execute it.
                let oldest = confirmation.next_due();
                let from = if has_queue || confirmation.waiters() > 1 { Some(now) } else { oldest };
                return Some(Wait { awaited, from, oldest });
            }
            Some(Task::Write { write, .. }) if (self.local.purpose)(&write.request) == Purpose::Verification => {
                Awaited::Digest
            }
            Some(Task::Write { .. }) => Awaited::EarlierWrite,
            _ if has_queue => Awaited::Turn,
            _ => return None,
        };
        Some(Wait { awaited, from: (has_queue || confirmation.waiters() > 0).then_some(now), oldest: None })
    }
}
