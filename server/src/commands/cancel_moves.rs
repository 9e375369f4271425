//! `quorate cancel-moves`

use crate::cli::{Cli, Exit, How, Trouble};
use quorate_server::model::PlacementOperation;

/// Give up the moves of `rebalance`, `repo move` and `replication-factor`
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate cancel-moves")]
pub(super) struct CancelMoves {
    #[command(flatten)]
    how: How,
}

impl CancelMoves {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how.placement(PlacementOperation::CancelMoves).run(cli)
    }
}
