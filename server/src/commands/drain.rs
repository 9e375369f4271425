//! `quorate drain`

use crate::cli::{
    Cli, Exit, How, Nodes, Trouble,
    change::{Change, report},
    client::Client,
    print::note,
};
use hyper::body::Bytes;
use quorate_server::{model::ZoneOperation, operations::Operation};
use quorate_server::{
    operations::OperationReport,
    words::{duration, millis, parse_duration},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval between two checks whether a node can be stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Longest backoff before the drain is run again.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Move all primaries off a node and keep them off. Exits with 0 only if the node can be stopped
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate drain g1 --wait --for 2h --reason 'kernel update'")]
pub(super) struct Drain {
    #[command(flatten)]
    nodes: Nodes,
    /// Expire after this time; without it `undrain` ends it
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    lasting: Option<Duration>,
    /// Wait until the node can be stopped: until every repository keeps its write quorum and its last in-sync replica without it
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this time, and exit with 1. The node stays draining
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10m", requires = "wait")]
    wait_timeout: Duration,
    #[command(flatten)]
    how: How,
}

impl Drain {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let (Nodes { node, zone, virtual_storage }, for_ms) = (self.nodes, self.lasting.map(millis));
        let change = match zone {
            Some(zone) => self.how.zone(ZoneOperation::Drain { zone, for_ms }),
            None => self.how.operation(Operation::Drain { node: node.unwrap_or_default(), virtual_storage, for_ms }),
        };
        let change = change.failing_if_unfinished();
        change.run_then(cli, async |client, first| {
            if self.wait { until_stoppable(&change, first, self.wait_timeout, client).await } else { Ok(first) }
        })
    }
}

/// Repeats a drain until its nodes can be stopped, and returns the last report. In between it only asks for the plan, which is not
/// recorded in the history. `answer`: the report of the first drain.
async fn until_stoppable(
    change: &Change,
    mut answer: Bytes,
    limit: Duration,
    client: &Client,
) -> Result<Bytes, Trouble> {
    let (began, mut pause, lasts) = (Instant::now(), POLL_INTERVAL, duration(millis(limit)));
    let left = || limit.saturating_sub(began.elapsed());
    if let OperationReport { text, next: Some(_), .. } = report(&answer)? {
        note(&format!("{text} Waiting for at most {lasts}."));
    }
    while report(&answer)?.next.is_some() {
        if left().is_zero() {
            note(&format!(
                "gave up after {lasts}; --wait-timeout sets this limit. The drain goes on until `quorate undrain`."
            ));
            break;
        }
        sleep(pause.min(left())).await;
        while !left().is_zero() {
            match change.plan(client).await {
                Ok(plan) if report(&plan)?.next.is_none() => break,
                // Supervisors may be restarted meanwhile, too.
                Err(trouble) if !trouble.retryable => return Err(trouble),
                Ok(_) | Err(_) => sleep(POLL_INTERVAL.min(left())).await,
            }
        }
        answer = change.submit(client).await?;
        pause = (pause * 2).min(BACKOFF_MAX);
    }
    Ok(answer)
}
