//! `quorate trial`

use crate::cli::{Cli, Exit, How, Node, Trouble};
use quorate_server::{
    model,
    words::{millis, parse_duration},
};
use std::time::Duration;

/// If a node has a changed program, switch over to it. Exits with 1, after switching back, if that does not serve
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate trial g1 --yes")]
pub(super) struct Trial {
    #[command(flatten)]
    node: Node,
    /// How long the program may take to serve. Its calls wait meanwhile
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1m")]
    within: Duration,
    #[command(flatten)]
    how: How,
}

impl Trial {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { node: Node { node, virtual_storage }, within, how } = self;
        let trial = model::Trial::new(node, virtual_storage, millis(within), how.reason.clone());
        how.change("trials", &trial).failing_if_unfinished().run(cli)
    }
}
