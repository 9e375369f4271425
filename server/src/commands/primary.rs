//! `quorate primary`

use crate::cli::{
    Cli, Exit, Repository, Trouble, Watch,
    print::{Printer, Rows, plain},
};
use hyper::body::Bytes;
use quorate_server::model::{self, Answer};

/// The primary of a repository, in one line. Never elects one
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate primary group/project.git")]
pub(super) struct Primary {
    #[command(flatten)]
    repository: Repository,
    #[command(flatten)]
    watch: Watch,
}

impl Primary {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let path = format!("primary?{}", self.repository.query());
        cli.read(self.watch, async |client, printer| print(&client.get(&path).await?, printer))
    }
}

fn print(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |of: &model::Primary| {
        vec![of.storage.clone(), of.epoch.clone().unwrap_or_default(), of.address.clone().unwrap_or_default()]
    };
    let rows = |answer: &Answer<model::Primary>| Rows {
        header: vec!["PRIMARY", "EPOCH", "ADDRESS"],
        rows: vec![row(&answer.data)],
    };
    // One line for scripts.
    let text = |answer: &Answer<model::Primary>, _| plain(&row(&answer.data).join(" ")) + "\n";
    printer.answer(answer, rows, text)?;
    Ok(Exit::Well)
}
