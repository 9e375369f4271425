//! The commands that read.

mod cluster;
mod history;
mod repositories;
mod status;

pub(super) use history::{change_row, parse_ago};
pub(super) use repositories::list_by_path;

use super::{
    Exit, Trouble,
    arguments::{Command, HistoryArguments, Output, RepositoryArguments, Watch},
    client::Client,
    print::{Printer, note, plain, text_of_cell},
};
use quorate_server::{
    model::{Answer, Source, Verdict},
    words::duration,
};
use std::time::Duration;
use tokio::time::sleep;

/// Pause between two answers of a watched command.
const AGAIN: Duration = Duration::from_secs(1);

pub(super) async fn run(command: Command, client: &Client, printer: &Printer) -> Result<Exit, Trouble> {
    repeated(watch_of(&command), printer, async || read(&command, client, printer).await).await
}

fn watch_of(command: &Command) -> Watch {
    match command {
        Command::Status { watch, .. }
        | Command::Nodes { watch }
        | Command::Node { watch, .. }
        | Command::Supervisors { watch }
        | Command::Primary { watch, .. }
        | Command::Explain { watch, .. }
        | Command::History(HistoryArguments { watch, .. })
        | Command::Dataloss { watch, .. }
        | Command::WhatIf { watch, .. } => *watch,
        _ => Watch::default(),
    }
}

/// Reads and prints once, or every second until the output is closed. Then an error ends nothing.
pub(super) async fn repeated(
    Watch { watch }: Watch,
    printer: &Printer,
    read: impl AsyncFn() -> Result<Exit, Trouble>,
) -> Result<Exit, Trouble> {
    loop {
        printer.is_outdated.set(false);
        printer.clears.set(watch && printer.is_interactive() && printer.output == Output::Table);
        let exit = match read().await {
            // The answer is old, so report a problem.
            Ok(_) if printer.is_outdated.get() => Exit::Wrong,
            Ok(exit) => exit,
            Err(trouble) if !watch => return Err(trouble),
            Err(trouble) => {
                note(&trouble.text);
                trouble.exit
            }
        };
        if !watch || !printer.is_read.get() {
            return Ok(exit);
        }
        sleep(AGAIN).await;
    }
}

async fn read(command: &Command, client: &Client, printer: &Printer) -> Result<Exit, Trouble> {
    match command {
        Command::Status { direct: Some(file), .. } => status::direct(file, printer).await,
        Command::Status { direct: None, .. } => status::status(client, printer).await,
        Command::Nodes { .. } => cluster::nodes(&client.get("nodes").await?, printer),
        Command::Node { node, primaries: true, .. } => {
            let listed = repositories::list(client, printer, &format!("primary={}", encoded(node)), None).await?;
            if listed == 0 && printer.output == Output::Table {
                printer.write(&format!("{} is primary of nothing.\n", plain(node)))?;
            }
            Ok(Exit::Well)
        }
        Command::Node { node, primaries: false, .. } => {
            cluster::node_details(&client.get(&format!("nodes/{}", encoded(node))).await?, printer)
        }
        Command::Supervisors { .. } => cluster::supervisors(&client.get("supervisors").await?, printer),
        Command::Primary { repository, .. } => {
            repositories::primary(&client.get(&format!("primary?{}", query(repository))).await?, printer)
        }
        Command::Explain { repository, .. } => {
            repositories::explain(&client.get(&format!("explain?{}", query(repository))).await?, printer)
        }
        Command::History(wanted) if wanted.path.is_none() && wanted.id.is_none() => {
            history::history(wanted, client, printer).await
        }
        Command::History(wanted) => {
            let HistoryArguments { path, id, virtual_storage, .. } = wanted.clone();
            let of = query(&RepositoryArguments { path, id, virtual_storage });
            history::changes(&of, wanted, client, printer).await
        }
        Command::Dataloss { state, virtual_storage, .. } => {
            repositories::dataloss(client, printer, *state, virtual_storage.clone()).await
        }
        Command::WhatIf { node, zone, .. } => {
            let of = |name: &str, value: &String| format!("?{name}={}", encoded(value));
            let of = node.as_ref().map(|node| of("node", node)).or(zone.as_ref().map(|zone| of("zone", zone)));
            cluster::what_if(&client.get(&format!("what-if{}", of.unwrap_or_default())).await?, printer)
        }
        _ => Err(Trouble::new(Exit::Usage, "this command asks no supervisor")),
    }
}

/// Percent-encodes a part of an address.
pub(super) fn encoded(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

fn query(of: &RepositoryArguments) -> String {
    let path = of.path.clone().map(|path| format!("path={}", encoded(&text_of_cell(path))));
    let id = of.id.map(|id| format!("id={id}"));
    let within = of.virtual_storage.as_ref().map(|name| format!("virtual_storage={}", encoded(name)));
    path.into_iter().chain(id).chain(within).collect::<Vec<_>>().join("&")
}

/// Who answered, and how old the answer is.
fn origin<T>(answer: &Answer<T>) -> String {
    if answer.source == Source::Database {
        return "read from the database".to_owned();
    }
    let source = if answer.source == Source::Failsafe { ", the database does not answer" } else { "" };
    format!("supervisor {}, {} ago{source}", plain(&answer.from), duration(answer.age_ms))
}

fn verdict(of: Verdict) -> &'static str {
    match of {
        Verdict::Healthy => "healthy",
        Verdict::Unhealthy => "down",
        Verdict::Undecided => "undecided",
    }
}
