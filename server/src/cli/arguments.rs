//! The arguments.

use super::{change::ChangeCommand, read::parse_ago};
use crate::dev;
use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use quorate_server::Role;
use std::{path::PathBuf, time::Duration};

/// Decides which storage node is primary, and moves the primary within milliseconds when the node fails.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, disable_help_subcommand = true)]
#[command(
    after_help = "Exit codes: 0 done, or all is well; 1 something is wrong; 2 usage or configuration; 3 no supervisor reachable; 4 refused, nothing changed; 5 outcome unknown."
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) connection: Connection,
    /// How to print answers
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
}

/// How to reach a supervisor.
#[derive(Debug, Args)]
pub(crate) struct Connection {
    /// Address of a supervisor: the path of its socket, or http(s)://HOST:PORT. Several are tried in turn
    #[arg(long, global = true, env = "QUORATE_SERVER", value_delimiter = ',', value_name = "ADDRESS", default_value = crate::daemon::SOCKET)]
    pub(crate) server: Vec<String>,
    /// File with a token, for addresses beyond this machine. The variable QUORATE_TOKEN has the token itself
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Client certificate instead of a token, a PEM file
    #[arg(long, global = true, value_name = "FILE", requires = "key")]
    pub(crate) certificate: Option<PathBuf>,
    /// Its private key, a PEM file
    #[arg(long, global = true, value_name = "FILE", requires = "certificate")]
    pub(crate) key: Option<PathBuf>,
    /// Maximum time for an answer, in seconds
    #[arg(long, global = true, default_value_t = 3.0, value_name = "SECONDS")]
    pub(crate) timeout: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Text for people
    Table,
    /// The supervisor's answer as it is
    Json,
    /// One JSON object per line
    Jsonl,
    /// Columns separated by tabs
    Tsv,
}

/// A repository.
#[derive(Debug, Clone, Args)]
pub(crate) struct RepositoryArguments {
    /// Path of the repository
    #[arg(value_name = "REPO", required_unless_present = "id", conflicts_with = "id")]
    pub(crate) path: Option<String>,
    /// Its id, instead of the path
    #[arg(long)]
    pub(crate) id: Option<i64>,
    /// Its virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    pub(crate) virtual_storage: Option<String>,
}

/// Whether to go on.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Watch {
    /// Print again every second
    #[arg(short, long)]
    pub(crate) watch: bool,
}

/// Which changes to list.
#[derive(Debug, Clone, Args)]
pub(crate) struct HistoryArguments {
    /// Path of a repository; all repositories if it is left out
    #[arg(value_name = "REPO", conflicts_with = "id")]
    pub(crate) path: Option<String>,
    /// Its id, instead of the path
    #[arg(long)]
    pub(crate) id: Option<i64>,
    /// Its virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    pub(crate) virtual_storage: Option<String>,
    /// Only later changes: a time ago such as 30d, or a local time such as 2026-12-24 or '2026-12-24 08:00'
    #[arg(long, value_name = "TIME", value_parser = parse_ago)]
    pub(crate) since: Option<Duration>,
    /// Only earlier changes
    #[arg(long, value_name = "TIME", value_parser = parse_ago)]
    pub(crate) until: Option<Duration>,
    /// Only changes of this kind. Records of repositories are listed only with `repository`
    #[arg(long = "type", value_enum, conflicts_with_all = ["path", "id"])]
    pub(crate) kind: Option<Kind>,
    /// Only changes that concern this node
    #[arg(long, value_name = "NODE", conflicts_with_all = ["path", "id"])]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) watch: Watch,
}

