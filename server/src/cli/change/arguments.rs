//! The arguments of the commands that change something.

use super::{
    super::{
        arguments::{Endangered, RepositoryArguments, Watch},
        import::ImportArguments,
        print::text_of_cell,
    },
    copies::{CopiedArguments, OutdatedArguments},
};
use clap::{Args, Subcommand};
use quorate_server::{
    model::{Lookup, ReplicaRemoval, ZoneOperation, ZoneRequest},
    operations::{Operation, OperationRequest},
    words::{millis, parse_duration},
};
use serde::Serialize;
use serde_json::Value;
use std::{collections::BTreeMap, time::Duration};

/// How to change something.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "How")]
pub(crate) struct How {
    /// Why, for the history
    #[arg(long, value_name = "TEXT")]
    pub(in crate::cli) reason: Option<String>,
    /// Only if the repository is still under this epoch
    #[arg(long, value_name = "EPOCH")]
    pub(super) expect: Option<String>,
    /// Do not ask
    #[arg(short, long)]
    pub(in crate::cli) yes: bool,
    /// Only say what would happen
    #[arg(long)]
    pub(in crate::cli) dry_run: bool,
}

/// A node.
#[derive(Debug, Clone, Args)]
pub(crate) struct NodeArguments {
    /// Storage name of the node
    node: String,
    /// Its virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
}

/// A node, or all of a zone.
#[derive(Debug, Clone, Args)]
pub(crate) struct NodesArguments {
    /// Storage name of the node
    #[arg(required_unless_present = "zone", conflicts_with = "zone")]
    node: Option<String>,
    /// All nodes of this zone
    #[arg(long, value_name = "ZONE")]
    zone: Option<String>,
    /// Virtual storage of the node, if there are several
    #[arg(long, value_name = "NAME", conflicts_with = "zone")]
    virtual_storage: Option<String>,
}

