//! `quorate repo remove`

use crate::cli::{Cli, Exit, How, Repository, Trouble};
use quorate_server::operations::Operation;

/// Remove the records of a repository
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo remove old.git --reason 'deleted by its owner'")]
pub(crate) struct Remove {
    #[command(flatten)]
    repository: Repository,
    #[command(flatten)]
    how: How,
}

impl Remove {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how.operation(Operation::RepoRemove { repository: self.repository.into() }).run(cli)
    }
}
