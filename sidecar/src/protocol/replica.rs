//! The state machine of one repository on one node: checks each input against the fence, and passes it to the current role.
//!
//! Rules 1, 10 and 12. Invariants: the fence never goes back; no role outlasts its election. Each step also asserts those of `local` and
//! `primary`.

use super::{
    Action, Actions, Call, CallId, Claim, Context, Doubt, Effect, Entry, Event, Executed, Extent, GRACE, Input, Kind,
    Message, Output, Patience, Refusal, Reply, Request, RequestKind, Round, Route, Standing, Stored, Survivor,
    Transition,
    backup::Backup,
    confirmation::Members,
    io::Step,
    local::{Local, Task},
    primary::{self, Primary, Queue},
    takeover::Takeover,
};
use quorate::rules::{
    epoch::{Epoch, Era, FactsVersion},
    ids::Storage,
    time::Timestamp,
};
use std::{mem, time::Duration};

/// Maximum number of calls that wait for their turn, together with reads in progress.
const CALLS_MAX: usize = 16_384;
/// The time after its last call at which a primary stops trying to reach its replicas and the database.
const GIVE_UP_AFTER: Duration = Duration::from_secs(30);
/// How long the primary of a calm cluster lacks replicas before it tells a supervisor, and the pause before it does so again.
const ISOLATED_FOR: Duration = Duration::from_secs(1);
/// Makes the next route replace the present one. A restored database counts its versions from an earlier one, in the same era.
const BEFORE_ALL: (Era, FactsVersion) = (Era(i64::MIN), FactsVersion(i64::MIN));

/// One repository on one node.
pub struct Replica<B> {
    pub(super) local: Local<B>,
    /// What it does under the election in its fence.
    pub(super) role: Role<B>,
    /// The calls of that election which have not begun. Empty unless it names this node.
    pub(super) queue: Queue<B>,
    /// The last call, or request to join, that it has got as primary.
    called_at: Timestamp,
    /// While it is isolated: when it tells a supervisor.
    complain_at: Option<Timestamp>,
    /// While it lacks a write quorum: when it asks for the present route.
    ask_route_at: Option<Timestamp>,
    patience: Patience,
}

pub(super) enum Role<B> {
    /// Also a primary that has not been called yet.
    Backup(Box<Backup>),
    Takeover(Box<Takeover>),
    Primary(Box<Primary<B>>),
    Suspended(Suspended),
}

/// All that an idle primary needs in memory to go on without the database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspended {
    /// Many repositories have the same ones.
    pub members: Members,
    /// Its last round. Going on with that run keeps the log's history short.
    pub round: Round,
}

impl<B: Clone> Replica<B> {
    /// `seed` must be random for each call. `suspended` is the result of [`Replica::suspend`], from this process.
    #[must_use]
    pub fn new(name: Storage, stored: Stored, context: Context<B>, seed: u64, suspended: Option<Suspended>) -> Self {
        Self::around(Local::open(name, stored, Some(context), seed), suspended)
    }

    /// A replica for [`Replica::handle`], which keeps to version 1 of the protocol.
    #[must_use]
    pub fn open(name: Storage, stored: Stored, seed: u64, suspended: Option<Suspended>) -> Self {
        Self::around(Local::open(name, stored, None, seed), suspended)
    }

    fn around(local: Local<B>, suspended: Option<Suspended>) -> Self {
        Self {
            local,
            role: Role::idle(suspended),
            queue: Queue::default(),
            called_at: Timestamp::default(),
            complain_at: None,
            ask_route_at: None,
            patience: Patience::default(),
        }
    }

    /// Names the time during which the node's disk has not gone back. The number stays the same across a restart only if a supervisor
    /// remembers the disk.
    pub fn set_continuity(&mut self, continuity: u64) {
        self.local.continuity = continuity;
    }

    /// Sets how long this node waits for the others.
    pub fn set_patience(&mut self, patience: Patience) {
        self.patience = patience;
    }

