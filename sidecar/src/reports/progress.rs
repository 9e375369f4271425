//! Finds the repositories whose calls or other work make no progress.
//!
//! A repository's task only records good news, and reports judge its age. So a task that is stuck is reported, too, and a stall lasts
//! until its cause has ended, whether or not its callers have given up.

use super::attempt::Attempt;
use crate::protocol::{Awaited, Wait};
use quorate::rules::{
    ids::{RepositoryId, Storage},
    inspection::{SlowWork, Stall},
    time::Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// The time after which a write counts as slow. Less than routers wait before they ask.
const SLOW: Duration = Duration::from_millis(200);

/// Shared by one repository's task and its callers.
#[derive(Default)]
pub(crate) struct Progress(Mutex<State>);

#[derive(Default)]
struct State {
    /// `None` until it is called as a primary.
    repository: Option<RepositoryId>,
    /// Since when the task has had work without finishing a step.
    busy_since: Option<Timestamp>,
    wait: Option<Wait>,
    activity: Option<Activity>,
}

/// What a repository is busy with, whether or not a call waits for it. The texts are those of [`SlowWork`].
#[derive(Clone)]
pub(crate) enum Activity {
    Service {
        work: &'static str,
        began: Instant,
    },
    CatchUp {
        awaited: &'static str,
        progress_at: Instant,
    },
    /// Its transfer records the progress, without waking the task.
    Snapshot(Attempt),
}

impl Activity {
    pub(crate) fn in_service(work: &'static str) -> Self {
        Self::Service { work, began: Instant::now() }
    }
}

impl Progress {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Before a read or a write is posted to the task.
    pub(crate) fn note_call(&self, now: Timestamp, repository: RepositoryId) {
        let mut state = self.state();
        state.repository = Some(repository);
        state.busy_since.get_or_insert(now);
    }

    pub(crate) fn begin_step(&self, now: Timestamp) {
        self.state().busy_since.get_or_insert(now);
    }

    /// The task is ready for its next event.
    pub(crate) fn end_step(&self, now: Timestamp, mut wait: Option<Wait>) {
        let mut state = self.state();
        if let Some((earlier, wait)) = state.wait.zip(wait.as_mut()) {
            let has_confirmed = earlier.oldest.is_some() && earlier.oldest != wait.oldest;
            let goes_on = earlier.awaited == wait.awaited || wait.from.is_some_and(|from| from <= now);
            if goes_on && !has_confirmed {
                wait.from = earlier.from.into_iter().chain(wait.from).min();
            }
        }
        state.wait = wait;
        state.busy_since = None;
    }

    pub(crate) fn set_activity(&self, activity: Option<Activity>) {
        self.state().activity = activity;
    }

    pub(crate) fn slow_work(&self, path: &str) -> Option<SlowWork> {
        let (work, awaited, age) = match self.state().activity.as_ref()? {
            Activity::Service { work, began } => (*work, "the service", began.elapsed()),
            Activity::CatchUp { awaited, progress_at } => ("catch-up", *awaited, progress_at.elapsed()),
            Activity::Snapshot(attempt) => ("catch-up", attempt.awaited(), attempt.quiet_for()),
        };
        (age >= Stall::AFTER).then(|| SlowWork {
            path: path.to_owned(),
            work: work.to_owned(),
            awaited: awaited.to_owned(),
            age,
        })
    }

    pub(crate) fn stall(&self, now: Timestamp, path: &str, node: &Storage) -> Option<Stall> {
        let state = self.state();
        let repository = state.repository?;
        let in_task = state.busy_since.map(|since| (since, "the sidecar's own work, such as writing its log"));
        let in_protocol = state.wait.and_then(|wait| Some((wait.from?, describe(wait.awaited))));
        let (since, awaited) =
            in_task.into_iter().chain(in_protocol).find(|(since, _)| now.since(*since) >= Stall::AFTER)?;
        Some(Stall {
            path: path.to_owned(),
            repository: Some(repository),
            observer: format!("the sidecar {node}"),
            step: format!("wait for {awaited}"),
            age: now.since(since),
        })
    }
}

fn describe(awaited: Awaited) -> &'static str {
    match awaited {
        Awaited::Takeover => "its takeover as primary",
        Awaited::Export => "the first byte of the service's export",
        Awaited::Digest => "the service's digest",
        Awaited::EarlierWrite => "an earlier write that the service has not finished",
        Awaited::Replicas => "a write quorum of replicas to confirm them",
        Awaited::Database => "the database to record the in-sync set",
        Awaited::Turn => "their turn",
    }
}

/// The repositories for which the engine has lately had a slow write. A router reports a slow write unless it is among them: that
/// covers each step between the router and the repository's task.
#[derive(Default)]
pub(crate) struct SlowWrites(Mutex<BTreeMap<RepositoryId, Instant>>);

impl SlowWrites {
    fn table(&self) -> MutexGuard<'_, BTreeMap<RepositoryId, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn watch<T>(&self, repository: RepositoryId, mut write: impl Future<Output = T> + Unpin) -> T {
        loop {
            if let Ok(result) = timeout(SLOW, &mut write).await {
                return result;
            }
            self.table().insert(repository, Instant::now());
        }
    }

    pub(crate) fn recent(&self) -> BTreeSet<RepositoryId> {
        let mut table = self.table();
        table.retain(|_, seen| seen.elapsed() < Stall::AFTER);
        table.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Awaited::*, *};

    fn second(number: u64) -> Timestamp {
        Timestamp(Duration::from_secs(number))
    }

    fn step_at(progress: &Progress, now: u64) -> Option<String> {
        progress.stall(second(now), "a", &"g1".parse().unwrap()).map(|stall| stall.step)
    }

    #[test]
    fn a_task_that_never_takes_its_call_is_reported_until_it_does() {
        let progress = Progress::default();
        progress.note_call(second(0), RepositoryId(1));
        assert_eq!(step_at(&progress, 1), None);
        assert!(step_at(&progress, 60).unwrap().contains("its log"));
        progress.end_step(second(60), None);
        assert_eq!(step_at(&progress, 60), None);
    }

    #[test]
    fn only_calls_that_are_held_up_without_progress_are_a_stall() {
        let wait = |awaited, from: Option<u64>, oldest: Option<u64>| Wait {
            awaited,
            from: from.map(second),
            oldest: oldest.map(second),
        };
        for (what, first, then, is_stalled) in [
            ("a slow write", wait(EarlierWrite, None, None), wait(Replicas, Some(9), Some(9)), false),
            ("a slow write after a pause", wait(Export, Some(0), None), wait(EarlierWrite, None, None), false),
            ("a busy repository", wait(Replicas, Some(0), Some(0)), wait(Replicas, Some(1), Some(1)), false),
            ("no confirmation", wait(Replicas, Some(0), Some(0)), wait(Database, Some(1), Some(0)), true),
            ("one wait after another", wait(Takeover, Some(0), None), wait(Replicas, Some(1), Some(1)), true),
            ("the caller has given up", wait(Export, Some(0), None), wait(Export, None, None), true),
        ] {
            let progress = Progress::default();
            progress.note_call(second(0), RepositoryId(1));
            progress.end_step(second(0), Some(first));
            progress.end_step(second(1), Some(then));
            assert_eq!(step_at(&progress, 2).is_some(), is_stalled, "{what}");
        }
    }
}
