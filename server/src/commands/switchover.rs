//! `quorate switchover`

use crate::cli::{Cli, Exit, How, Repository, Trouble};
use quorate_server::operations::Operation;

/// Make another node the primary of a repository
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate switchover group/project.git --to g2")]
pub(super) struct Switchover {
    #[command(flatten)]
    repository: Repository,
    /// Storage name of the new primary
    #[arg(long, value_name = "NODE")]
    to: String,
    #[command(flatten)]
    how: How,
}

impl Switchover {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how.operation(Operation::Switchover { repository: self.repository.into(), to: self.to }).run(cli)
    }
}
