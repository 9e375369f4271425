//! One test for each rule. `sidecar/tests/schedules` searches their combinations, on real replicas.

use super::*;
use Pending::{Forced, Operations};
use quorate_sidecar::protocol::Retry;

/// Each method returns the effects of its step as text.
struct Script {
    gate: Gate,
    now: Timestamp,
    wake: Option<Timestamp>,
    pending: Pending,
}

fn arrival(id: u128) -> Arrival {
    Arrival { attempt: Attempt { id: RequestId(id), retry: None }, is_recorded: false, is_long: false }
}

impl Script {
    fn new() -> Self {
        let mut script = Self::starting();
        script.step(Input::Ready);
        script
    }

    fn starting() -> Self {
        let now = Timestamp::default();
        Self { gate: Gate::new(now, Duration::from_secs(1)), now, wake: None, pending: Pending::Nothing }
    }

    fn step(&mut self, input: Input) -> String {
        let step = self.gate.step(self.now, self.pending, input);
        self.wake = step.wake;
        let describe = |effect| match effect {
            Effect::Tell(CallId(call), verdict) => format!("{verdict:?} {call}"),
            Effect::Flush => "Flush".to_owned(),
            Effect::Round => "Round".to_owned(),
            Effect::Expire => "Expire".to_owned(),
            Effect::Cut(rows) => {
                self.pending = Pending::Nothing;
                let kind = |row| if row == Row::Begun { "begun" } else { "responded" };
                rows.into_iter().fold("Cut".to_owned(), |text, (id, row)| format!("{text} {}:{}", id.0, kind(row)))
            }
        };
        step.effects.into_iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    fn arrive(&mut self, call: u64, arrival: Arrival) -> String {
        self.step(Input::Arrived(CallId(call), arrival))
    }

    fn write(&mut self, call: u64) -> String {
        self.arrive(call, arrival(call.into()))
    }

    fn respond(&mut self, call: u64) -> String {
        self.step(Input::Ended(CallId(call), Row::Responded("ok".into())))
    }

    fn output(&mut self, call: u64) -> String {
        self.step(Input::Output(CallId(call)))
    }

    fn change_files(&mut self, pending: Pending) -> String {
        self.pending = pending;
        self.step(Input::Tick)
    }

    fn flushed(&mut self) -> String {
        self.step(Input::Flushed)
    }

    fn confirmed(&mut self) -> String {
        self.step(Input::Confirmed)
    }

    /// Goes to the time that the gate has asked for.
    fn wait(&mut self) -> String {
        self.now = self.wake.unwrap();
        let effects = self.step(Input::Tick);
        format!("{:?}: {effects}", self.now.0)
    }
}

#[test]
fn a_start_is_cut_only_once_the_program_responds() {
    let mut gate = Script::starting();
    gate.change_files(Operations);
    assert_eq!([gate.wait(), gate.flushed(), gate.confirmed()], ["1s: Flush", "Round", ""]);
    gate.step(Input::Ready);
    assert_eq!([gate.wait(), gate.flushed()], ["1.1s: Flush", "Cut"]);
    assert_eq!(Script::starting().change_files(Forced), "Cut");
}

#[test]
fn background_operations_are_cut_within_100_ms_and_one_cut_at_a_time() {
    let mut gate = Script::new();
    assert_eq!([gate.change_files(Operations), gate.wait(), gate.flushed()], ["", "100ms: Flush", "Cut"]);
    assert_eq!([gate.change_files(Forced), gate.confirmed()], ["", "Cut"]);
}

#[test]
fn a_large_cut_gets_the_time_that_a_slow_link_needs() {
    for (bytes, expected) in [(0, "4s: Expire"), (60 << 20, "34s: Expire")] {
        let mut gate = Script::new();
        assert_eq!([gate.change_files(Forced), gate.step(Input::Weighed(bytes))], ["Cut", ""]);
        assert_eq!(gate.wait(), expected);
    }
}

#[test]
fn a_response_leaves_only_after_the_cut_with_its_operations() {
    let mut gate = Script::new();
    gate.change_files(Forced);
    assert_eq!([gate.write(1), gate.change_files(Operations), gate.respond(1)], ["Admit 1", "", ""]);
    assert_eq!([gate.confirmed(), gate.flushed(), gate.confirmed()], ["Flush", "Cut 1:responded", "Release 1"]);
}

#[test]
fn each_message_of_a_stream_needs_a_round_that_begins_after_it() {
    let mut gate = Script::new();
    gate.write(9);
    assert_eq!([gate.output(1), gate.flushed(), gate.output(2)], ["Flush", "Round", ""]);
    assert_eq!([gate.confirmed(), gate.flushed(), gate.output(1)], ["Release 1, Flush", "Round", ""]);
    assert_eq!([gate.confirmed(), gate.flushed(), gate.confirmed()], ["Release 2, Flush", "Round", "Release 1"]);
}

#[test]
fn admission_pauses_until_the_running_writes_are_in_one_cut() {
    let mut gate = Script::new();
    assert_eq!([gate.write(1), gate.write(2), gate.respond(1), gate.write(3)], ["Admit 1", "Admit 2", "", ""]);
    assert_eq!([gate.respond(2), gate.write(4)], ["Flush", ""]);
    assert_eq!(gate.flushed(), "Cut 1:responded 2:responded, Admit 3, Admit 4");
}

#[test]
fn a_write_that_outlasts_the_settling_is_begun_until_it_responds() {
    let mut gate = Script::new();
    _ = [gate.write(1), gate.write(2), gate.respond(2)];
    assert_eq!([gate.wait(), gate.flushed(), gate.confirmed()], ["1s: Flush", "Cut 1:begun 2:responded", "Release 2"]);
    assert_eq!([gate.respond(1), gate.flushed()], ["Flush", "Cut 1:responded"]);
}

#[test]
fn long_calls_and_streams_are_begun_without_a_wait() {
    let mut gate = Script::new();
    _ = [gate.arrive(1, Arrival { is_long: true, ..arrival(1) }), gate.write(2), gate.change_files(Operations)];
    assert_eq!([gate.output(2), gate.flushed()], ["Flush", "Cut 1:begun 2:begun"]);
}

#[test]
fn a_cancelled_write_is_not_executed_again_in_its_run() {
    let mut gate = Script::new();
    gate.write(1);
    assert_eq!([gate.step(Input::Ended(CallId(1), Row::Begun)), gate.arrive(2, arrival(1))], ["Flush", ""]);
    assert_eq!([gate.flushed(), gate.confirmed()], ["Cut 1:begun", "Release 1, Replay 2"]);
}

#[test]
fn a_retry_gets_a_row_only_once_that_is_confirmed() {
    let mut gate = Script::new();
    let recorded = Arrival { is_recorded: true, ..arrival(1) };
    _ = [gate.write(1), gate.respond(1), gate.flushed()];
    assert_eq!([gate.arrive(2, recorded), gate.confirmed()], ["", "Release 1, Replay 2"]);
    assert_eq!(gate.arrive(3, recorded), "Replay 3");
}

#[test]
fn an_unrecorded_retry_is_executed_within_the_limits_of_age_and_crashes() {
    for (seconds, crashes, verdict) in [(500, 1, "Admit 1"), (595, 0, "Unknown 1"), (1, 2, "Unknown 1")] {
        let attempt = Attempt { id: RequestId(1), retry: Some(Retry { age: Duration::from_secs(seconds), crashes }) };
        assert_eq!(Script::new().arrive(1, Arrival { attempt, ..arrival(1) }), verdict);
    }
}

#[test]
fn an_unrecorded_retry_is_executed_only_if_it_began_after_the_restore() {
    for (age, is_recorded, verdict) in [(45, false, "Admit 1"), (55, false, "Unknown 1"), (70, true, "Replay 1")] {
        let mut gate = Script::new();
        gate.gate.set_restored(Duration::from_secs(30));
        gate.now = Timestamp(Duration::from_secs(30));
        gate.step(Input::Tick);
        let attempt = Attempt { id: RequestId(1), retry: Some(Retry { age: Duration::from_secs(age), crashes: 0 }) };
        assert_eq!(gate.arrive(1, Arrival { attempt, is_recorded, is_long: false }), verdict);
    }
}

#[test]
fn a_write_that_the_program_has_not_received_leaves_no_row() {
    let mut gate = Script::new();
    _ = [gate.write(1), gate.write(2), gate.arrive(3, arrival(2)), gate.respond(1), gate.write(4)];
    assert_eq!([4, 2].map(|call| gate.step(Input::Withdrawn(CallId(call)))), ["", "Retry 3, Flush"]);
    assert_eq!([gate.flushed(), gate.arrive(5, arrival(2))], ["Cut 1:responded", "Admit 5"]);
}

#[test]
fn a_forced_cut_waits_for_no_write_and_no_flush() {
    let mut gate = Script::new();
    assert_eq!([gate.write(1), gate.respond(1), gate.change_files(Forced)], ["Admit 1", "Flush", "Cut 1:begun"]);
    assert_eq!([gate.confirmed(), gate.write(2), gate.change_files(Forced)], ["", "Admit 2", "Cut 2:begun"]);
}

#[test]
fn forced_cuts_without_a_gap_starve_no_response() {
    let mut gate = Script::new();
    _ = [gate.write(1), gate.change_files(Forced), gate.respond(1), gate.change_files(Forced)];
    assert_eq!([gate.confirmed(), gate.flushed(), gate.change_files(Forced)], ["Cut, Flush", "", ""]);
    assert_eq!([gate.confirmed(), gate.confirmed()], ["Cut 1:responded", "Release 1"]);
}

#[test]
fn a_run_ends_after_five_seconds_without_a_round_and_later_during_a_large_cut() {
    let mut idle = Script::new();
    assert_eq!([idle.wait(), idle.flushed(), idle.wait()], ["1s: Flush", "Round", "5s: Expire"]);
    let mut busy = Script::new();
    _ = [busy.change_files(Forced), busy.step(Input::Weighed(64 << 20))];
    assert_eq!(busy.wait(), "36s: Expire");
}

#[test]
fn a_response_needs_a_flush_that_begins_after_it_and_the_cut_of_what_that_finds() {
    let mut gate = Script::new();
    assert_eq!([gate.output(1), gate.output(2), gate.flushed()], ["Flush", "", "Round"]);
    assert_eq!([gate.confirmed(), gate.change_files(Operations)], ["Release 1, Flush", ""]);
    assert_eq!([gate.flushed(), gate.flushed(), gate.confirmed()], ["Flush", "Cut", "Release 2"]);
}

#[test]
fn the_responses_in_one_cut_are_bounded() {
    let mut gate = Script::new();
    let row = Row::Responded(vec![0; ROWS_BYTES_MAX / 2].into());
    _ = [1, 2, 3].map(|call| gate.write(call));
    _ = [1, 2, 3].map(|call| gate.step(Input::Ended(CallId(call), row.clone())));
    assert_eq!(gate.flushed(), "Cut 1:responded 2:responded 3:begun");
}
