//! The task of one lead, which starts one run after the other (rules 13 and 14).

use super::{Failure, Leads, State, TOOL_RUNS};
use crate::{
    gate::restarts::{Next, Restarts},
    run::{
        End, Job, OPEN_TIMEOUT,
        plans::{Plans, ToolFailure, ToolOrder},
    },
};
use quorate::rules::backoff::Backoff;
use quorate_sidecar::{front::Primary, protocol::Claim};
use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};

/// Between two runs, whatever has ended the first.
const RETRY: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_secs(1));
/// Follows the cause of a failed start, if that has forced a cut.
const START_HAS_CUT: &str =
    "This start has changed the replicated files, because it wrote over 64 MiB or runs with --fsync wait";

pub(super) struct Task {
    pub(super) leads: Arc<Leads>,
    pub(super) path: Arc<str>,
    pub(super) primary: watch::Sender<Primary>,
    pub(super) state: watch::Sender<State>,
    pub(super) restarts: Arc<tokio::sync::Mutex<Restarts>>,
    pub(super) plans: Arc<Plans>,
    pub(super) is_stopping: watch::Receiver<bool>,
}

impl Task {
    pub(super) async fn lead(self) {
        let mut retry = RETRY;
        loop {
            let Err(end) = self.run_once(&mut retry).await;
            // A run can fail between the order to forget a removed repository and its fence.
            if matches!(end, End::Fenced(Claim { primary: None, .. })) {
                self.leads.forget_failure(&self.path);
            }
            let is_last = matches!(end, End::Fenced(_) | End::NoQuorum | End::Stopped);
            if is_last || matches!(end, End::Failed(_)) {
                self.state.send_replace(State::Stopped(end));
            }
            if is_last {
                // An operator may wait for this tool.
                drop(self.plans.next_tool());
                return;
            }
            sleep(retry.pause()).await;
        }
    }

    async fn until_stopped(&self) -> End {
        _ = self.is_stopping.clone().wait_for(|is_stopping| *is_stopping).await;
        End::Stopped
    }

    fn failure(&self) -> Option<Failure> {
        self.leads.repositories().get(&self.path)?.failure.clone()
    }

    async fn run_once(&self, retry: &mut Backoff) -> Result<Infallible, End> {
        // The takeover fences an earlier lead, which then gives up the lock.
        let primary = self.primary.borrow().clone();
        let mut tenure = tokio::select! {
            biased;
            end = self.until_stopped() => return Err(end),
            tenure = timeout(OPEN_TIMEOUT, primary.tenure()) => tenure.map_err(|_| End::NoQuorum)??,
        };
        let mut restarts = self.restarts.lock().await;
        let mut revoked = pin!(async {
            tokio::select! {
                end = self.until_stopped() => end,
                error = tenure.until_ended() => error.into(),
            }
        });

        while let Some(order) = self.plans.next_tool() {
            let end = self.run_tool(order, &mut revoked).await;
            if !matches!(end, End::Planned | End::Crashed(_)) {
                return Err(end);
            }
        }
        let is_recent = |failure: &Failure| failure.retry_at > Instant::now();
        if let Some(Failure { why, retry_at, .. }) = self.failure().filter(is_recent) {
            self.state.send_replace(State::Stopped(End::Failed(why)));
            tokio::select! {
                end = &mut revoked => return Err(end),
                () = self.plans.until_tool() => return Err(End::Planned),
                () = sleep_until(retry_at) => {}
            }
        }

        self.state.send_replace(State::Starting);
        tokio::select! {
            end = &mut revoked => return Err(end),
            () = self.plans.until_no_change() => {}
        }
        let path = &*self.path;
        let began = Instant::now();
        let mut served_since = None;
        let mut has_cut = false;
        let mut on_ready = |run| {
            tracing::info!(path, epoch = %primary.claim().epoch, took = ?began.elapsed(), "the program serves");
            served_since = Some(Instant::now());
            self.leads.forget_failure(path);
            self.state.send_replace(State::Running(run));
        };
        let job = Job::Program(&self.plans, &mut on_ready);
        let Err(end) = self.leads.runner.run(self.primary.subscribe(), revoked, job, &mut has_cut).await;
        self.state.send_replace(State::Starting);

        if let Some(since) = served_since {
            restarts.note_served(since.elapsed());
            retry.reset();
        }
        match &end {
            End::Crashed(why) if served_since.is_some() => self.fail(why, restarts.after_crash()),
            End::Crashed(why) | End::Failed(why) if served_since.is_none() && has_cut => {
                self.fail(&format!("{why}. {START_HAS_CUT}"), restarts.after_failure());
            }
            End::Crashed(why) | End::Failed(why) => self.fail(why, restarts.after_failure()),
            // Another node would do no better, so this does not count towards a handover.
            End::Lost(_) => self.fail(&end.to_string(), Next::Restart),
            why => tracing::info!(path, %why, "a run of the program has ended"),
        }
        Err(end)
    }

    /// A failed tool ends as [`End::Crashed`].
    async fn run_tool(
        &self,
        ToolOrder { tool, is_wanted, reply }: ToolOrder,
        revoked: impl Future<Output = End>,
    ) -> End {
        let path = &*self.path;
        tracing::info!(path, "{TOOL_RUNS}");
        self.state.send_replace(State::Starting);
        let revoked = async {
            tokio::select! {
                end = revoked => end,
                _ = is_wanted => End::Crashed("the tool was cancelled".to_owned()),
            }
        };
        let mut may_have_changed = false;
        let Err(end) =
            self.leads.runner.run(self.primary.subscribe(), revoked, Job::Tool(tool), &mut may_have_changed).await;
        _ = reply.send(if matches!(end, End::Planned) {
            tracing::info!(path, "a tool has succeeded, and its changes are replicated");
            self.leads.forget_failure(path);
            Ok(())
        } else {
            tracing::warn!(path, why = %end, may_have_changed, "a tool has failed");
            Err(ToolFailure { why: end.to_string(), may_have_changed })
        });
        end
    }

    fn fail(&self, why: &str, next: Next) {
        tracing::error!(path = &*self.path, why, "a run of the program has failed");
        let primary = self.primary.borrow().clone();
        let mut retry_at = Instant::now();
        if let Next::HandOver(pause) = next {
            retry_at += pause;
            self.state.send_replace(State::Stopped(End::Failed(why.to_owned())));
            primary.hand_over();
        }
        let failure = Failure { claim: primary.claim().clone(), why: why.to_owned(), retry_at };
        self.leads.repositories().entry(Arc::clone(&self.path)).or_default().failure = Some(failure);
    }
}
