//! Files mode: the real gate of `quorate-files` in front of a replica, with a model of its driver.

use crate::{
    client::{Attempt, Ending, Wish},
    node::Caller,
    program::{Cut, Program},
    service::{Body, Method, Values},
    world::{ROUTER, World, ms},
};
use quorate::rules::time::Timestamp;
use quorate_files::gate::{Arrival, Effect, Gate, Input, Pending, Row, Verdict};
use quorate_sidecar::{
    front,
    protocol::{Call, CallId, Refusal, RequestId, Retry, Route, Write},
};
use std::{collections::BTreeMap, time::Duration};

const SETTLE: Duration = ms(300);
/// A run ends after this time at the latest, so that the cluster becomes idle.
const RUN_MAX: Duration = ms(6_000);

#[derive(Default)]
pub struct Files {
    pub is_used: bool,
    /// Per thousand writes: by a mapping, with an fsync that waits, and of a long method.
    pub mapped: u32,
    pub synced: u32,
    long: u32,
    has_timer: bool,
    /// By the value of their write.
    pub cuts: BTreeMap<u64, Cut>,
    /// The content of each row with a response, by the run that has recorded it.
    responses: BTreeMap<(RequestId, u64), (bool, Values)>,
}

impl Files {
    pub fn random(random: &mut fastrand::Rng) -> Self {
        let [mapped, synced, long] = [(); 3].map(|()| [0, 0, 200, 1_000][random.usize(..4)]);
        Self { is_used: true, mapped, synced, long, has_timer: random.bool(), ..Self::default() }
    }
}

/// What a run waits for at its replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Awaited {
    /// The end of its time as primary.
    Tenure,
    Flight,
}

struct Gated {
    attempt: Attempt,
    wish: Wish,
    is_long: bool,
    admitted: Option<Timestamp>,
    held: Option<(Attempt, Option<bool>, Values)>,
}

pub struct Run {
    pub program: Program,
    id: u64,
    route: Route,
    sequence: u64,
    /// `None` until the opening is confirmed.
    gate: Option<Gate>,
    wake: Option<Timestamp>,
    calls: BTreeMap<CallId, Gated>,
}

impl World {
    pub fn run(&mut self, node: usize) -> &mut Run {
        self.nodes[node].memory.run.as_mut().unwrap()
    }

    fn is_run(&self, node: usize, id: u64) -> bool {
        self.nodes[node].memory.run.as_ref().is_some_and(|run| run.id == id)
    }

    /// Happens within this time, unless the run has ended.
    pub fn in_run(&mut self, node: usize, within: Duration, event: impl FnOnce(&mut World) + 'static) {
        let pause = self.up_to(within);
        self.in_run_after(node, pause, event);
    }

    fn in_run_after(&mut self, node: usize, pause: Duration, event: impl FnOnce(&mut World) + 'static) {
        let id = self.run(node).id;
        self.later(node, pause, move |world| {
            if world.is_run(node, id) {
                event(world);
            }
        });
    }

    fn end_attempt(&mut self, node: usize, attempt: Attempt, ending: Ending) {
        self.send(node, ROUTER, move |world| world.attempt_ended(attempt, ending));
    }

    /// A router's attempt arrives.
    pub fn call_gate(
        &mut self,
        node: usize,
        route: Route,
        attempt: Attempt,
        wish: Wish,
        retry: Option<Retry>,
        patience: Duration,
    ) {
        if self.nodes[node].memory.run.as_ref().is_none_or(|run| route.claim.is_after(&run.route.claim)) {
            self.begin_run(node, route.clone());
        }
        if self.run(node).gate.is_none() || self.run(node).route.claim != route.claim {
            return self.end_attempt(node, attempt, Ending::Refused(Refusal::Busy));
        }

        let call = CallId(self.number());
        let is_long = self.chance(self.files.long);
        self.run(node).route = route;
        self.run(node).calls.insert(call, Gated { attempt, wish, is_long, admitted: None, held: None });
        if let Wish::Read { .. } = wish {
            return self.call_program(node, call, attempt, wish);
        }
        self.in_run_after(node, patience, move |world| world.abandon(node, call));
        let id = RequestId(attempt.call.into());
        let is_recorded = self.nodes[node].disk.data.image.rows.contains_key(&id);
        let arrival = Arrival { attempt: front::Attempt { id, retry }, is_recorded, is_long };
        self.step_gate(node, Input::Arrived(call, arrival));
    }

