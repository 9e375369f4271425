//! `quorate clear-penalty`

use crate::cli::{Cli, Exit, How, Node, Trouble};
use quorate_server::operations::Operation;

/// Remove the election penalty that a node got for a recent failure
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate clear-penalty g1")]
pub(super) struct ClearPenalty {
    #[command(flatten)]
    node: Node,
    #[command(flatten)]
    how: How,
}

impl ClearPenalty {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Node { node, virtual_storage } = self.node;
        self.how.operation(Operation::ClearPenalty { node, virtual_storage }).run(cli)
    }
}
