//! A replica under another node's claim: it reports to the primary, joins it for a copier, and imports on a supervisor's order.
//!
//! Rules 8, 11 and 12. Invariants: the copier gets its response only after the replica has joined and has reached the position that the
//! primary named; no import begins without an order under the present claim.

use super::{
    CallId, Claim, Effect, Entry, Kind, Position, Refusal, Round, Route, SnapshotHeader, Standing, State, Status,
    WINDOW,
    io::Step,
    local::{Local, Task},
};
use quorate::rules::time::Timestamp;
use std::time::Duration;

/// The interval at which a replica asks to join.
const JOIN_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Backup {
    /// The latest message of the primary.
    round: Option<Round>,
    /// What the primary has, while it takes over.
    recovering: Option<State>,
    has_gap: bool,
    /// The last status that the primary has got. `None`: it waits for one.
    reported: Option<(Status, Standing)>,
    /// Its state when the last message came, if the status after that message's first entry is response enough.
    quiet_in: Option<State>,
    order: Option<Order>,
    fetch: Option<Fetch>,
    removal: Option<Removal>,
}

struct Removal {
    call: CallId,
    has_begun: bool,
}

/// A copier's call.
struct Order {
    call: CallId,
    ticket: u64,
    route: Route,
    /// The primary's position when this replica joined.
    joined_at: Option<Position>,
    ask_at: Timestamp,
}

/// A snapshot that was asked for, and whose import has not begun.
struct Fetch {
    ticket: u64,
    header: Option<SnapshotHeader>,
}

impl Backup {
    pub(super) fn is_idle(&self) -> bool {
        self.order.is_none() && self.fetch.is_none() && self.removal.is_none()
    }

    /// Ends what was begun under an earlier claim.
    pub(super) fn end<B>(self, step: &mut Step<B>) {
        for call in self.order.map(|order| order.call).into_iter().chain(self.removal.map(|removal| removal.call)) {
            step.emit(Effect::Refuse(call, Refusal::Interrupted));
        }
        if let Some(fetch) = self.fetch {
            step.emit(Effect::DropSnapshot(fetch.ticket));
        }
    }

    pub(super) fn receive<B: Clone>(
        &mut self,
        step: &mut Step<B>,
        local: &mut Local<B>,
        claim: &Claim,
        kind: Kind<Vec<Entry<B>>>,
        standing: Option<Standing>,
    ) {
        self.quiet_in = None;
        match kind {
            Kind::Recover { round, state } if self.is_latest(round) => {
                (self.round, self.recovering, self.reported) = (Some(round), Some(state), None);
            }
            Kind::Append { round, after, entries, record } => {
                // Reads wait for a new round, and a busy replica must show that it is there.
                if self.round == Some(round) && record.is_none() && !local.is_busy() {
                    self.quiet_in = Some(local.state());
                }
                if self.is_latest(round) {
                    (self.round, self.recovering, self.reported) = (Some(round), None, None);
                }
                if self.fetch.is_none() {
                    local.receive(step, entries);
                }
                let is_own = |position: &Position| local.certain().is_some_and(|history| history.contains(*position));
                local.confirmed = local.confirmed.max(standing.and_then(|primary| primary.confirmed).filter(is_own));
                self.has_gap = local.received().is_some_and(|received| received.index < after);
                let record = record.map(|generation| (claim.epoch, generation));
                if record > local.durable.recorded {
                    local.persist(step, |durable| durable.recorded = record);
                }
            }
            Kind::Joined { ticket, position } => {
                if let Some(order) = self.order.as_mut().filter(|order| order.ticket == ticket) {
                    order.joined_at = Some(position);
                }
            }
            Kind::Upheld(dissent) if local.durable.dissent == Some(dissent) && local.is_still() => {
                local.end_doubt(step)
            }
            Kind::Recover { .. }
            | Kind::Upheld(_)
            | Kind::Status(_)
            | Kind::Tail(_)
            | Kind::Join { .. }
            | Kind::Superseded => {}
        }
    }

    fn is_latest(&self, round: Round) -> bool {
        self.round.is_none_or(|known| known.run != round.run || known.number <= round.number)
    }

