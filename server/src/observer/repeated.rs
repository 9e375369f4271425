//! Repeats one read of the database, with pauses that limit its share of the database's time.

use crate::facts::Timed;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::Notify,
    task::JoinHandle,
    time::{Instant, timeout},
};

/// Minimum time between two reads of the same part.
const INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a read, as a multiple of its duration, so that it takes a limited part of the database's time.
pub(super) const OF_A_LONG_READ: Pauses = Pauses { usual: 20, outdated: 3 };
pub(super) const OF_A_SHORT_READ: Pauses = Pauses { usual: 1, outdated: 1 };
/// The age after which a result no longer stands in for reads that fail.
pub(super) const STALE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub(super) struct Pauses {
    /// After a complete result.
    usual: u32,
    /// After a result that was outdated at its end, or that is needed at once.
    outdated: u32,
}

/// A slow read of the database, which runs beside the others.
pub(super) struct RepeatedRead<T> {
    /// The last result, and when its read began.
    pub(super) value: Option<(Instant, T)>,
    reading: Option<(Instant, JoinHandle<Result<T, quorate::Error>>)>,
    due: Instant,
    /// When an outdated result is read again.
    soonest: Instant,
    /// What was read before this time is outdated.
    expired: Instant,
    pauses: Pauses,
    /// Whether the last read that has ended has failed.
    has_failed: bool,
}

impl<T: Clone + Send + 'static> RepeatedRead<T> {
    pub(super) fn new(pauses: Pauses) -> Self {
        let now = Instant::now();
        Self { value: None, reading: None, due: now, soonest: now, expired: now, pauses, has_failed: false }
    }

    /// Starts the read if it is due.
    pub(super) fn start(
        &mut self,
        finished: &Arc<Notify>,
        read: impl Future<Output = Result<T, quorate::Error>> + Send + 'static,
    ) {
        if self.reading.is_some() || Instant::now() < self.due {
            return;
        }
        let (began, finished) = (Instant::now(), Arc::clone(finished));
        let reading = tokio::spawn(async move {
            let answer = read.await;
            finished.notify_one();
            answer
        });
        self.reading = Some((began, reading));
    }

    /// Takes the result of the read, if it ends within this time.
    pub(super) async fn take(&mut self, patience: Duration) {
        let Some((began, reading)) = &mut self.reading else { return };
        let began = *began;
        let Ok(answer) = timeout(patience, reading).await else { return };
        let took = began.elapsed();
        (self.reading, self.due) = (None, Instant::now() + INTERVAL);
        self.has_failed = !matches!(answer, Ok(Ok(_)));
        match answer {
            Ok(Ok(value)) => {
                self.value = Some((began, value));
                self.soonest = Instant::now() + took.saturating_mul(self.pauses.outdated);
                self.due = if began < self.expired {
                    self.soonest
                } else {
                    (began + INTERVAL).max(Instant::now() + took.saturating_mul(self.pauses.usual))
                };
            }
            // The supervisor has logged that, and each answer says it.
            Ok(Err(error)) if error.is_retryable() => {}
            Ok(Err(error)) => tracing::warn!(%error, "a part of the overview cannot be read"),
            Err(error) => tracing::warn!(%error, "a part of the overview cannot be read"),
        }
    }

    /// Reads again soon, because the result has changed. A read in progress may have missed the change.
    pub(super) fn expire(&mut self) {
        self.expired = Instant::now();
        self.due = self.due.min(self.soonest);
    }

    /// The same if the last result is one that does not last.
    pub(super) fn expire_if(&mut self, is_changing: impl Fn(&T) -> bool) {
        if self.value.as_ref().is_some_and(|(_, value)| is_changing(value)) {
            self.expire();
        }
    }

    /// Whether there is no result to go by.
    pub(super) fn is_unknown(&self) -> bool {
        self.value.is_none() || self.has_failed && self.age() > STALE
    }

    /// Whether the result is from before the last change.
    pub(super) fn is_outdated(&self) -> bool {
        self.began().is_some_and(|began| began < self.expired)
    }

    /// When the last successful read began.
    pub(super) fn began(&self) -> Option<Instant> {
        self.value.as_ref().map(|(began, _)| *began)
    }

    pub(super) fn age(&self) -> Duration {
        self.began().map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// The age of the last result, if a newer one is on its way.
    pub(super) fn superseded_age(&self) -> Duration {
        if self.reading.is_some() { self.age() } else { Duration::ZERO }
    }

    pub(super) fn timed(&self) -> Option<Timed<T>> {
        self.value.as_ref().map(|(at, value)| Timed { value: value.clone(), age: at.elapsed() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn a_slow_read_of_something_that_is_changing_is_repeated_soon() {
        for (moves, pause) in [(0, 20 * INTERVAL), (1, 3 * INTERVAL)] {
            let mut read = RepeatedRead::new(OF_A_LONG_READ);
            read.start(&Arc::default(), async move {
                sleep(INTERVAL).await;
                Ok(moves)
            });
            read.take(2 * INTERVAL).await;
            read.expire_if(|moves| *moves > 0);
            assert_eq!(read.due - Instant::now(), pause);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_is_unknown_at_first_and_once_reads_have_failed_for_a_minute() {
        let mut read = RepeatedRead::new(OF_A_SHORT_READ);
        assert!(read.is_unknown());
        for (pause, succeeds, is_unknown) in
            [(INTERVAL, true, false), (INTERVAL, false, false), (STALE, false, true), (INTERVAL, true, false)]
        {
            sleep(pause).await;
            read.start(&Arc::default(), async move { if succeeds { Ok(()) } else { Err(quorate::Error::Busy) } });
            read.take(INTERVAL).await;
            assert_eq!(read.is_unknown(), is_unknown);
        }
    }

    #[tokio::test]
    async fn a_read_that_failed_slowly_is_repeated_soon() {
        let mut votes = RepeatedRead::<()>::new(OF_A_LONG_READ);
        let silent = Duration::from_millis(100);
        let read = async move {
            Err(timeout(silent, std::future::pending::<quorate::Error>())
                .await
                .unwrap_or(quorate::Error::Timeout(silent)))
        };
        votes.start(&Arc::default(), read);
        votes.take(Duration::from_secs(10)).await;
        assert!(votes.reading.is_none() && votes.due <= Instant::now() + INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_read_that_missed_a_change_is_repeated_soon() {
        let mut changes = RepeatedRead::<()>::new(OF_A_LONG_READ);
        let read = || async {
            sleep(Duration::from_secs(2)).await;
            Ok(())
        };
        changes.start(&Arc::default(), read());
        sleep(Duration::from_secs(1)).await;
        changes.expire();
        changes.take(Duration::from_secs(10)).await;
        assert_eq!(changes.due, Instant::now() + Duration::from_secs(6));
        sleep(Duration::from_secs(6)).await;
        changes.start(&Arc::default(), read());
        changes.take(Duration::from_secs(10)).await;
        assert_eq!(changes.due, Instant::now() + Duration::from_secs(40), "nothing has changed");
    }
}
