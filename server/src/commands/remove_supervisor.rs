//! `quorate remove-supervisor`

use crate::cli::{Cli, Exit, How, Trouble};
use quorate_server::operations::Operation;

/// Remove a supervisor that will not return
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate remove-supervisor s3 --reason 'its machine is gone'")]
pub(super) struct RemoveSupervisor {
    /// Its name
    name: String,
    #[command(flatten)]
    how: How,
}

impl RemoveSupervisor {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how.operation(Operation::RemoveSupervisor { name: self.name }).run(cli)
    }
}
