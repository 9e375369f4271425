//! `quorate repo remove-replica`

use crate::cli::{Cli, Exit, How, Repository, Trouble};
use quorate_server::model::ReplicaRemoval;

/// Remove a surplus replica, with its data
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example: quorate repo remove-replica group/project.git --node g3 --reason 'two copies are enough'"
)]
pub(crate) struct RemoveReplica {
    #[command(flatten)]
    repository: Repository,
    /// Storage name of the node that has the replica
    #[arg(long, value_name = "NODE")]
    node: String,
    /// Only remove the record. The files stay on the node
    #[arg(long)]
    record_only: bool,
    #[command(flatten)]
    how: How,
}

impl RemoveReplica {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { repository, node, record_only, how } = self;
        let (repository, reason, expect) = (repository.into(), how.reason.clone(), how.expect.clone());
        how.change("removals", &ReplicaRemoval { repository, node, record_only, reason, expect, dry_run: true })
            .run(cli)
    }
}
