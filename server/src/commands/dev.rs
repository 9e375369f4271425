//! `quorate dev`

use super::{listeners::ListenerFlags, sidecar::SnapshotCommands, sidecar_files::FilesFlags};
use crate::{
    cli::{Cli, Exit, Trouble, block_on},
    dev::{self, Action, Drill, Nodes, Plan},
};
use std::path::PathBuf;

/// Run a whole cluster on this machine, to watch and to break
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Example: quorate dev, and in another terminal: quorate dev kill g1")]
pub(super) struct Dev {
    #[command(subcommand)]
    action: Option<Subcommand>,
    /// Fail over twice, check that no write was lost, and exit
    #[arg(long, conflicts_with_all = ["FilesFlags", "ListenerFlags"])]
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
    /// Number of idle repositories of the built-in service. With fewer the cluster starts sooner
    #[arg(long, default_value_t = 1_000, value_name = "NUMBER", conflicts_with_all = ["story", "command"])]
    repositories: usize,
    /// With a COMMAND on a node library: an idempotent method of yours, such as /my.Blobs/Put
    #[arg(long, alias = "repeatable", value_name = "METHOD", requires = "command", conflicts_with = "files")]
    idempotent: Vec<String>,
    /// Port of the first supervisor's page. The other supervisors use the next ones, and each router the port 10 above
    #[arg(long, default_value_t = 8470)]
    port: u16,
    /// Run the built-in service on the node library, instead of behind sidecars
    #[arg(long, conflicts_with_all = ["command", "FilesFlags", "ListenerFlags"])]
    library: bool,
    /// COMMAND is a plain service, which takes --listen and --data, and runs behind sidecars
    #[arg(long, requires = "command", conflicts_with_all = ["FilesFlags", "ListenerFlags"])]
    sidecar: bool,
    /// With --sidecar: as for `quorate sidecar`
    #[arg(long, value_name = "FILE", requires = "sidecar")]
    authorization_file: Option<PathBuf>,
    /// With a COMMAND: the metadata key that names the repository
    #[arg(long, value_name = "KEY", default_value = "quorate-path", requires = "command")]
    path_key: String,
    /// With a COMMAND: a method of yours that only reads. Without --files, names that begin with Get, List or the like need none
    #[arg(long, value_name = "METHOD", requires = "command")]
    reads: Vec<String>,
    /// Your own service. Without --sidecar or --files it has a node library, and takes --name, --listen and --data
    #[arg(last = true, value_name = "COMMAND", conflicts_with = "story")]
    command: Vec<String>,
    #[command(flatten)]
    files: FilesFlags,
    #[command(flatten)]
    listeners: ListenerFlags,
    #[command(flatten)]
    snapshots: SnapshotCommands,
}

/// What is done to a running cluster.
#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    #[command(flatten)]
    Action(Action),
    Drill(Drill),
}

impl Dev {
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        let Self { action, story, json, database, supervisors, idempotent, port, command, path_key, reads, .. } = self;
        let mut flags = self.snapshots.arguments();
        if !flags.is_empty() && !self.sidecar {
            return Err(Trouble::new(Exit::Usage, "--export needs --sidecar"));
        }
        flags.extend(self.authorization_file.map(|file| format!("--authorization-file={}", file.display())));
        let is_plain = self.sidecar || (command.is_empty() && !self.library);
        let nodes = if self.files.files {
            // A wrong command is reported before anything starts.
            let ports = self.listeners.of_sidecars();
            self.files.mode(&ports, command.iter().map(Into::into).collect(), None)?;
            Nodes::Files {
                flags: [self.files.arguments(), ports.arguments()].concat(),
                start_timeout: self.files.start_timeout,
            }
        } else if is_plain {
            Nodes::Sidecars(flags)
        } else {
            Nodes::Library
        };
        let port = (!story).then_some(port);
        let repositories = self.repositories;
        let listeners = self.listeners.listeners();
        let plan =
            Plan { supervisors, repositories, database, port, nodes, command, idempotent, path_key, reads, listeners };
        block_on(async {
            let ended = match action {
                Some(Subcommand::Action(action)) => dev::send(&action).await,
                Some(Subcommand::Drill(drill)) => drill.run().await,
                None if story => dev::tell(&plan, json).await,
                None => dev::run(&plan).await,
            };
            ended.map_err(|error| Trouble::new(Exit::Wrong, error.to_string()))
        })
    }
}
