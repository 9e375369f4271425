//! The gate of one run, as a state machine without clock, randomness or I/O: which calls reach the program, when a cut is taken, and
//! when a response may leave (rules 4 to 12 and 15).
//!
//! A response is **unflushed**, then in a **flush**, then **ordered** behind the file operations, and then in the **flight** whose
//! confirmation releases it. A flight is a cut, or only a round if there is nothing to cut.
//!
//! | file | job |
//! |---|---|
//! | `writes` | admission, retries, and which writes a cut records as begun |
//! | `long`, `slow` | the methods for which no cut waits; those for which cuts wait long |
//! | `restarts` | what follows the end of a run |

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

#[cfg(target_os = "linux")]
pub(crate) mod long;
#[cfg(target_os = "linux")]
pub(crate) mod restarts;
#[cfg(target_os = "linux")]
pub(crate) mod slow;
#[cfg(test)]
mod tests;
mod writes;

use bytes::Bytes;
use quorate::rules::time::Timestamp;
use quorate_sidecar::{
    built_in::transfer_time,
    front::Attempt,
    protocol::{CallId, RequestId},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, mem, time::Duration};
use writes::Writes;

/// How long file operations wait for a cut if no response does.
const BACKGROUND_DELAY: Duration = Duration::from_millis(100);
/// The pause before the round of an idle run.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A flight that takes longer ends the run, so a partitioned program runs for five seconds at most. A large cut gets more.
const FLIGHT_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum size of the responses in one cut. Further writes are recorded as begun.
const ROWS_BYTES_MAX: usize = 64 << 20;

/// What the file operations that no cut has taken yet ask for. The most urgent sorts last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pending {
    /// There are none.
    #[default]
    Nothing,
    /// They go with the next cut.
    Operations,
    /// An `fsync` or a write waits for them (rules 10 and 11).
    Forced,
}

/// What is known of a write that the program has received. Has no `Debug`, because responses may hold secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Row {
    /// It may have had an effect.
    Begun,
    /// Its encoded response.
    Responded(Bytes),
}

/// A write at the gate. Reads need no admission.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    /// Its id and age.
    pub attempt: Attempt,
    /// Whether the image has a row with its id at this step.
    pub is_recorded: bool,
    /// Whether no cut waits for it.
    pub is_long: bool,
}

/// What happens to a gate.
pub enum Input {
    /// The program has responded for the first time.
    Ready,
    /// Gets any [`Verdict`] but `Release`.
    Arrived(CallId, Arrival),
    /// The write will not reach the program.
    Withdrawn(CallId),
    /// The program has sent any part of a read's response, or a part of a write's that is not the last. Gets [`Verdict::Release`].
    Output(CallId),
    /// An admitted write has ended or was cancelled. Gets [`Verdict::Release`].
    Ended(CallId, Row),
    /// The result of [`Effect::Flush`].
    Flushed,
    /// What the last [`Effect::Cut`] costs a disk, in bytes.
    Weighed(u64),
    /// The result of [`Effect::Cut`] and [`Effect::Round`].
    Confirmed,
    /// Only the time or the pending operations have changed.
    Tick,
}

/// What a call does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Call the program.
    Admit,
    /// Respond by the image's row, which is confirmed.
    Replay,
    /// The retry is too old, or has crashed the program too often.
    Unknown,
    /// The attempt that it had joined was withdrawn. Neither had an effect.
    Retry,
    /// Send the output to the client.
    Release,
}

/// To be carried out in order.
pub enum Effect {
    /// Wake the call.
    Tell(CallId, Verdict),
    /// Flush the program's shared mappings into the view.
    Flush,
    /// Take all pending operations now, and submit them with these rows.
    Cut(Vec<(RequestId, Row)>),
    /// Have the engine confirm a round.
    Round,
    /// End the run: the replicas do not confirm it.
    Expire,
}

/// The result of a step.
#[derive(Default)]
pub struct Step {
    now: Timestamp,
    /// What to do.
    pub effects: Vec<Effect>,
    /// When to pass [`Input::Tick`].
    pub wake: Option<Timestamp>,
}

impl Step {
    fn tell(&mut self, call: CallId, verdict: Verdict) {
        self.effects.push(Effect::Tell(call, verdict));
    }

    /// If not, the gate is woken then.
    fn has_reached(&mut self, time: Timestamp) -> bool {
        if time > self.now {
            self.wake = Some(self.wake.map_or(time, |wake| wake.min(time)));
        }
        time <= self.now
    }
}

/// A part of a response.
struct Held {
    call: CallId,
    /// With the end of a write.
    row: Option<(RequestId, Row)>,
}

struct Flight {
    held: Vec<Held>,
    deadline: Timestamp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Admission {
    Open,
    /// A cut waits for the running writes.
    Settling,
    /// It waits for the flush that began after them.
    Settled,
}

/// The gate of one run. Dropping it ends all its calls.
pub struct Gate {
    writes: Writes,
    admission: Admission,
    /// `false` during a start, which must leave no trace if it fails.
    may_cut: bool,
    unflushed: Vec<Held>,
    flush: Option<Vec<Held>>,
    ordered: Vec<Held>,
    flight: Option<Flight>,
    /// When the next flight is due without a response that waits.
    due: Timestamp,
}

impl Gate {
    /// For a run whose opening has just been confirmed.
    #[must_use]
    pub fn new(now: Timestamp, settle: Duration) -> Self {
        Self {
            writes: Writes::new(settle),
            admission: Admission::Open,
            may_cut: false,
            unflushed: Vec::new(),
            flush: None,
            ordered: Vec::new(),
            flight: None,
            due: now.after(HEARTBEAT),
        }
    }

