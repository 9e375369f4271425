//! `quorate priority`

use crate::cli::{Cli, Exit, How, Node, Trouble};
use quorate_server::operations::Operation;

/// Prefer a node in elections, or exclude it with 0
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate priority g3 0")]
pub(super) struct Priority {
    #[command(flatten)]
    node: Node,
    /// Higher is preferred; 0: never primary; default 100
    priority: u16,
    #[command(flatten)]
    how: How,
}

impl Priority {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Node { node, virtual_storage } = self.node;
        self.how.operation(Operation::Priority { node, virtual_storage, priority: self.priority }).run(cli)
    }
}
