//! A replica under another node's claim: it reports to the primary, joins it for a copier, and imports on a supervisor's order.
//!
//! Rules 8, 11, 12 and 19. Invariants: the copier gets its response only after the replica has joined and has reached the position that the
//! primary named; no import begins without an order under the present claim.

use super::{
    Action, CallId, Claim, Effect, Entry, Kind, Position, Refusal, Round, Route, SnapshotHeader, Standing, State,
    Status, Survivor, WINDOW,
    io::Step,
    local::{Local, Task},
};
use quorate::rules::time::Timestamp;
use std::time::Duration;

/// The interval at which a replica asks to join.
const JOIN_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Backup {
    /// The round of the primary's latest message. `None`: none has come under this claim.
    round: Option<Round>,
    /// What the primary has, while it takes over.
    recovering: Option<State>,
    /// Whether that primary is not current, so that it compares the replicas' data.
    is_compared: bool,
    /// Whether entries before that message did not arrive.
    has_gap: bool,
    /// The last status that the primary has got. `None`: it waits for one.
    reported: Option<(Status, Standing)>,
    /// Its state when the last message came, if the status after that message's first entry is response enough.
    quiet_in: Option<State>,
    /// The copier's call. A later one replaces it.
    order: Option<Order>,
    /// The next import. No entry is taken meanwhile.
    fetch: Option<Fetch>,
    /// The order to delete the data. No entry is taken meanwhile, and no import begins.
    removal: Option<Removal>,
}

struct Removal {
    call: CallId,
    ticket: u64,
    stage: Stage,
}

#[derive(PartialEq, Eq)]
enum Stage {
    Ordered,
    /// The primary has yet to say what survives.
    Asked,
    Answered(Box<Survivor>),
    /// The copy was kept.
    Released,
    /// The service deletes the data.
    Begun,
}

/// A copier's call.
struct Order {
    call: CallId,
    /// Names this order in the messages to and from the primary.
    ticket: u64,
    route: Route,
    /// The primary's position when this replica joined.
    joined_at: Option<Position>,
    /// When it next asks to join.
    ask_at: Timestamp,
}

