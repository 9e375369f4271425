//! `quorate repo copied`

use crate::cli::{
    Cli, Exit, Repository, Trouble,
    print::{Printer, Rows},
};
use hyper::body::Bytes;
use quorate_server::{
    model::{Answer, ManualCopy, RecordedCopy},
    words::count,
};

/// Record a copy that was made by hand or by a script
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo copied group/project.git --node g1 --generation 12")]
pub(crate) struct Copied {
    #[command(flatten)]
    repository: Repository,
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

impl Copied {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { repository, node, generation, expect, reason } = self;
        let copy = ManualCopy { repository: repository.into(), node, generation, epoch: expect, reason };
        // No confirmation: scripts call it after each copy, and a generation is never lowered.
        cli.ask(async |client, printer| print(&client.post("copies", &copy).await?, &copy.node, printer))
    }
}

fn print(answer: &Bytes, node: &str, printer: &Printer) -> Result<Exit, Trouble> {
    let rows = |answer: &Answer<RecordedCopy>| {
        let RecordedCopy { generation, behind, .. } = answer.data;
        Rows {
            header: vec!["NODE", "GENERATION", "BEHIND"],
            rows: vec![vec![node.to_owned(), generation.to_string(), behind.to_string()]],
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
    printer.answer(answer, rows, text)?;
    Ok(Exit::Well)
}
