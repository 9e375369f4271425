//! `quorate init`

mod authority;
mod changes;
mod database;
mod directory;
mod hosts;
mod instructions;
mod layout;
mod machine;
mod systemd;

use super::{listeners::ListenerFlags, sidecar::command_line};
use crate::{
    cli::{
        Cli, Exit, Trouble,
        print::{note, write},
    },
    daemon::token,
};
use authority::Authority;
use database::Database;
use directory::{Directory, below};
use instructions::Instructions;
use layout::{LAYOUT_FILE, Layout};
use machine::Cluster;
use quorate::config::DatabaseUrl;
use quorate_server::words::beside_database;
use std::{collections::BTreeMap, error::Error, path::PathBuf};

/// The flags that describe a new cluster. `--database` is not among them, because the environment may set it.
const OF_NEW_CLUSTER: [&str; 12] = [
    "hosts",
    "nodes",
    "database_ca",
    "install",
    "data",
    "service",
    "files",
    "ListenerFlags",
    "program_authenticates",
    "ready",
    "systemd",
    "command",
];

/// Contents by path.
type Files = BTreeMap<String, String>;

/// What the command writes, and then prints.
struct Outcome {
    files: Files,
    instructions: String,
}

/// Write certificates, tokens and configuration for a new cluster, and print the commands that start it
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 \
                        --database postgres://quorate@db.example.com/quorate --service unix:///run/notes.sock -- ./notes-server")]
pub(super) struct Init {
    /// DNS names or IP addresses of the supervisors' machines
    #[arg(long, required_unless_present_any = ["add_host", "renew"], num_args = 1.., value_name = "HOST")]
    hosts: Vec<String>,
    /// Those of the storage nodes. Default: --hosts
    #[arg(long, num_args = 1.., value_name = "HOST")]
    nodes: Vec<String>,
    /// The URL of PostgreSQL. Beyond loopback its sslmode is verify-full, unless it names another
    #[arg(long, env = "QUORATE_DATABASE__URL", hide_env_values = true, value_name = "URL")]
    #[arg(required_unless_present_any = ["add_host", "renew"])]
    database: Option<String>,
    /// PEM file with the database's CAs. Default: the system's
    #[arg(long, value_name = "FILE")]
    database_ca: Option<PathBuf>,
    /// Where the files are written. For a new cluster it must be new or empty
    #[arg(long, default_value = "quorate-cluster", value_name = "DIRECTORY")]
    out: PathBuf,
    /// Where each machine keeps its files. A loopback host uses them in --out
    #[arg(long, default_value = "/etc/quorate", value_name = "DIRECTORY", value_parser = absolute)]
    install: String,
    /// The sidecars' --data, on the disk of the service's data. A loopback host has it in --out
    #[arg(long, default_value = "/var/lib/quorate-sidecar/quorate", value_name = "DIRECTORY", value_parser = absolute)]
    data: String,
    /// Where the service listens on each node. {host} stands for the node's host
    #[arg(long, default_value = "unix:///run/quorate-sidecar/service.sock", value_name = "ADDRESS")]
    service: String,
    /// Replicate the files of COMMAND, as `quorate sidecar --files` does. Calls that name no repository go to `main`
    #[arg(long, requires = "command", conflicts_with = "service")]
    files: bool,
    #[command(flatten)]
    listeners: ListenerFlags,
    /// The program demands credentials from all clients, also from 127.0.0.1. TCP listeners then need no TLS and no client certificates
    #[arg(long, requires = "ListenerFlags")]
    program_authenticates: bool,
    /// With --files: the sidecars' probe of the program, an HTTP path or a command with {port}
    #[arg(long, value_name = "PATH|COMMAND", value_parser = command_line, requires = "files", conflicts_with = "service")]
    ready: Option<String>,
    /// Write files and print commands for the units of the package, instead of commands that you keep running
    #[arg(long, conflicts_with_all = ["install", "data"])]
    systemd: bool,
    /// Add the files of one more storage node to --out, and print the commands that make it join
    #[arg(long, value_name = "HOST", conflicts_with_all = OF_NEW_CLUSTER)]
    add_host: Option<String>,
    /// Give each host in --out, and the clients, a new key and a certificate for two years
    #[arg(long, conflicts_with = "add_host", conflicts_with_all = OF_NEW_CLUSTER)]
    renew: bool,
    /// The service, if sidecars are to start it. {host} stands for the node's host
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

fn absolute(path: &str) -> Result<String, &'static str> {
    path.starts_with('/').then(|| path.to_owned()).ok_or("it must be an absolute path")
}

