//! `quorate what-if`

use crate::cli::{
    Cli, Exit, Trouble, Watch,
    client::query,
    print::{Printer, Rows},
};
use hyper::body::Bytes;
use quorate_server::{
    model::{Answer, FullWhatIf},
    words::beside_database,
};

/// What would happen if a node went down. Changes nothing
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate what-if g1 down")]
pub(super) struct WhatIf {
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
}

impl WhatIf {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let path = format!("what-if?{}", query([("node", self.node), ("zone", self.zone)]));
        cli.read(self.watch, async |client, printer| print(&client.get(&path).await?, printer))
    }
}

fn print(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |FullWhatIf { what_if: one, readable_only, under_replicated, .. }: &FullWhatIf| {
        let moves = one.moves.iter().map(|to| format!("{} to {}", printer.number(to.repositories), to.to));
        vec![
            one.virtual_storage.clone(),
            one.storage.clone(),
            printer.number(one.unavailable.saturating_sub(*readable_only)),
            printer.number(one.primaries),
            moves.collect::<Vec<_>>().join(", "),
            printer.number(*readable_only),
            printer.number(*under_replicated),
        ]
    };
    let header = vec![
        "VIRTUAL STORAGE",
        "IF THIS FAILS",
        "BECOME UNAVAILABLE",
        "PRIMARIES",
        "WOULD MOVE",
        "BECOME READABLE ONLY",
        "BECOME UNDER-REPLICATED",
    ];
    let rows = |answer: &Answer<Vec<FullWhatIf>>| Rows { header, rows: answer.data.iter().map(row).collect() };
    let none = || "No node is healthy, so no other one can fail.\n".to_owned();
    let answer = printer.answer(answer, rows, |_, table| if table.is_empty() { none() } else { table })?;
    let beside = answer.data.iter().filter(|one| one.is_beside_database).map(|one| one.what_if.storage.as_str());
    let beside = beside.collect::<Vec<_>>().join(" ");
    if !beside.is_empty() {
        printer.for_people(&format!("\nWarning: {}.\n", beside_database(&beside)))?;
    }
    Ok(Exit::well_if(answer.data.iter().all(|one| one.what_if.unavailable == 0)))
}
