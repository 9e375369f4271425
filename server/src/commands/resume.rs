//! `quorate resume`

use crate::cli::{Cli, Exit, How, Trouble};
use quorate_server::operations::Operation;

/// Resume automatic failover
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate resume")]
pub(super) struct Resume {
    #[command(flatten)]
    how: How,
}

impl Resume {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how.operation(Operation::Resume).run(cli)
    }
}