    /// `now` must not go back within a process, and must never run faster than time does, not even from one process to the next:
    /// [`Durable::requests_since`](super::Durable::requests_since) is on that clock. It starts above [`REQUEST_TTL`](super::REQUEST_TTL).
    ///
    /// Panics if the event has broken an invariant of the protocol, so that none of its actions is carried out.
    pub fn step(&mut self, now: Timestamp, event: Event<B>) -> Actions<B> {
        let mut step = Step { round_trip: self.patience.round_trip(), ..Step::new(now) };
        let epoch_before = self.epoch();
        match event {
            Event::Input(input) => self.accept(&mut step, input),
            Event::Message(from, message, standing) => self.receive(&mut step, from, message, Some(standing)),
            Event::Ambiguous(response, evidence) => {
                if let Some(execution) = self.local.execution() {
                    let (executed, substitute) = evidence.outcome(response, execution);
                    if let (Some(request), Some(Task::Write { write, .. })) = (substitute, &mut self.local.task) {
                        write.request = request;
                    }
                    self.accept(&mut step, Input::Executed(executed));
                }
            }
            Event::Shed => {
                if let Some(Task::Write { call, .. }) = &mut self.local.task
                    && let Some(call) = call.take()
                {
                    step.act(Action::Shed(call));
                }
                self.accept(&mut step, Input::Executed(Executed::NotSent));
                // A replica tries again in a moment, so its primary goes on waiting for it.
                self.local.lacks_service = false;
            }
            Event::Inspected(applied) => self.local.inspected(&mut step, applied),
            Event::Snapshot(ticket, header, survivor) => {
                if let Role::Backup(backup) = &mut self.role {
                    backup.snapshot(ticket, Some((header, survivor)));
                }
            }
            Event::Survivor(ticket, survivor) => {
                if let Role::Backup(backup) = &mut self.role {
                    backup.survivor(&mut step, ticket, survivor);
                }
            }
            Event::Kept(kept) => {
                if let (Some((ticket, may_go)), Role::Backup(backup)) =
                    (self.local.kept(&mut step, kept), &mut self.role)
                {
                    backup.kept(&mut step, ticket, may_go);
                }
            }
            Event::Digest(digest) => self.local.digested(digest),
            Event::LostWrites(data_end) => self.local.lost_writes(&mut step, data_end),
            Event::AcceptLoss(claim) => {
                if self.admits(&mut step, &claim) && self.leads(&claim) {
                    self.local.accept_loss(&mut step, &claim);
                }
            }
            Event::ImportDiffers => {
                self.local.doubt(&mut step, Doubt::Diverged, Extent::Data);
                self.local.imported(&mut step, false);
            }
        }
        self.advance(&mut step);

        assert!(self.epoch() >= epoch_before, "the fence never goes back");
        self.local.assert_invariants();
        if let Role::Primary(primary) = &self.role {
            primary.assert_invariants(&self.local);
        }
        step.output
    }

    /// [`Replica::step`] for a replica from [`Replica::open`].
    pub fn handle(&mut self, now: Timestamp, input: Input<B>) -> Output<B> {
        let Actions { actions, wake } = self.step(now, input.into());
        let effect = |action| if let Action::Effect(effect) = action { Some(effect) } else { None };
        Output { effects: actions.into_iter().filter_map(effect).collect(), wake }
    }

    fn epoch(&self) -> Option<Epoch> {
        self.local.durable.fence.as_ref().map(|claim| claim.epoch)
    }

