//! What operators want of a lead, and how its run gives way to that (rules 18 and 19).

use super::{End, Run, ticket::Phase};
use crate::{
    options::Options,
    program::{Program, Tool},
};
use std::time::Duration;
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, timeout, timeout_at},
};

/// The time for a run's last cut and its end, after the program's own.
const LAST_CUT_MAX: Duration = Duration::from_secs(5);

/// The longest time that a run takes to give way.
pub(crate) fn handover_max(options: &Options) -> Duration {
    options.drain_timeout + options.stop_timeout.map_or(Duration::ZERO, |limit| limit + LAST_CUT_MAX)
}

/// Why a tool has not succeeded.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct ToolFailure {
    /// A sentence for the operator.
    pub why: String,
    /// Whether some or all of its changes may be replicated.
    pub may_have_changed: bool,
}

impl ToolFailure {
    pub(crate) fn without_effect(why: impl ToString) -> Self {
        Self { why: why.to_string(), may_have_changed: false }
    }
}

/// A tool, and who waits for it.
pub(super) struct ToolOrder {
    pub(super) tool: Tool,
    /// The tool is killed when its sender is dropped.
    pub(super) is_wanted: oneshot::Receiver<()>,
    pub(super) reply: oneshot::Sender<Result<(), ToolFailure>>,
}

#[derive(Default)]
struct Wishes {
    /// A supervisor means to change the primary before this time.
    change_before: Option<Instant>,
    /// The same for the end of the sidecar, which no supervisor calls off.
    stop_before: Option<Instant>,
    /// It waits for the program to stop.
    tool: Option<ToolOrder>,
    is_tool_running: bool,
}

impl Wishes {
    fn change_before(&self) -> Option<Instant> {
        self.change_before.max(self.stop_before).filter(|time| *time > Instant::now())
    }
}

#[derive(Default)]
pub(super) struct Plans(watch::Sender<Wishes>);

impl Plans {
    /// Replaces the earlier time. Zero calls the change off.
    pub(super) fn expect_change(&self, within: Duration) {
        self.0.send_modify(|wishes| wishes.change_before = Some(Instant::now() + within));
    }

    pub(super) fn expect_stop(&self, within: Duration) {
        self.0.send_modify(|wishes| wishes.stop_before = Some(Instant::now() + within));
    }

    /// Returns `false` if there is a tool already.
    pub(super) fn order_tool(&self, order: ToolOrder) -> bool {
        self.0.send_if_modified(|wishes| {
            let is_free = wishes.tool.is_none() && !wishes.is_tool_running;
            if is_free {
                wishes.tool = Some(order);
            }
            is_free
        })
    }

    /// The tool that is to run now. The next call says that it has ended.
    pub(super) fn next_tool(&self) -> Option<ToolOrder> {
        let mut next = None;
        self.0.send_modify(|wishes| {
            next = wishes.tool.take();
            wishes.is_tool_running = next.is_some();
        });
        next
    }

    pub(super) fn is_tool_running(&self) -> bool {
        self.0.borrow().is_tool_running
    }

    fn has_tool(&self) -> bool {
        self.0.borrow().tool.is_some()
    }

    pub(super) async fn until_tool(&self) {
        _ = self.0.subscribe().wait_for(|wishes| wishes.tool.is_some()).await;
    }

    pub(super) async fn until_no_change(&self) {
        let mut wishes = self.0.subscribe();
        loop {
            let Some(time) = wishes.borrow_and_update().change_before() else { return };
            _ = timeout_at(time, wishes.changed()).await;
        }
    }

    /// Lets the running writes finish whenever a change or a tool is expected. Returns when the program must stop for it.
    pub(super) async fn until_stop(&self, run: &Run, options: &Options) {
        loop {
            _ = self.0.subscribe().wait_for(|wishes| wishes.tool.is_some() || wishes.change_before().is_some()).await;
            run.phase.send_replace(Phase::Finishing);
            let give_way = async {
                if timeout(options.drain_timeout, run.writes.closed()).await.is_err() {
                    tracing::warn!(writes = run.writes.receiver_count(), "writes have outlasted --drain-timeout");
                }
                if options.stop_timeout.is_none() {
                    // It serves reads until the next primary fences it, and goes on if there is none.
                    run.phase.send_replace(Phase::Finished);
                    self.until_tool().await;
                }
            };
            let called_off = async {
                self.until_no_change().await;
                if self.has_tool() {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                () = give_way => return,
                () = called_off => run.phase.send_modify(|phase| *phase = Phase::Serving),
            }
        }
    }
}

/// Ends the calls, stops the program if it may have time for that, and replicates what it has written.
pub(super) async fn stop(run: &Run, program: &Program, limit: Option<Duration>) -> Result<(), End> {
    // A graceful stop would wait for the streams.
    run.phase.send_replace(Phase::Stopping);
    if let Some(limit) = limit {
        match timeout(limit, program.terminate()).await {
            Ok(ended) => ended.map_err(|error| End::Crashed(error.to_string()))?,
            Err(_) => tracing::warn!("the program has not ended within {limit:?} after SIGTERM; see --stop-timeout"),
        }
    }
    run.until_replicated().await;
    Ok(())
}
