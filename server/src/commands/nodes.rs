//! `quorate nodes`

use crate::cli::{
    Cli, Exit, Trouble, Watch,
    print::{Printer, Rows, verdict},
};
use hyper::body::Bytes;
use quorate_server::model::{Answer, FullNode, Verdict};

/// All nodes with their votes
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate nodes -o tsv")]
pub(super) struct Nodes {
    #[command(flatten)]
    watch: Watch,
}

impl Nodes {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        cli.read(self.watch, async |client, printer| print(&client.get("nodes").await?, printer))
    }
}

fn print(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |FullNode { node, zone, version, replicas_in_doubt, .. }: &FullNode| {
        let votes = node.votes.iter().map(|vote| format!("{} {}", vote.supervisor, vote.opinion));
        let mut notes = Vec::new();
        if node.draining {
            notes.push("draining".to_owned());
        }
        if node.penalty_ms > 0 {
            notes.push(format!("avoided for {}", printer.duration(node.penalty_ms)));
        }
        if node.priority != 100 {
            notes.push(format!("priority {}", node.priority));
        }
        if let Some(replicas) = replicas_in_doubt.filter(|replicas| *replicas > 0) {
            notes.push(format!("{} in doubt", printer.number(replicas)));
        }
        vec![
            node.virtual_storage.clone(),
            node.storage.clone(),
            verdict(node.verdict).to_owned(),
            node.since_ms.map(|since| printer.duration(since)).unwrap_or_default(),
            node.primaries.map(|primaries| printer.number(primaries)).unwrap_or_default(),
            votes.collect::<Vec<_>>().join(", "),
            notes.join(", "),
            node.address.clone(),
            zone.clone().unwrap_or_default(),
            version.clone().unwrap_or_default(),
        ]
    };
    let header =
        vec!["VIRTUAL STORAGE", "NODE", "HEALTH", "SINCE", "PRIMARIES", "VOTES", "NOTES", "ADDRESS", "ZONE", "VERSION"];
    let rows = |answer: &Answer<Vec<FullNode>>| Rows { header, rows: answer.data.iter().map(row).collect() };
    Ok(Exit::well_if(
        printer.answer(answer, rows, |_, table| table)?.data.iter().all(|node| node.node.verdict == Verdict::Healthy),
    ))
}