    fn accept(&mut self, step: &mut Step<B>, input: Input<B>) {
        let (local, now) = (&mut self.local, step.now);
        match (input, &mut self.role) {
            (Input::Call(id, call), _) => self.call(step, id, call),
            (Input::Message(from, message), _) => self.receive(step, from, message, None),
            (Input::Fence(claim), _) => _ = self.admits(step, &claim),
            (Input::Import(claim, replaces), _) => {
                if self.admits(step, &claim)
                    && !self.leads(&claim)
                    && let Role::Backup(backup) = &mut self.role
                {
                    backup.import(step, &mut self.local, claim, replaces);
                }
            }
            (Input::Ended(id), role) => {
                self.queue.forget(id);
                if let Some(Task::Write { call, .. }) = &mut local.task {
                    call.take_if(|call| *call == id);
                }
                match role {
                    Role::Backup(backup) => backup.forget(id),
                    Role::Primary(primary) => primary.forget(id),
                    Role::Takeover(_) | Role::Suspended(_) => {}
                }
            }
            (Input::Found(row), role) => {
                if let (Some(Task::Find(call)), Some(primary)) =
                    (local.task.take_if(|task| matches!(task, Task::Find(_))), role.primary())
                {
                    primary.found(step, local, &mut self.queue, call, row);
                }
            }
            (Input::Executed(executed), role) => {
                match local.task.take_if(|task| matches!(task, Task::Replay(_) | Task::Write { .. })) {
                    Some(Task::Replay(entry)) => local.replayed(step, entry, executed),
                    Some(task) => primary::executed(step, local, role.primary(), task, executed),
                    None => {}
                }
            }
            (Input::ExportFixed(id), _) => _ = local.task.take_if(|task| matches!(task, Task::Export(of) if *of == id)),
            (Input::Imported(has_succeeded), _) => local.imported(step, has_succeeded),
            (Input::Removed(has_succeeded), role) => {
                if let (Some(_), Role::Backup(backup)) = (local.task.take_if(|task| matches!(task, Task::Remove)), role)
                {
                    backup.removed(step, has_succeeded);
                }
            }
            (Input::Resync, _) => local.distrust(step),
            (Input::Trim { expired, excess }, role) => {
                let pin = role.primary().and_then(|primary| primary.pin(now));
                local.trim(step, expired.min(pin.unwrap_or(expired)).max(excess));
            }
            (Input::Snapshot(ticket, header), Role::Backup(backup)) => backup
                .snapshot(ticket, header.map(|header| (header, Box::new(Survivor::of_former(header.position, false))))),
            (Input::Seen(call), Role::Primary(primary)) => primary.seen(now, local, call),
            (Input::Disconnected(name), Role::Takeover(takeover)) => takeover.disconnected(now, name),
            (Input::Disconnected(name), Role::Primary(primary)) => {
                primary.peer(&name).into_iter().for_each(|peer| peer.disconnected())
            }
            (Input::Reply(_, Reply::Route(route)), _) => self.correct_route(now, route),
            (Input::Reply(id, reply), Role::Takeover(takeover)) => takeover.reply(step, id, reply),
            (Input::Reply(id, reply), Role::Primary(primary)) => {
                primary.confirmation.reply(step, local, &primary.route, id, reply)
            }
            (Input::Comparison, Role::Takeover(takeover)) => takeover.route.version = BEFORE_ALL,
            (Input::Comparison, Role::Primary(primary)) => {
                primary.route.version = BEFORE_ALL;
                primary.confirmation.comparison();
            }
            (
                Input::Timer
                | Input::Snapshot(..)
                | Input::Seen(_)
                | Input::Disconnected(_)
                | Input::Reply(..)
                | Input::Comparison,
                _,
            ) => {}
        }
    }

    /// Whether this is the latest election. A later one than before ends the role.
    fn admits(&mut self, step: &mut Step<B>, claim: &Claim) -> bool {
        !self.local.has_erased(claim) && self.follow(step, claim)
    }

    fn follow(&mut self, step: &mut Step<B>, claim: &Claim) -> bool {
        if self.local.durable.fence.as_ref().is_none_or(|known| claim.is_after(known)) {
            let was_primary = self.local.durable.fence.as_ref().is_some_and(|known| self.leads(known));
            self.local.fence(step, claim);
            if was_primary && !self.leads(claim) {
                step.log(Transition::SteppedDown);
            }
            self.change_role(step, Role::idle(None));
            let queued = mem::take(&mut self.queue).into_calls();
            queued.for_each(|call| step.emit(Effect::Refuse(call, Refusal::Fenced(claim.clone()))));
        }
        self.local.durable.fence.as_ref() == Some(claim)
    }

    fn leads(&self, claim: &Claim) -> bool {
        claim.primary.as_ref() == Some(&self.local.name)
    }

