//! The state machine of one repository on one node: checks each input against the fence, and passes it to the current role.

use super::{
    Call, CallId, Claim, Doubt, Effect, Entry, GRACE, Input, Kind, Lag, Message, Output, Refusal, Reply, Request,
    RequestKind, Round, Route, State, Stored,
    backup::Backup,
    confirmation::Members,
    io::Step,
    local::{Local, Task},
    primary::{self, Primary, Queue},
    takeover::Takeover,
};
use quorate::rules::{
    epoch::{Era, FactsVersion},
    ids::Storage,
    time::Timestamp,
};
use std::{mem, time::Duration};

/// Maximum number of calls that wait for their turn, together with reads in progress.
const CALLS_MAX: usize = 16_384;
/// The time after its last call at which a primary stops trying to reach its replicas and the database.
const GIVE_UP_AFTER: Duration = Duration::from_secs(30);
/// How long a primary lacks replicas before it tells a supervisor, and the pause before it does so again.
const ISOLATED_FOR: Duration = Duration::from_secs(1);
/// Makes the next route replace the present one. A restored database counts its versions from an earlier one, in the same era.
const BEFORE_ALL: (Era, FactsVersion) = (Era(i64::MIN), FactsVersion(i64::MIN));

/// One repository on one node.
pub struct Replica<B> {
    local: Local<B>,
    role: Role<B>,
    queue: Queue<B>,
    called_at: Timestamp,
    /// While it is isolated: when it tells a supervisor.
    complain_at: Option<Timestamp>,
    /// While it lacks a write quorum: when it asks for the present route.
    ask_route_at: Option<Timestamp>,
}

enum Role<B> {
    /// Also a primary that has not been called yet.
    Backup(Backup),
    Takeover(Takeover),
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
    pub fn open(name: Storage, stored: Stored, seed: u64, suspended: Option<Suspended>) -> Self {
        let (local, role) = (Local::open(name, stored, seed), Role::idle(suspended));
        let (queue, called_at, complain_at, ask_route_at) = Default::default();
        Self { local, role, queue, called_at, complain_at, ask_route_at }
    }

    /// What this replica has.
    #[must_use]
    pub fn state(&self) -> State {
        self.local.state()
    }

