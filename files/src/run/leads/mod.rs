//! The repositories that this node leads. A **lead** is one election of this node, with a task of its own.
//! Any route begins one: only the engine knows whether its election is the latest.

mod task;

use super::{
    End, Run, Runner, handover_max,
    plans::{Plans, ToolFailure, ToolOrder},
    ticket::Phase,
};
use crate::{gate::restarts::Restarts, program::Tool};
use futures_util::{
    FutureExt as _,
    future::{OptionFuture, join_all},
};
use quorate::rules::{
    epoch::Epoch,
    ids::RepositoryId,
    sidecar::{ProgramRun, ProgramState},
};
use quorate_sidecar::{
    Error,
    front::Primary,
    protocol::{Claim, Refusal},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use task::Task;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, timeout},
};

/// How long a failure is reported after the node has handed over.
const FAILURE_KEPT: Duration = Duration::from_secs(60);
/// More than the rest of a sidecar's stop takes.
const STOP_MAX: Duration = Duration::from_secs(60);
const TOOL_RUNS: &str = "an operator's tool runs in its directory";

#[derive(Clone)]
enum State {
    Starting,
    Running(Arc<Run>),
    Stopped(End),
}

struct Lead {
    claim: Claim,
    /// With the latest route.
    primary: watch::Sender<Primary>,
    /// Closed when the task has ended.
    state: watch::Receiver<State>,
    plans: Arc<Plans>,
}

impl Lead {
    /// The result returns when an expected change of the primary would interrupt nothing that it must wait for.
    fn until_prepared(&self) -> impl Future<Output = ()> + use<> {
        let mut state = self.state.clone();
        async move {
            let State::Running(run) = state.borrow_and_update().clone() else { return };
            tokio::select! {
                () = run.until_phase(|phase| phase == Phase::Finished) => {}
                _ = state.changed() => {}
            }
        }
    }
}

#[derive(Clone)]
struct Failure {
    claim: Claim,
    why: String,
    retry_at: Instant,
}

#[derive(Default)]
struct Repository {
    leads: Vec<Lead>,
    /// Locked during a run, so that a path has one program.
    restarts: Arc<tokio::sync::Mutex<Restarts>>,
    failure: Option<Failure>,
}

impl Repository {
    fn forget_ended(&mut self) {
        self.leads.retain(|lead| lead.state.has_changed().is_ok());
    }

    fn latest(&self) -> Option<&Lead> {
        self.leads.iter().max_by_key(|lead| lead.claim.epoch)
    }

    /// `None`: there is nothing to remember.
    fn report(&self, path: &str) -> Option<ProgramRun> {
        let (claim, state) = match self.latest() {
            Some(lead) => match &*lead.state.borrow() {
                State::Running(run) if run.takes(false) => (&lead.claim, ProgramState::Running),
                State::Starting | State::Running(_) => (&lead.claim, ProgramState::Starting),
                State::Stopped(_) => (&lead.claim, ProgramState::Stopped),
            },
            None => {
                let failure = self.failure.as_ref().filter(|failure| failure.retry_at.elapsed() < FAILURE_KEPT)?;
                (&failure.claim, ProgramState::Stopped)
            }
        };
        let failure = self.failure.as_ref().filter(|failure| failure.claim.repository == claim.repository);
        let tool = self.latest().filter(|lead| lead.plans.is_tool_running()).map(|_| TOOL_RUNS.to_owned());
        let failure = tool.or_else(|| failure.map(|failure| failure.why.clone()));
        Some(ProgramRun { repository: claim.repository, path: path.to_owned(), epoch: claim.epoch, state, failure })
    }
}

pub(crate) struct Leads {
    runner: Runner,
    repositories: Mutex<BTreeMap<Arc<str>, Repository>>,
    /// Each task has a receiver.
    is_stopping: watch::Sender<bool>,
}

impl Leads {
    pub(crate) fn new(runner: Runner) -> Self {
        Self { runner, repositories: Mutex::default(), is_stopping: watch::Sender::default() }
    }

