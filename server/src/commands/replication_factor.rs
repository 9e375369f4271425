//! `quorate replication-factor`

use crate::cli::{Cli, Exit, How, Repository, Trouble};
use quorate_server::operations::Operation;

/// Set how many nodes should have a replica of a repository
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate replication-factor group/project.git --copies 2")]
pub(super) struct ReplicationFactor {
    #[command(flatten)]
    repository: Repository,
    /// The replication factor
    #[arg(long, value_name = "N")]
    copies: u32,
    #[command(flatten)]
    how: How,
}

impl ReplicationFactor {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how
            .operation(Operation::ReplicationFactor { repository: self.repository.into(), factor: self.copies })
            .run(cli)
    }
}