    fn change_role(&mut self, step: &mut Step<B>, role: Role<B>) {
        match mem::replace(&mut self.role, role) {
            Role::Backup(backup) => backup.end(step),
            Role::Primary(primary) => primary.end(step, &mut self.local),
            Role::Takeover(_) | Role::Suspended(_) => {}
        }
    }

    /// Takes up the primary's work, or notes the latest hosts.
    fn lead(&mut self, step: &mut Step<B>, route: Route) {
        self.called_at = step.now;
        match &mut self.role {
            Role::Backup(_) => self.take_over(step, route),
            Role::Takeover(_) | Role::Primary(_) => self.reroute(step.now, |known| known.updated(route)),
            Role::Suspended(suspended) => {
                let suspended = Some(suspended.clone());
                self.role = Role::Primary(Box::new(Primary::new(step, &mut self.local, route, suspended)));
            }
        }
    }

    fn reroute(&mut self, now: Timestamp, next: impl FnOnce(&Route) -> Option<Route>) {
        match &mut self.role {
            Role::Takeover(takeover) => next(&takeover.route).into_iter().for_each(|new| takeover.route = new),
            Role::Primary(primary) => {
                next(&primary.route).into_iter().for_each(|new| primary.reroute(now, &self.local, new))
            }
            Role::Backup(_) | Role::Suspended(_) => {}
        }
    }

    /// Takes a supervisor's route even if its version is lower: the database may have been restored since a call began.
    fn correct_route(&mut self, now: Timestamp, route: Route) {
        if self.ask_route_at.is_some() && self.local.durable.fence.as_ref() == Some(&route.claim) {
            self.reroute(now, |known| if known.version > route.version { Some(route) } else { known.updated(route) });
        }
    }

    fn take_over(&mut self, step: &mut Step<B>, route: Route) {
        let takeover = Takeover::new(route, self.local.new_id());
        self.change_role(step, Role::Takeover(Box::new(takeover)));
    }

    fn call(&mut self, step: &mut Step<B>, id: CallId, call: Call<B>) {
        let (Call::Write(Route { claim, .. }, _)
        | Call::Read(Route { claim, .. })
        | Call::CatchUp(Route { claim, .. })
        | Call::Remove(claim)
        | Call::Export(claim, _)) = &call;
        // An erasure may have failed, so it can be repeated.
        let is_erasure = matches!(call, Call::Remove(Claim { primary: None, .. }));
        let is_admitted = if is_erasure { self.follow(step, claim) } else { self.admits(step, claim) };
        if !is_admitted || self.leads(claim) == matches!(call, Call::CatchUp(_) | Call::Remove(_)) {
            let known = self.local.durable.fence.as_ref().unwrap_or(claim);
            return step.emit(Effect::Refuse(id, Refusal::Fenced(known.clone())));
        }
        let has_room = self.queue.len() + self.role.primary().map_or(0, |primary| primary.reads()) < CALLS_MAX;
        match (call, &mut self.role) {
            (Call::CatchUp(route), Role::Backup(backup)) => backup.catch_up(step, &mut self.local, id, route),
            (Call::Remove(_), Role::Backup(backup)) => backup.remove(step, id, self.local.new_id()),
            (Call::Export(_, replica), Role::Primary(_)) if self.queue.exports.len() < CALLS_MAX => {
                self.queue.exports.push_back((id, replica))
            }
            (Call::Write(route, write), _) if has_room => {
                self.queue.writes.push_back((id, write, step.now));
                self.lead(step, route);
            }
            (Call::Read(route), _) if has_room => {
                self.queue.reads.push(id);
                self.lead(step, route);
            }
            _ => step.emit(Effect::Refuse(id, Refusal::Busy)),
        }
    }

