//! `quorate replication-factor`

use crate::cli::{
    Cli, Exit, How, Repository, Trouble,
    wait::{Left, Wait},
};
use quorate_server::{model::PlacementOperation, operations::Operation};

/// Set how many nodes should have a replica of a repository, or of many
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate replication-factor --pattern 'tenant-*' --copies 3")]
#[command(mut_arg("path", |path| path.required_unless_present("pattern").required_unless_present("all")))]
pub(super) struct ReplicationFactor {
    #[command(flatten)]
    repository: Repository,
    /// All repositories whose path matches, with * for any text and ? for any character. Needless replicas are deleted
    #[arg(long, conflicts_with_all = ["path", "id", "all"])]
    pattern: Option<String>,
    /// All repositories
    #[arg(long, conflicts_with_all = ["path", "id"])]
    all: bool,
    /// The replication factor
    #[arg(long, value_name = "N")]
    copies: u32,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    how: How,
}

impl ReplicationFactor {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { repository, pattern, all, copies: factor, wait, how } = self;
        let Some(pattern) = pattern.or(all.then(|| "*".to_owned())) else {
            return how.operation(Operation::ReplicationFactor { repository: repository.into(), factor }).run(cli);
        };
        let change = how.placement(PlacementOperation::ReplicationFactor {
            pattern,
            virtual_storage: repository.virtual_storage,
            factor,
        });
        wait.after(&change, cli, async |client, now| match now.running + now.waiting {
            0 if crate::cli::change::report(&change.plan(client).await?)?.changes => {
                Err(Trouble::new(Exit::Wrong, "some moves were cancelled or given up: run the command again"))
            }
            0 => Ok(Left::Nothing(format!("The replication factor is {factor}."))),
            left => Ok(Left::Moves(left)),
        })
    }
}
