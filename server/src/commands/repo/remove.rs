//! `quorate repo remove`

use crate::cli::{
    Cli, Exit, How, Repository, Trouble,
    change::report,
    wait::{Left, Wait},
};
use quorate_server::{model::PlacementOperation, operations::Operation};

/// Remove the records of a repository, and with `--data` its data on every node
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo remove old.git --data --reason 'deleted by its owner'")]
pub(crate) struct Remove {
    #[command(flatten)]
    repository: Repository,
    /// Also delete its data. Exits with 0 when no node has any, also when it is run again
    #[arg(long, conflicts_with = "id")]
    data: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    how: How,
}

impl Remove {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let repository = self.repository.into();
        if !self.data {
            return self.how.operation(Operation::RepoRemove { repository }).run(cli);
        }
        let change = self.how.placement(PlacementOperation::Erase { repository });
        self.wait.after(&change, cli, async |client, _| {
            // The plan lists the nodes. One that changes something is about a new repository, which needs the old data gone.
            let plan = report(&change.plan(client).await?)?;
            Ok(if plan.changes || plan.details.is_empty() {
                Left::Nothing("No deletion is pending on any node.".to_owned())
            } else {
                Left::Erasure(plan.details)
            })
        })
    }
}
