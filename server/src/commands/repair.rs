//! `quorate repair`

use crate::cli::{Cli, Exit, How, Trouble};
use quorate_server::operations::Operation;

/// Continue with a database that was restored from an older backup
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repair --reason 'no newer backup exists'")]
pub(super) struct Repair {
    #[command(flatten)]
    how: How,
}

impl Repair {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how.operation(Operation::Repair).run(cli)
    }
}
