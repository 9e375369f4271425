//! `quorate undrain`

use crate::cli::{Cli, Exit, How, Nodes, Trouble};
use quorate_server::{model::ZoneOperation, operations::Operation};

/// Let a drained node become primary again
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate undrain g1")]
pub(super) struct Undrain {
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    how: How,
}

impl Undrain {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Nodes { node, zone, virtual_storage } = self.nodes;
        let change = match zone {
            Some(zone) => self.how.zone(ZoneOperation::Undrain { zone }),
            None => self.how.operation(Operation::Undrain { node: node.unwrap_or_default(), virtual_storage }),
        };
        change.run(cli)
    }
}