/// Which repositories to list.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// Only paths that match: * is any text, ? any character
    #[arg(value_name = "PATTERN")]
    pub(super) pattern: Option<String>,
    /// Only repositories in this state
    #[arg(long, value_enum)]
    pub(super) state: Option<Endangered>,
    /// Only repositories with this primary
    #[arg(long, value_name = "NODE")]
    pub(super) primary: Option<String>,
    /// Only repositories with a replica on this node
    #[arg(long, value_name = "NODE")]
    pub(super) node: Option<String>,
    /// Only this virtual storage
    #[arg(long, value_name = "NAME")]
    pub(super) virtual_storage: Option<String>,
    /// At most this many
    #[arg(long, value_name = "N")]
    pub(super) limit: Option<usize>,
    #[command(flatten)]
    pub(super) watch: Watch,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ChangeCommand {
    /// Make another node the primary of a repository
    #[command(after_help = "Example: quorate switchover group/project.git --to g2")]
    Switchover {
        #[command(flatten)]
        repository: RepositoryArguments,
        /// Storage name of the new primary
        #[arg(long, value_name = "NODE")]
        to: String,
        #[command(flatten)]
        how: How,
    },
    /// Move all primaries off a node now, and keep them off. Exits with 0 only if the node can be stopped
    #[command(after_help = "Example: quorate drain g1 --wait --for 2h --reason 'kernel update'")]
    Drain {
        #[command(flatten)]
        nodes: NodesArguments,
        /// End by itself after this time; without it `undrain` ends it
        #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
        lasting: Option<Duration>,
        /// Wait until the node can be stopped: until every repository keeps its write quorum and its last copy without it
        #[arg(long)]
        wait: bool,
        /// Give up waiting after this time, and exit with 1. The node stays draining
        #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10m", requires = "wait")]
        wait_timeout: Duration,
        #[command(flatten)]
        how: How,
    },
    /// Let a drained node become primary again
    #[command(after_help = "Example: quorate undrain g1")]
    Undrain {
        #[command(flatten)]
        nodes: NodesArguments,
        #[command(flatten)]
        how: How,
    },
    /// Replace no failed primary for a while. Ends by itself
    #[command(after_help = "Example: quorate pause --for 30m --reason 'moving racks'")]
    Pause {
        /// How long
        #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "1h")]
        lasting: Duration,
        #[command(flatten)]
        how: How,
    },
    /// End a pause
    #[command(after_help = "Example: quorate resume")]
    Resume {
        #[command(flatten)]
        how: How,
    },
    /// Spread primaries over the healthy nodes again
    #[command(after_help = "Example: quorate balance")]
    Balance {
        /// The virtual storage, if there are several
        #[arg(long, value_name = "NAME")]
        virtual_storage: Option<String>,
        #[command(flatten)]
        how: How,
    },
    /// Prefer a node in elections, or exclude it with 0
    #[command(after_help = "Example: quorate priority g3 0")]
    Priority {
        #[command(flatten)]
        node: NodeArguments,
        /// Higher ones are preferred; 0: never primary; default 100
        priority: u16,
        #[command(flatten)]
        how: How,
    },
    /// Elect a node like the others again, although it failed lately
    #[command(after_help = "Example: quorate clear-penalty g1")]
    ClearPenalty {
        #[command(flatten)]
        node: NodeArguments,
        #[command(flatten)]
        how: How,
    },
    /// Say in which rack or site a node is. Replicas of new repositories are spread over zones
    #[command(after_help = "Example: quorate zone g1 rack-a")]
    Zone {
        #[command(flatten)]
        node: NodeArguments,
        /// The zone
        #[arg(required_unless_present = "none", conflicts_with = "none")]
        zone: Option<String>,
        /// Remove the node from its zone
        #[arg(long)]
        none: bool,
        #[command(flatten)]
        how: How,
    },
    /// Set how many nodes should have a replica of a repository
    #[command(after_help = "Example: quorate replication-factor group/project.git --copies 2")]
    ReplicationFactor {
        #[command(flatten)]
        repository: RepositoryArguments,
        /// The number
        #[arg(long, value_name = "N")]
        copies: u32,
        #[command(flatten)]
        how: How,
    },
    /// Declare a replica to be the valid one. Writes that only others have are lost
    #[command(after_help = "Example: quorate accept-dataloss a.git --keep g2 --reason 'g1 burnt down'")]
    AcceptDataloss {
        #[command(flatten)]
        repository: RepositoryArguments,
        /// Storage name of the node with that replica
        #[arg(long, value_name = "NODE")]
        keep: String,
        #[command(flatten)]
        how: How,
    },
    /// Go on with a database that is an older backup
    #[command(after_help = "Example: quorate repair --reason 'no newer backup exists'")]
    Repair {
        #[command(flatten)]
        how: How,
    },
    /// Show or change the settings of the whole cluster
    #[command(after_help = "Example: quorate settings voter_ttl=3s --reason 'faster failover'")]
    Settings {
        /// New values; without any the settings are shown
        #[arg(value_name = "NAME=VALUE", value_parser = setting)]
        set: Vec<(String, Value)>,
        #[command(flatten)]
        how: How,
    },
    /// Remove a supervisor that will not return
    #[command(after_help = "Example: quorate remove-supervisor s3 --reason 'its machine is gone'")]
    RemoveSupervisor {
        /// Its name
        name: String,
        #[command(flatten)]
        how: How,
    },
    /// Records of repositories. Only `remove-replica` touches files
    Repo {
        #[command(subcommand)]
        command: RepoCommand,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RepoCommand {
    /// Record a new repository, or with --replica one whose data exists
    #[command(after_help = "Example: quorate repo add group/project.git --reason 'new project'")]
    Add {
        /// Its path
        path: String,
        /// Its virtual storage, if there are several
        #[arg(long, value_name = "NAME")]
        virtual_storage: Option<String>,
        /// A node that has its latest data. Can be repeated; other nodes copy the data. Without it the repository must be empty
        #[arg(long = "replica", value_name = "NODE")]
        replicas: Vec<String>,
        #[command(flatten)]
        how: How,
    },
    /// Change the path of a repository
    #[command(after_help = "Example: quorate repo rename old.git --to new.git --reason moved")]
    Rename {
        #[command(flatten)]
        repository: RepositoryArguments,
        /// The new path
        #[arg(long, value_name = "PATH")]
        to: String,
        #[command(flatten)]
        how: How,
    },
    /// Record many repositories from a list. Known ones stay as they are, so it can be repeated
    #[command(after_help = "Example: quorate repo import repositories.csv")]
    Import(ImportArguments),
    /// List repositories in order of path
    #[command(after_help = "Example: quorate repo list 'group/*' --state unavailable -o tsv")]
    List(ListArguments),
    /// List the replicas that wait for a copy
    #[command(after_help = "Example: quorate repo outdated --node g1")]
    Outdated(OutdatedArguments),
    /// Record a copy that was made by hand or by a script
    #[command(after_help = "Example: quorate repo copied group/project.git --node g1 --generation 12")]
    Copied(CopiedArguments),
    /// Remove a replica that should no longer exist, with its data
    #[command(
        after_help = "Example: quorate repo remove-replica group/project.git --node g3 --reason 'two copies are enough'"
    )]
    RemoveReplica {
        #[command(flatten)]
        repository: RepositoryArguments,
        /// Storage name of the node that has the replica
        #[arg(long, value_name = "NODE")]
        node: String,
        /// Only remove the record. The files stay on the node
        #[arg(long)]
        record_only: bool,
        #[command(flatten)]
        how: How,
    },
    /// Remove the records of a repository
    #[command(after_help = "Example: quorate repo remove old.git --reason 'deleted by its owner'")]
    Remove {
        #[command(flatten)]
        repository: RepositoryArguments,
        #[command(flatten)]
        how: How,
    },
}

