//! `quorate zone`

use crate::cli::{Cli, Exit, How, Node, Trouble};
use quorate_server::model::ZoneOperation;

/// Assign a node to a rack or site. Replicas of new repositories are spread over zones
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate zone g1 rack-a")]
pub(super) struct Zone {
    #[command(flatten)]
    node: Node,
    /// The zone
    #[arg(required_unless_present = "none", conflicts_with = "none")]
    zone: Option<String>,
    /// Remove the node from its zone
    #[arg(long)]
    none: bool,
    #[command(flatten)]
    how: How,
}

impl Zone {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Node { node, virtual_storage } = self.node;
        self.how.zone(ZoneOperation::Assign { node, virtual_storage, zone: self.zone }).run(cli)
    }
}
