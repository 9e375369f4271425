//! `quorate dev`

use crate::{
    cli::{Cli, Exit, Trouble, block_on},
    dev::{self, Action, Plan},
};

/// Run a whole cluster on this machine, to watch and to break
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Example: quorate dev, and in another terminal: quorate dev kill g1")]
pub(super) struct Dev {
    #[command(subcommand)]
    action: Option<Action>,
    /// Fail over twice, check that no write was lost, and exit
    #[arg(long)]
    story: bool,
    /// Print the story's result as JSON
    #[arg(long, requires = "story")]
    json: bool,
    /// Database: sqlite:PATH or postgres://… Default: a file in a temporary directory
    #[arg(long, value_name = "URL")]
    database: Option<String>,
    /// Number of supervisors
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    supervisors: u16,
    /// With a COMMAND: an idempotent method of yours, such as /my.Blobs/Put
    #[arg(long, alias = "repeatable", value_name = "METHOD", requires = "command")]
    idempotent: Vec<String>,
    /// Port of the first supervisor's page. The other supervisors use the next ones, and each router the port 10 above
    #[arg(long, default_value_t = 8470)]
    port: u16,
    /// Your own storage nodes: a command that also takes --name, --listen and --data
    #[arg(last = true, value_name = "COMMAND", conflicts_with = "story")]
    command: Vec<String>,
}

impl Dev {
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        let Self { action, story, json, database, supervisors, idempotent, port, command } = self;
        let plan = Plan { supervisors, database, port: (!story).then_some(port), command, idempotent };
        block_on(async {
            let ended = match action {
                Some(action) => dev::send(&action).await,
                None if story => dev::tell(&plan, json).await,
                None => dev::run(&plan).await,
            };
            ended.map_err(|error| Trouble::new(Exit::Wrong, error.to_string()))
        })
    }
}
