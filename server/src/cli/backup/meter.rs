//! Shows on stderr how far a backup or a restore is.

use crate::cli::print::note;
use quorate_server::words::{count, duration, millis, number, size};
use std::{
    cell::Cell,
    io::{IsTerminal as _, Write as _, stderr},
    time::Duration,
};
use tokio::time::{Instant, sleep};

const TERMINAL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Meter {
    /// As in `backed up`.
    verb: &'static str,
    total: u64,
    done: Cell<u64>,
    bytes: Cell<u64>,
    began: Instant,
}

impl Meter {
    pub(crate) fn new(verb: &'static str, repositories: usize) -> Self {
        Self { verb, total: repositories as u64, done: Cell::new(0), bytes: Cell::new(0), began: Instant::now() }
    }

    pub(crate) fn add_repository(&self) {
        self.done.update(|done| done + 1);
    }

    pub(crate) fn add_bytes(&self, more: u64) {
        self.bytes.update(|bytes| bytes.saturating_add(more));
    }

    /// Runs the work. A terminal gets one line that changes, and a log a line every few seconds, also while nothing moves.
    pub(crate) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        if !stderr().is_terminal() {
            return self.showing(LOG_INTERVAL, note, work).await;
        }
        let show = |line: &str| _ = write!(stderr(), "\u{1b}[K{line}\r");
        let result = self.showing(TERMINAL_INTERVAL, show, work).await;
        show("");
        result
    }

    async fn showing<T>(&self, interval: Duration, mut show: impl FnMut(&str), work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                result = &mut work => return result,
                () = sleep(interval) => show(&self.line()),
            }
        }
    }

    fn line(&self) -> String {
        let total = count(self.total, "repository", "repositories");
        let elapsed = duration(millis(self.began.elapsed()));
        format!("{} {} of {total}, {} in {elapsed}", self.verb, number(self.done.get()), size(self.bytes.get()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn progress_is_shown_while_a_repository_takes_long() {
        let meter = Meter::new("backed up", 2_000);
        let work = async {
            meter.add_bytes(7);
            sleep(Duration::from_secs(6)).await;
            meter.add_repository();
            sleep(Duration::from_secs(6)).await;
        };
        let mut lines = Vec::new();
        meter.showing(LOG_INTERVAL, |line| lines.push(line.to_owned()), work).await;
        assert_eq!(lines.len(), 2);
        for (done, line) in lines.iter().enumerate() {
            assert!(line.starts_with(&format!("backed up {done} of 2,000 repositories, 7")), "{line}");
        }
    }
}
