//! `quorate add-node`

use crate::cli::{Cli, Exit, How, Node, Trouble};
use quorate_server::model::PlacementOperation;

/// Add a node, or give an added one another address. No file is edited
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate add-node g4 tcp://10.0.0.4:2305 --zone a --reason 'more space'")]
pub(super) struct AddNode {
    #[command(flatten)]
    node: Node,
    /// Its address, as in the configuration. It needs the token of the virtual storage's first node
    address: String,
    /// Its rack or site
    #[arg(long)]
    zone: Option<String>,
    #[command(flatten)]
    how: How,
}

impl AddNode {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { node: Node { node, virtual_storage }, address, zone, how } = self;
        how.placement(PlacementOperation::AddNode { node, virtual_storage, address, zone }).run(cli)
    }
}
