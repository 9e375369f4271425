//! `quorate balance`

use crate::cli::{Cli, Exit, How, Trouble};
use quorate_server::operations::Operation;

/// Spread primaries evenly over the healthy nodes
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate balance")]
pub(super) struct Balance {
    /// The virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
    #[command(flatten)]
    how: How,
}

impl Balance {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how
            .operation(Operation::Balance { virtual_storage: self.virtual_storage })
            .failing_if_unfinished()
            .run(cli)
    }
}
