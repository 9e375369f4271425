//! `quorate recover`

use crate::{
    cli::{
        Cli, Exit, Trouble, block_on,
        change::ask_to_continue,
        print::{Output, Printer, Rows, note, plain, tabs},
    },
    daemon::load_checked,
};
use quorate::{
    Config, Recovery, RecoveryError, RecoveryOptions, RecoveryReport,
    rules::{address::NodeAddress, ids::NodeId},
    store::Store,
};
use quorate_server::words::{count, number};
use std::{io::IsTerminal as _, path::PathBuf};

/// Rebuild a lost database from the sidecars. Stop the supervisors first. Exits with 1 if a node or a repository is left out
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate recover --config quorate.toml --dry-run")]
pub(super) struct Recover {
    /// A supervisor's configuration file, with the new, empty database
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE", default_value = "/etc/quorate/quorate.toml")]
    config: PathBuf,
    /// The address of a node that is not in the file, if the other sidecars do not know it
    #[arg(long, value_name = "NODE=ADDRESS")]
    node: Vec<String>,
    /// Give up a node that is retired or whose data is gone, with any writes that only such nodes had
    #[arg(long, value_name = "NODE")]
    without: Vec<String>,
    /// Why, for the record of the new era
    #[arg(long, value_name = "TEXT", default_value = "the database was lost")]
    reason: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Only print the plan
    #[arg(long)]
    dry_run: bool,
}

impl Recover {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let (config, settings) = load_checked(&self.config)?;
        let options = RecoveryOptions {
            addresses: self.node.iter().map(|value| addressed(&config, value)).collect::<Result<_, _>>()?,
            without: self.without.iter().map(|name| node(&config, "--without", name)).collect::<Result<_, _>>()?,
            quorum: settings.router.as_ref().and_then(|router| router.copies).into(),
        };
        block_on(async {
            let store =
                quorate::open_store(&config).await.map_err(|error| Trouble::new(Exit::Wrong, error.to_string()))?;
            let ended = self.recover(&config, store.as_ref(), &options, &Printer::new(cli.output)).await;
            // All records are committed.
            _ = store.close().await;
            ended
        })
    }

    async fn recover(
        &self,
        config: &Config,
        store: &dyn Store,
        options: &RecoveryOptions,
        printer: &Printer,
    ) -> Result<Exit, Trouble> {
        let (recovery, plan) = Recovery::plan(config, store, options).await.map_err(|error| {
            let exit = if matches!(error, RecoveryError::Refused(_)) { Exit::Refused } else { Exit::Wrong };
            Trouble::new(exit, format!("nothing was changed: {error}"))
        })?;
        if self.dry_run {
            return print(printer, "Would recover", &plan);
        }
        if !self.yes {
            let text = describe("Would recover", &plan);
            if !std::io::stdin().is_terminal() {
                printer.for_people(&text)?;
                return Err(Trouble::new(
                    Exit::Usage,
                    "nothing was changed, because there is no terminal to ask; --yes does it",
                ));
            }
            ask_to_continue(&format!("{text}The nodes will refuse the former database and its backups for good."))?;
        }

        let report = recovery.run(&format!("recover: {:.490}", self.reason)).await.map_err(|error| {
            Trouble::new(
                Exit::Wrong,
                format!("{error}. Fenced nodes stay down until `quorate recover` has run to its end"),
            )
        })?;
        let exit = print(printer, "Recovered", &report)?;
        if !report.missing.is_empty() {
            note(
                "start the missing nodes or give them up with --without, and run it again: see docs/operations/recovery.md",
            );
        } else if !report.left.is_empty() {
            note(
                "the repositories that are left serve no call until you decide which data counts: see docs/operations/recovery.md",
            );
        }
        printer.for_people("Next: start the supervisors if they are stopped, and set zones and settings again.\n")?;
        Ok(exit)
    }
}

fn invalid(flag: &str, value: &str, why: impl std::fmt::Display) -> Trouble {
    Trouble::new(Exit::Usage, format!("{flag} {value:?} is not allowed: {why}"))
}

/// `VIRTUAL_STORAGE/NODE`, or just the node if there is one virtual storage.
fn node(config: &Config, flag: &str, name: &str) -> Result<NodeId, Trouble> {
    let found = config.virtual_storages.iter().find_map(|virtual_storage| {
        let storage = name.strip_prefix(&format!("{}/", virtual_storage.name));
        Some((&virtual_storage.name, storage.or((config.virtual_storages.len() == 1).then_some(name))?))
    });
    let (virtual_storage, storage) = found.ok_or_else(|| invalid(flag, name, "it must be VIRTUAL_STORAGE/NODE"))?;
    Ok(NodeId::new(virtual_storage.clone(), storage.parse().map_err(|error| invalid(flag, name, error))?))
}

fn addressed(config: &Config, value: &str) -> Result<(NodeId, String), Trouble> {
    let (name, address) = value.split_once('=').ok_or_else(|| invalid("--node", value, "it must be NODE=ADDRESS"))?;
    address.parse::<NodeAddress>().map_err(|error| invalid("--node", name, error))?;
    let node = node(config, "--node", name)?;
    if config.nodes().any(|(configured, _)| configured == node) {
        return Err(invalid("--node", name, "it is in the configuration file, so change its address there"));
    }
    Ok((node, address.to_owned()))
}

fn rows(report: &RecoveryReport) -> Vec<[String; 4]> {
    let mut rows = Vec::new();
    for (kind, notes) in [("note", &report.notes), ("left", &report.left), ("missing", &report.missing)] {
        for note in notes {
            rows.push([kind, note.virtual_storage.as_str(), &note.name, &note.text].map(str::to_owned));
        }
    }
    rows
}

fn describe(verb: &str, report: &RecoveryReport) -> String {
    let line = |[kind, virtual_storage, name, text]: [String; 4]| {
        plain(&format!("{kind:8}{name} of {virtual_storage}: {text}")) + "\n"
    };
    format!(
        "{}Nodes that join: {}.\n{verb} {}, {} with lagging replicas. Known already: {}. Removed: {}. Left untouched: {}.\n",
        rows(report).into_iter().map(line).collect::<String>(),
        if report.nodes.is_empty() { "none".to_owned() } else { plain(&report.nodes.join(", ")) },
        count(report.recovered, "repository", "repositories"),
        number(report.lagging),
        number(report.known),
        number(report.removed),
        number(report.left.len() as u64),
    )
}

fn print(printer: &Printer, verb: &str, report: &RecoveryReport) -> Result<Exit, Trouble> {
    match printer.output {
        Output::Table => printer.write(&describe(verb, report))?,
        Output::Json | Output::Jsonl => printer.lines(report)?,
        Output::Tsv => {
            let rows = rows(report).into_iter().map(Vec::from).collect();
            printer.write(&tabs(&Rows { header: vec!["KIND", "VIRTUAL STORAGE", "NAME", "WHY"], rows }))?;
        }
    }
    Ok(Exit::well_if(report.missing.is_empty() && report.left.is_empty()))
}
