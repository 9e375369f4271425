//! `quorate repo move`

use crate::cli::{
    Cli, Exit, How, Repository, Trouble,
    print::decode,
    wait::{Left, Wait},
};
use quorate_server::model::{Answer, Explanation, PlacementOperation};

/// Move one replica to another node. Exits with 0 when it is there
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo move group/project.git --from g1 --to g4")]
pub(crate) struct Move {
    #[command(flatten)]
    repository: Repository,
    /// The node that has the replica
    #[arg(long, value_name = "NODE")]
    from: String,
    /// The node that gets it
    #[arg(long, value_name = "NODE")]
    to: String,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    how: How,
}

impl Move {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { repository, from, to, wait, how } = self;
        let explain = format!("explain?{}", repository.query());
        let change = how.placement(PlacementOperation::Move {
            repository: repository.into(),
            from: from.clone(),
            to: to.clone(),
        });
        wait.after(&change, cli, async |client, now| {
            let Answer { data: Explanation { replicas, .. }, .. } = decode(&client.get(&explain).await?)?;
            let is_on = |node: &str| replicas.iter().any(|replica| replica.storage == node);
            if is_on(&to) && !is_on(&from) {
                Ok(Left::Nothing(format!("The replica is on {to}. {from} deletes its data within a minute.")))
            } else if now.running + now.waiting > 0 {
                Ok(Left::Moves(1))
            } else {
                Err(Trouble::new(
                    Exit::Wrong,
                    "the move was cancelled, or the repository's nodes have changed meanwhile",
                ))
            }
        })
    }
}
