//! `quorate repo resync`

use crate::cli::{Cli, Exit, How, Repository, Trouble};
use quorate_server::model;

/// Replace a sidecar's replica by a snapshot of another
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo resync tenant-7 --node g2 --reason 'its file was edited'")]
pub(crate) struct Resync {
    #[command(flatten)]
    repository: Repository,
    /// Storage name of the node that has the replica
    #[arg(long, value_name = "NODE")]
    node: String,
    #[command(flatten)]
    how: How,
}

impl Resync {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { repository, node, how } = self;
        let (repository, reason, expect) = (repository.into(), how.reason.clone(), how.expect.clone());
        how.change("resyncs", &model::Resync { repository, node, reason, expect, dry_run: true }).run(cli)
    }
}