/// A kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// Primaries have moved
    Failover,
    /// An operator has changed something
    Operation,
    /// Records of repositories were added, changed or removed
    Repository,
    /// A node went down or came back
    Node,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a supervisor until SIGTERM. SIGHUP reads the configuration again
    #[command(after_help = "Example: quorate serve --config /etc/quorate/quorate.toml")]
    Serve {
        /// Configuration file
        #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE", default_value = "/etc/quorate/quorate.toml")]
        config: PathBuf,
        /// End when the process that started this one ends
        #[arg(long, hide = true)]
        with_parent: bool,
    },
    /// Run a whole cluster on this machine, to watch and to break
    #[command(after_help = "Example: quorate dev, and in another terminal: quorate dev kill g1")]
    Dev(dev::Options),
    /// Are users affected, by what, and what to do next
    #[command(after_help = "Example: quorate status --watch")]
    Status {
        #[command(flatten)]
        watch: Watch,
        /// Read the database instead of asking a supervisor, with this configuration file. Writes nothing
        #[arg(long, value_name = "FILE", conflicts_with = "watch")]
        direct: Option<PathBuf>,
    },
    /// All nodes with their votes
    #[command(after_help = "Example: quorate nodes -o tsv")]
    Nodes {
        #[command(flatten)]
        watch: Watch,
    },
    /// One node: who votes how about it, and why
    #[command(after_help = "Example: quorate node g1")]
    Node {
        /// Storage name of the node
        node: String,
        /// List the repositories whose primary it is
        #[arg(long)]
        primaries: bool,
        #[command(flatten)]
        watch: Watch,
    },
    /// All supervisors: who votes, who does not and why
    #[command(after_help = "Example: quorate supervisors")]
    Supervisors {
        #[command(flatten)]
        watch: Watch,
    },
    /// The primary of a repository, in one line. Never elects one
    #[command(after_help = "Example: quorate primary group/project.git")]
    Primary {
        #[command(flatten)]
        repository: RepositoryArguments,
        #[command(flatten)]
        watch: Watch,
    },
    /// Whether a repository can be written, and why it has its primary
    #[command(after_help = "Example: quorate explain group/project.git")]
    Explain {
        #[command(flatten)]
        repository: RepositoryArguments,
        #[command(flatten)]
        watch: Watch,
    },
    /// What happened, newest first: changes of primaries and nodes, and what operators did
    #[command(after_help = "Example: quorate history --since 7d --node g1")]
    History(HistoryArguments),
    /// Repositories that cannot be written, and those that the next failure would take
    #[command(after_help = "Example: quorate dataloss --state unavailable -o tsv")]
    Dataloss {
        /// Which repositories to list
        #[arg(long, value_enum, default_value_t = Endangered::AtRisk)]
        state: Endangered,
        /// Only this virtual storage; needed if there are several
        #[arg(long, value_name = "NAME")]
        virtual_storage: Option<String>,
        #[command(flatten)]
        watch: Watch,
    },
    /// What would happen if a node went down. Changes nothing
    #[command(after_help = "Example: quorate what-if g1 down")]
    WhatIf {
        /// Storage name of the node; each node if it is left out
        node: Option<String>,
        /// What happens to it
        #[arg(value_parser = ["down"], default_value = "down")]
        event: String,
        /// All nodes of this zone at once
        #[arg(long, value_name = "ZONE", conflicts_with = "node")]
        zone: Option<String>,
        #[command(flatten)]
        watch: Watch,
    },
    /// Check everything that can be asked once
    #[command(after_help = "Example: quorate check --config /etc/quorate/quorate.toml")]
    Check {
        /// Also check this configuration file
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        #[command(flatten)]
        watch: Watch,
    },
    /// Print changes as they happen, or run a program for each, until Ctrl-C
    #[command(after_help = "Example: quorate events --run ./notify --position /var/lib/notify/position")]
    Events {
        /// Run this program for each change of a primary, a node or a pause, with the change as JSON on its standard input. If
        /// it fails, it is run again
        #[arg(long, value_name = "PROGRAM", requires = "position")]
        run: Option<PathBuf>,
        /// File with the position after the last change, so that none is missed when this command does not run
        #[arg(long, value_name = "FILE", requires = "run")]
        position: Option<PathBuf>,
    },
    /// Started by `events --run`: ends its program when that command ends
    #[command(hide = true)]
    HookWatchdog,
    #[command(flatten)]
    Change(ChangeCommand),
    /// Work on a configuration file, without a supervisor
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Apply or list the migrations of the database
    #[command(after_help = "Example: quorate migrate --status")]
    Migrate {
        /// Configuration file with the database's address
        #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE", default_value = "/etc/quorate/quorate.toml")]
        config: PathBuf,
        /// Only list what would be applied
        #[arg(long)]
        status: bool,
        /// Let supervisors of the first release start on the migrated database again, to go back to them
        #[arg(long, conflicts_with = "status")]
        admit_first_release: bool,
        /// Remove everything that quorate added to a Praefect's database. Stop all supervisors first; Praefects can go on
        #[arg(long, conflicts_with_all = ["status", "admit_first_release"])]
        restore_praefect: bool,
    },
    /// Credentials for the API
    Token {
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Print completions for a shell
    #[command(after_help = "Example: quorate completions bash > /etc/bash_completion.d/quorate")]
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Print the manual page
    #[command(after_help = "Example: quorate man | man -l -")]
    Man,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Endangered {
    /// Cannot be written now, including those that are readable only
    Unavailable,
    /// Can be read, but not written
    ReadableOnly,
    /// Cannot be written, or the next failure can stop their writes
    AtRisk,
    /// Have fewer up-to-date replicas on healthy nodes than they should
    UnderReplicated,
}

impl Endangered {
    /// The parameter of the API that selects them.
    pub(crate) fn query(self) -> &'static str {
        match self {
            Endangered::Unavailable => "state=unavailable",
            Endangered::ReadableOnly => "access=readable_only",
            Endangered::AtRisk => "state=at_risk",
            Endangered::UnderReplicated => "under_replicated=true",
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Report all problems of a file at once
    #[command(after_help = "Example: quorate config check quorate.toml")]
    Check {
        /// The file
        file: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Print a new token, and the lines that allow it
    #[command(after_help = "Example: quorate token create grafana --role viewer")]
    Create {
        /// Who uses it, for the log
        name: String,
        /// viewer, application, operator or admin
        #[arg(long)]
        role: Role,
        /// Allow this client certificate, a PEM file, instead of making a token
        #[arg(long, value_name = "FILE")]
        allow: Option<PathBuf>,
    },
}
