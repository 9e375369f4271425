//! Replicas that wait for a copy, and copies that were made without a supervisor.

use super::super::{
    Exit, Trouble,
    arguments::{Output, RepositoryArguments},
    client::Client,
    print::{Printer, Rows, decode, part, tabs},
    read::encoded,
};
use clap::Args;
use quorate_server::{
    model::{Answer, ManualCopy, Node, OutdatedReplica, OutdatedReplicaPage, RecordedCopy},
    words::{count, duration},
};
use std::collections::BTreeSet;

/// Which replicas to list.
#[derive(Debug, Args)]
pub(crate) struct OutdatedArguments {
    /// Only replicas on this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only this virtual storage
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
}

/// A copy that was made by hand or by a script.
#[derive(Debug, Args)]
pub(crate) struct CopiedArguments {
    #[command(flatten)]
    repository: RepositoryArguments,
    /// Storage name of the node that has the copy
    #[arg(long, value_name = "NODE")]
    node: String,
    /// The repository's generation before the copy began, from `quorate repo outdated`
    #[arg(long, value_name = "N")]
    generation: i64,
    /// Only if the repository is still under this epoch
    #[arg(long, value_name = "EPOCH")]
    expect: Option<String>,
    /// Why, for the history
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Prints page by page, so that a long list begins at once.
pub(super) async fn outdated(
    OutdatedArguments { node, virtual_storage }: OutdatedArguments,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Trouble> {
    let configured: Answer<Vec<Node>> = decode(&client.get("nodes").await?)?;
    let is_wanted = |one: &Node| node.as_ref().is_none_or(|node| one.storage == *node);
    let all: BTreeSet<String> =
        configured.data.into_iter().filter(is_wanted).map(|node| node.virtual_storage).collect();
    let only = node.as_ref().map(|node| format!("&node={}", encoded(node))).unwrap_or_default();
    if let (Some(node), true) = (&node, all.is_empty()) {
        return Err(Trouble::new(Exit::Usage, format!("node {node:?} does not exist: `quorate nodes` lists all")));
    }
    let (mut found, mut whole) = (0_usize, None::<Answer<Vec<OutdatedReplica>>>);
    for of in virtual_storage.map_or(all, |only| [only].into()) {
        let mut after = String::new();
        loop {
            let path = format!("copies?virtual_storage={}{only}{after}", encoded(&of));
            let page: Answer<OutdatedReplicaPage> = decode(&client.get(&path).await?)?;
            let Answer { v, from, source, age_ms, data: OutdatedReplicaPage { replicas, next, .. } } = page;
            let mut rows = Rows {
                header: vec!["REPOSITORY", "NODE", "GENERATION", "EPOCH", "BEHIND", "UP TO DATE"],
                rows: replicas.iter().map(row).collect(),
            };
            // Scripts read the last column of tab-separated output as the rest of the line.
            if printer.output == Output::Table {
                rows.header.push("ATTEMPTS");
                rows.rows.iter_mut().zip(&replicas).for_each(|(row, replica)| row.push(attempts(replica)));
            }
            match printer.output {
                Output::Json => {
                    let whole = whole.get_or_insert(Answer { v, from, source, age_ms, data: Vec::new() });
                    whole.data.extend(replicas.iter().cloned());
                }
                Output::Jsonl => printer.lines(&replicas)?,
                Output::Tsv => printer.write(part(&tabs(&rows), found == 0))?,
                Output::Table if replicas.is_empty() => {}
                Output::Table => printer.write(part(&printer.table(&rows), found == 0))?,
            }
            found = found.saturating_add(replicas.len());
            match next.filter(|_| printer.is_read.get()) {
                Some(next) => after = format!("&after={next}"),
                None => break,
            }
        }
    }
    match whole {
        Some(whole) => printer.lines(&whole)?,
        None if found == 0 && printer.output == Output::Table => printer.write("No replica waits for a copy.\n")?,
        None => {}
    }
    Ok(Exit::Well)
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

/// Records a copy. Does not ask: scripts call it after each copy, and a generation is never lowered.
pub(super) async fn copied(
    CopiedArguments { repository, node, generation, expect, reason }: CopiedArguments,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Trouble> {
    let copy = ManualCopy { repository: repository.into(), node: node.clone(), generation, epoch: expect, reason };
    let answer = client.post("copies", &copy).await?;
    let rows = |answer: &Answer<RecordedCopy>| {
        let RecordedCopy { generation, behind, .. } = answer.data;
        Rows {
            header: vec!["NODE", "GENERATION", "BEHIND"],
            rows: vec![vec![node.clone(), generation.to_string(), behind.to_string()]],
        }
    };
    let text = |answer: &Answer<RecordedCopy>, _| {
        let RecordedCopy { generation, behind, .. } = answer.data;
        match u64::try_from(behind) {
            Ok(missing @ 1..) => {
                let missing = count(missing, "later write", "later writes");
                format!("{node} has generation {generation}, and lacks {missing}: copy it again.\n")
            }
            Ok(0) | Err(_) => format!("{node} is up to date with generation {generation}.\n"),
        }
    };
    printer.answer(&answer, rows, text)?;
    Ok(Exit::Well)
}
