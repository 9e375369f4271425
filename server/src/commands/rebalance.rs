//! `quorate rebalance`

use crate::cli::{
    Cli, Exit, How, Trouble,
    wait::{Left, Wait},
};
use quorate_server::model::PlacementOperation;

/// Spread replicas over zones and nodes, by bytes if nodes report sizes; then spread primaries
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate rebalance")]
pub(super) struct Rebalance {
    /// Keep them even from now on
    #[arg(long, conflicts_with = "off")]
    on: bool,
    /// End that
    #[arg(long)]
    off: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    how: How,
}

impl Rebalance {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let continuous = (self.on || self.off).then_some(self.on);
        let change = self.how.placement(PlacementOperation::Rebalance { continuous });
        if continuous.is_some() {
            return change.run(cli);
        }
        self.wait.after(&change, cli, async |_, now| {
            let left = now.running + now.waiting;
            Ok(if left > 0 || now.rebalancing {
                Left::Moves(left)
            } else {
                Left::Nothing("No replica moves any more.".to_owned())
            })
        })
    }
}
