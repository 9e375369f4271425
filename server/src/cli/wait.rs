//! Waits for the moves that a change has started, and shows their progress. They go on if the command is interrupted.

use super::{
    change::Change,
    client::Client,
    exit::{Exit, Trouble},
    print::{decode, note},
    session::Cli,
};
use quorate_server::{
    model::{Answer, Placement},
    words::{count, duration, millis, parse_duration},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// How long supervisors may fail to respond, as during a restart.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Whether to wait for moves.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Wait {
    /// Return when the change is stored, instead of waiting until replicas have moved
    #[arg(long)]
    no_wait: bool,
    /// Stop waiting after this time, and exit with 1. The moves go on
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "24h", conflicts_with = "no_wait")]
    wait_timeout: Duration,
}

/// What is still to be done.
pub(crate) enum Left {
    Moves(u64),
    Deletions(u64),
    /// The nodes that still have one repository, each with its error. What else is stuck is of no concern.
    Erasure(Vec<String>),
    /// With the sentence that says so.
    Nothing(String),
}

impl Wait {
    /// Makes the change, and waits until nothing is `left`.
    pub(crate) fn after(
        self,
        change: &Change,
        cli: &Cli,
        left: impl AsyncFn(&Client, &Placement) -> Result<Left, Trouble>,
    ) -> Result<Exit, Trouble> {
        let exit = change.run(cli)?;
        if self.no_wait || change.is_dry_run() {
            return Ok(exit);
        }
        cli.ask(async |client, printer| {
            let (began, mut progress) = (Instant::now(), Progress::default());
            let mut heard = began;
            while began.elapsed() < self.wait_timeout {
                let read = async {
                    let now: Answer<Placement> = decode(&client.get("moves").await?)?;
                    Ok::<_, Trouble>((left(client, &now.data).await?, now.data.stuck))
                };
                match read.await {
                    Ok((Left::Nothing(text), _)) => return printer.for_people(&(text + "\n")).map(|()| Exit::Well),
                    Ok((left, stuck)) => {
                        heard = Instant::now();
                        progress.lines(began.elapsed(), &left, stuck).iter().for_each(|line| note(line));
                    }
                    Err(trouble) if trouble.retryable && heard.elapsed() < SILENCE_MAX => {}
                    Err(trouble) => return Err(trouble),
                }
                sleep(POLL_INTERVAL).await;
            }
            let waited = duration(millis(self.wait_timeout));
            Err(Trouble::new(
                Exit::Wrong,
                format!("not finished after {waited}; it goes on, and `quorate moves` shows how"),
            ))
        })
    }
}

#[derive(Default)]
struct Progress {
    /// The highest number of moves that were left.
    most: u64,
    /// The last line, and when it was shown.
    shown: Option<(Duration, String)>,
    stuck: BTreeSet<String>,
}

impl Progress {
    /// What is new after this time. The estimate assumes that the other moves are as fast as those so far.
    fn lines(&mut self, passed: Duration, left: &Left, mut stuck: Vec<String>) -> Vec<String> {
        let pending = |left| (count(left, "deletion is pending", "deletions are pending"), None);
        let (line, estimate) = match *left {
            Left::Moves(left) => {
                self.most = self.most.max(left);
                let estimate = millis(passed).saturating_mul(left).checked_div(self.most - left).filter(|_| left > 0);
                (count(left, "replica is left to move", "replicas are left to move"), estimate)
            }
            Left::Deletions(left) => pending(left),
            Left::Erasure(ref nodes) => {
                stuck = nodes.iter().map(|node| format!("Waiting for {node}")).collect();
                pending(nodes.len() as u64)
            }
            Left::Nothing(_) => return Vec::new(),
        };
        let before = std::mem::replace(&mut self.stuck, stuck.iter().cloned().collect());
        let mut lines: Vec<String> = stuck.into_iter().filter(|line| !before.contains(line)).collect();
        if self
            .shown
            .as_ref()
            .map_or(passed >= 2 * POLL_INTERVAL, |(at, last)| *last != line && passed >= *at + PROGRESS_INTERVAL)
        {
            lines.push(estimate.map_or_else(
                || line.clone(),
                |ms| format!("{line}, in about {}", duration(ms.next_multiple_of(1_000))),
            ));
            self.shown = Some((passed, line));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_has_an_estimate_and_repeats_nothing() {
        let mut progress = Progress::default();
        let mut at = |seconds, left| {
            progress.lines(Duration::from_secs(seconds), &Left::Moves(left), vec!["g4 is down".to_owned()])
        };
        assert_eq!(at(1, 30), ["g4 is down", "30 replicas are left to move"]);
        assert!(at(2, 29).is_empty());
        assert_eq!(at(10, 20), [format!("20 replicas are left to move, in about {}", duration(20_000))]);
        assert!(at(60, 20).is_empty());
    }

    #[test]
    fn an_erasure_shows_only_its_own_nodes() {
        let (left, other) = (Left::Erasure(vec!["g3: no space".to_owned()]), "g1 has not deleted b.git".to_owned());
        assert_eq!(Progress::default().lines(Duration::ZERO, &left, vec![other]), ["Waiting for g3: no space"]);
    }
}