fn setting(text: &str) -> Result<(String, Value), String> {
    let (name, value) =
        text.split_once('=').ok_or_else(|| format!("{text:?} is not allowed: it must be NAME=VALUE"))?;
    // Numbers, true, false and null are such values; all others are text.
    Ok((name.to_owned(), serde_json::from_str(value).unwrap_or_else(|_| Value::String(value.to_owned()))))
}

impl From<RepositoryArguments> for Lookup {
    fn from(RepositoryArguments { path, id, virtual_storage }: RepositoryArguments) -> Lookup {
        Lookup { path: path.map(text_of_cell), id, virtual_storage, latest: false }
    }
}

/// A change that is planned before it is carried out.
#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
pub(super) enum Request {
    Operation(OperationRequest),
    Removal(ReplicaRemoval),
    Zone(ZoneRequest),
}

impl Request {
    /// Where it is sent to.
    pub(super) fn path(&self) -> &'static str {
        match self {
            Request::Operation(_) => "operations",
            Request::Removal(_) => "removals",
            Request::Zone(_) => "zones",
        }
    }

    /// Whether its report names a next command only if it has left something undone.
    pub(super) fn may_stay_undone(&self) -> bool {
        matches!(
            self,
            Request::Operation(OperationRequest { operation: Operation::Drain { .. } | Operation::Balance { .. }, .. })
                | Request::Zone(ZoneRequest { operation: ZoneOperation::Drain { .. }, .. })
        )
    }

    /// The same request, to be carried out.
    pub(super) fn confirmed(self) -> Request {
        match self {
            Request::Operation(request) => Request::Operation(OperationRequest { dry_run: false, ..request }),
            Request::Removal(removal) => Request::Removal(ReplicaRemoval { dry_run: false, ..removal }),
            Request::Zone(request) => Request::Zone(ZoneRequest { dry_run: false, ..request }),
        }
    }
}