impl Init {
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        let usage = |why: Box<dyn Error>| Trouble::new(Exit::Usage, why.to_string());
        let out =
            Directory::new(&self.out).map_err(|why| usage(format!("--out {}: {why}", self.out.display()).into()))?;
        let Outcome { files, instructions } = self.plan(&out).map_err(usage)?;
        out.write(&files).map_err(|why| Trouble::new(Exit::Wrong, why))?;
        write(&instructions)?;
        Ok(Exit::Well)
    }

    /// Changes nothing.
    fn plan(self, out: &Directory) -> Result<Outcome, Box<dyn Error>> {
        if let Some(host) = &self.add_host {
            return changes::add_host(out, hosts::parse_one("add-host", host.trim())?);
        } else if self.renew {
            return changes::renew(out);
        }

        let hosts = hosts::parse_list("hosts", &self.hosts)?;
        let mut flags = self.listeners.of_sidecars().arguments();
        flags.extend(self.ready.map(|probe| format!("--ready={probe}")));
        let layout = Layout {
            nodes: if self.nodes.is_empty() { hosts.clone() } else { hosts::parse_list("nodes", &self.nodes)? },
            hosts,
            install: self.install,
            data: self.data,
            service: (!self.files).then_some(self.service),
            flags,
            command: self.command,
            listeners: self.listeners.listeners(),
            program_authenticates: self.program_authenticates,
            systemd: self.systemd,
        };
        layout.check()?;
        let url = self.database.unwrap_or_default();
        let database = Database::new(&url, self.database_ca.as_deref(), layout.is_local())?;
        out.check_empty().map_err(|why| format!("--out {}: {why}", self.out.display()))?;

        let url = DatabaseUrl::new(url);
        let beside = Vec::from_iter(layout.nodes.iter().map(ToString::to_string).filter(|host| url.names_host(host)));
        if !beside.is_empty() {
            note(&format!("warning: {}", beside_database(&beside.join(" "))));
        }
        let instructions = Instructions { layout: &layout, out: &out.path }.for_new_cluster();
        Ok(Outcome { files: new_files(&layout, &out.path, &database)?, instructions })
    }
}

fn new_files(layout: &Layout, out: &str, database: &Database) -> Result<Files, Box<dyn Error>> {
    let authority = Authority::new()?;
    let (node_token, _) = token::create()?;
    let (admin_token, admin_hash) = token::create()?;
    let machines = layout.machines(out);
    let cluster = Cluster {
        machines: &machines,
        database,
        admin_hash,
        has_files: layout.service.is_none(),
        listeners: &layout.listeners,
        program_authenticates: layout.program_authenticates,
    };
    let for_tls = |names| {
        let mut files = authority.issue(names)?;
        files.insert("ca.pem".to_owned(), authority.pem.clone());
        Ok::<_, rcgen::Error>(files)
    };

    let mut files = authority.own_files();
    files.insert("admin.token".to_owned(), admin_token + "\n");
    files.insert(LAYOUT_FILE.to_owned(), serde_json::to_string_pretty(layout)? + "\n");
    files.extend(below("client", for_tls(Vec::new())?));
    for machine in &machines {
        let mut own = for_tls(vec![machine.host.to_string()])?;
        own.insert("token".to_owned(), format!("{node_token}\n"));
        own.extend(systemd::files(layout, machine));
        if let Some(name) = &machine.supervisor {
            own.insert("quorate.toml".to_owned(), machine.configuration(name, &cluster));
            own.extend(database.files.iter().map(|file| (file.name.to_owned(), file.content.clone())));
        }
        files.extend(below(&format!("hosts/{}", machine.host), own));
    }
    Ok(files)
}