/// A snapshot that was asked for, and whose import has not begun.
struct Fetch {
    ticket: u64,
    /// `None` until the primary has responded.
    head: Option<(SnapshotHeader, Box<Survivor>)>,
    /// Whether the copy that this import needs was kept, or has turned out to be needless.
    is_released: bool,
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
                self.is_compared =
                    standing.and_then(|primary| primary.testimony).is_some_and(|primary| !primary.is_current);
            }
            Kind::Append { round, after, entries, record } => {
                // Reads wait for a new round, and a busy replica must show that it is there.
                if self.round == Some(round) && record.is_none() && !local.is_busy() {
                    self.quiet_in = Some(local.state());
                }
                if self.is_latest(round) {
                    (self.round, self.recovering, self.reported) = (Some(round), None, None);
                }
                if self.fetch.is_none() && self.removal.is_none() {
                    local.receive(step, entries);
                }
                learn(step, local, round.run, standing);
                self.has_gap = local.received().is_some_and(|received| received.index < after);
                let record = record.map(|generation| (claim.epoch, generation));
                if record > local.durable.recorded {
                    local.persist(step, |durable| durable.recorded = record);
                }
            }
            Kind::Joined { ticket, position } => {
                learn(step, local, position.run, standing);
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

    pub(super) fn remove<B>(&mut self, step: &mut Step<B>, call: CallId, ticket: u64) {
        let removal = Some(Removal { call, ticket, stage: Stage::Ordered });
        std::mem::replace(self, Backup { removal, ..Backup::default() }).end(step);
    }

    pub(super) fn removed<B>(&mut self, step: &mut Step<B>, has_succeeded: bool) {
        if let Some(Removal { call, .. }) = self.removal.take_if(|removal| removal.stage == Stage::Begun) {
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
            self.fetch = Some(Fetch { ticket, head: None, is_released: false });
            step.emit(Effect::FetchSnapshot(ticket, claim));
        }
    }

    pub(super) fn snapshot(&mut self, ticket: u64, head: Option<(SnapshotHeader, Box<Survivor>)>) {
        if self.fetch.take_if(|fetch| fetch.ticket == ticket).is_some() && head.is_some() {
            self.fetch = Some(Fetch { ticket, head, is_released: false });
        }
    }

    pub(super) fn survivor<B>(&mut self, step: &mut Step<B>, ticket: u64, survivor: Option<Box<Survivor>>) {
        let Some(survivor) = survivor else { return self.give_up(step, ticket) };
        if let Some(removal) =
            self.removal.as_mut().filter(|removal| removal.ticket == ticket && removal.stage == Stage::Asked)
        {
            removal.stage = Stage::Answered(survivor);
        }
    }

    pub(super) fn kept<B>(&mut self, step: &mut Step<B>, ticket: u64, may_go: bool) {
        if !may_go {
            self.give_up(step, ticket);
        } else if let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.ticket == ticket) {
            fetch.is_released = true;
        } else if let Some(removal) = self.removal.as_mut().filter(|removal| removal.ticket == ticket) {
            removal.stage = Stage::Released;
        }
    }

    /// Ends an import or a deletion before it has begun. Supervisors order it again.
    fn give_up<B>(&mut self, step: &mut Step<B>, ticket: u64) {
        if self.fetch.take_if(|fetch| fetch.ticket == ticket).is_some() {
            step.emit(Effect::DropSnapshot(ticket));
        }
        if let Some(removal) = self.removal.take_if(|removal| removal.ticket == ticket && removal.stage != Stage::Begun)
        {
            step.emit(Effect::Refuse(removal.call, Refusal::Busy));
        }
    }

    /// The only way to an import or a deletion.
    fn replace_data<B: Clone>(&mut self, step: &mut Step<B>, local: &mut Local<B>, claim: &Claim) {
        if let Some(Removal { ticket, stage, .. }) = &mut self.removal {
            let may_begin = match stage {
                // A claim without a primary is an operator's removal of the repository.
                Stage::Ordered if claim.primary.is_none() || local.doomed().is_none() => true,
                Stage::Ordered => {
                    step.act(Action::AskSurvivor(*ticket, claim.clone()));
                    *stage = Stage::Asked;
                    false
                }
                Stage::Answered(survivor) => local.try_release(step, *ticket, survivor),
                Stage::Released => true,
                Stage::Asked | Stage::Begun => false,
            };
            if may_begin {
                *stage = Stage::Begun;
                local.remove(step);
            }
        } else if let Some(Fetch { ticket, head: Some((header, survivor)), is_released }) = &self.fetch
            && (*is_released || local.try_release(step, *ticket, survivor))
        {
            local.import(step, *ticket, *header, survivor.clone());
            self.fetch = None;
        }
    }

    fn is_importing<B>(&self, local: &Local<B>) -> bool {
        self.fetch.is_some() || matches!(local.task, Some(Task::Import { .. }))
    }

    pub(super) fn advance<B: Clone>(&mut self, step: &mut Step<B>, local: &mut Local<B>, claim: &Claim) {
        if local.is_still() {
            self.replace_data(step, local, claim);
        }
        if self.is_compared && self.recovering.is_some() && !local.is_built_in && local.account().lacks_log() {
            local.request_digest(step);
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
        // A primary that takes over would miss the write in progress, or the position of data without a log.
        let is_unsettled = local.is_busy() || (local.history.is_none() && local.inspection.is_pending());
        if self.reported == report || (self.recovering.is_some() && is_unsettled) {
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

/// Takes over what a primary that serves under this run knows of the data, as far as the replica has that data.
fn learn<B: Clone>(step: &mut Step<B>, local: &mut Local<B>, run: u64, primary: Option<Standing>) {
    let Some((primary, history)) = primary.zip(local.certain()) else { return };
    if primary.confirmed.is_some_and(|confirmed| confirmed > history.head()) {
        return;
    }
    let confirmed = primary.confirmed.filter(|confirmed| history.contains(*confirmed));
    if history.head().run == run {
        local.note_checked(step, primary.testimony.is_some_and(|testimony| testimony.is_unproven));
    }
    local.confirm(step, confirmed);
}
