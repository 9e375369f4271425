//! `quorate events`

mod hook;
mod program;
mod watchdog;

use crate::cli::{
    Cli, Exit, Trouble, block_on,
    client::{Client, RECONNECT_PAUSE, next_event},
    print::{Output, Printer, change_row, decode, note, plain},
};
use hyper::body::Bytes;
use quorate_server::model::{Answer, Change, Node, Overview, Supervisor, SupervisorState, Verdict};
use serde_json::{Value, json};
use std::{path::PathBuf, time::SystemTime};
use tokio::time::sleep;

/// Print changes as they happen, or run a hook for each, until Ctrl-C
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate events --run ./notify --position /var/lib/notify/position")]
pub(super) struct Events {
    /// Run this program for each change of a primary, a node or a pause, with the change as JSON on standard input. It is retried if
    /// it fails
    #[arg(long, value_name = "PROGRAM", requires = "position")]
    run: Option<PathBuf>,
    /// File that stores the position after the last change, so that none is missed while this command is not running
    #[arg(long, value_name = "FILE", requires = "run")]
    position: Option<PathBuf>,
}

impl Events {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        cli.ask(async |client, printer| match self.run.zip(self.position) {
            Some((program, position)) => hook::run(&program, &position, client).await,
            None => follow(client, printer).await,
        })
    }
}

/// Started by `events --run`: kills the hook when that command exits
#[derive(Debug, clap::Args)]
#[command(hide = true)]
pub(super) struct HookWatchdog {}

impl HookWatchdog {
    pub(super) fn run(self, _: &Cli) -> Result<Exit, Trouble> {
        block_on(watchdog::watchdog())
    }
}

/// Prints changes until it is interrupted. If its supervisor ends, another one is asked.
async fn follow(client: &Client, printer: &Printer) -> Result<Exit, Trouble> {
    let mut known = None;
    loop {
        match stream(client, printer, &mut known).await {
            // Without a first state there is nothing to go on with.
            Err(trouble) if known.is_none() || trouble.exit != Exit::Unreachable => return Err(trouble),
            Err(trouble) => note(&trouble.text),
            Ok(()) => {}
        }
        if !printer.is_read.get() {
            return Ok(Exit::Well);
        }
        sleep(RECONNECT_PAUSE).await;
    }
}

async fn stream(client: &Client, printer: &Printer, known: &mut Option<Overview>) -> Result<(), Trouble> {
    let mut body = client.open("GET", "events", Bytes::new(), "").await?.into_body();
    let mut text = Vec::new();
    loop {
        let event = next_event(&mut body, &mut text).await?;
        let Some(data) = event.lines().find_map(|line| line.strip_prefix("data: ")) else { continue };
        let state: Answer<Overview> = decode(&Bytes::copy_from_slice(data.as_bytes()))?;
        let at = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        for (line, mut fields) in differences(known.as_ref(), &state.data, printer) {
            match printer.output {
                Output::Table => printer.write(&format!("{at}  {}\n", plain(&line)))?,
                Output::Tsv => printer.write(&format!("{at}\t{}\n", plain(&line)))?,
                Output::Json | Output::Jsonl => {
                    for (name, value) in [("at", &at), ("from", &state.from), ("text", &line)] {
                        fields[name] = json!(value);
                    }
                    printer.lines(&fields)?;
                }
            }
        }
        *known = Some(state.data);
        if !printer.is_read.get() {
            return Ok(());
        }
    }
}

/// Each change as a sentence and as fields, whose `event` says what it is about. The first state is summed up in its
/// headline.
fn differences(known: Option<&Overview>, now: &Overview, printer: &Printer) -> Vec<(String, Value)> {
    let status = || {
        let fields = json!({ "event": "status", "level": now.status.level, "headline": now.status.headline });
        (now.status.headline.clone(), fields)
    };
    let Some(known) = known else { return vec![status()] };
    let mut news = Vec::new();
    for node in &now.nodes {
        let is_same =
            |other: &&Node| (&other.virtual_storage, &other.storage) == (&node.virtual_storage, &node.storage);
        if known.nodes.iter().find(is_same).is_none_or(|before| before.verdict != node.verdict) {
            let state = match node.verdict {
                Verdict::Healthy => "is healthy",
                Verdict::Unhealthy => "is down",
                Verdict::Undecided => "has no verdict",
            };
            let Node { virtual_storage, storage, verdict, .. } = node;
            let fields = json!({
                "event": "node", "virtual_storage": virtual_storage, "node": storage, "verdict": verdict,
            });
            news.push((format!("node {storage} {state}"), fields));
        }
    }
    for one in &now.supervisors {
        let is_same = |other: &&Supervisor| other.name == one.name;
        if known.supervisors.iter().find(is_same).is_none_or(|before| before.state != one.state) {
            let state = if one.state == SupervisorState::Voting { "votes" } else { "does not vote" };
            let fields = json!({ "event": "supervisor", "supervisor": one.name, "state": one.state });
            news.push((format!("supervisor {} {state}", one.name), fields));
        }
    }
    // An operation has an id, and a change of primaries an epoch.
    let id = |change: &Change| change.operation.as_ref().map_or_else(|| change.epoch.clone(), |one| one.id.clone());
    let last: Vec<String> = known.history.iter().map(id).collect();
    // The history has the newest first.
    for change in now.history.iter().rev().filter(|change| !last.contains(&id(change))) {
        let mut fields = json!(change);
        fields["event"] = json!(if change.operation.is_some() { "operation" } else { "failover" });
        news.push((change_row(change, printer)[1..].join("  "), fields));
    }
    if known.status.headline != now.status.headline {
        news.push(status());
    }
    news
}
