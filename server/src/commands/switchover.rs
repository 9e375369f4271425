//! `quorate switchover`

use crate::cli::{Cli, Exit, How, Repository, Trouble, print::note};
use quorate::rules::{
    backoff::Backoff,
    election::{Refusal, SwitchoverRefusal},
};
use quorate_server::{
    operations::Operation,
    words::{duration, millis, parse_duration},
};
use std::{
    thread,
    time::{Duration, Instant},
};

const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// Make another node the primary of a repository
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate switchover group/project.git --to g2")]
pub(super) struct Switchover {
    #[command(flatten)]
    repository: Repository,
    /// Storage name of the new primary
    #[arg(long, value_name = "NODE")]
    to: String,
    /// Wait while its replica is outdated, as that of a busy repository can be at any moment
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this time, and exit with 4
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10m", requires = "wait")]
    wait_timeout: Duration,
    #[command(flatten)]
    how: How,
}

impl Switchover {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let notice = format!("{} is outdated. Waiting for at most {}.", self.to, duration(millis(self.wait_timeout)));
        let change = self.how.operation(Operation::Switchover { repository: self.repository.into(), to: self.to });
        let began = Instant::now();
        let mut pauses = PAUSES;
        loop {
            match change.run(cli) {
                Err(trouble) if self.wait && is_outdated(&trouble) && began.elapsed() < self.wait_timeout => {
                    if pauses == PAUSES {
                        note(&notice);
                    }
                    thread::sleep(pauses.pause());
                }
                result => return result,
            }
        }
    }
}

/// Compares the text, because all refusals of a switchover have the same code.
fn is_outdated(trouble: &Trouble) -> bool {
    trouble.text.contains(&SwitchoverRefusal::NotCandidate(Refusal::Outdated).to_string())
}