    pub(super) fn catch_up<B: Clone>(&mut self, step: &mut Step<B>, local: &mut Local<B>, call: CallId, route: Route) {
        let order = Order { call, ticket: local.new_id(), route, joined_at: None, ask_at: step.now };
        if let Some(earlier) = self.order.replace(order) {
            step.emit(Effect::Refuse(earlier.call, Refusal::Interrupted));
        }
    }

    pub(super) fn forget(&mut self, call: CallId) {
        self.order.take_if(|order| order.call == call);
        self.removal.take_if(|removal| removal.call == call);
    }

    pub(super) fn remove<B>(&mut self, step: &mut Step<B>, call: CallId) {
        let removal = Some(Removal { call, has_begun: false });
        std::mem::replace(self, Backup { removal, ..Backup::default() }).end(step);
    }

    pub(super) fn removed<B>(&mut self, step: &mut Step<B>, has_succeeded: bool) {
        if let Some(Removal { call, .. }) = self.removal.take_if(|removal| removal.has_begun) {
            step.emit(if has_succeeded {
                Effect::Done(call)
            } else {
                Effect::Refuse(call, Refusal::ServiceUnavailable)
            });
        }
    }

    pub(super) fn import<B: Clone>(&mut self, step: &mut Step<B>, local: &mut Local<B>, claim: Claim, replaces: State) {
        if self.removal.is_none() && !self.is_importing(local) && local.state() == replaces {
            let ticket = local.new_id();
            self.fetch = Some(Fetch { ticket, header: None });
            step.emit(Effect::FetchSnapshot(ticket, claim));
        }
    }

    pub(super) fn snapshot(&mut self, ticket: u64, header: Option<SnapshotHeader>) {
        if self.fetch.take_if(|fetch| fetch.ticket == ticket).is_some() && header.is_some() {
            self.fetch = Some(Fetch { ticket, header });
        }
    }

    fn is_importing<B>(&self, local: &Local<B>) -> bool {
        self.fetch.is_some() || matches!(local.task, Some(Task::Import { .. }))
    }

    pub(super) fn advance<B: Clone>(&mut self, step: &mut Step<B>, local: &mut Local<B>, claim: &Claim) {
        if let Some(removal) = self.removal.as_mut().filter(|removal| !removal.has_begun && local.is_still()) {
            removal.has_begun = true;
            local.remove(step);
        }
        if let Some(Fetch { ticket, header: Some(header) }) = self.fetch
            && local.is_still()
        {
            self.fetch = None;
            local.import(step, ticket, header);
        }
        self.report(step, local, claim);
        let Some((order, primary)) = self.order.as_mut().zip(claim.primary.as_ref()) else { return };
        if order.joined_at.zip(local.certain()).is_some_and(|(position, history)| history.contains(position)) {
            step.emit(Effect::Done(order.call));
            self.order = None;
        } else if step.repeats(&mut order.ask_at, || JOIN_INTERVAL) {
            step.send(primary, claim, Kind::Join { ticket: order.ticket, route: order.route.clone() });
        }
    }

    /// Responds to the primary, and tells it of each change.
    fn report<B: Clone>(&mut self, step: &mut Step<B>, local: &Local<B>, claim: &Claim) {
        let Some((round, primary)) = self.round.zip(claim.primary.as_ref()) else { return };
        if self.quiet_in == Some(local.state()) && matches!(local.task, Some(Task::Replay(_))) {
            return;
        }
        let status = Status {
            round,
            state: local.state(),
            received: local.received().map_or(0, |received| received.index),
            has_gap: self.has_gap,
            is_importing: self.is_importing(local),
            lacks_service: local.lacks_service,
            recorded: local
                .durable
                .recorded
                .filter(|(epoch, _)| *epoch == claim.epoch)
                .map(|(_, generation)| generation),
            dissent: local.durable.dissent,
        };
        let report = Some((status, local.standing()));
        // A primary that takes over would miss the write in progress.
        if self.reported == report || (self.recovering.is_some() && local.is_busy()) {
            return;
        }
        self.reported = report;
        let tail = self.recovering.and_then(State::position).zip(local.certain());
        let tail = tail.filter(|(theirs, history)| history.contains(*theirs) && history.head() != *theirs);
        let kind = tail.map_or(Kind::Status(status), |(theirs, history)| {
            Kind::Tail(theirs.index + 1..history.head().index.min(theirs.index + WINDOW) + 1)
        });
        step.send(primary, claim, kind);
    }
}
