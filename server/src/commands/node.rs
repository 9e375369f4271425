//! `quorate node`

use crate::cli::{
    Cli, Exit, Trouble, Watch,
    client::encoded,
    pages,
    print::{Printer, Rows, plain, verdict},
};
use hyper::body::Bytes;
use quorate_server::{
    model::{Answer, FullNode, Programs, Verdict},
    words::{count, duration, long_flags},
};

/// One node: how each supervisor votes on it, and why
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate node g1")]
pub(super) struct Node {
    /// Storage name of the node
    node: String,
    /// List the repositories whose primary it is
    #[arg(long)]
    primaries: bool,
    #[command(flatten)]
    watch: Watch,
}

impl Node {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let node = encoded(&self.node);
        cli.read(self.watch, async |client, printer| {
            if !self.primaries {
                return print(&client.get(&format!("nodes/{node}")).await?, printer);
            }
            if pages::repositories(client, printer, &format!("repositories?primary={node}"), None, None).await? == 0 {
                printer.for_people(&format!("{} is primary of nothing.\n", plain(&self.node)))?;
            }
            Ok(Exit::Well)
        })
    }
}

fn describe(programs: &Programs) -> String {
    let mut text = "It replicates files, and runs the programs of its primaries.\n".to_owned();
    if let Some((executable, fingerprint)) = programs.executable.as_ref().zip(programs.fingerprint.as_ref()) {
        text += &format!("It starts {}, with the fingerprint {}.\n", plain(executable), plain(fingerprint));
    }
    for run in &programs.runs {
        let why = run.failure.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        text += &format!("  {}\n", plain(&format!("{} is {}{why}", run.path, run.state)));
    }
    if !programs.long_methods.is_empty() {
        text += &format!("{}\n", plain(&long_flags(&programs.long_methods)));
    }
    text
}

fn print(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |FullNode { node, .. }: &FullNode| {
        let votes = node.votes.iter().map(|vote| {
            let reason = vote.reason.clone().unwrap_or_default();
            vec![node.virtual_storage.clone(), vote.supervisor.clone(), vote.opinion.clone(), reason]
        });
        votes.collect::<Vec<_>>()
    };
    let rows = |answer: &Answer<Vec<FullNode>>| Rows {
        header: vec!["VIRTUAL STORAGE", "SUPERVISOR", "VOTE", "REASON"],
        rows: answer.data.iter().flat_map(row).collect(),
    };
    let text = |answer: &Answer<Vec<FullNode>>, table: String| {
        let mut text = String::new();
        for FullNode { node, zone, programs, .. } in &answer.data {
            let zone = zone.as_ref().map(|zone| format!(", in zone {}", plain(zone))).unwrap_or_default();
            let since = node.since_ms.map(|since| format!(" for {}", duration(since))).unwrap_or_default();
            let primaries = node
                .primaries
                .map(|primaries| format!(", primary of {}", count(primaries, "repository", "repositories")));
            text += &format!(
                "{} of {} ({}) is {}{since}{}{zone}{}\n",
                plain(&node.storage),
                plain(&node.virtual_storage),
                plain(&node.address),
                verdict(node.verdict),
                primaries.unwrap_or_default(),
                if node.draining { ", draining" } else { "" },
            );
            text.extend(programs.as_ref().map(describe));
        }
        text + &table
    };
    Ok(Exit::well_if(printer.answer(answer, rows, text)?.data.iter().all(|node| node.node.verdict == Verdict::Healthy)))
}