    /// The files were restored at least this long before time zero. A backup has writes without their rows, so a retry from before
    /// the restore is not executed.
    pub fn set_restored(&mut self, elapsed: Duration) {
        self.writes.complete_for = elapsed;
    }

    /// `pending` must have been read after the input has happened.
    pub fn step(&mut self, now: Timestamp, pending: Pending, input: Input) -> Step {
        let mut step = Step { now, ..Step::default() };
        let is_flushed = matches!(input, Input::Flushed);
        self.accept(&mut step, input);

        self.may_cut |= pending == Pending::Forced;
        let has_operations = self.may_cut && pending != Pending::Nothing;
        if has_operations {
            self.due = self.due.min(now.after(BACKGROUND_DELAY));
        }

        if self.flight.is_none() && pending == Pending::Forced {
            self.cut(&mut step);
            // Forced cuts can follow each other without a gap, and responses must get into one of them.
            if self.flush.is_none() && !self.unflushed.is_empty() {
                self.begin_flush(&mut step);
            }
        } else if self.flight.is_none() && self.flush.is_none() {
            self.prepare_flight(&mut step, has_operations, is_flushed);
        }

        if self.admission == Admission::Open {
            self.writes.admit(&mut step);
        }
        if self.flight.as_ref().is_some_and(|flight| step.has_reached(flight.deadline)) {
            step.effects.push(Effect::Expire);
        }
        step
    }

    fn accept(&mut self, step: &mut Step, input: Input) {
        match input {
            Input::Ready => self.may_cut = true,
            Input::Arrived(call, arrival) => self.writes.arrive(step, call, arrival),
            Input::Withdrawn(call) => self.writes.withdraw(step, call),
            Input::Output(call) => self.hold(call, None),
            Input::Ended(call, row) => self.hold(call, Some(row)),
            Input::Flushed => self.ordered.extend(self.flush.take().unwrap_or_default()),
            Input::Weighed(bytes) => {
                if let Some(flight) = &mut self.flight {
                    flight.deadline = flight.deadline.after(transfer_time(bytes));
                }
            }
            Input::Confirmed => {
                for Held { call, row } in self.flight.take().into_iter().flat_map(|flight| flight.held) {
                    step.tell(call, Verdict::Release);
                    if let Some((id, _)) = row {
                        self.writes.finish(step, id, Verdict::Replay);
                    }
                }
            }
            Input::Tick => {}
        }
    }

    fn hold(&mut self, call: CallId, row: Option<Row>) {
        self.may_cut = true;
        // A stream may not go on before its client has this output, so no cut can wait for its end.
        let id = self.writes.stop_awaiting(call);
        self.unflushed.push(Held { call, row: id.zip(row) });
    }

    /// Takes the next of three steps: settle, flush, submit. A round needs no settling.
    fn prepare_flight(&mut self, step: &mut Step, has_operations: bool, is_flushed: bool) {
        if self.unflushed.is_empty() && self.ordered.is_empty() && !step.has_reached(self.due) {
            return;
        }
        let has_rows = || self.ordered.iter().chain(&self.unflushed).any(|held| held.row.is_some());
        if self.admission == Admission::Open && (has_operations || has_rows()) {
            self.admission = Admission::Settling;
        }

        match self.admission {
            Admission::Open if is_flushed => self.begin_flight(step, Effect::Round),
            Admission::Open => self.begin_flush(step),
            Admission::Settling if self.writes.have_settled(step) => {
                self.admission = Admission::Settled;
                self.begin_flush(step);
            }
            Admission::Settling => {}
            Admission::Settled => self.cut(step),
        }
    }

    fn begin_flush(&mut self, step: &mut Step) {
        self.flush = Some(mem::take(&mut self.unflushed));
        step.effects.push(Effect::Flush);
    }

    /// Any admitted write may have operations in the cut, so each gets a row.
    fn cut(&mut self, step: &mut Step) {
        let mut rows: BTreeMap<_, _> = self.writes.take_unrecorded().map(|id| (id, Row::Begun)).collect();
        let mut bytes = 0;
        for (id, row) in self.ordered.iter().filter_map(|held| held.row.as_ref()) {
            if let Row::Responded(response) = row {
                bytes += response.len();
            }
            rows.insert(*id, if bytes <= ROWS_BYTES_MAX { row.clone() } else { Row::Begun });
        }
        self.admission = Admission::Open;
        self.begin_flight(step, Effect::Cut(rows.into_iter().collect()));
    }

    fn begin_flight(&mut self, step: &mut Step, effect: Effect) {
        assert!(self.flight.is_none(), "one cut or round is in flight at a time");
        self.flight = Some(Flight { held: mem::take(&mut self.ordered), deadline: step.now.after(FLIGHT_TIMEOUT) });
        self.due = step.now.after(HEARTBEAT);
        step.effects.push(effect);
    }
}
