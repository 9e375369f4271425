//! Ends a copier's order that makes no progress, so that it is counted, backs off and frees its slot. The protocol takes that as a
//! cancelled call: replay and imports go on.

use super::Driver;
use crate::{
    engine::Error,
    findings::Kind,
    payload::Payload,
    progress::Activity,
    protocol::{Call, CallId, Claim, Event, Input, Replica, State},
    snapshot::attempts::{Attempt, Failure},
};
use quorate::rules::{inspection::Stall, sidecar::Condition};
use std::time::Duration;
use tokio::time::Instant;

/// How long an order waits while connections to the primary fail. Many repositories may queue behind it.
const CONNECTED_WITHIN: Duration = Duration::from_millis(750);
/// How long it waits for a message of the primary.
const HEARD_WITHIN: Duration = Duration::from_secs(10);
/// The same while that node sends: throttled replay can keep a message on its way for long.
const DELIVERED_WITHIN: Duration = Duration::from_secs(600);
/// How long the lag may stay the same. Above the longest backoff of a dropped replica, and the time of a vote.
const PROGRESS_WITHIN: Duration = Duration::from_secs(40);
/// A snapshot that fails after so long ends the order, even if it is the first.
const RETRIES_WITHIN: Duration = Duration::from_secs(5);
/// How long a snapshot may show no progress, beyond `export_timeout`.
const QUIET_MAX: Duration = Duration::from_secs(60);
const OUTRUN: &str = "the primary has trimmed its log during the import: raise --log-size, or free its disk";

/// What the task has seen of its replica's way back.
#[derive(Default)]
pub(super) struct CatchUp {
    order: Option<Order>,
    /// The snapshot that is being fetched or imported, with its ticket.
    snapshot: Option<(u64, Attempt)>,
    /// The last import, and the state that it has led to.
    imported: Option<(Attempt, State)>,
}

/// What this node's streams show of the primary's node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contact {
    Unreachable,
    Silent,
    Sending,
}

struct Order {
    call: CallId,
    claim: Claim,
    began: Instant,
    heard_at: Option<Instant>,
    progress_at: Instant,
    state: State,
    /// The last index that the primary has named as confirmed.
    goal: Option<u64>,
    least_lag: u64,
}

impl Order {
    /// Returns whether the state has changed. That is progress only if the replica gains on its primary.
    fn observe(&mut self, state: State) -> bool {
        if std::mem::replace(&mut self.state, state) == state {
            return false;
        }
        if let Some(position) = state.position() {
            let lag = self.goal.map(|goal| goal.saturating_sub(position.index));
            if lag.is_none_or(|lag| lag < self.least_lag) {
                self.least_lag = lag.unwrap_or(u64::MAX);
                self.progress_at = Instant::now();
            }
        }
        true
    }

    fn activity(&self) -> Activity {
        let awaited = match self.heard_at {
            Some(at) if at.elapsed() < Stall::AFTER => match self.least_lag {
                0 => "the primary to take it back as a member",
                _ if self.state.position().is_none() => "its next attempt to get a snapshot",
                _ => "its replay to gain on the primary",
            },
            _ => "a message from the primary",
        };
        Activity::CatchUp { awaited, progress_at: self.progress_at }
    }

    fn stall(&self, contact: Contact) -> Option<Failure> {
        let primary = self.claim.primary.as_ref()?;
        let silence = self.heard_at.unwrap_or(self.began).elapsed();
        let is_overdue = self.progress_at.elapsed() >= PROGRESS_WITHIN && silence < HEARD_WITHIN;
        let silence_max = if contact == Contact::Sending { DELIVERED_WITHIN } else { HEARD_WITHIN };
        if contact == Contact::Unreachable && silence >= CONNECTED_WITHIN {
            Some(Failure::Source(format!("it cannot connect to the primary {primary}")))
        } else if silence >= silence_max {
            Some(Failure::Source(format!("it has not heard from the primary {primary} for {} s", silence.as_secs())))
        } else {
            is_overdue
                .then(|| Failure::Target(format!("it has not gained on the primary {primary} for {PROGRESS_WITHIN:?}")))
        }
    }
}

impl Driver {
    /// What reports show if it takes long.
    pub(super) fn activity(&self) -> Option<Activity> {
        let CatchUp { order, snapshot, .. } = &self.catch_up;
        match (&self.in_service, snapshot, order) {
            // Quick writes must not hide a replay that does not gain.
            (Some(slow @ Activity::Service { began, .. }), ..) if began.elapsed() >= Stall::AFTER => Some(slow.clone()),
            (_, Some((_, attempt)), _) => Some(Activity::Snapshot(attempt.clone())),
            (.., Some(order)) => Some(order.activity()),
            (in_service, None, None) => in_service.clone(),
        }
    }

