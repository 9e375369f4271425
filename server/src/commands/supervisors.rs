//! `quorate supervisors`

use crate::cli::{
    Cli, Exit, Trouble, Watch,
    print::{Printer, Rows},
};
use hyper::body::Bytes;
use quorate_server::model::{Answer, Supervisor, SupervisorState};

/// All supervisors: which vote, which do not, and why
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate supervisors")]
pub(super) struct Supervisors {
    #[command(flatten)]
    watch: Watch,
}

impl Supervisors {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        cli.read(self.watch, async |client, printer| print(&client.get("supervisors").await?, printer))
    }
}

fn print(answer: &Bytes, printer: &Printer) -> Result<Exit, Trouble> {
    let row = |one: &Supervisor| {
        let state = match one.state {
            SupervisorState::Voting => "voting",
            SupervisorState::Recused => "recused",
            SupervisorState::Silent => "silent",
        };
        let missing =
            (!one.missing_nodes.is_empty()).then(|| format!("does not probe {}", one.missing_nodes.join(", ")));
        let notes: Vec<String> = one.reason.clone().into_iter().chain(missing).collect();
        vec![
            one.name.clone(),
            state.to_owned(),
            printer.duration(one.heartbeat_ms),
            one.version.clone(),
            notes.join(", "),
        ]
    };
    let header = vec!["SUPERVISOR", "STATE", "HEARTBEAT", "VERSION", "NOTES"];
    let rows = |answer: &Answer<Vec<Supervisor>>| Rows { header, rows: answer.data.iter().map(row).collect() };
    let answer = printer.answer(answer, rows, |_, table| table)?;
    let is_well = |one: &Supervisor| one.state == SupervisorState::Voting && one.missing_nodes.is_empty();
    Ok(Exit::well_if(answer.data.iter().all(is_well)))
}
