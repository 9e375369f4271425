//! When a catch-up has failed, and whose fault that is. Supervisors replace a primary that keeps failing as a source.

use super::State;
use quorate::rules::ids::Storage;
use std::time::Duration;

/// How long an order waits while connections to the primary fail. Many repositories may queue behind it.
const CONNECTED_WITHIN: Duration = Duration::from_millis(750);
/// How long it waits for a message of the primary.
pub(crate) const HEARD_WITHIN: Duration = Duration::from_secs(10);
/// The same while that node sends: throttled replay can keep a message on its way for long.
const DELIVERED_WITHIN: Duration = Duration::from_secs(600);
/// How long the lag may stay the same. Above the longest backoff of a dropped replica, and the time of a vote.
const PROGRESS_WITHIN: Duration = Duration::from_secs(40);
/// A snapshot that fails after so long ends the order, even if it is the first.
const RETRIES_WITHIN: Duration = Duration::from_secs(5);
/// How long a snapshot may show no progress, beyond `export_timeout`.
const QUIET_MAX: Duration = Duration::from_secs(60);

/// Why a snapshot or a catch-up has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// Another primary may succeed.
    #[error("{0}")]
    Source(String),
    #[error("{0}")]
    Target(String),
}

/// What this node's streams show of the primary's node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contact {
    Unreachable,
    Silent,
    Sending,
}

/// How close a replica has come to its primary.
pub(crate) struct Gain {
    pub(crate) state: State,
    /// The last index that the primary has named as confirmed.
    pub(crate) goal: Option<u64>,
    /// The smallest distance to `goal` since the order, or since the last import.
    pub(crate) least_lag: u64,
}

impl Gain {
    /// Returns whether the new state is progress, which it is only if the replica gains on its primary.
    pub(crate) fn observe(&mut self, state: State) -> bool {
        let has_changed = std::mem::replace(&mut self.state, state) != state;
        let Some(position) = state.position().filter(|_| has_changed) else { return false };
        let lag = self.goal.map(|goal| goal.saturating_sub(position.index));
        let has_gained = lag.is_none_or(|lag| lag < self.least_lag);
        if has_gained {
            self.least_lag = lag.unwrap_or(u64::MAX);
        }
        has_gained
    }
}

/// The last snapshot that a replica has failed to get.
pub(crate) struct FailedSnapshot {
    pub(crate) failure: Failure,
    /// The time from the order to the failure. `None`: it failed before the order.
    pub(crate) after: Option<Duration>,
    /// Whether the primary's writes must not pause again yet.
    pub(crate) is_resting: bool,
    /// Whether it is not taken for chance.
    pub(crate) is_persistent: bool,
}

/// What a replica has seen since a copier's order.
pub(crate) struct Observed<'a> {
    pub(crate) primary: &'a Storage,
    pub(crate) contact: Contact,
    /// The time without a message of the primary for this repository.
    pub(crate) silence: Duration,
    /// The time without progress, by [`Gain::observe`].
    pub(crate) stagnation: Duration,
    /// The time without progress of the running snapshot, if there is one.
    pub(crate) snapshot_quiet: Option<Duration>,
    pub(crate) failed: Option<FailedSnapshot>,
    /// Whether the service executes the same entry as at the last step.
    pub(crate) is_executing: bool,
}

/// `None`: the catch-up goes on.
pub(crate) fn blame(observed: Observed<'_>, export_timeout: Duration) -> Option<Failure> {
    let Observed { primary, contact, silence, .. } = observed;
    if let Some(quiet) = observed.snapshot_quiet {
        // The primary has ended a silent export by then, so the import hangs.
        return (quiet >= export_timeout + QUIET_MAX)
            .then(|| Failure::Target(format!("its snapshot has made no visible progress for {} s", quiet.as_secs())));
    }
    if let Some(failed) = observed.failed
        && (failed.after.is_some() || failed.is_resting)
        && (failed.is_persistent || failed.after >= Some(RETRIES_WITHIN))
    {
        return Some(failed.failure);
    }
    // A write has a timeout of its own.
    if observed.is_executing {
        return None;
    }

    let silence_max = if contact == Contact::Sending { DELIVERED_WITHIN } else { HEARD_WITHIN };
    if contact == Contact::Unreachable && silence >= CONNECTED_WITHIN {
        Some(Failure::Source(format!("it cannot connect to the primary {primary}")))
    } else if silence >= silence_max {
        Some(Failure::Source(format!("it has not heard from the primary {primary} for {} s", silence.as_secs())))
    } else {
        let is_overdue = observed.stagnation >= PROGRESS_WITHIN && silence < HEARD_WITHIN;
        is_overdue
            .then(|| Failure::Target(format!("it has not gained on the primary {primary} for {PROGRESS_WITHIN:?}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Position;

    #[test]
    fn replay_counts_as_progress_only_while_the_lag_shrinks() {
        let at = |index| State::At(Position { epoch: "1.1".parse().unwrap(), index, run: 0 });
        let mut gain = Gain { state: at(10), goal: Some(100), least_lag: 50 };
        assert_eq!([50, 51, 51].map(|index| gain.observe(at(index))), [false, true, false]);
    }

    #[test]
    fn silence_is_the_fault_of_the_primary_and_stagnation_that_of_the_replica() {
        let primary = &"g1".parse().unwrap();
        let blamed = |contact, silence, stagnation| {
            let observed = Observed {
                primary,
                contact,
                silence,
                stagnation,
                snapshot_quiet: None,
                failed: None,
                is_executing: false,
            };
            blame(observed, Duration::ZERO)
        };
        assert!(matches!(blamed(Contact::Silent, PROGRESS_WITHIN, PROGRESS_WITHIN), Some(Failure::Source(_))));
        assert_eq!(blamed(Contact::Sending, PROGRESS_WITHIN, PROGRESS_WITHIN), None);
        assert!(matches!(blamed(Contact::Sending, Duration::ZERO, PROGRESS_WITHIN), Some(Failure::Target(_))));
        assert_eq!(blamed(Contact::Sending, Duration::ZERO, Duration::ZERO), None);
    }
}
