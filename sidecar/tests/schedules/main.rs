//! Plays the protocol under random schedules, in simulated time. The replicas are the real ones; the rest is a model.
//!
//! | file | job |
//! |---|---|
//! | `world` | the clock and the network |
//! | `node`, `disk`, `handlers`, `service` | a driver with its disk, its calls, and a service that appends to a list |
//! | `gate`, `program` | files mode: the real gate, and a program behind it |
//! | `database` | supervisors, the copier and their database |
//! | `client` | clients with their routers |
//! | `records` | what clients were told, and what must hold always |
//! | `faults` | what goes wrong in one history |
//! | `drills` | what must hold in a quiet cluster |
//! | `combinations` | every combination of what three disks can have suffered |
//! | `replacements` | what must precede an import or a deletion |
//! | `limits` | what happens if an assumption is false that no replica can check |
//! | `scenarios` | schedules that the search meets seldom or never |

mod client;
mod combinations;
mod database;
mod disk;
mod drills;
mod faults;
mod gate;
mod handlers;
mod limits;
mod node;
mod program;
mod records;
mod replacements;
mod scenarios;
mod service;
mod world;

use faults::Mode;
use std::{any::Any, panic::catch_unwind};

/// The default number of histories. A shorter search only replays a finding, and demands no minimums.
const SEEDS: u64 = 100;

/// How often each event must occur per [`SEEDS`] histories: at most a third of the usual count.
type Minimums = &'static [(&'static str, u64)];
const IN_BOTH_MODES: Minimums = &[
    ("acknowledgements in the database", 150),
    ("ambiguous statuses", 100),
    ("catch-ups", 90),
    ("deleted replicas", 2),
    ("elections", 150),
    ("handlers that outlive their call", 8),
    ("imports", 120),
    ("isolated primaries", 3),
    ("replaced disks", 10),
    ("requests to hand over", 30),
    ("responses", 5_000),
    ("unknown outcomes", 10),
];
const IN_RE_EXECUTION: Minimums = &[("crashes of the service", 6), ("divergences", 20), ("outvoted primaries", 4)];
const IN_FILES_MODE: Minimums = &[("crashes of the program", 1), ("recorded responses", 200), ("runs", 250)];

fn variable(name: &str) -> Option<u64> {
    let value = std::env::var_os(name)?;
    let number = value.to_str().and_then(|value| value.parse().ok());
    Some(number.unwrap_or_else(|| panic!("{name} {value:?} is not allowed: it must be a number")))
}

/// The message of a failed assertion.
fn promise(panic: &dyn Any) -> &str {
    panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied()).unwrap_or_default()
}

#[test]
fn histories_keep_all_promises() {
    search(Mode::ReExecution, IN_RE_EXECUTION);
}

#[test]
fn histories_of_files_keep_all_promises() {
    search(Mode::Files, IN_FILES_MODE);
}

/// `SEEDS` histories from the seed `FIRST` on. A single one prints its events.
fn search(mode: Mode, minimums: Minimums) {
    let (first, seeds) = (variable("FIRST").unwrap_or(1), variable("SEEDS").unwrap_or(SEEDS));
    assert!(seeds > 0, "SEEDS=0 would test nothing");
    let mut counts = records::Counts::new();
    for seed in first..first + seeds {
        let played = catch_unwind(|| faults::play(mode, seed, seeds == 1)).unwrap_or_else(|panic| {
            panic!("history {seed}: {}\nFIRST={seed} SEEDS=1 shows its events", promise(&*panic));
        });
        played.into_iter().for_each(|(what, count)| *counts.entry(what).or_default() += count);
    }
    println!("{counts:#?}");

    for (what, minimum) in IN_BOTH_MODES.iter().chain(minimums) {
        let count = counts.get(what).copied().unwrap_or_default();
        let minimum = minimum * (seeds / SEEDS);
        assert!(count >= minimum, "{seeds} histories have only {count} {what}, and {minimum} are demanded");
    }
}

#[test]
fn a_seed_has_one_history() {
    for mode in [Mode::ReExecution, Mode::Files] {
        assert_eq!(faults::play(mode, 7, false), faults::play(mode, 7, false));
    }
}
