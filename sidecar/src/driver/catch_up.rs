//! Ends a copier's order that makes no progress, so that it is counted, backs off and frees its slot. The protocol takes that as a
//! cancelled call: replay and imports go on.

use super::{Driver, error::Error};
use crate::{
    payload::Payload,
    protocol::{
        Call, CallId, Claim, Event, Input, Replica, State,
        blame::{Contact, FailedSnapshot, Failure, Gain, HEARD_WITHIN, Observed, blame},
    },
    reports::{attempt::Attempt, findings::Kind, progress::Activity},
};
use quorate::rules::{inspection::Stall, sidecar::Condition};
use tokio::time::Instant;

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

struct Order {
    call: CallId,
    claim: Claim,
    began: Instant,
    heard_at: Option<Instant>,
    progress_at: Instant,
    gain: Gain,
}

impl Order {
    fn activity(&self) -> Activity {
        let awaited = match self.heard_at {
            Some(at) if at.elapsed() < Stall::AFTER => match self.gain.least_lag {
                0 => "the primary to take it back as a member",
                _ if self.gain.state.position().is_none() => "its next attempt to get a snapshot",
                _ => "its replay to gain on the primary",
            },
            _ => "a message from the primary",
        };
        Activity::CatchUp { awaited, progress_at: self.progress_at }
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
                self.parts.transfers.attempts.end_backoff(&self.path);
                self.catch_up.order = Some(Order {
                    call: *call,
                    claim: route.claim.clone(),
                    began: now,
                    heard_at: None,
                    progress_at: now,
                    gain: Gain { state, goal: None, least_lag: u64::MAX },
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
            order.gain.goal = confirmed.map(|position| position.index);
        }
    }

    /// After each step. A replica with an order makes ten a second.
    pub(super) fn watch_catch_up(&mut self, replica: &Replica<Payload>) {
        let parts = &self.parts;
        let Some(order) = &mut self.catch_up.order else { return };
        let Some(caller) = self.callers.get(&order.call) else { return self.catch_up.order = None };
        let Some(primary) = &order.claim.primary else { return };
        let has_moved = order.gain.state != replica.state();
        if order.gain.observe(replica.state()) {
            order.progress_at = Instant::now();
        }

        let contact = if parts.findings.has("", primary, Kind::Failing) {
            Contact::Unreachable
        } else if parts.peers.arrivals.is_sending(primary, HEARD_WITHIN) {
            Contact::Sending
        } else {
            Contact::Silent
        };
        let failed = parts.transfers.attempts.get(&self.path, order.claim.epoch).map(|failed| FailedSnapshot {
            after: failed.at.checked_duration_since(order.began),
            is_resting: failed.is_resting(),
            is_persistent: failed.is_persistent(),
            failure: failed.last,
        });
        let observed = Observed {
            primary,
            contact,
            silence: order.heard_at.unwrap_or(order.began).elapsed(),
            stagnation: order.progress_at.elapsed(),
            snapshot_quiet: self.catch_up.snapshot.as_ref().map(|(_, attempt)| attempt.quiet_for()),
            failed,
            is_executing: replica.execution().is_some() && !has_moved,
        };
        if let Some(failure) = blame(observed, parts.options.export_timeout) {
            _ = caller.send(Err(Error::Stalled(failure.into())));
            self.catch_up.order = None;
        }
    }

    /// `None` during the backoff after a failure. The primary orders the import again.
    pub(super) fn begin_snapshot(&mut self, ticket: u64, claim: &Claim, state: State) -> Option<Attempt> {
        let parts = &self.parts;
        if let Some((attempt, imported)) = self.catch_up.imported.take()
            && (attempt.epoch, imported) == (claim.epoch, state)
        {
            parts.transfers.attempts.add_failure(&self.path, &attempt, Failure::Source(OUTRUN.to_owned()));
        }
        if parts.transfers.attempts.get(&self.path, claim.epoch).is_some_and(|failed| failed.is_backing_off()) {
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
        self.parts.transfers.attempts.clear(&self.path);
        self.catch_up.imported = Some((attempt, state));
        if let Some(order) = &mut self.catch_up.order {
            order.gain.least_lag = u64::MAX;
            order.progress_at = Instant::now();
        }
    }

    fn report_failed_snapshot(&self) {
        let failed =
            self.durable.fence.as_ref().and_then(|claim| self.parts.transfers.attempts.get(&self.path, claim.epoch));
        if let Some(failed) = failed.filter(|failed| failed.is_persistent()) {
            let text = format!("attempt {}: {}", failed.attempts, failed.last);
            self.parts.findings.set(&self.path, &self.parts.name, Condition::Failing(text));
        }
    }
}