    /// Whether the driver may drop it, provided that the last [`Output::wake`] was `None`.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let is_idle = match &self.role {
            Role::Backup(backup) => backup.is_idle(),
            Role::Takeover(_) => false,
            Role::Primary(primary) => !primary.has_calls() && !primary.confirmation.is_waiting(),
            Role::Suspended(_) => true,
        };
        is_idle && !self.local.is_busy() && self.queue.len() == 0
    }

    /// Whether the machine can reboot without making it uncertain.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        !self.local.is_busy() && !self.local.durable.is_unsynced
    }

    /// The replicas that this primary knows to be out of sync. `None`: it has no news of them.
    #[must_use]
    pub fn lags(&self) -> Option<Vec<(Storage, Lag)>> {
        match &self.role {
            Role::Primary(primary) => primary.lags(),
            Role::Backup(_) => Some(Vec::new()),
            Role::Takeover(_) | Role::Suspended(_) => None,
        }
    }

    /// What to keep of an idle replica.
    #[must_use]
    pub fn suspend(&self) -> Option<Suspended> {
        match &self.role {
            Role::Primary(primary) => {
                Some(Suspended { members: primary.confirmation.members.clone()?, round: primary.round() })
            }
            Role::Suspended(suspended) => Some(suspended.clone()),
            Role::Backup(_) | Role::Takeover(_) => None,
        }
    }

    /// `now` must not go back within a process, and must never run faster than time does, not even from one process to the next:
    /// [`Durable::requests_since`](super::Durable::requests_since) is on that clock. It starts above [`REQUEST_TTL`](super::REQUEST_TTL).
    pub fn handle(&mut self, now: Timestamp, input: Input<B>) -> Output<B> {
        let mut step = Step { now, output: Output { effects: Vec::new(), wake: None } };
        self.accept(&mut step, input);
        self.advance(&mut step);
        step.output
    }

    fn accept(&mut self, step: &mut Step<B>, input: Input<B>) {
        let (local, now) = (&mut self.local, step.now);
        match (input, &mut self.role) {
            (Input::Call(id, call), _) => self.call(step, id, call),
            (Input::Message(from, message), _) => self.receive(step, from, message),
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
            (Input::Resync, _) => {
                local.durable.dissent = None;
                local.doubt(step, Doubt::Diverged);
            }
            (Input::Trim { expired, excess }, role) => {
                let pin = role.primary().and_then(|primary| primary.pin(now));
                local.trim(step, expired.min(pin.unwrap_or(expired)).max(excess));
            }
            (Input::Snapshot(ticket, header), Role::Backup(backup)) => backup.snapshot(ticket, header),
            (Input::Seen(call), Role::Primary(primary)) => primary.seen(now, local, call),
            (Input::Disconnected(name), Role::Takeover(takeover)) => takeover.disconnected(name),
            (Input::Disconnected(name), Role::Primary(primary)) => {
                primary.peer(&name).into_iter().for_each(|peer| peer.disconnected())
            }
            (Input::Reply(_, Reply::Route(route)), _) => self.correct_route(now, route),
            (Input::Reply(id, reply), Role::Takeover(takeover)) => takeover.reply(now, id, reply),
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
        if self.local.durable.fence.as_ref().is_none_or(|known| claim.is_after(known)) {
            self.local.fence(step, claim);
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
        self.change_role(step, Role::Takeover(takeover));
    }

    fn call(&mut self, step: &mut Step<B>, id: CallId, call: Call<B>) {
        let (Call::Write(Route { claim, .. }, _)
        | Call::Read(Route { claim, .. })
        | Call::CatchUp(Route { claim, .. })
        | Call::Remove(claim)
        | Call::Export(claim, _)) = &call;
        if !self.admits(step, claim) || self.leads(claim) == matches!(call, Call::CatchUp(_) | Call::Remove(_)) {
            let known = self.local.durable.fence.as_ref().unwrap_or(claim);
            return step.emit(Effect::Refuse(id, Refusal::Fenced(known.clone())));
        }
        let has_room = self.queue.len() + self.role.primary().map_or(0, |primary| primary.reads()) < CALLS_MAX;
        match (call, &mut self.role) {
            (Call::CatchUp(route), Role::Backup(backup)) => backup.catch_up(step, &mut self.local, id, route),
            (Call::Remove(_), Role::Backup(backup)) => backup.remove(step, id),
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

    fn receive(&mut self, step: &mut Step<B>, from: Storage, Message { claim, kind }: Message<Vec<Entry<B>>>) {
        if !self.admits(step, &claim) {
            let later = self.local.durable.fence.as_ref().filter(|known| known.is_after(&claim));
            return later.into_iter().for_each(|later| step.send(&from, later, Kind::Superseded));
        }
        let leads = self.leads(&claim);
        match (kind, &mut self.role) {
            (kind, Role::Backup(backup)) if !leads => backup.receive(step, &mut self.local, &claim, kind),
            (Kind::Status(status), Role::Takeover(takeover)) => takeover.status(from, status),
            (Kind::Tail(entries), Role::Takeover(_)) => self.local.receive(entries),
            (Kind::Status(status), Role::Primary(primary)) => primary.status(step, &mut self.local, &from, status),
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
        self.local.replay(step);
        if let Role::Primary(primary) = &self.role
            && self.local.certain().is_none()
        {
            self.take_over(step, primary.route.clone());
        }
        if let Role::Takeover(takeover) = &mut self.role
            && takeover.advance(step, &mut self.local)
        {
            let route = takeover.route.clone();
            self.role = Role::Primary(Box::new(Primary::new(step, &mut self.local, route, None)));
        }
        match (&mut self.role, self.local.durable.fence.clone()) {
            (Role::Primary(primary), _) => primary.advance(step, &mut self.local, &mut self.queue),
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
        if step.repeats(self.complain_at.get_or_insert(step.now.after(ISOLATED_FOR)), || ISOLATED_FOR) {
            step.emit(Effect::Ask(Request { claim: route.claim.clone(), id: 0, kind: RequestKind::Isolated }));
        }
    }
}

impl<B> Role<B> {
    fn idle(suspended: Option<Suspended>) -> Self {
        suspended.map_or_else(|| Role::Backup(Backup::default()), Role::Suspended)
    }

    fn primary(&mut self) -> Option<&mut Primary<B>> {
        if let Role::Primary(primary) = self { Some(primary) } else { None }
    }
}
