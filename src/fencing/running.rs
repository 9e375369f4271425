//! The calls that have passed the fence and not ended, so that a hold can wait for them.

use crate::rules::ids::RepositoryId;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

/// Maximum time for which a hold waits for the calls in progress.
pub(super) const CALLS_WITHIN: Duration = Duration::from_millis(50);
/// How long the end of a repository's last write is remembered.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct RunningCalls {
    state: Mutex<State>,
    /// Notified when the last read or the last write of a repository has ended.
    ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    repositories: BTreeMap<RepositoryId, Calls>,
    /// When repositories without recent calls were last removed.
    pruned: Option<Instant>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Calls {
    reads: usize,
    writes: usize,
    last_write: Option<Instant>,
}

impl Calls {
    fn count(&mut self, is_write: bool) -> &mut usize {
        if is_write { &mut self.writes } else { &mut self.reads }
    }

    fn writes_idle(&self, now: Instant) -> Duration {
        match self.last_write {
            _ if self.writes > 0 => Duration::ZERO,
            Some(ended) => now.duration_since(ended).min(IDLE_MAX),
            None => IDLE_MAX,
        }
    }
}

/// A call in progress, until it is dropped.
#[derive(Debug)]
pub(super) struct RunningCall {
    all: Arc<RunningCalls>,
    repository: RepositoryId,
    is_write: bool,
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        let (mut state, now) = (self.all.state(), Instant::now());
        let calls = state.repositories.entry(self.repository).or_default();
        calls.last_write = if self.is_write { Some(now) } else { calls.last_write };
        let count = calls.count(self.is_write);
        *count = count.saturating_sub(1);
        if *count == 0 {
            self.all.ended.notify_waiters();
        }
        if state.pruned.is_none_or(|pruned| now.duration_since(pruned) >= IDLE_MAX) {
            state.pruned = Some(now);
            state.repositories.retain(|_, calls| calls.reads > 0 || calls.writes_idle(now) < IDLE_MAX);
        }
    }
}

impl RunningCalls {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn of(&self, repository: RepositoryId) -> Calls {
        self.state().repositories.get(&repository).copied().unwrap_or_default()
    }

    pub(super) fn begin(self: &Arc<Self>, repository: RepositoryId, is_write: bool) -> RunningCall {
        let mut state = self.state();
        let count = state.repositories.entry(repository).or_default().count(is_write);
        *count = count.saturating_add(1);
        RunningCall { all: Arc::clone(self), repository, is_write }
    }

    /// The time since the last write of a repository ended, at most a second. Zero while one runs.
    pub(super) fn writes_idle(&self, repository: RepositoryId) -> Duration {
        self.of(repository).writes_idle(Instant::now())
    }

    /// Waits a moment for the end of a repository's calls, or only of its writes.
    pub(super) async fn finished(&self, repository: RepositoryId, only_writes: bool) {
        let ended = async {
            loop {
                let ended = self.ended.notified();
                let Calls { reads, writes, .. } = self.of(repository);
                if writes == 0 && (only_writes || reads == 0) {
                    return;
                }
                ended.await;
            }
        };
        let _ = timeout(CALLS_WITHIN, ended).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: RepositoryId = RepositoryId(7);

    #[tokio::test(start_paused = true)]
    async fn calls_in_progress_are_awaited_but_not_for_long() {
        let calls = Arc::new(RunningCalls::default());
        let (read, write, _other) =
            (calls.begin(ONE, false), calls.begin(ONE, true), calls.begin(RepositoryId(8), true));
        let (mut all, mut writes) = (Box::pin(calls.finished(ONE, false)), Box::pin(calls.finished(ONE, true)));
        assert!(futures_util::poll!(&mut writes).is_pending());
        drop(write);
        assert!(futures_util::poll!(&mut writes).is_ready());
        assert!(futures_util::poll!(&mut all).is_pending(), "the read goes on");
        drop(read);
        assert!(futures_util::poll!(&mut all).is_ready());
        calls.finished(RepositoryId(8), true).await;
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_the_last_write_is_remembered_for_a_second() {
        let calls = Arc::new(RunningCalls::default());
        let write = calls.begin(ONE, true);
        tokio::time::advance(IDLE_MAX * 2).await;
        assert_eq!(calls.writes_idle(ONE), Duration::ZERO);
        drop(write);
        tokio::time::advance(IDLE_MAX / 4).await;
        drop(calls.begin(ONE, false));
        assert_eq!(calls.writes_idle(ONE), IDLE_MAX / 4);
        tokio::time::advance(IDLE_MAX).await;
        drop(calls.begin(RepositoryId(8), false));
        assert_eq!(calls.writes_idle(ONE), IDLE_MAX);
        assert!(calls.state().repositories.is_empty());
    }
}
