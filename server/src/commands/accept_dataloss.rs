//! `quorate accept-dataloss`

use crate::cli::{Cli, Exit, How, Repository, Trouble};
use quorate_server::operations::Operation;

/// Declare one replica authoritative. Writes that only others have are lost
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate accept-dataloss a.git --keep g2 --reason 'g1 burnt down'")]
pub(super) struct AcceptDataloss {
    #[command(flatten)]
    repository: Repository,
    /// Storage name of the node with that replica
    #[arg(long, value_name = "NODE")]
    keep: String,
    #[command(flatten)]
    how: How,
}

impl AcceptDataloss {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how.operation(Operation::AcceptDataloss { repository: self.repository.into(), keep: self.keep }).run(cli)
    }
}