    /// The router has given up. An admitted write goes on, or is cancelled.
    fn abandon(&mut self, node: usize, call: CallId) {
        let cancels = self.chance(300);
        let input = match self.run(node).calls.get(&call) {
            Some(Gated { admitted: None, .. }) => Input::Withdrawn(call),
            Some(Gated { held: None, .. }) if cancels => Input::Ended(call, Row::Begun),
            _ => return,
        };
        self.run(node).calls.remove(&call);
        self.step_gate(node, input);
    }

    fn begin_run(&mut self, node: usize, route: Route) {
        self.end_run(node, Refusal::Interrupted);
        let id = self.number();
        let program = Program::default();
        let run = Run { program, id, route, sequence: 0, gate: None, wake: None, calls: BTreeMap::new() };
        self.nodes[node].memory.run = Some(run);
        self.in_run_after(node, RUN_MAX, move |world| world.end_run(node, Refusal::Interrupted));
        self.ask_replica(node, Awaited::Tenure, None);
        self.submit_cut(node, Vec::new());
    }

    pub fn crash_program(&mut self, node: usize) {
        self.records.count("crashes of the program");
        self.end_run(node, Refusal::ServiceCrashed);
    }

    pub fn end_run(&mut self, node: usize, why: Refusal) {
        for gated in self.nodes[node].memory.run.take().into_iter().flat_map(|run| run.calls.into_values()) {
            let why = if gated.admitted.is_some() { why.clone() } else { Refusal::Busy };
            self.end_attempt(node, gated.attempt, Ending::Refused(why));
        }
    }

    /// The call outlives its run, as one that is already in the replica's mailbox does.
    fn ask_replica(&mut self, node: usize, awaited: Awaited, write: Option<Write<Body>>) {
        let route = self.run(node).route.clone();
        let caller = Caller::Run(self.run(node).id, awaited);
        let call = match write {
            Some(write) => Call::Write(route, write),
            None => Call::Read(route),
        };
        self.later(node, Duration::ZERO, move |world| world.call(node, call, caller, RUN_MAX));
    }

    fn submit_cut(&mut self, node: usize, rows: Vec<(RequestId, Row)>) {
        let value = self.number();
        let Run { id, sequence, program, .. } = self.run(node);
        let values = program.values[program.taken..program.in_view].to_vec();
        let cut = Cut { run: *id, sequence: *sequence, offset: program.taken, values, rows };
        *sequence += 1;
        program.taken = program.in_view;
        program.waits_for_fsync = false;

        self.files.cuts.insert(value, cut);
        let request = Body::Request { method: Method::Cut, value, takes: self.up_to(ms(10)) };
        let write = Write { id: RequestId(value.into()), retry: None, transfer: Duration::ZERO, request };
        self.ask_replica(node, Awaited::Flight, Some(write));
    }

    /// The replica has confirmed or refused a call of a run.
    pub fn tell_run(&mut self, node: usize, id: u64, is_confirmed: bool) {
        if !self.is_run(node, id) {
            return;
        }
        self.in_run(node, ms(2), move |world| match world.run(node).gate {
            _ if !is_confirmed => world.end_run(node, Refusal::Interrupted),
            Some(_) => world.step_gate(node, Input::Confirmed),
            None => world.start_program(node),
        });
    }

    fn start_program(&mut self, node: usize) {
        self.records.count("runs");
        let program = Program::start(&self.nodes[node].disk.data);
        self.run(node).gate = Some(Gate::new(self.now, SETTLE));
        self.run(node).program = program;
        if self.files.has_timer {
            self.run_timer(node);
        }
        self.step_gate(node, Input::Ready);
    }

    /// The program responds to a write with this result, or to a read with its list.
    pub fn show(&mut self, node: usize, call: CallId, attempt: Attempt, result: Option<(bool, Values)>) {
        let Run { id, program, calls, .. } = self.nodes[node].memory.run.as_mut().unwrap();
        let Some(gated) = calls.get_mut(&call) else { return };
        let Some((is_ok, seen)) = result else {
            gated.held = Some((attempt, None, program.values[..].into()));
            return self.step_gate(node, Input::Output(call));
        };
        gated.held = Some((attempt, Some(is_ok), seen.clone()));
        self.files.responses.insert((RequestId(attempt.call.into()), *id), (is_ok, seen));
        self.step_gate(node, Input::Ended(call, Row::Responded([].as_slice().into())));
    }