    fn repositories(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Repository>> {
        self.repositories.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the program if necessary. The result waits until it takes such a call.
    pub(crate) fn wake(
        self: &Arc<Self>,
        primary: Primary,
        is_write: bool,
    ) -> impl Future<Output = Result<Arc<Run>, Error>> + use<> {
        let mut state = self.find_or_begin(primary);
        async move {
            loop {
                let holding = match &*state.borrow_and_update() {
                    State::Running(run) if run.takes(is_write) => return Ok(Arc::clone(run)),
                    State::Running(run) if run.end.get().is_none() => Some(Arc::clone(run)),
                    State::Starting | State::Running(_) => None,
                    State::Stopped(End::Fenced(by)) => return Err(Error::Refused(Refusal::Fenced(by.clone()))),
                    State::Stopped(end) => return Err(Error::NotRunning(end.to_string())),
                };
                let resumed = holding.as_ref().map(|run| run.until_phase(|phase| phase.takes(is_write)));
                tokio::select! {
                    changed = state.changed() => changed.map_err(|_| Error::NotRunning(End::Stopped.to_string()))?,
                    Some(()) = OptionFuture::from(resumed) => {}
                }
            }
        }
    }

    /// The result returns when the primary may change.
    pub(crate) fn prepare_change(
        &self,
        repository: RepositoryId,
        epoch: Epoch,
        within: Duration,
    ) -> impl Future<Output = ()> + use<> {
        let repositories = self.repositories();
        let mut leads = repositories.values().flat_map(|repository| &repository.leads);
        let lead = leads.find(|lead| (lead.claim.repository, lead.claim.epoch) == (repository, epoch));
        lead.inspect(|lead| lead.plans.expect_change(within));
        OptionFuture::from(lead.filter(|_| !within.is_zero()).map(Lead::until_prepared)).map(drop)
    }

    /// The same for all repositories, and for good.
    pub(crate) fn prepare_stop(&self) -> impl Future<Output = ()> + use<> {
        let limit = handover_max(&self.runner.options);
        let repositories = self.repositories();
        let leads = repositories.values().flat_map(|repository| &repository.leads);
        let stopping = leads.inspect(|lead| lead.plans.expect_stop(limit + STOP_MAX));
        timeout(limit, join_all(stopping.map(Lead::until_prepared))).map(drop)
    }

    /// Stops the program, runs the tool in its place, and starts it again. The tool is killed when `cancelled` returns.
    pub(crate) async fn run_tool(
        &self,
        path: &str,
        tool: Tool,
        cancelled: impl Future<Output = ()>,
    ) -> Result<(), ToolFailure> {
        let (reply, mut outcome) = oneshot::channel();
        let (wanted, is_wanted) = oneshot::channel();
        let plans = self.repositories().get_mut(path).and_then(|repository| {
            repository.forget_ended();
            Some(Arc::clone(&repository.latest()?.plans))
        });
        let not_primary = || ToolFailure::without_effect(format!("this node is not the primary of {path:?}"));
        if !plans.ok_or_else(not_primary)?.order_tool(ToolOrder { tool, is_wanted, reply }) {
            return Err(ToolFailure::without_effect("another tool runs there"));
        }
        let outcome = tokio::select! {
            ended = &mut outcome => ended,
            () = cancelled => {
                drop(wanted);
                outcome.await
            }
        };
        outcome.map_err(|_| not_primary())?
    }

    fn find_or_begin(self: &Arc<Self>, primary: Primary) -> watch::Receiver<State> {
        let mut repositories = self.repositories();
        let repository = repositories.entry(Arc::clone(primary.path())).or_default();
        repository.forget_ended();
        if let Some(lead) = repository.leads.iter().find(|lead| lead.claim == *primary.claim()) {
            lead.primary.send_replace(primary);
            return lead.state.clone();
        }

        let task = Task {
            leads: Arc::clone(self),
            path: Arc::clone(primary.path()),
            primary: watch::Sender::new(primary.clone()),
            state: watch::Sender::new(State::Starting),
            restarts: Arc::clone(&repository.restarts),
            plans: Arc::default(),
            is_stopping: self.is_stopping.subscribe(),
        };
        let state = task.state.subscribe();
        let claim = primary.claim().clone();
        repository.leads.push(Lead {
            claim,
            primary: task.primary.clone(),
            state: state.clone(),
            plans: Arc::clone(&task.plans),
        });
        primary.spawn(task.lead());
        state
    }

    /// Also forgets the repositories that have nothing to report.
    pub(crate) fn report(&self) -> Vec<ProgramRun> {
        let mut runs = Vec::new();
        self.repositories().retain(|path, repository| {
            repository.forget_ended();
            repository.report(path).map(|run| runs.push(run)).is_some()
        });
        runs
    }

    pub(crate) fn forget_failure(&self, path: &str) {
        if let Some(repository) = self.repositories().get_mut(path) {
            repository.failure = None;
        }
    }

    /// Returns when no program runs.
    pub(crate) async fn stop(self: Arc<Self>) {
        self.is_stopping.send_replace(true);
        self.is_stopping.closed().await;
    }
}
