//! `quorate pause`

use crate::cli::{Cli, Exit, How, Trouble};
use quorate_server::operations::Operation;
use quorate_server::words::{millis, parse_duration};
use std::time::Duration;

/// Suspend automatic failover for a while
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate pause --for 30m --reason 'moving racks'")]
pub(super) struct Pause {
    /// How long
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "1h")]
    lasting: Duration,
    #[command(flatten)]
    how: How,
}

impl Pause {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        self.how.operation(Operation::Pause { for_ms: millis(self.lasting) }).run(cli)
    }
}