    pub fn step_gate(&mut self, node: usize, input: Input) {
        let now = self.now;
        if self.nodes[node].disk.data.image.run.map(|(id, _)| id) != Some(self.run(node).id) {
            return self.end_run(node, Refusal::Interrupted);
        }
        let run = self.run(node);
        let step = run.gate.as_mut().unwrap().step(now, run.program.pending(), input);
        if std::mem::replace(&mut run.wake, step.wake) != step.wake
            && let Some(wake) = step.wake
        {
            self.in_run_after(node, wake.since(now), move |world| {
                if world.run(node).wake == Some(wake) {
                    world.step_gate(node, Input::Tick);
                }
            });
        }

        for effect in step.effects {
            match effect {
                Effect::Tell(call, verdict) => self.tell_call(node, call, verdict),
                Effect::Flush => {
                    let dirty = self.run(node).program.values.len();
                    self.in_run(node, ms(8), move |world| {
                        let program = &mut world.run(node).program;
                        program.in_view = program.in_view.max(dirty);
                        world.step_gate(node, Input::Flushed);
                    });
                }
                Effect::Cut(rows) => {
                    self.check_settled(node, &rows);
                    self.submit_cut(node, rows);
                }
                Effect::Round => self.ask_replica(node, Awaited::Flight, None),
                Effect::Expire => self.end_run(node, Refusal::Interrupted),
            }
        }
    }

    fn check_settled(&mut self, node: usize, rows: &[(RequestId, Row)]) {
        let now = self.now;
        let run = self.run(node);
        let is_short = |gated: &&Gated| !gated.is_long && gated.admitted.is_some_and(|at| now.since(at) < SETTLE);
        let is_begun = |gated: &Gated| rows.contains(&(RequestId(gated.attempt.call.into()), Row::Begun));
        assert!(
            run.program.pending() == Pending::Forced || !run.calls.values().filter(is_short).any(is_begun),
            "a short write is recorded as begun"
        );
    }

    fn tell_call(&mut self, node: usize, call: CallId, verdict: Verdict) {
        self.log((node, "gate"), (call, verdict));
        let Some(mut gated) = self.run(node).calls.remove(&call) else { return };
        let id = RequestId(gated.attempt.call.into());
        let ending = match verdict {
            Verdict::Admit => {
                self.call_program(node, call, gated.attempt, gated.wish);
                gated.admitted = Some(self.now);
                self.run(node).calls.insert(call, gated);
                return;
            }
            Verdict::Release => {
                let (message, is_ok, seen) = gated.held.take().unwrap();
                self.responded(message, is_ok, &seen);
                if let Wish::Read { messages: messages @ 2.. } = gated.wish {
                    return self.continue_stream(
                        node,
                        call,
                        Gated { wish: Wish::Read { messages: messages - 1 }, ..gated },
                    );
                }
                Ending::Responded
            }
            Verdict::Replay => match self.nodes[node].disk.data.image.rows.get(&id).expect("a replay has no row") {
                Some(run) => {
                    self.records.count("recorded responses");
                    let (is_ok, seen) = self.files.responses[&(id, *run)].clone();
                    self.responded(gated.attempt, Some(is_ok), &seen);
                    Ending::Responded
                }
                None => Ending::Refused(Refusal::OutcomeUnknown),
            },
            Verdict::Unknown => Ending::Refused(Refusal::OutcomeUnknown),
            Verdict::Retry => Ending::Refused(Refusal::Busy),
        };
        self.end_attempt(node, gated.attempt, ending);
    }

    /// Each message of a stream responds to a request of its own, as the renewal of a lease does.
    fn continue_stream(&mut self, node: usize, call: CallId, gated: Gated) {
        let Gated { mut attempt, wish, .. } = gated;
        self.run(node).calls.insert(call, gated);
        self.in_run(node, ms(400), move |world| {
            let repository = world.run(node).route.claim.repository;
            attempt.call = world.number();
            world.records.began(attempt.call, repository);
            world.call_program(node, call, attempt, wish);
        });
    }
}
