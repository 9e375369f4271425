//! `quorate output`

use crate::cli::{
    Cli, Exit, Repository, Trouble,
    print::{Rows, plain},
};
use quorate_server::model::{Answer, ProgramOutput};

/// The last lines that a program of --files has written on each node. They may hold secrets, so it needs the role `admin`
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate output main")]
pub(super) struct Output {
    #[command(flatten)]
    repository: Repository,
}

impl Output {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let path = format!("output?{}", self.repository.query());
        cli.ask(async |client, printer| {
            let answer = printer.answer(&client.get(&path).await?, rows, |answer, _| text(&answer.data))?;
            Ok(Exit::well_if(answer.data.iter().all(|output| output.error.is_none())))
        })
    }
}

fn rows(answer: &Answer<Vec<ProgramOutput>>) -> Rows {
    let rows = answer.data.iter().flat_map(|of| of.lines.iter().map(|line| vec![of.node.clone(), line.clone()]));
    Rows { header: vec!["NODE", "LINE"], rows: rows.collect() }
}

fn text(all: &[ProgramOutput]) -> String {
    let mut text = String::new();
    for ProgramOutput { node, lines, error, .. } in all {
        let instead = error.as_deref().or(lines.is_empty().then_some("no output since the sidecar's start"));
        text += plain(&format!("{node}: {}", instead.unwrap_or_default())).trim_end();
        text.extend(lines.iter().map(|line| format!("\n  {}", plain(line))));
        text.push('\n');
    }
    text
}
