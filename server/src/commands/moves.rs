//! `quorate moves`

use crate::cli::{
    Cli, Exit, Trouble, Watch,
    print::{Printer, Rows, plain},
};
use hyper::body::Bytes;
use quorate_server::{
    model::{Answer, Membership, NodeLoad, Placement, ReplicaMove},
    words::{count, number, size},
};

/// The length of the longest bar, in characters.
const BAR: u128 = 20;

/// What each node holds; which replicas move, why and how far; and what is stuck
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate moves --watch")]
pub(super) struct Moves {
    #[command(flatten)]
    watch: Watch,
}

impl Moves {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        cli.read(self.watch, async |client, printer| print(&client.get("moves").await?, printer))
    }
}

fn print(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |one: &ReplicaMove| {
        let ReplicaMove { path, from, to, reason, bytes, state, age_ms, .. } = one.clone();
        let bytes = if bytes > 0 { size(bytes) } else { String::new() };
        vec![path, from.unwrap_or_default(), to.unwrap_or_default(), reason, bytes, printer.duration(age_ms), state]
    };
    let header = vec!["REPOSITORY", "FROM", "TO", "WHY", "SIZE", "SINCE", "STATE"];
    let rows = |answer: &Answer<Placement>| Rows { header, rows: answer.data.moves.iter().map(row).collect() };
    let text = |answer: &Answer<Placement>, moves: String| {
        let Placement { nodes, running, waiting, deletions, stuck, .. } = &answer.data;
        let moves = match running + waiting {
            0 => "No replica moves.\n".to_owned(),
            _ => format!(
                "{}, and {} more are queued.\n{moves}",
                count(*running, "replica moves", "replicas move"),
                number(*waiting)
            ),
        };
        // Those that have failed are among what is stuck.
        let erasures = deletions.iter().filter(|one| one.erases && !one.stuck);
        let erasures = erasures.map(|one| format!("{} still has the data of {}: {}.", one.node, one.path, one.state));
        let notes: String = erasures.chain(stuck.iter().cloned()).map(|line| plain(&line) + "\n").collect();
        format!("{}\n{moves}{notes}", printer.table(&loads(nodes)))
    };
    Ok(Exit::well_if(printer.answer(answer, rows, text)?.data.stuck.is_empty()))
}

/// With a bar for the bytes, or for the replicas if no node reports any.
fn loads(nodes: &[NodeLoad]) -> Rows {
    let has_bytes = nodes.iter().any(|node| node.bytes.is_some());
    let load = |node: &NodeLoad| u128::from(if has_bytes { node.bytes.unwrap_or(0) } else { node.replicas });
    let most = nodes.iter().map(load).max().unwrap_or(0).max(1);
    let row = |node: &NodeLoad| {
        let membership = match node.membership {
            Membership::Leaving => Some("leaving".to_owned()),
            Membership::Decommissioned => Some("can be switched off".to_owned()),
            _ => None,
        };
        let notes =
            membership.into_iter().chain((node.deletions > 0).then(|| format!("{} to delete", number(node.deletions))));
        vec![
            node.storage.clone(),
            node.zone.clone().unwrap_or_default(),
            number(node.replicas),
            number(node.primaries),
            node.bytes.map(size).unwrap_or_default(),
            node.disk_percent.map(|percent| format!("{percent} %")).unwrap_or_default(),
            "█".repeat((load(node) * BAR).div_ceil(most) as usize),
            notes.collect::<Vec<_>>().join(", "),
        ]
    };
    Rows {
        header: vec!["NODE", "ZONE", "REPLICAS", "PRIMARIES", "DATA", "DISK", "SHARE", "NOTES"],
        rows: nodes.iter().map(row).collect(),
    }
}
