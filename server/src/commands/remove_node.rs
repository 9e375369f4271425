//! `quorate remove-node`

use crate::cli::{Cli, Exit, How, Node, Trouble};
use quorate_server::model::PlacementOperation;

/// Forget a decommissioned node, even if configuration files have it
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate remove-node g1 --reason 'returned to the vendor'")]
pub(super) struct RemoveNode {
    #[command(flatten)]
    node: Node,
    #[command(flatten)]
    how: How,
}

impl RemoveNode {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Node { node, virtual_storage } = self.node;
        self.how.placement(PlacementOperation::RemoveNode { node, virtual_storage }).run(cli)
    }
}