    /// Before the replica gets this event.
    pub(super) fn observe_catch_up(&mut self, event: &Event<Payload>, state: State) {
        let (from, confirmed) = match event {
            Event::Input(Input::Call(call, Call::CatchUp(route))) => {
                let now = Instant::now();
                self.shared.attempts.end_backoff(&self.path);
                self.catch_up.order = Some(Order {
                    call: *call,
                    claim: route.claim.clone(),
                    began: now,
                    heard_at: None,
                    progress_at: now,
                    state,
                    goal: None,
                    least_lag: u64::MAX,
                });
                return;
            }
            Event::Input(Input::Snapshot(ticket, None)) => return self.end_snapshot(*ticket, None),
            Event::Input(Input::Message(from, _)) => (from, None),
            Event::Message(from, _, standing) => (from, standing.confirmed),
            _ => return,
        };
        if let Some(order) = self.catch_up.order.as_mut().filter(|order| order.claim.primary.as_ref() == Some(from)) {
            order.heard_at = Some(Instant::now());
            order.goal = confirmed.map(|position| position.index);
        }
    }

    /// After each step. A replica with an order makes ten a second.
    pub(super) fn watch_catch_up(&mut self, replica: &Replica<Payload>) {
        let shared = &self.shared;
        let quiet = self.catch_up.snapshot.as_ref().map(|(_, attempt)| attempt.quiet_for());
        let no_data = |quiet: Duration| format!("its snapshot has made no visible progress for {} s", quiet.as_secs());

        let Some(order) = &mut self.catch_up.order else { return };
        let Some(caller) = self.callers.get(&order.call) else { return self.catch_up.order = None };
        let has_moved = order.observe(replica.state());
        let failure = if let Some(quiet) = quiet {
            // The primary has ended a silent export by then, so the import hangs.
            (quiet >= shared.options.export_timeout + QUIET_MAX).then(|| Failure::Target(no_data(quiet)))
        } else if let Some(failed) = shared.attempts.get(&self.path, order.claim.epoch)
            && (failed.at >= order.began || failed.is_resting())
            && (failed.is_persistent() || failed.at >= order.began + RETRIES_WITHIN)
        {
            Some(failed.last)
        } else if replica.execution().is_some() && !has_moved {
            // A write has a timeout of its own.
            None
        } else {
            order.stall(match &order.claim.primary {
                Some(primary) if shared.findings.has("", primary, Kind::Failing) => Contact::Unreachable,
                Some(primary) if shared.arrivals.is_sending(primary, HEARD_WITHIN) => Contact::Sending,
                _ => Contact::Silent,
            })
        };

        if let Some(failure) = failure {
            _ = caller.send(Err(Error::Stalled(failure.into())));
            self.catch_up.order = None;
        }
    }

    /// `None` during the backoff after a failure. The primary orders the import again.
    pub(super) fn begin_snapshot(&mut self, ticket: u64, claim: &Claim, state: State) -> Option<Attempt> {
        let shared = &self.shared;
        if let Some((attempt, imported)) = self.catch_up.imported.take()
            && (attempt.epoch, imported) == (claim.epoch, state)
        {
            shared.attempts.add_failure(&self.path, &attempt, Failure::Source(OUTRUN.to_owned()));
        }
        if shared.attempts.get(&self.path, claim.epoch).is_some_and(|failed| failed.is_backing_off()) {
            self.report_failed_snapshot();
            return None;
        }
        let attempt = Attempt::new(claim.epoch);
        self.catch_up.snapshot = Some((ticket, attempt.clone()));
        Some(attempt)
    }

    /// `imported` is the replica's state after a success.
    pub(super) fn end_snapshot(&mut self, ticket: u64, imported: Option<State>) {
        let Some((_, attempt)) = self.catch_up.snapshot.take_if(|(running, _)| *running == ticket) else { return };
        let Some(state) = imported else { return self.report_failed_snapshot() };
        self.shared.attempts.clear(&self.path);
        self.catch_up.imported = Some((attempt, state));
        if let Some(order) = &mut self.catch_up.order {
            order.least_lag = u64::MAX;
            order.progress_at = Instant::now();
        }
    }

    fn report_failed_snapshot(&self) {
        let failed = self.durable.fence.as_ref().and_then(|claim| self.shared.attempts.get(&self.path, claim.epoch));
        if let Some(failed) = failed.filter(|failed| failed.is_persistent()) {
            let text = format!("attempt {}: {}", failed.attempts, failed.last);
            self.shared.findings.set(&self.path, &self.shared.name, Condition::Failing(text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Position;
    use quorate::rules::ids::RepositoryId;

    #[test]
    fn replay_counts_as_progress_only_while_the_lag_shrinks() {
        let epoch = "1.1".parse().unwrap();
        let at = |index| State::At(Position { epoch, index, run: 0 });
        let began = Instant::now() - PROGRESS_WITHIN;
        let mut order = Order {
            call: CallId(1),
            claim: Claim { repository: RepositoryId(1), epoch, primary: "g1".parse().ok() },
            began,
            heard_at: None,
            progress_at: began,
            state: at(10),
            goal: Some(100),
            least_lag: 50,
        };
        assert!(matches!(order.stall(Contact::Silent), Some(Failure::Source(_))));
        assert_eq!(order.stall(Contact::Sending), None);

        order.heard_at = Some(Instant::now());
        order.observe(at(50));
        assert!(matches!(order.stall(Contact::Sending), Some(Failure::Target(_))));
        order.observe(at(51));
        assert_eq!(order.stall(Contact::Sending), None);
    }
}
