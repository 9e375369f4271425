//! `quorate repo outdated`

use crate::cli::{
    Cli, Exit, Trouble,
    client::query,
    pages,
    print::{Output, Rows},
};
use quorate_server::{model::OutdatedReplica, words::duration};

/// List the replicas that wait for a catch-up
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo outdated --node g1")]
pub(crate) struct Outdated {
    /// Only replicas on this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only this virtual storage
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
}

impl Outdated {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { node, virtual_storage } = self;
        cli.ask(async |client, printer| {
            let all = pages::virtual_storages(client, node.as_ref()).await?;
            if let (Some(node), true) = (&node, all.is_empty()) {
                return Err(Trouble::new(
                    Exit::Usage,
                    format!("node {node:?} does not exist: `quorate nodes` lists all"),
                ));
            }
            let (path, within) =
                (format!("copies?{}", query([("node", node)])), virtual_storage.map_or(all, |only| [only].into()));
            if pages::print(client, printer, &path, within, None, |replicas| rows(replicas, printer.output)).await? == 0
            {
                printer.for_people("No replica waits for a catch-up.\n")?;
            }
            Ok(Exit::Well)
        })
    }
}

fn rows(replicas: &[OutdatedReplica], output: Output) -> Rows {
    let header = vec!["REPOSITORY", "NODE", "GENERATION", "EPOCH", "BEHIND", "UP TO DATE"];
    let mut rows = Rows { header, rows: replicas.iter().map(row).collect() };
    // Scripts read the last column of tab-separated output as the rest of the line.
    if output == Output::Table {
        rows.header.push("ATTEMPTS");
        rows.rows.iter_mut().zip(replicas).for_each(|(row, replica)| row.push(attempts(replica)));
    }
    rows
}

fn row(of: &OutdatedReplica) -> Vec<String> {
    let behind = of.behind.map_or_else(|| "no data".to_owned(), |writes| writes.to_string());
    let epoch = of.epoch.clone().unwrap_or_default();
    vec![of.path.clone(), of.node.clone(), of.generation.to_string(), epoch, behind, of.up_to_date.join(" ")]
}

fn attempts(of: &OutdatedReplica) -> String {
    let Some(attempts) = &of.attempts else { return String::new() };
    let why = attempts.error.as_deref().unwrap_or("written to meanwhile");
    format!("{} in {}: {why}", attempts.count, duration(attempts.age_ms))
}
