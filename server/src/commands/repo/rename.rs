//! `quorate repo rename`

use crate::cli::{Cli, Exit, How, Repository, Trouble};
use quorate_server::operations::Operation;

/// Change the path of a repository
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo rename old.git --to new.git --reason moved")]
pub(crate) struct Rename {
    #[command(flatten)]
    repository: Repository,
    /// The new path
    #[arg(long, value_name = "PATH")]
    to: String,
    #[command(flatten)]
    how: How,
}

impl Rename {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how.operation(Operation::RepoRename { repository: self.repository.into(), to: self.to }).run(cli)
    }
}