    fn receive(
        &mut self,
        step: &mut Step<B>,
        from: Storage,
        Message { claim, kind }: Message<Vec<Entry<B>>>,
        standing: Option<Standing>,
    ) {
        if !self.admits(step, &claim) {
            let later = self.local.durable.fence.as_ref().filter(|known| known.is_after(&claim));
            return later.into_iter().for_each(|later| step.send(&from, later, Kind::Superseded));
        }
        let leads = self.leads(&claim);
        match (kind, &mut self.role) {
            (kind, Role::Backup(backup)) if !leads => backup.receive(step, &mut self.local, &claim, kind, standing),
            (Kind::Status(status), Role::Takeover(takeover)) => takeover.status(from, status, standing),
            (Kind::Tail(entries), Role::Takeover(_)) => self.local.receive(step, entries),
            (Kind::Status(status), Role::Primary(primary)) => {
                primary.status(step, &mut self.local, &from, status, standing)
            }
            (Kind::Join { ticket, route }, _) => {
                self.lead(step, route);
                if let Some(primary) = self.role.primary() {
                    primary.asks_to_join(step.now, &self.local, &from, ticket);
                }
            }
            _ => {}
        }
    }

    /// Does all that the state allows, whatever the input was.
    fn advance(&mut self, step: &mut Step<B>) {
        self.local.resolve_doubt(step);
        self.local.replay(step);
        if let Role::Primary(primary) = &self.role
            && self.local.certain().is_none()
        {
            step.log(Transition::InDoubt);
            self.take_over(step, primary.route.clone());
        }
        if let Role::Takeover(takeover) = &mut self.role
            && takeover.advance(step, &mut self.local)
        {
            let route = takeover.route.clone();
            self.role = Role::Primary(Box::new(Primary::new(step, &mut self.local, route, None)));
        }
        match (&mut self.role, self.local.durable.fence.clone()) {
            (Role::Primary(primary), _) => {
                primary.confirmation.patience.clone_from(&self.patience);
                primary.advance(step, &mut self.local, &mut self.queue);
            }
            (Role::Backup(backup), Some(claim)) => backup.advance(step, &mut self.local, &claim),
            _ => {}
        }
        self.complain(step);
        self.ask_for_route(step);
        let has_no_call = match &self.role {
            Role::Takeover(_) => true,
            Role::Primary(primary) => !primary.has_calls(),
            Role::Backup(_) | Role::Suspended(_) => false,
        };
        let gives_up = step.output.wake.is_some() && step.now.since(self.called_at) > GIVE_UP_AFTER;
        if gives_up && has_no_call && self.queue.len() == 0 && self.is_at_rest() {
            self.role = Role::idle(self.suspend());
        }
        self.local.sync(step);
    }

    /// A call has the route from when it began. Replicas can move during an upload, and no later call need come.
    fn ask_for_route(&mut self, step: &mut Step<B>) {
        let route = match &self.role {
            Role::Takeover(takeover) if takeover.is_isolated() => &takeover.route,
            Role::Primary(primary) if primary.confirmation.next_due().is_some_and(|due| step.has_reached(due)) => {
                &primary.route
            }
            _ => return self.ask_route_at = None,
        };
        if step.repeats(self.ask_route_at.get_or_insert(step.now.after(GRACE)), || ISOLATED_FOR) {
            let kind = RequestKind::Route(route.demanded);
            step.emit(Effect::Ask(Request { claim: route.claim.clone(), id: 0, kind }));
        }
    }

    /// The supervisors may reach replicas that this primary does not.
    fn complain(&mut self, step: &mut Step<B>) {
        let route = match &self.role {
            Role::Takeover(takeover) if takeover.is_isolated() && self.queue.len() > 0 => &takeover.route,
            Role::Primary(primary) if primary.is_isolated(step.now) && primary.has_calls() => &primary.route,
            _ => return self.complain_at = None,
        };
        let silence = ISOLATED_FOR.max(2 * self.patience.grace);
        if step.repeats(self.complain_at.get_or_insert(step.now.after(silence)), || silence) {
            step.emit(Effect::Ask(Request { claim: route.claim.clone(), id: 0, kind: RequestKind::Isolated }));
        }
    }
}

impl<B> Role<B> {
    fn idle(suspended: Option<Suspended>) -> Self {
        suspended.map_or_else(|| Role::Backup(Box::default()), Role::Suspended)
    }

    fn primary(&mut self) -> Option<&mut Primary<B>> {
        if let Role::Primary(primary) = self { Some(primary) } else { None }
    }
}
