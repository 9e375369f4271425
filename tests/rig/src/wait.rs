//! Waits for conditions.

use std::{
    fmt::Debug,
    thread,
    time::{Duration, Instant},
};

/// The deadline against hangs.
const LIMIT: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Waits until a condition holds.
#[track_caller]
pub fn until(what: &str, holds: impl FnMut() -> bool) {
    within(LIMIT, what, holds);
}

/// Like [`until`], with another deadline.
#[track_caller]
pub fn within(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    assert!(poll(limit, &mut holds), "not within {limit:?}: {what}");
}

/// Returns the first value that is wanted. A failure shows the last value.
#[track_caller]
pub fn until_value<T: Debug>(what: &str, mut attempt: impl FnMut() -> T, is_wanted: impl Fn(&T) -> bool) -> T {
    let mut last = None;
    let is_found = poll(LIMIT, &mut || is_wanted(last.insert(attempt())));
    assert!(is_found, "not within {LIMIT:?}: {what}: {last:?}");
    last.unwrap()
}

/// Polls with backoff: most conditions start the CLI, which takes CPU from the cluster that they wait for.
fn poll(limit: Duration, holds: &mut dyn FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !holds() {
        if began.elapsed() > limit {
            return false;
        }
        thread::sleep((began.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX));
    }
    true
}