impl ChangeCommand {
    /// The request for the plan, and whether to ask and to go on: `yes`, `dry_run`. `None`: the command plans nothing.
    pub(super) fn request(self) -> Option<(Request, bool, bool)> {
        if let ChangeCommand::Repo { command: RepoCommand::RemoveReplica { repository, node, record_only, how } } = self
        {
            let How { reason, expect, yes, dry_run } = how;
            let repository = repository.into();
            let removal = ReplicaRemoval { repository, node, record_only, reason, expect, dry_run: true };
            return Some((Request::Removal(removal), yes, dry_run));
        }
        let (zone, how) = match self {
            ChangeCommand::Zone { node: NodeArguments { node, virtual_storage }, zone, how, .. } => {
                (ZoneOperation::Assign { node, virtual_storage, zone }, how)
            }
            ChangeCommand::Drain { nodes: NodesArguments { zone: Some(zone), .. }, lasting, how, .. } => {
                (ZoneOperation::Drain { zone, for_ms: lasting.map(millis) }, how)
            }
            ChangeCommand::Undrain { nodes: NodesArguments { zone: Some(zone), .. }, how } => {
                (ZoneOperation::Undrain { zone }, how)
            }
            command => {
                let (operation, How { reason, expect, yes, dry_run }) = command.operation()?;
                let request = OperationRequest { operation, reason, expect, dry_run: true };
                return Some((Request::Operation(request), yes, dry_run));
            }
        };
        let How { reason, yes, dry_run, .. } = how;
        Some((Request::Zone(ZoneRequest { operation: zone, reason, dry_run: true }), yes, dry_run))
    }

    /// `None`: the command is no operation.
    fn operation(self) -> Option<(Operation, How)> {
        Some(match self {
            ChangeCommand::Switchover { repository, to, how } => {
                (Operation::Switchover { repository: repository.into(), to }, how)
            }
            ChangeCommand::Drain { nodes: NodesArguments { node, virtual_storage, .. }, lasting, how, .. } => {
                (Operation::Drain { node: node?, virtual_storage, for_ms: lasting.map(millis) }, how)
            }
            ChangeCommand::Undrain { nodes: NodesArguments { node, virtual_storage, .. }, how } => {
                (Operation::Undrain { node: node?, virtual_storage }, how)
            }
            ChangeCommand::Pause { lasting, how } => (Operation::Pause { for_ms: millis(lasting) }, how),
            ChangeCommand::Resume { how } => (Operation::Resume, how),
            ChangeCommand::Balance { virtual_storage, how } => (Operation::Balance { virtual_storage }, how),
            ChangeCommand::Priority { node: NodeArguments { node, virtual_storage }, priority, how } => {
                (Operation::Priority { node, virtual_storage, priority }, how)
            }
            ChangeCommand::ClearPenalty { node: NodeArguments { node, virtual_storage }, how } => {
                (Operation::ClearPenalty { node, virtual_storage }, how)
            }
            ChangeCommand::ReplicationFactor { repository, copies, how } => {
                (Operation::ReplicationFactor { repository: repository.into(), factor: copies }, how)
            }
            ChangeCommand::AcceptDataloss { repository, keep, how } => {
                (Operation::AcceptDataloss { repository: repository.into(), keep }, how)
            }
            ChangeCommand::Repair { how } => (Operation::Repair, how),
            ChangeCommand::Settings { set, how } => {
                (Operation::Settings { set: set.into_iter().collect::<BTreeMap<_, _>>() }, how)
            }
            ChangeCommand::RemoveSupervisor { name, how } => (Operation::RemoveSupervisor { name }, how),
            ChangeCommand::Repo { command } => match command {
                RepoCommand::Add { path, virtual_storage, replicas, how } => {
                    (Operation::RepoAdd { path, virtual_storage, replicas }, how)
                }
                RepoCommand::Rename { repository, to, how } => {
                    (Operation::RepoRename { repository: repository.into(), to }, how)
                }
                RepoCommand::Remove { repository, how } => {
                    (Operation::RepoRemove { repository: repository.into() }, how)
                }
                RepoCommand::Import(_)
                | RepoCommand::List(_)
                | RepoCommand::Outdated(_)
                | RepoCommand::Copied(_)
                | RepoCommand::RemoveReplica { .. } => return None,
            },
            ChangeCommand::Zone { .. } => return None,
        })
    }
}
