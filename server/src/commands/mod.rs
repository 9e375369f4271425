//! The commands, one file each: its arguments, its request and its output. `help.rs` groups them by task.

mod accept_dataloss;
mod add_node;
mod balance;
mod cancel_moves;
mod check;
mod clear_penalty;
mod completions;
mod config_check;
mod dataloss;
mod decommission;
mod dev;
mod drain;
mod events;
mod exec;
mod explain;
mod help;
mod history;
mod init;
mod listeners;
mod man;
mod migrate;
mod moves;
mod node;
mod nodes;
mod output;
mod pause;
mod primary;
mod priority;
mod rebalance;
mod recover;
#[cfg(test)]
mod released;
mod remove_node;
mod remove_supervisor;
mod repair;
mod replication_factor;
mod repo;
mod resume;
mod serve;
mod settings;
mod sidecar;
mod sidecar_files;
#[cfg(test)]
mod sidecar_tests;
mod status;
mod storage;
mod supervisors;
mod switchover;
mod token_create;
mod trial;
mod undrain;
mod verify;
mod what_if;
mod with_parent;
mod zone;

use crate::cli::{
    Cli, Exit, Trouble,
    client::Connection,
    print::{Output, note},
};
use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use std::process::ExitCode;

/// Declares a list of commands. Each is a struct of arguments with a method `run`.
macro_rules! commands {
    ($list:ident: $($($module:ident)::+ => $command:ident,)+) => {
        #[derive(Debug, clap::Subcommand)]
        #[allow(clippy::large_enum_variant, reason = "a process has one value")]
        enum $list {
            $($command($($module)::+::$command),)+
        }

        impl $list {
            fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
                match self {
                    $(Self::$command(command) => command.run(cli),)+
                }
            }
        }
    };
}

/// Declares a command that only has subcommands.
macro_rules! group {
    (#[$about:meta] $group:ident, $list:ident: $($commands:tt)+) => {
        #[$about]
        #[derive(Debug, clap::Args)]
        struct $group {
            #[command(subcommand)]
            command: $list,
        }

        impl $group {
            fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
                self.command.run(cli)
            }
        }

        commands!($list: $($commands)+);
    };
}

commands! {
    Command:
    init => Init,
    serve => Serve,
    sidecar => Sidecar,
    dev => Dev,
    status => Status,
    nodes => Nodes,
    node => Node,
    supervisors => Supervisors,
    primary => Primary,
    explain => Explain,
    output => Output,
    history => History,
    dataloss => Dataloss,
    what_if => WhatIf,
    moves => Moves,
    check => Check,
    verify => Verify,
    events => Events,
    events => HookWatchdog,
    switchover => Switchover,
    drain => Drain,
    undrain => Undrain,
    trial => Trial,
    exec => Exec,
    pause => Pause,
    resume => Resume,
    balance => Balance,
    priority => Priority,
    clear_penalty => ClearPenalty,
    zone => Zone,
    add_node => AddNode,
    decommission => Decommission,
    remove_node => RemoveNode,
    rebalance => Rebalance,
    cancel_moves => CancelMoves,
    replication_factor => ReplicationFactor,
    accept_dataloss => AcceptDataloss,
    repair => Repair,
    recover => Recover,
    settings => Settings,
    remove_supervisor => RemoveSupervisor,
    self => Repo,
    self => Config,
    migrate => Migrate,
    self => Token,
    completions => Completions,
    man => Man,
    storage => Storage,
    with_parent => WithParent,
}

group! {
    /// Add, list, back up, restore, move and remove repositories
    Repo, RepoCommand:
    repo::add => Add,
    repo::rename => Rename,
    repo::import => Import,
    repo::list => List,
    repo::outdated => Outdated,
    repo::copied => Copied,
    repo::backup => Backup,
    repo::restore => Restore,
    repo::resync => Resync,
    repo::move_replica => Move,
    repo::remove_replica => RemoveReplica,
    repo::remove => Remove,
}

group! {
    /// Work on a configuration file, without a supervisor
    Config, ConfigCommand:
    config_check => Check,
}

group! {
    /// Credentials for the API
    Token, TokenCommand:
    token_create => Create,
}

/// High availability for stateful gRPC services: elects a primary for each repository, and fails over in milliseconds.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, disable_help_subcommand = true)]
#[command(
    after_help = "Exit codes: 0 success; 1 something is wrong; 2 usage or configuration; 3 no supervisor reachable; 4 refused, nothing changed; 5 outcome unknown."
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    output: Output,
}

pub(crate) fn run() -> ExitCode {
    let matches = help::grouped(Arguments::command()).get_matches();
    let Arguments { command, connection, output } =
        Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let ended = command.run(&Cli { connection, output, definition: Arguments::command });
    ended.inspect_err(|trouble| note(&trouble.text)).unwrap_or_else(|trouble| trouble.exit).into()
}
